//! Exclusive volumes through every kind of gateway, and beside other features.

use crate::{MIB, cluster};
use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use serde_json::Value;
use std::os::unix::net::UnixStream;
use testkit::block_client::{IscsiClient, Outcome};
use testkit::manual_cluster::{ManualCluster, TIMEOUT, pattern};
use testkit::multipath::Commands;
use testkit::prerequisite::{can_mount, has_device, has_root};
use testkit::process::wait_until;
use testkit::qemu_io::QemuIo;
use testkit::snapshots::start_agents;

/// Starts a cluster with the exclusive volume `v`, and the NBD gateways and owners `one` and `two`.
fn start(test: &str) -> Result<ManualCluster> {
    let mut c = cluster(test, 1, 1, "1:1")?;
    c.ok("volume create v --size 8M --access exclusive")?;
    ["one", "two"].iter().try_for_each(|owner| start_gateway(&mut c, owner))?;
    Ok(c)
}

fn start_gateway(c: &mut ManualCluster, owner: &str) -> Result<()> {
    c.start_gateway(owner, &format!("nbd --socket {owner}.sock --owner {owner}"))
}

fn guest(c: &ManualCluster, owner: &str, volume: &str) -> Result<QemuIo> {
    QemuIo::open(&c.path(&format!("{owner}.sock")), volume)
}

/// Checks, as a backup would, that the first block has this byte.
fn expect_byte(c: &ManualCluster, volume: &str, byte: u8) -> Result<()> {
    c.sh(&format!("qemu-io -r -f raw 'nbd+unix:///{volume}?socket=two.sock' -c 'read -P {byte} 0 4k'")).map(drop)
}

fn wait_for_owner(c: &ManualCluster, volume: &str, owner: Option<&str>) -> Result<()> {
    let is_it = |info: Value| info["owner"].as_str() == owner;
    Ok(wait_until("the owner", TIMEOUT, || c.json(&format!("volume info {volume}")).is_ok_and(is_it)).map(drop)?)
}

/// Waits until a process that has closed `v` no longer has its claim. Another gateway would wait only briefly for that.
fn wait_released(c: &ManualCluster, pid: u32) -> Result<()> {
    let is_released = |info: String| !info.contains(&format!("process {pid}"));
    Ok(wait_until("the release", TIMEOUT, || c.ok("volume info v").is_ok_and(is_released)).map(drop)?)
}

fn quit(c: &ManualCluster, guest: QemuIo) -> Result<()> {
    let pid = guest.pid();
    guest.quit().and_then(|()| wait_released(c, pid))
}

#[test]
fn the_first_writer_owns_a_volume_until_it_closes_it() -> Result<()> {
    let mut c = start("owner-first")?;
    let mut first = guest(&c, "one", "v")?;
    first.run("write -P 1 0 4k")?;
    for gateway in ["one", "two"] {
        ensure!(guest(&c, gateway, "v").is_err());
        c.process(gateway)?.wait_for("owned by one since", 0, TIMEOUT)?;
    }
    expect_byte(&c, "v", 1)?;
    let info = c.json("volume info v")?;
    assert_eq!((&info["access"], &info["owner"]), (&"exclusive".into(), &"one".into()), "{info}");
    ensure!(c.ok("volume info v")?.contains(&format!("process {}", first.pid())));
    ensure!(c.ok("volume list")?.contains(" one"));
    for command in ["attach v --to two", "detach v", "delete v", "rename v w", "resize v --shrink --size 4M"] {
        c.refused(&format!("volume {command}"), "owned by one")?;
    }
    // The gateway releases the volume by itself, so no `detach` is advised.
    c.ok("volume snapshot v@a")?;
    c.refused("volume rollback v@a --yes", "; stop its writer first")?;
    c.ok("volume delete v@a")?;
    ensure!(!c.run("volume set v --access shared")?.status.success());
    c.ok("volume resize v --size 16M")?;
    first.run("write -P 2 0 4k")?;
    quit(&c, first)?;

    guest(&c, "two", "v")?.run("write -P 3 0 4k")?;
    // That one was killed, and its gateway can tell.
    wait_for_owner(&c, "v", None)?;
    c.ok("volume attach v --to one")?;
    ensure!(guest(&c, "two", "v").is_err());
    quit(&c, guest(&c, "one", "v")?)?;
    c.refused("volume delete v", "volume detach v")?;
    c.ok("volume detach v")?;
    let events = c.ok("get-event")?;
    ensure!(events.contains("attached to one"), "{events}");
    wait_until("the volume to be closed", TIMEOUT, || c.ok("volume delete v").is_ok())?;
    Ok(())
}

