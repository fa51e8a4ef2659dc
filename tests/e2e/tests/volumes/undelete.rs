//! Deleted volumes are kept, restored and purged.

use crate::snapshots::{io, names};
use crate::{cluster, empty_cluster};
use anyhow::{Result, ensure};
use serde_json::{Value, json};
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::process::wait_until;

fn deleted(c: &ManualCluster, key: &str) -> Result<Value> {
    Ok(c.json("volume deleted")?["deleted"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|volume| volume[key].clone())
        .collect())
}

fn create(c: &ManualCluster, name: &str, mib: u32, pattern: u8) -> Result<()> {
    c.ok(&format!("volume create {name} --size {mib}M"))?;
    io(c, name, &format!("-c 'write -P {pattern} 0 {mib}M'")).map(drop)
}

#[test]
fn a_deleted_volume_can_be_restored_until_it_is_purged_or_expires() -> Result<()> {
    let mut c = cluster("undelete", 1, 1, "1:1")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    c.ok("volume create unkept --size 1M")?;
    assert_eq!(c.json("volume delete unkept")?["kept_seconds"], 0);
    c.ok("set-config volume.keep_deleted=1d")?;

    // The first deletion needs no new file.
    c.sh("pstorage volume create first --size 1M; pstorage set-attr -p / quota-files=1")?;
    assert_eq!(c.json("volume delete first")?["kept_seconds"], 86_400);
    c.sh("pstorage volume purge first; pstorage set-attr -p / quota-files=none")?;

    // The name and the quota are free at once.
    c.ok("set-attr -p /.volumes quota-bytes=2M")?;
    create(&c, "vm", 1, 1)?;
    c.sh("pstorage volume snapshot vm@a; pstorage volume clone vm@a clone; pstorage volume schedule vm --every 1w --keep 1")?;
    wait_until("the scheduled snapshot", TIMEOUT, || names(&c, "vm").is_ok_and(|all| all.len() == 2))?;
    io(&c, "vm", "-c 'write -P 2 0 1M'")?;
    c.refused("volume delete vm", "it has snapshots")?;
    c.refused("volume delete vm --purge", "add --with-snapshots")?;
    assert_eq!(c.json("volume delete vm --with-snapshots")?["kept_seconds"], 86_400);
    ensure!(io(&c, "vm", "-c 'read 0 4k'").is_err() && io(&c, "vm@a", "-c 'read 0 4k'").is_err());
    assert_eq!(c.json("volume info clone")?["clone_of"], "vm@a (deleted)");
    io(&c, "clone", "-c 'read -P 1 0 1M'")?;
    create(&c, "vm", 1, 3)?;
    c.refused("volume undelete vm --as old", "quota")?;
    c.sh("pstorage set-attr -p /.volumes quota-bytes=none")?;
    c.refused("volume undelete vm", "--as NEW_NAME")?;

    // Of a name that was deleted twice, the later volume comes back.
    c.ok("volume delete vm")?;
    assert_eq!([deleted(&c, "name")?, deleted(&c, "snapshots")?], [json!(["vm", "vm"]), json!([2, 0])]);
    assert_eq!(deleted(&c, "used")?, json!([1 << 20, 1 << 20]));
    assert_eq!(c.json("status")?["deleted_volumes"]["volumes"], 2);
    let first = deleted(&c, "id")?[0].clone();
    c.kill("mds1")?;
    c.start("mds1")?;
    c.sh(&format!("pstorage volume undelete vm; pstorage volume undelete vm --id {first} --as old"))?;
    for (export, pattern) in [("vm", 3), ("old", 2), ("old@a", 1)] {
        io(&c, export, &format!("-c 'read -P {pattern} 0 1M'"))?;
    }
    assert_eq!(c.json("volume snapshots old")?["schedules"].as_array().map(Vec::len), Some(1));
    c.refused("volume undelete vm", "no deleted volume")?;

    // A purged template stays for its clone, even while that is deleted.
    c.sh(
        "pstorage volume delete vm --purge; pstorage volume delete old --with-snapshots; pstorage volume delete clone",
    )?;
    c.ok("volume purge old")?;
    assert_eq!(deleted(&c, "name")?, json!(["clone"]));
    let retained = c.json("volume retained")?["retained"][0].take();
    assert_eq!([&retained["name"], &retained["clones"]], [&json!("old"), &json!(["clone (deleted)"])]);
    c.ok("volume undelete clone")?;
    io(&c, "clone", "-c 'read -P 1 0 1M'")?;

    // The schedule of a deleted volume pauses, while another one takes two more snapshots.
    c.sh("for v in paused busy; do pstorage volume create $v --size 1M; pstorage volume schedule $v --every 1s --keep 200; done")?;
    c.ok("volume delete paused --with-snapshots")?;
    let (paused, taken) = (deleted(&c, "snapshots")?, names(&c, "busy")?.len());
    wait_until("more snapshots", TIMEOUT, || names(&c, "busy").is_ok_and(|all| all.len() >= taken + 2))?;
    assert_eq!(deleted(&c, "snapshots")?, paused);

    c.sh("pstorage set-config volume.keep_deleted=1s; pstorage volume delete clone")?;
    c.wait_status("the expiry", |status| status["report"]["chunks"] == 0)?;
    let events = c.ok("get-event")?;
    for text in ["vm was restored as old", "old was purged from", "clone was purged, because its time was over"] {
        ensure!(events.contains(text), "no event says `{text}`: {events}");
    }
    Ok(())
}

