//! Mirrors between two clusters, through the commands.

use crate::backups::{io, snapshots};
use crate::health_and_load::{start_web, summaries};
use crate::{MIB, cluster};
use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use serde_json::Value;
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::process::wait_until;
use testkit::qemu_io::QemuIo;

/// Starts the mirror service of host `hN`.
pub fn start_service(c: &mut ManualCluster, n: usize) -> Result<()> {
    let command = c.command(&format!("--node h{n} mirror service --listen {}", c.address(n)));
    Ok(c.spawn_command(&format!("h{n}"), command)?.wait_for("is listening", 0, TIMEOUT)?)
}

pub fn site(name: &str) -> Result<ManualCluster> {
    let mut c = cluster(name, 1, 1, "1:1")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    start_service(&mut c, 1).map(|()| c)
}

/// East may create the volumes `v*` in west.
pub fn pair(test: &str) -> Result<(ManualCluster, ManualCluster, String)> {
    let (east, west) = (site(&format!("{test}-east"))?, site(&format!("{test}-west"))?);
    let token =
        west.ok(&format!("mirror peer token east --volumes v* --advertise {},{}", west.address(1), west.address(2)))?;
    east.sh(&format!("echo '{token}' | pstorage mirror peer add west"))?;
    Ok((east, west, token))
}

/// Returns a hash of each of the space-separated volumes or snapshots.
pub fn content(c: &ManualCluster, names: &str) -> Result<String> {
    c.sh(&format!(
        "for name in {names}; do rm -f out.img; pstorage volume export -q $name out.img >&2; md5sum <out.img; done"
    ))
}

pub fn wait_for(c: &ManualCluster, what: &str, is_reached: impl Fn(&Value) -> bool) -> Result<Value> {
    let mut shown = Value::Null;
    let waited = wait_until(what, TIMEOUT, || {
        shown = c.json("mirror status m").unwrap_or_default()["mirrors"][0].take();
        is_reached(&shown)
    });
    waited.with_context(|| shown.to_string())?;
    Ok(shown)
}

/// Returns the bytes that were sent.
pub fn sync(c: &ManualCluster) -> Result<usize> {
    Ok(c.json("mirror sync m")?["mirrors"][0]["last_transfer"]["sent"].as_u64().context("no count")? as usize)
}

/// Returns the name of the snapshots with the earlier content.
fn fail_back(c: &ManualCluster) -> Result<String> {
    Ok(c.json("mirror failback m")?["mirrors"][0]["preserved"].as_str().context("no snapshot")?.into())
}

pub fn wait_until_used(c: &ManualCluster, volume: &str, bytes: usize) -> Result<()> {
    wait_until("a part of the stream", TIMEOUT, || crate::used(c, volume).ok().flatten() >= Some(bytes as u64))?;
    Ok(())
}

