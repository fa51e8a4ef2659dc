//! What was deleted, lost or added after the backup, which a restore learns from the chunk servers' ledgers.

use super::{expect_advice, io, wait_healthy};
use crate::cluster;
use anyhow::{Context, Result, ensure};
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::process::wait_until;

fn start(test: &str, servers: usize, replicas: &str) -> Result<ManualCluster> {
    let mut c = cluster(test, 1, servers, replicas)?;
    c.sh("pstorage set-attr -p / chunk-size=1M; pstorage volume create empty --size 1M")?;
    // Only a volume with a snapshot shows whether it is being trimmed.
    c.ok("volume snapshot empty@kept")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    Ok(c)
}

fn wait_for_trim(c: &ManualCluster, volume: &str) -> Result<()> {
    let is_trimmed = || c.json(&format!("volume snapshots {volume}")).is_ok_and(|all| all["space"]["reclaiming"] == 0);
    wait_until("the space of the snapshot", TIMEOUT, is_trimmed)?;
    Ok(())
}

/// Returns once the running chunk servers have stored all facts so far, for which a trim waits.
fn flush_ledger(c: &ManualCluster) -> Result<()> {
    c.sh("pstorage volume snapshot empty@s; pstorage volume delete empty@s")?;
    wait_for_trim(c, "empty")
}

fn begin_restore(c: &mut ManualCluster) -> Result<()> {
    c.kill("mds1 nbd")?;
    c.sh("rm -r mds1; pstorage metadata restore backup -r mds1")?;
    c.start("mds1")
}

fn finish_restore(c: &mut ManualCluster) -> Result<()> {
    c.wait_status("the restore to finish", |status| status["metadata"]["restore"]["is_finished"] == true)?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")
}

fn restore(c: &mut ManualCluster) -> Result<()> {
    begin_restore(c)?;
    finish_restore(c)
}

fn ensure_unreadable(c: &ManualCluster, export: &str, range: &str) -> Result<()> {
    ensure!(io(c, export, &[&format!("read {range}")]).is_err(), "{export} can be read");
    Ok(())
}

fn damaged(c: &ManualCluster, volume: &str) -> Result<Vec<String>> {
    let listing = c.json(&format!("volume snapshots {volume}"))?;
    let marked = listing["snapshots"].as_array().into_iter().flatten().filter(|snapshot| snapshot["damaged"] == true);
    Ok(marked.filter_map(|snapshot| snapshot["name"].as_str().map(String::from)).collect())
}

fn problem(c: &ManualCluster, path: &str) -> Result<String> {
    let report = c.json("metadata report")?;
    let entry = report["files"].as_array().into_iter().flatten().find(|file| file["path"] == path);
    Ok(entry.and_then(|file| file["problem"].as_str()).unwrap_or_default().into())
}

#[test]
fn a_deleted_snapshot_of_an_encoded_volume_is_marked_and_the_others_are_not() -> Result<()> {
    let mut c = start("ledger-snapshot", 3, "2:1")?;
    c.ok("volume create v --size 2M --encoding 2+1")?;
    io(&c, "v", &["write -P 1 0 2M"])?;
    c.ok("volume snapshot v@kept")?;
    c.sh("pstorage volume snapshot v@gone; pstorage encode --volume v --now --wait")?;
    c.ok("volume create other --size 1M --encoding 2+1")?;
    io(&c, "other", &["write -P 1 0 1M"])?;
    c.sh("pstorage volume snapshot other@kept; pstorage volume snapshot other@gone; pstorage metadata backup backup")?;
    c.sh("pstorage volume delete v@gone; pstorage volume delete other@gone")?;
    ["v", "other"].into_iter().try_for_each(|volume| wait_for_trim(&c, volume))?;
    io(&c, "v", &["write -P 2 1M 4k"])?;
    // The ledger outlasts the chunk servers' processes, and the second restore finds what the first has left.
    for _ in 0..2 {
        c.kill("cs1 cs2 cs3")?;
        begin_restore(&mut c)?;
        ["cs1", "cs2", "cs3"].into_iter().try_for_each(|server| c.start(server))?;
        finish_restore(&mut c)?;
        c.refused("volume rollback v@gone", "deleted")?;
        ensure_unreadable(&c, "v@gone", "1M 4k")?;
        assert_eq!([damaged(&c, "v")?, damaged(&c, "other")?], [["gone"]; 2]);
        io(&c, "v", &["read -P 1 0 1M", "read -P 2 1M 4k"])?;
        io(&c, "other@kept", &["read -P 1 0 1M"])?;
    }
    c.refused("volume clone v@gone c", "deleted")?;
    ensure!(c.ok("metadata report")?.contains("`pstorage volume snapshots v`"));
    c.sh("pstorage volume delete v@gone; pstorage volume delete other@gone")?;
    wait_healthy(&c).map(drop)
}