#[test]
fn a_forced_attach_fences_one_writer_for_good() -> Result<()> {
    let mut c = start("owner-force")?;
    c.ok("volume create other --size 1M --access exclusive")?;
    let mut bystander = guest(&c, "one", "other")?;
    for (round, state) in (1..).zip(["running", "stalled", "dead"]) {
        c.ok("volume attach v --to one --force")?;
        let mut old = guest(&c, "one", "v")?;
        old.run(&format!("write -P {round} 0 4k"))?;
        match state {
            "stalled" => c.process("one")?.signal(Signal::SIGSTOP)?,
            "dead" => c.kill("one")?,
            _ => {}
        }
        if state != "running" {
            old.send("write -P 99 0 4k")?;
        }
        c.ok("volume attach v --to two --force")?;
        // Nobody else has the volume now, and the old writer must still stay out.
        c.ok("volume detach v")?;
        expect_byte(&c, "v", round).context("the write has preceded the fence")?;
        match state {
            "stalled" => c.process("one")?.signal(Signal::SIGCONT)?,
            "dead" => start_gateway(&mut c, "one")?,
            _ => old.send("write -P 99 0 4k")?,
        }
        if state == "dead" {
            c.process("one")?.wait_for(&format!("process {} has been fenced", old.pid()), 0, TIMEOUT)?;
        } else {
            ensure!(old.reply().is_err(), "a {state} gateway has acknowledged a write after its fence");
            ensure!(old.run("write -P 99 0 4k").is_err(), "a {state} gateway has come back");
        }
        expect_byte(&c, "v", round)?;
        bystander.run(&format!("write -P {round} 0 4k"))?;
    }
    Ok(())
}

#[test]
fn the_owners_gateway_restarts_under_its_guest() -> Result<()> {
    let mut c = start("owner-restart")?;
    let mut first = guest(&c, "one", "v")?;
    for (round, is_clean) in [(1, true), (2, false)] {
        if is_clean { c.stop("one") } else { c.kill("one") }?;
        first.send(&format!("write -P {round} 0 4k"))?;
        ensure!(guest(&c, "two", "v").is_err());
        start_gateway(&mut c, "one")?;
        first.reply()?;
        expect_byte(&c, "v", round)?;
    }
    // A guest that has died while its gateway was down does not keep out the next one of its host.
    c.kill("one")?;
    drop(first);
    start_gateway(&mut c, "one")?;
    guest(&c, "one", "v")?.run("write 0 4k").map(drop)
}

#[test]
fn a_migration_admits_one_more_writer_and_fences_the_loser() -> Result<()> {
    let c = start("owner-migration")?;
    c.refused("volume migrate v --finish", "no migration is in progress")?;
    let mut source = guest(&c, "one", "v")?;
    for end in ["abort", "finish"] {
        assert_eq!(c.json("volume migrate v --to two")?["migrating_to"], "two");
        let mut target = guest(&c, "two", "v")?;
        ensure!(guest(&c, "two", "v").is_err() && guest(&c, "one", "v").is_err());
        source.run("write -P 1 0 4k")?;
        target.run("read -P 1 0 4k")?;
        target.run("write -P 2 0 4k")?;
        c.ok(&format!("volume migrate v --{end}"))?;
        let (winner, loser) = if end == "abort" { (&mut source, &mut target) } else { (&mut target, &mut source) };
        ensure!(loser.run("write -P 99 0 4k").is_err());
        winner.run("read -P 2 0 4k")?;
        winner.run("write -P 3 0 4k")?;
    }
    wait_for_owner(&c, "v", None)
}

#[test]
fn files_commands_and_mounts_cannot_write_an_exclusive_volume() -> Result<()> {
    let mut c = start("owner-files")?;
    std::fs::write(c.path("image"), pattern(9, MIB))?;
    let mut first = guest(&c, "one", "v")?;
    first.run("write -P 1 0 4k")?;
    c.refused("fs put image /.volumes/v", "exclusive")?;
    c.refused("volume import --format raw v image", "owned by one")?;
    if can_mount() {
        c.mount("mnt")?;
        for script in ["dd if=image of=v conv=notrunc", "truncate -s 0 v", "rm v", "mv v w", "cp image w; mv w v"] {
            let error = c.sh(&format!("cp image mnt/.volumes/image; cd mnt/.volumes; {script} 2>&1")).unwrap_err();
            ensure!(format!("{error:#}").contains("busy"), "{script}: {error:#}");
        }
        c.sh("head -c 4096 mnt/.volumes/v | tr -d '\\001' | cmp - /dev/null")?;
    }
    first.run("read -P 1 0 4k")?;
    first.quit()?;
    c.refused("fs put image /.volumes/v", "volume import")?;
    wait_until("the import", TIMEOUT, || c.ok("volume import -q --format raw v image").is_ok())?;
    assert_eq!(c.json("volume info v")?["access"], "exclusive");
    Ok(())
}