#[test]
fn with_snapshots_is_advised_only_if_snapshots_are_the_obstacle() -> Result<()> {
    let c = cluster("delete-advice", 1, 1, "1:1")?;
    c.sh("pstorage volume create v --size 1M; pstorage volume snapshot v@a")?;
    c.refused("volume delete v", "add --with-snapshots")?;
    c.sh("pstorage iscsi create -n t; pstorage iscsi lun-add -t t -l 0 --volume v")?;
    let refusal = c.run("volume delete v")?;
    ensure!(refusal.status.code() == Some(1) && !refusal.stderr.contains("--with-snapshots"), "{}", refusal.stderr);
    Ok(())
}

#[test]
fn the_oldest_deleted_volumes_give_way_to_new_data() -> Result<()> {
    let mut c = empty_cluster("undelete-space")?;
    c.limit_disk("cs1", 210)?;
    c.create(1, 1, "1:1")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    c.sh("pstorage set-config volume.keep_deleted=1d; pstorage volume create empty --size 1G; pstorage volume delete empty")?;
    c.ok("set-attr -p /.volumes chunk-size=8M")?;
    for (name, mib) in [("older", 48), ("newer", 2)] {
        create(&c, name, mib, 1)?;
        c.ok(&format!("volume delete {name}"))?;
    }
    assert_eq!(deleted(&c, "name")?, json!(["empty", "older", "newer"]));
    c.ok("volume create new --size 48M")?;
    wait_until("space for the new volume", TIMEOUT, || io(&c, "new", "-c 'write -P 2 0 48M'").is_ok())?;
    assert_eq!(deleted(&c, "name")?, json!(["empty", "newer"]));
    ensure!(c.ok("get-event")?.contains("older was purged early"));
    c.ok("volume undelete newer")?;
    io(&c, "newer", "-c 'read -P 1 0 2M'").map(drop)
}

#[test]
fn a_restore_of_the_metadata_starts_the_time_of_a_deleted_volume_again() -> Result<()> {
    let mut c = cluster("undelete-restore", 1, 1, "1:1")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    c.sh("umask 077; mkdir -p etc/encryption-keys; openssl rand -hex 32 >etc/encryption-keys/default")?;
    c.sh("pstorage set-config volume.keep_deleted=1d; pstorage volume create vm --size 1M --encrypt")?;
    io(&c, "vm", "-c 'write -P 1 0 1M'")?;
    c.sh("pstorage volume delete vm; pstorage metadata backup backup")?;
    assert_eq!(deleted(&c, "encryption_key")?, json!(["default"]));
    let expiry = deleted(&c, "expires")?[0].take();
    c.ok("volume undelete vm")?;
    io(&c, "vm", "-c 'write -P 2 0 4k' -c flush")?;

    c.kill("nbd mds1")?;
    // Times are shown in whole seconds.
    std::thread::sleep(std::time::Duration::from_secs(1));
    c.sh("rm -r mds1; pstorage metadata restore backup -r mds1")?;
    c.start("mds1")?;
    c.wait_status("the restore to finish", |status| status["metadata"]["restore"]["is_finished"] == true)?;
    ensure!(deleted(&c, "expires")?[0].as_str() > expiry.as_str(), "the time has not started again");
    c.ok("volume undelete vm")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    io(&c, "vm", "-c 'read -P 2 0 4k' -c 'read -P 1 4k 1020k'").map(drop)
}