#[test]
fn conversions_after_the_backup_leave_volumes_and_flattened_clones_intact() -> Result<()> {
    let mut c = start("ledger-intact", 3, "2:1")?;
    c.ok("volume create v --size 1M --encoding 2+1")?;
    io(&c, "v", &["write -P 1 0 1M"])?;
    c.sh("pstorage volume snapshot v@s; pstorage volume clone v@s c; pstorage volume set c --encoding 2+1 --yes")?;
    io(&c, "c", &["write -P 3 0 4k"])?;
    c.sh("pstorage encode --volume v --now --wait; pstorage metadata backup backup; pstorage volume flatten -q c")?;
    io(&c, "v", &["write -P 2 4k 4k"])?;
    c.sh("pstorage encode --volume v --now --wait; pstorage encode --volume c --now --wait")?;
    // The stripe of the backup is gone once each server has only its two new shards of 512 KiB.
    let has_two = |server: &serde_json::Value| server["allocated"].as_u64().is_some_and(|bytes| bytes < 1400 << 10);
    c.wait_status("the deletions", |s| s["report"]["cs"].as_array().is_some_and(|all| all.iter().all(has_two)))?;
    flush_ledger(&c)?;
    restore(&mut c)?;

    assert_eq!((problem(&c, "/.volumes/v")?, damaged(&c, "v")?), ("modified".into(), vec![]));
    io(&c, "v", &["read -P 1 0 4k", "read -P 2 4k 4k"])?;
    io(&c, "v@s", &["read -P 1 0 1M"])?;
    io(&c, "c", &["read -P 3 0 4k", "read -P 1 4k 1020k"])?;
    wait_healthy(&c).map(drop)
}

#[test]
fn a_deleted_template_is_lost_and_its_snapshot_and_clone_are_intact() -> Result<()> {
    let mut c = start("ledger-template", 1, "1:1")?;
    c.ok("volume create db --size 2M")?;
    io(&c, "db", &["write -P 1 0 2M"])?;
    c.sh("pstorage volume snapshot db@a; pstorage volume clone db@a c")?;
    io(&c, "db", &["write -P 2 0 1M"])?;
    c.sh("pstorage metadata backup backup; pstorage volume delete db --with-snapshots")?;
    flush_ledger(&c)?;
    restore(&mut c)?;

    ensure_unreadable(&c, "db", "0 4k")?;
    ["c", "db@a"].into_iter().try_for_each(|name| io(&c, name, &["read -P 1 0 2M"]).map(drop))?;
    assert_eq!((problem(&c, "/.volumes/db")?, damaged(&c, "db")?), ("lost".into(), vec![]));
    expect_advice(&c, "metadata accept-loss")?;
    c.refused("fs cat /.volumes/db", "quarantined")?;
    c.refused("volume snapshot db@b", "quarantined")?;
    c.refused("metadata accept-loss --zeros /.volumes/db", "clone the snapshot")?;
    c.sh("pstorage volume clone db@a new; pstorage volume delete db --with-snapshots")?;
    io(&c, "new", &["read -P 1 0 2M", "write -P 3 0 4k", "read -P 3 0 4k"])?;
    wait_healthy(&c).map(drop)
}

#[test]
fn an_accepted_loss_is_marked_again_and_keeps_the_later_writes() -> Result<()> {
    let mut c = start("ledger-loss", 3, "1:1")?;
    c.ok("volume create v --size 1M --encoding 2+1 --yes")?;
    io(&c, "v", &["write -P 1 0 1M"])?;
    c.sh("pstorage volume snapshot v@s; pstorage encode --volume v --now --wait; pstorage metadata backup backup")?;
    // Only the parity is left, so the whole stripe is replaced with zeros.
    let shards = c.json("fs info /.volumes/v")?["stripes"][0]["shards"].take();
    let ids = [0, 1].map(|shard| shards[shard]["cs"].as_u64());
    let gone = Vec::from_iter(["cs1", "cs2", "cs3"].into_iter().filter(|name| ids.contains(&c.id(name).ok())));
    let give_up = format!("rm-cs --force {} {}", c.id(gone[0])?, c.id(gone[1])?);
    c.kill(&gone.join(" "))?;
    c.ok(&give_up)?;
    c.wait_status("the loss", |status| status["metadata"]["lost_chunks"] == 1)?;
    c.ok("metadata accept-loss --zeros /.volumes/v")?;
    io(&c, "v", &["write -P 2 4k 4k"])?;
    flush_ledger(&c)?;
    begin_restore(&mut c)?;
    c.ok(&give_up)?;
    finish_restore(&mut c)?;

    assert_eq!((problem(&c, "/.volumes/v")?, damaged(&c, "v")?), ("lost".into(), vec!["s".into()]));
    ["v", "v@s"].into_iter().try_for_each(|name| ensure_unreadable(&c, name, "0 4k"))?;
    c.sh("pstorage metadata accept-loss --all --zeros; pstorage volume recover --all")?;
    io(&c, "v", &["read -P 0 0 4k", "read -P 2 4k 4k", "write -P 3 8k 4k"])?;
    io(&c, "v@s", &["read -P 0 0 1M"]).map(drop)
}