#[test]
fn the_setting_gives_new_volumes_their_access_mode() -> Result<()> {
    let c = cluster("owner-default", 1, 1, "1:1")?;
    c.ok("volume create before --size 1M")?;
    c.refused("volume attach before --to one", "--access exclusive")?;
    c.refused("set-config volume.access=mine", "shared or exclusive")?;
    c.sh("pstorage set-config volume.access=exclusive; truncate -s 1M image
        pstorage volume create created --size 1M; pstorage volume import -q --format raw imported image
        pstorage volume create named --size 1M --access shared
        pstorage volume create changed --size 1M; pstorage volume set changed --access shared")?;
    let list = c.json("volume list")?;
    let is_exclusive = |volume: &&Value| volume["access"] == "exclusive";
    let exclusive = list["volumes"].as_array().into_iter().flatten().filter(is_exclusive).map(|volume| &volume["name"]);
    assert_eq!(Vec::from_iter(exclusive), ["created", "imported"]);
    Ok(())
}

#[test]
fn snapshots_and_clones_work_beside_an_owner() -> Result<()> {
    ["csnap", "native"].into_iter().try_for_each(snapshots_beside_an_owner)
}

fn snapshots_beside_an_owner(engine: &str) -> Result<()> {
    let mut c = cluster(&format!("owner-{engine}"), 1, 1, "1:1")?;
    start_agents(&mut c, 12_000)?;
    c.ok("volume create v --size 8M --access exclusive")?;
    ["one", "two"].iter().try_for_each(|owner| start_gateway(&mut c, owner))?;
    let mut first = guest(&c, "one", "v")?;
    first.run("write -P 1 0 1M")?;
    c.ok(&format!("volume snapshot --engine {engine} v@a"))?;
    first.run("write -P 2 0 4k")?;
    expect_byte(&c, "v@a", 1)?;
    c.refused("volume rollback v@a", "owned by one")?;

    c.ok("volume clone v@a copy --access exclusive")?;
    let mut second = guest(&c, "two", "copy")?;
    ensure!(guest(&c, "one", "copy").is_err());
    second.run("write -P 3 0 4k")?;
    c.ok("volume flatten -q copy")?;
    second.run("read -P 1 4k 4k")?;
    second.run("write -P 4 0 4k")?;

    c.ok("volume detach v --force")?;
    ensure!(first.run("write -P 99 64k 4k").is_err());
    drop(first);
    wait_until("the rollback", TIMEOUT, || c.ok("volume rollback v@a").is_ok())?;
    guest(&c, "two", "v")?.run("read -P 1 0 1M").map(drop)
}

#[test]
fn an_iscsi_target_and_a_vhost_user_front_end_are_writers() -> Result<()> {
    let mut c = start("owner-gateways")?;
    c.sh("pstorage iscsi create -n t; pstorage iscsi lun-add -t t -l 0 --volume v")?;
    let portal = format!("{}:23261", c.address(1));
    c.start_gateway("iscsi", &format!("iscsi serve -t t --portal {portal} --owner target"))?;
    let mut initiator = IscsiClient::connect(portal.parse()?, "iqn.2014-06.com.pstorage:t", 0)?;
    ensure!(initiator.write(0, &[1; 4096])? == Outcome::Good && guest(&c, "one", "v").is_err());
    c.refused("vhost-user v --socket vhost.sock --owner one", "owned by target")?;
    c.ok("volume attach v --to one --force")?;
    ensure!(initiator.write(0, &[99; 4096])? != Outcome::Good);
    expect_byte(&c, "v", 1)?;

    // Naming the owner again is no proof that its old guest has been stopped.
    ensure!(c.ok("volume attach v --to target --force")?.contains("--readmit"));
    c.process("iscsi")?.wait_for("--to target --readmit", 0, TIMEOUT)?;
    ensure!(initiator.write(0, &[99; 4096])? != Outcome::Good);
    c.ok("volume attach v --to target --readmit")?;
    wait_until("the LUN", TIMEOUT, || initiator.write(0, &[2; 4096]).is_ok_and(|outcome| outcome == Outcome::Good))?;
    c.ok("volume attach v --to one --force")?;

    c.start_gateway("vhost", "vhost-user v --socket vhost.sock --owner one")?;
    let first = guest(&c, "one", "v")?;
    let _refused = UnixStream::connect(c.path("vhost.sock"))?;
    c.process("vhost")?.wait_for("refused a front end: the volume is owned by one", 0, TIMEOUT)?;
    quit(&c, first)?;
    let front_end = UnixStream::connect(c.path("vhost.sock"))?;
    c.process("vhost")?.wait_for("a front end has connected", 0, TIMEOUT)?;
    ensure!(guest(&c, "one", "v").is_err());
    // The process lives on, as QEMU does after a disk has been unplugged.
    drop(front_end);
    wait_released(&c, std::process::id())?;
    guest(&c, "one", "v")?.run("read -P 2 0 4k").map(drop)
}

#[test]
fn a_reader_that_says_so_does_not_become_the_owner() -> Result<()> {
    let c = start("owner-reader")?;
    c.sh("qemu-io -f raw 'nbd+unix:///v:ro?socket=two.sock' -c flush && exit 1
        qemu-io -r -f raw 'nbd+unix:///v:ro?socket=two.sock' -c 'read -P 0 0 4k'")?;
    ensure!(!c.ok("get-event")?.contains("by its owner two"));
    guest(&c, "one", "v")?.run("write 0 4k").map(drop)
}

#[test]
fn a_fenced_guest_cannot_write_the_next_volume_of_that_name() -> Result<()> {
    let mut c = start("owner-name")?;
    for removal in ["rename v broken", "delete v"] {
        let mut old = guest(&c, "one", "v")?;
        old.run("write -P 1 0 4k")?;
        c.kill("one")?;
        c.ok("volume detach v --force")?;
        wait_until(removal, TIMEOUT, || c.ok(&format!("volume {removal}")).is_ok())?;
        c.ok("volume create v --size 8M --access exclusive")?;
        old.send("write -P 99 0 4k")?;
        start_gateway(&mut c, "one")?;
        c.process("one")?.wait_for(&format!("process {} has been fenced", old.pid()), 0, TIMEOUT)?;
        expect_byte(&c, "v", 0)?;
        // The reader has become the owner, because the volume had none.
        wait_for_owner(&c, "v", None)?;
    }
    Ok(())
}

#[test]
fn a_mapped_device_is_a_writer() -> Result<()> {
    if !(has_root() && has_device("/dev/fuse") && has_device("/dev/loop-control")) {
        return Ok(());
    }
    let c = start("owner-map")?;
    let first = guest(&c, "one", "v")?;
    c.refused("map v --owner host", "owned by one")?;
    quit(&c, first)?;
    // The device's process keeps neither the namespace nor the descriptors of its caller. A sandbox may hide its own first
    // process, so the shell takes that place.
    c.sh(r#"unshare -pfm --mount-proc sh -ec 'trap "$0 -c manual unmap v" EXIT
        unshare -m "$0" -c manual map v --owner host 9>lock
        process=/proc/$("$0" -c manual showmapped --json | jq ".mappings[0].pid")
        [ "$(readlink $process/ns/mnt)" = "$(readlink /proc/1/ns/mnt)" ]
        ! ls -l $process/fd | grep "$PWD/lock"' "$0""#)?;
    c.sh(r#"trap 'pstorage unmap --force v || true' EXIT
        dev=$(pstorage map v --owner host)
        write() { head -c 4096 /dev/zero | tr '\0' "$1" | dd of="$dev" bs=4k oflag=direct; }
        write '\001'
        qemu-io -f raw 'nbd+unix:///v?socket=one.sock' -c flush && exit 1
        pstorage unmap v
        dev=$(pstorage map v --owner other)
        pstorage volume attach v --to two --force
        write '\143' && exit 1
        true"#)?;
    expect_byte(&c, "v", 1)
}

#[test]
fn a_restore_does_not_give_a_volume_back_to_a_fenced_guest() -> Result<()> {
    let mut c = start("owner-restore")?;
    let mut old = guest(&c, "one", "v")?;
    old.run("write -P 1 0 4k")?;
    c.sh("pstorage metadata backup backup; pstorage volume detach v --force")?;
    guest(&c, "two", "v")?.run("write -P 2 0 4k")?;
    c.kill("mds1 one two")?;
    c.sh("rm -r mds1; pstorage metadata restore backup -r mds1")?;
    c.start("mds1")?;
    c.wait_status("the restore to finish", |status| status["metadata"]["restore"]["is_finished"] == true)?;
    old.send("write -P 99 0 4k")?;
    ["one", "two"].iter().try_for_each(|owner| start_gateway(&mut c, owner))?;
    c.process("one")?.wait_for(&format!("process {} has been fenced", old.pid()), 0, TIMEOUT)?;
    let mut new = guest(&c, "two", "v")?;
    new.run("read -P 2 0 4k")?;
    new.run("write -P 3 0 4k").map(drop)
}