#[test]
fn a_copy_follows_its_source_and_only_a_switch_makes_it_writable() -> Result<()> {
    let (east, mut west, token) = pair("mirror-switch")?;
    for c in [&east, &west] {
        c.sh("umask 077; mkdir -p etc/encryption-keys; echo 0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef >etc/encryption-keys/default")?;
    }
    east.refused(&format!("mirror peer add again {}", token.trim()), "used already")?;
    east.refused(&format!("mirror peer add again {}", &token[..200]), "incomplete")?;
    west.ok("volume create vx --size 1M")?;
    east.sh("head -c 4M /dev/urandom | pstorage volume import base -; pstorage volume snapshot base@a; pstorage volume clone base@a v1
         pstorage volume create v2 --size 4M --encrypt --access exclusive; pstorage volume create vx --size 1M")?;
    east.refused("mirror add base", "outside the scope")?;
    east.refused("mirror add vx", "does not belong to the mirror")?;
    west.refused("mirror add vx", "outside the scope")?;
    east.ok("mirror add v1 v2 --name m --every 365d")?;
    east.refused("mirror add v2", "belongs to mirror `m`")?;
    wait_for(&east, "the first copy", |shown| shown["state"] == "ok")?;
    east.refused("volume resize v2 --size 1M --shrink --yes", "it is mirrored")?;
    let copies = summaries(&start_web(&mut west)?)?;
    assert_eq!(["v1", "vx"].map(|name| copies[name]["mirror"].as_str()), [Some("m"), None]);

    east.ok("volume resize v1 --size 6M")?;
    io(&east, "v1", &["discard 1M 1M", "write -P 1 5M 4k"])?;
    io(&east, "v2", &["write -P 2 8k 4k"])?;
    ensure!(sync(&east)? < 16 << 10);
    west.ok("mirror test m")?;
    assert_eq!(content(&west, "v1-test v2-test")?, content(&east, "v1 v2")?);
    io(&west, "v1-test", &["write -P 9 0 4k"])?;
    ensure!(io(&west, "v1", &["write -P 9 0 4k"]).is_err());
    let point = &snapshots(&west, "v1")?[0];
    for change in [
        "resize v1 --size 9M",
        "rename v1 other",
        "delete v1",
        "delete v1 --with-snapshots",
        &format!("rollback {point}"),
        &format!("delete {point}"),
    ] {
        west.refused(&format!("volume {change}"), "read-only copy")?;
    }
    ensure!(
        west.ok("volume info v1")?.contains("read-only copy") && east.json("volume info v1")?["mirror_copy"] == false
    );
    west.ok("config set volume.protect=0")?;
    west.refused("fs mv /.volumes/v1 /moved", "not permitted")?;
    if testkit::prerequisite::can_mount() {
        west.mount("mnt")?;
        west.sh("dd if=/dev/zero of=mnt/.volumes/v1 count=1 conv=notrunc,fsync 2>&1 | grep 'not permitted'")?;
    }
    west.refused("mirror switch m", "in the primary cluster")?;

    let mut guest = QemuIo::open(&east.path("nbd.sock"), "v2")?;
    guest.run("write -P 3 0 4k")?;
    east.refused("mirror switch m", "stop its writer")?;
    io(&east, "v1", &["write -P 4 0 4k"])?;
    guest.quit()?;
    east.ok("mirror switch m")?;
    ensure!(io(&east, "v1", &["write -P 9 0 4k"]).is_err());
    io(&west, "v1", &["read -P 4 0 4k", "discard 3M 64k"])?;
    io(&west, "v2", &["read -P 3 0 4k", "write -P 5 0 4k"])?;
    ensure!(sync(&west)? < 16 << 10);
    let last = content(&west, "v1 v2")?;

    west.sh("pstorage config set volume.keep_deleted=1d; pstorage volume delete v2; pstorage volume rename v1 moved")?;
    east.ok("mirror peer remove west")?;
    west.refused("mirror sync m", "peer `east`")?;
    west.sh("pstorage mirror remove m; pstorage volume undelete v2")?;
    ensure!(snapshots(&west, "v2")?.is_empty() && snapshots(&west, "moved")?.is_empty());
    east.ok("mirror remove m")?;
    assert_eq!((content(&east, "v1 v2")?, snapshots(&east, "v1")?), (last, Vec::new()));
    let events = east.ok("event list")?;
    ensure!(events.contains("made the copy of mirror m") && !events.contains("pstorage-mirror."), "{events}");
    io(&east, "v1", &["write -P 6 0 4k"])
}

#[test]
fn a_transfer_resumes_after_its_sender_and_its_receiver_are_killed() -> Result<()> {
    let (mut east, mut west, _) = pair("mirror-kill")?;
    // At this rate, the transfer takes longer than any wait.
    east.sh(
        "head -c 64M /dev/urandom | pstorage volume import v -; pstorage mirror add v --name m --every 5s --rate 512K",
    )?;
    wait_until_used(&west, "v", MIB)?;
    west.refused("mirror test m", "no complete recovery point")?;
    // The service wants the mirror back as soon as the command has fenced it.
    east.ok("mirror set m --rate 500K")?;
    wait_until_used(&west, "v", crate::used(&west, "v")?.context("no usage")? as usize + MIB)?;
    east.kill("h1")?;
    start_service(&mut east, 2)?;
    wait_for(&east, "another sender", |shown| shown["last_transfer"]["host"] == "h2" && shown["progress"].is_object())?;
    west.kill("h1")?;
    start_service(&mut west, 2)?;
    east.sh("pstorage mirror pause m; pstorage mirror set m --rate 0")?;
    io(&east, "v", &["write -P 1 0 4k"])?;
    let sent = sync(&east)?;
    ensure!((MIB..63 * MIB + MIB / 2).contains(&sent), "{sent}");
    assert_eq!(content(&west, "v")?, content(&east, "v")?);
    assert_eq!((snapshots(&east, "v")?.len(), snapshots(&west, "v")?.len()), (1, 1));
    east.stop("h2")
}

#[test]
fn a_full_transfer_changes_only_the_blocks_that_differ() -> Result<()> {
    let (east, west, _) = pair("mirror-again")?;
    east.sh("head -c 4M /dev/urandom | pstorage volume import v -; pstorage volume resize v --size 6M")?;
    io(&east, "v", &["write -P 1 5M 64k"])?;
    east.sh("pstorage mirror add v --name m --every 365d; pstorage mirror sync m; pstorage mirror pause m")?;
    west.ok("volume snapshot v@before")?;
    east.ok(&format!("volume delete {}", snapshots(&east, "v")?[0]))?;
    io(
        &east,
        "v",
        &["discard 0 64k", "write -P 2 1M 64k", "write -P 0 2M 64k", "write -P 3 4608k 64k", "discard 5M 64k"],
    )?;
    ensure!(sync(&east)? > 3 * MIB, "the transfer had a base");
    assert_eq!(content(&west, "v")?, content(&east, "v")?);
    // The copy's snapshot needs space for each changed block, and so does a promotion that interrupts the transfer.
    assert_eq!(west.json(&format!("volume diff v@before {}", snapshots(&west, "v")?[1]))?["changed"], 5 * (64 << 10));
    Ok(())
}

#[test]
fn a_promotion_fences_a_hung_receiver_and_a_failback_keeps_the_unsent_writes() -> Result<()> {
    let (mut east, mut west, _) = pair("mirror-promote")?;
    east.sh("for name in v1 v2; do head -c 4M /dev/urandom | pstorage volume import $name -; done
         pstorage mirror add v1 v2 --name m --every 365d; pstorage mirror sync m
         pstorage mirror set m --rate 512K; pstorage mirror pause m; head -c 1M /dev/urandom >noise")?;
    let complete = content(&east, "v1 v2")?;
    east.ok("volume resize v2 --size 68M")?;
    io(&east, "v1", &["write -P 1 0 4k"])?;
    io(&east, "v2", &["write -P 1 0 4k", "write -s noise 4M 64M"])?;
    let unsent = content(&east, "v1 v2")?;
    east.spawn_command("sync", east.command("mirror sync m"))?;
    wait_until_used(&west, "v2", 5 * MIB)?;
    west.ok("mirror test m")?;
    west.process("h1")?.signal(Signal::SIGSTOP)?;
    west.sh("pstorage mirror promote m --force; pstorage mirror pause m")?;
    west.process("h1")?.signal(Signal::SIGCONT)?;
    ensure!(!east.process("sync")?.wait(TIMEOUT)?.success());
    west.process("h1")?.wait_for("cannot receive volume `v2`", 0, TIMEOUT)?;
    assert_eq!(content(&west, "v1 v2 v1-test v2-test")?, complete.repeat(2));

    west.ok("volume resize v2 --size 8M")?;
    io(&west, "v2", &["read -P 0 4M 4M", "write -P 2 1M 4k"])?;
    for c in [&east, &west] {
        c.refused("mirror sync m", "both clusters are primary")?;
        ensure!(c.run("status")?.stdout.contains("[mirror-conflict]"));
    }
    let kept = fail_back(&east)?;
    ensure!(sync(&west)? < 16 << 10);
    west.ok("mirror switch m")?;
    assert_eq!(content(&east, "v1 v2")?, content(&west, "v1 v2")?);
    assert_eq!(content(&east, &format!("v1@{kept} v2@{kept}"))?, unsent);
    io(&east, "v2", &["read -P 2 1M 4k", "write -P 3 0 4k"])
}

/// The rollback has nothing to write in this case, so only the end of its session stops the receiver.
#[test]
fn a_receiver_that_has_not_written_yet_cannot_write_after_a_promotion() -> Result<()> {
    let (mut east, mut west, _) = pair("mirror-late")?;
    east.sh("pstorage volume create v --size 64M; pstorage mirror add v --name m --every 365d; pstorage mirror sync m
         pstorage mirror set m --rate 512K; pstorage mirror pause m; head -c 1M /dev/urandom >noise")?;
    io(&east, "v", &["write -s noise 0 64M"])?;
    east.spawn_command("sync", east.command("mirror sync m"))?;
    wait_until("the start of the stream", TIMEOUT, || {
        west.json("volume info v").is_ok_and(|info| info["incomplete"].is_string())
    })?;
    east.process("sync")?.signal(Signal::SIGSTOP)?;
    west.ok("mirror promote m --force")?;
    east.process("sync")?.signal(Signal::SIGCONT)?;
    west.process("h1")?.wait_for("cannot receive volume `v`", 0, TIMEOUT)?;
    io(&west, "v", &["read -P 0 0 64M"])
}

#[test]
fn a_copy_is_incomplete_only_while_no_transfer_works_on_it() -> Result<()> {
    let (mut east, west, _) = pair("mirror-health")?;
    east.sh("pstorage volume create v --size 16M; pstorage mirror add v --name m --every 365d; pstorage mirror sync m
         pstorage mirror set m --rate 512K; pstorage mirror pause m; head -c 1M /dev/urandom >noise")?;
    io(&east, "v", &["write -s noise 0 16M"])?;
    east.spawn_command("sync", east.command("mirror sync m"))?;
    let is_partial_and = |health: &str| {
        west.json("volume info v").is_ok_and(|info| info["incomplete"].is_string() && info["health"] == health)
    };
    wait_until("the transfer", TIMEOUT, || is_partial_and("healthy"))?;
    east.kill("sync")?;
    wait_until("the interruption", TIMEOUT, || is_partial_and("incomplete"))?;
    assert!(west.ok("volume info v")?.contains("A transfer to this copy was interrupted"));
    Ok(())
}

#[test]
fn a_copy_is_failing_while_one_of_its_volumes_cannot_be_read() -> Result<()> {
    let (east, mut west, _) = pair("mirror-unreadable")?;
    east.sh("head -c 1M /dev/urandom | pstorage volume import v -
         pstorage mirror add v --name m --every 365d; pstorage mirror sync m")?;
    west.kill("cs1")?;
    let shown = wait_for(&west, "the fault", |mirror| mirror["state"] == "failing")?;
    ensure!(shown["problem"]["message"].to_string().contains("`pstorage volume info v`"), "{shown}");
    west.start("cs1")?;
    wait_for(&west, "the recovery", |mirror| mirror["state"] == "ok").map(drop)
}

#[test]
fn a_copy_reports_an_interrupted_promotion_until_it_is_complete_again() -> Result<()> {
    let (mut east, mut west, _) = pair("mirror-interrupted")?;
    east.sh("head -c 4M /dev/urandom | pstorage volume import v -
         pstorage mirror add v --name m --every 365d; pstorage mirror sync m
         pstorage mirror set m --rate 512K; pstorage mirror pause m; head -c 1M /dev/urandom >noise
         pstorage volume resize v --size 64M")?;
    io(&east, "v", &["write -s noise 4M 60M"])?;
    east.spawn_command("sync", east.command("mirror sync m"))?;
    wait_until_used(&west, "v", 5 * MIB)?;
    east.kill("sync")?;
    wait_for(&west, "the end of the transfer", |shown| shown["running"] == false)?;

    // The rollback waits for the chunk server.
    west.kill("cs1")?;
    west.spawn_command("promote", west.command("mirror promote m --force"))?;
    wait_for(&west, "the promotion", |shown| {
        shown["state"] == "switching" || shown["problem"].to_string().contains("mirror promote")
    })?;
    west.kill("promote")?;
    west.start("cs1")?;
    let shown = wait_for(&west, "the failure", |shown| shown["state"] == "failing")?;
    ensure!(shown["problem"].to_string().contains("`pstorage mirror promote m --force` again"), "{shown}");

    io(&east, "v", &["discard 4M 60M"])?;
    east.ok("mirror set m --rate 0")?;
    wait_until("a transfer", TIMEOUT, || sync(&east).is_ok())?;
    wait_for(&west, "the recovery", |shown| shown["state"] == "ok").map(drop)
}

fn wait_until_full(c: &ManualCluster) -> Result<()> {
    wait_until("the snapshot limit", TIMEOUT, || {
        c.run("status").is_ok_and(|shown| shown.stdout.contains("[snapshots-full]"))
    })?;
    Ok(())
}

#[test]
fn a_copy_at_its_snapshot_limit_is_promoted_in_a_transfer() -> Result<()> {
    let (mut east, west, _) = pair("mirror-full")?;
    east.sh("head -c 4M /dev/urandom | pstorage volume import v1 -; pstorage volume create v2 --size 64M
         pstorage mirror add v1 v2 --name m --every 365d; pstorage mirror sync m
         pstorage mirror set m --rate 512K; pstorage mirror pause m; head -c 1M /dev/urandom >noise")?;
    let complete = content(&east, "v1")?;
    west.sh("pstorage volume snapshot v1@kept; pstorage volume snapshot-limit v1 --size 1M")?;
    // Only the last block exceeds the limit, so no write is refused.
    io(&east, "v1", &["write -P 1 0 1028k"])?;
    io(&east, "v2", &["write -s noise 0 64M"])?;
    east.spawn_command("sync", east.command("mirror sync m"))?;
    wait_until("the uncommitted point", TIMEOUT, || snapshots(&west, "v1").is_ok_and(|all| all.len() == 3))?;
    east.kill("sync")?;
    wait_until_full(&west)?;
    west.ok("mirror promote --all --peer east --force")?;
    assert_eq!(content(&west, "v1")?, complete);
    Ok(())
}

#[test]
fn a_snapshot_limit_takes_neither_the_base_of_a_mirror_nor_the_unsent_writes() -> Result<()> {
    let (east, west, _) = pair("mirror-unsent")?;
    east.sh("pstorage volume create v --size 4M; pstorage mirror add v --name m --every 365d; pstorage mirror sync m")?;
    east.ok("mirror set m --every 366d")?;
    wait_for(&west, "the new interval", |shown| shown["every"] == "366d" && shown["running"] == false)?;
    ensure!(east.ok("mirror failback --all")?.contains("applies to no mirror"));
    io(&east, "v", &["write -P 1 0 1028k"])?;
    let unsent = content(&east, "v")?;
    west.ok("mirror promote m --force")?;
    for c in [&east, &west] {
        wait_for(c, "the conflict", |shown| shown["state"] == "conflict")?;
    }
    west.ok("mirror pause m")?;
    let kept = fail_back(&east)?;
    east.ok("volume snapshot-limit v --size 1M --when-full drop")?;
    sync(&west)?;
    wait_until_full(&east)?;
    assert_eq!(content(&east, &format!("v@{kept}"))?, unsent);

    east.ok(&format!("volume delete v@{kept}"))?;
    east.ok("volume snapshot-limit v --size unlimited")?;
    io(&west, "v", &["write -P 2 0 4M"])?;
    sync(&west)?;
    west.ok("volume snapshot-limit v --size 1M")?;
    io(&west, "v", &["write -P 3 0 1028k"])?;
    // The user's snapshot exceeds the limit later than the mirror's, which shows that the leader has measured both.
    west.sh("pstorage volume snapshot v@own; pstorage volume snapshot-limit v --when-full drop")?;
    io(&west, "v", &["write -P 4 0 1028k"])?;
    let has_own = |all: Vec<String>| all.iter().any(|name| name.ends_with("own"));
    wait_until("the deletion of the snapshot", TIMEOUT, || snapshots(&west, "v").is_ok_and(|all| !has_own(all)))?;
    assert_eq!(snapshots(&west, "v")?.len(), 1);
    io(&west, "v", &["write -P 3 2M 2M"])
}

/// `volume receive` shares its code with the receiver of a mirror, but no mark of a copy protects its volume.
#[test]
fn a_stream_whose_session_has_ended_writes_no_more() -> Result<()> {
    let c = cluster("receive-fenced", 1, 1, "1:1")?;
    c.sh("head -c 8M /dev/urandom | pstorage volume import v -; pstorage volume snapshot v@a; pstorage volume send v@a >stream
         { head -c 4k stream
           for try in $(seq 600); do pstorage volume info copy --json | jq -e '.open_by | length > 0' >&2 && break; sleep 0.1; done
           pstorage revoke -p --force /.volumes/copy >&2
           tail -c +4097 stream
         } | pstorage volume receive copy || touch failed; test -e failed")?;
    assert_eq!(crate::used(&c, "copy")?, Some(0));
    Ok(())
}

fn restore_metadata(c: &mut ManualCluster) -> Result<()> {
    c.kill("mds1 nbd h1")?;
    c.sh("rm -r mds1; pstorage metadata restore saved -r mds1")?;
    c.start("mds1")?;
    c.wait_status("the restore to finish", |status| status["metadata"]["restore"]["is_finished"] == true)?;
    c.ok("volume recover --all")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    start_service(c, 1)
}

#[test]
fn after_a_restore_of_the_metadata_nothing_is_overwritten_without_a_command() -> Result<()> {
    let (mut east, mut west, _) = pair("mirror-restore")?;
    east.sh("pstorage volume create v --size 200M; pstorage mirror add v --name m --every 365d")?;
    io(&east, "v", &["write -P 1 0 64k"])?;
    sync(&east)?;
    [&east, &west].iter().try_for_each(|c| c.ok("metadata backup saved").map(drop))?;
    io(&east, "v", &["write -P 2 0 4k", "write -P 2 130M 4k"])?;
    sync(&east)?;

    // West forgets that it was promoted.
    west.ok("mirror promote m --force")?;
    io(&west, "v", &["write -P 3 1M 4k"])?;
    restore_metadata(&mut west)?;
    east.refused("mirror sync m", "the metadata was restored")?;
    west.ok(&format!("volume clone v@{} kept", fail_back(&west)?))?;
    sync(&east)?;
    io(&west, "kept", &["read -P 3 1M 4k"])?;

    // East loses a write that west has.
    restore_metadata(&mut east)?;
    east.refused("mirror sync m", "the metadata was restored")?;
    east.ok("mirror promote m --force")?;
    east.refused("mirror sync m", "may have newer data")?;
    fail_back(&east)?;
    west.sh("pstorage mirror promote m --force; pstorage mirror switch m")?;
    io(&east, "v", &["read -P 2 0 4k", "read -P 1 4k 60k", "read -P 0 1M 4k", "read -P 2 130M 4k"])
}

#[test]
fn a_copy_reports_its_lack_of_space() -> Result<()> {
    let (east, west, _) = pair("mirror-space")?;
    east.sh("head -c 4M /dev/urandom | pstorage volume import v -
         pstorage mirror add v --name m --every 365d; pstorage mirror sync m")?;
    west.sh("pstorage volume snapshot v@kept; pstorage volume snapshot-limit v --size 1M")?;
    io(&east, "v", &["write -P 1 0 1028k"])?;
    sync(&east)?;
    wait_until_full(&west)?;
    io(&east, "v", &["write -P 2 2M 1M"])?;
    east.refused("mirror sync m", "space")?;
    wait_for(&west, "the failure", |shown| shown["state"] == "failing")?;

    west.ok("volume snapshot-limit v --size 1G")?;
    wait_until("a transfer", TIMEOUT, || sync(&east).is_ok())?;
    wait_for(&west, "the recovery", |shown| shown["state"] == "ok").map(drop)
}