#[test]
fn a_server_from_after_the_backup_is_awaited_and_what_it_may_have_had_is_marked() -> Result<()> {
    let mut c = start("ledger-server", 1, "1:1")?;
    c.sh("pstorage volume create thin --size 2M; pstorage volume create full --size 1M")?;
    ["thin", "full"].into_iter().try_for_each(|volume| io(&c, volume, &["write -P 1 0 1M"]).map(drop))?;
    c.sh("pstorage volume create sparse --size 2M")?;
    io(&c, "sparse", &["write -P 1 0 1M"])?;
    c.sh("pstorage fs mv /.volumes/sparse /sparse; pstorage metadata backup backup")?;
    c.add_cs(2)?;
    c.wait_healthy(1, 2)?;
    // A server that is being drained gets no new chunk.
    c.sh(&format!("pstorage jobs pause; pstorage rm-cs {}", c.id("cs1")?))?;
    io(&c, "thin", &["write -P 2 1M 1M"])?;
    flush_ledger(&c)?;
    let later = c.id("cs2").context("the later server")?;
    c.kill("cs2")?;
    begin_restore(&mut c)?;
    let restore = |status: &serde_json::Value| status["metadata"]["restore"].clone();
    let is_decided = |status: &_| restore(status)["is_finished"] == true || restore(status)["awaited"][0] == later;
    ensure!(restore(&c.wait_status("the survey", is_decided)?)["is_finished"] == false, "the server is not awaited");
    wait_until("the removal of the server", TIMEOUT, || c.ok(&format!("rm-cs --force {later}")).is_ok())?;
    finish_restore(&mut c)?;

    ensure_unreadable(&c, "thin", "1M 4k")?;
    expect_advice(&c, "pstorage volume recover thin")?;
    c.refused("fs cat /sparse", "accept-loss")?;
    io(&c, "full", &["read -P 1 0 1M"])?;
    c.sh(
        "pstorage volume recover --all; pstorage metadata accept-loss --zeros /sparse; pstorage fs cat /sparse >copy",
    )?;
    io(&c, "thin", &["read -P 1 0 1M", "read -P 0 1M 1M"])?;
    wait_healthy(&c).map(drop)
}

#[test]
fn writes_under_an_older_backup_do_not_change_the_snapshots_of_a_newer_one() -> Result<()> {
    let mut c = start("restore-older-then-newer", 1, "1:1")?;
    for volume in ["written", "idle"] {
        c.ok(&format!("volume create {volume} --size 1M"))?;
        io(&c, volume, &["write -P 1 0 1M"])?;
    }
    c.sh("pstorage volume snapshot written@old; pstorage volume create other --size 1M")?;
    io(&c, "other", &["write 0 4k"])?;
    c.sh("pstorage metadata backup backup; pstorage volume snapshot written@new idle@new")?;
    c.ok("metadata backup newer")?;
    // The newer backup's own history has kept the content of its snapshots.
    io(&c, "idle", &["write -P 2 0 4k"])?;
    restore(&mut c)?;
    io(&c, "written", &["write -P 3 0 1M"])?;
    flush_ledger(&c)?;
    c.sh("mv newer backup")?;
    restore(&mut c)?;

    ensure_unreadable(&c, "written@new", "0 4k")?;
    ["written@old", "idle@new"].into_iter().try_for_each(|name| io(&c, name, &["read -P 1 0 1M"]).map(drop))?;
    io(&c, "written", &["read -P 3 0 1M"])?;
    ensure!(c.ok("get-event")?.contains("an older backup was restored"));
    c.ok("volume delete written@new")?;
    wait_healthy(&c).map(drop)
}
