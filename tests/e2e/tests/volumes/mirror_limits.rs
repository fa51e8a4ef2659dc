//! A peer stays within its quota, and a mirror depends neither on a hung receiver nor on a rollback.

use crate::MIB;
use crate::backups::{io, snapshots};
use crate::mirrors::{content, pair, sync, wait_for, wait_until_used};
use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use testkit::manual_cluster::TIMEOUT;

const EXCEEDED: &str = "but their quota is 10.0 MiB";

#[test]
fn a_quota_stops_new_and_growing_copies_and_counts_the_former_ones() -> Result<()> {
    let (east, west, _) = pair("mirror-quota")?;
    ensure!(west.run("mirror peer set east --quota 10")?.stderr.contains("has no unit"));
    west.sh("pstorage mirror peer set east --quota 10M; pstorage volume create vlocal --size 1G")?;
    assert_eq!(west.json("mirror peer list")?["peers"][0]["quota"], 10 * MIB);
    east.sh("for name in va vb vc; do pstorage volume create $name --size 4M; done
        pstorage mirror add va vb --name m --every 365d; pstorage mirror sync m; pstorage mirror pause m")?;

    east.ok("volume resize va --size 7M")?;
    east.refused("mirror sync m", EXCEEDED)?;
    wait_for(&west, "the cause", |shown| shown.to_string().contains(EXCEEDED))?;
    west.sh("pstorage mirror test m; pstorage mirror peer set east --quota 11M")?;
    sync(&east)?;

    // The copies exceed the lowered quota, but they do not grow.
    west.ok("mirror peer set east --quota 10M")?;
    io(&east, "va", &["write -P 1 0 4k"])?;
    east.ok("mirror set m --remove va --add vc")?;
    io(&east, "vb", &["write -P 2 0 4k"])?;
    east.refused("mirror sync m", EXCEEDED)?;
    assert_eq!(content(&west, "vb")?, content(&east, "vb")?);
    west.sh("pstorage volume delete $(pstorage volume list | grep -o '^va[.][0-9a-f]*')")?;
    sync(&east)?;
    assert_eq!(content(&west, "vb vc")?, content(&east, "vb vc")?);

    let narrowed = west.run("mirror peer set east --volumes vb --quota 0")?.stderr;
    ensure!(narrowed.contains("continues to update mirror `m`"), "{narrowed}");
    ensure!(west.json("mirror peer list")?["peers"][0]["quota"].is_null());
    Ok(())
}

#[test]
fn the_next_transfer_ends_a_receiver_that_hangs() -> Result<()> {
    let (mut east, mut west, _) = pair("mirror-hung")?;
    east.sh("pstorage volume create v --size 64M; pstorage mirror add v --name m --every 365d; pstorage mirror sync m
        pstorage mirror set m --rate 1M; pstorage mirror pause m; head -c 1M /dev/urandom >noise")?;
    io(&east, "v", &["write -s noise 0 64M"])?;
    east.spawn_command("first", east.command("mirror sync m"))?;
    wait_until_used(&west, "v", MIB)?;
    west.process("cs1")?.signal(Signal::SIGSTOP)?;
    // This ends the first sender, whose receiver then waits for the chunk server.
    east.ok("mirror set m --rate 0")?;
    east.spawn_command("second", east.command("mirror sync m"))?;
    west.process("h1")?.wait_for("cannot receive volume `v`", 0, 2 * TIMEOUT)?;
    west.process("cs1")?.signal(Signal::SIGCONT)?;
    ensure!(east.process("second")?.wait(2 * TIMEOUT)?.success());
    assert_eq!(content(&west, "v")?, content(&east, "v")?);
    Ok(())
}

#[test]
fn a_mirror_is_removed_without_a_rollback_which_can_follow_later() -> Result<()> {
    let (mut east, west, _) = pair("mirror-remove-as-is")?;
    east.sh("head -c 16M /dev/urandom | pstorage volume import v -; pstorage mirror add v --name m --every 365d
        pstorage mirror sync m; pstorage mirror set m --rate 512K; pstorage mirror pause m; head -c 1M /dev/urandom >noise")?;
    let complete = content(&east, "v")?;
    io(&east, "v", &["write -s noise 0 16M"])?;
    east.spawn_command("sync", east.command("mirror sync m"))?;
    let is_receiving = || west.json("volume info v").is_ok_and(|info| info["incomplete"].is_string());
    testkit::process::wait_until("the start of the stream", TIMEOUT, is_receiving)?;
    east.ok("mirror remove m --yes")?;

    let removed = west.sh("pstorage mirror remove m --yes --as-is 2>&1")?;
    ensure!(removed.contains("volume `v` is incomplete"), "{removed}");
    west.ok(&format!("volume rollback {} --yes", snapshots(&west, "v")?[0]))?;
    assert_eq!(content(&west, "v")?, complete);
    Ok(())
}
