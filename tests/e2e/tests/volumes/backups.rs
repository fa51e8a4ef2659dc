//! Backups of volumes to a directory, through the commands.

use crate::{MIB, cluster, empty_cluster};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::prerequisite::can_mount;
use testkit::process::wait_until;

pub const RESTIC: &str = "RESTIC_PASSWORD=hunter2 restic --no-cache -q";

/// Starts a cluster with the target `nas` and a gateway.
pub fn start(test: &str, servers: usize, replicas: &str) -> Result<ManualCluster> {
    let mut c = cluster(test, 1, servers, replicas)?;
    c.sh("mkdir nas && echo hunter2 | pstorage backup target add nas nas -P")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    Ok(c)
}

pub fn io(c: &ManualCluster, volume: &str, commands: &[&str]) -> Result<()> {
    let commands = String::from_iter(commands.iter().map(|command| format!(" -c '{command}'")));
    c.sh(&format!("qemu-io -f raw -d unmap 'nbd+unix:///{volume}?socket=nbd.sock'{commands}")).map(drop)
}

/// Backs up a volume, and checks that the backup equals it. Returns the MiB that the backup has read.
fn back_up(c: &ManualCluster, volume: &str) -> Result<u64> {
    let created: Value = serde_json::from_str(&c.ok(&format!("backup create {volume} --json"))?)?;
    c.sh(&format!(
        "rm -f *.img; pstorage backup restore {volume} --to-file restored.img; pstorage volume export {volume} current.img
         cmp restored.img current.img >&2"
    ))?;
    Ok(created["read"].as_u64().context("no count")? / MIB as u64)
}

pub fn snapshots(c: &ManualCluster, volume: &str) -> Result<Vec<String>> {
    let names = c.sh(&format!("pstorage volume snapshots {volume} --json | jq -r '.snapshots[].name'"))?;
    Ok(names.lines().map(|name| format!("{volume}@{}", name.rsplit('@').next().unwrap_or(name))).collect())
}

#[test]
fn the_next_backup_is_correct_whatever_has_happened_to_the_volume() -> Result<()> {
    let mut c = start("backup-changes", 1, "1:1")?;
    c.sh("head -c 8M /dev/urandom | pstorage volume import base -; pstorage volume snapshot base@a; pstorage volume clone base@a v")?;
    assert_eq!((back_up(&c, "v")?, back_up(&c, "v")?), (8, 0));
    c.ok("volume snapshot v@early")?;
    io(&c, "v", &["write -P 1 5k 1k", "discard 2M 1M"])?;
    ensure!(back_up(&c, "v")? <= 2);
    c.sh(
        "pstorage volume rollback v@early --yes; pstorage volume delete v@early; pstorage volume resize v --size 9217K",
    )?;
    io(&c, "v", &["write -P 2 9M 1k"])?;
    ensure!(back_up(&c, "v")? <= 3);
    c.ok("volume rename v w")?;
    back_up(&c, "w")?;
    let [base] = &snapshots(&c, "w")?[..] else { anyhow::bail!("not exactly one snapshot remains") };
    io(&c, "w", &["write -P 3 3M 4k"])?;
    c.ok(&format!("volume delete {base}"))?;
    back_up(&c, "w")?;

    // The restored metadata has a base whose old blocks are gone, and lacks the newer one.
    c.ok("metadata backup saved")?;
    io(&c, "w", &["write -P 4 4M 4k"])?;
    back_up(&c, "w")?;
    io(&c, "w", &["write -P 5 5M 4k"])?;
    c.kill("mds1 nbd")?;
    c.sh("rm -r mds1; pstorage metadata restore saved -r mds1")?;
    c.start("mds1")?;
    c.wait_status("the restore to finish", |s| s["metadata"]["restore"]["is_finished"] == true)?;
    back_up(&c, "w")?;

    c.ok("volume delete w --purge")?;
    // Another volume of that name must not make the last backup of the deleted one expire.
    c.ok("volume create w --size 1M")?;
    back_up(&c, "w")?;
    c.ok("backup prune --keep 1d")?;
    assert_eq!(c.sh("pstorage backup list --json | jq -j '.backups[].volumes[].name'")?, "vww");
    c.sh(&format!("{RESTIC} -r nas check --read-data; {RESTIC} -r nas dump latest /w/disk.img | cmp - current.img"))
        .map(drop)
}

#[test]
fn only_the_snapshots_of_the_user_count_towards_the_limit() -> Result<()> {
    let mut c = start("backup-limit", 1, "1:1")?;
    for name in ["alone", "below", "above"] {
        c.sh(&format!(
            "head -c 8M /dev/urandom | pstorage volume import {name} -; pstorage volume snapshot-limit {name} --size 2M"
        ))?;
    }
    // The user's snapshot of `below` has data only in its first MiB.
    io(&c, "below", &["discard 1M 7M"])?;
    c.ok("volume snapshot below@own above@own")?;
    io(&c, "below", &["write -P 1 0 8M"])?;
    io(&c, "above", &["write -P 1 0 1M"])?;
    c.spawn_command("backup", c.command("backup create alone below above --rate 4K"))?;
    wait_until("the backup's snapshots", TIMEOUT, || snapshots(&c, "above").is_ok_and(|all| all.len() == 2))?;
    io(&c, "alone", &["write -P 2 0 4M"])?;
    io(&c, "below", &["write -P 2 0 4M"])?;
    io(&c, "above", &["write -P 2 1M 1028k"])?;

    wait_until("the limit", TIMEOUT, || c.run("status").is_ok_and(|shown| shown.stdout.contains("[snapshots-full]")))?;
    ensure!(io(&c, "above", &["write -P 3 6M 4k"]).is_err());
    // Only the backup's snapshot shares these blocks.
    io(&c, "above", &["write -P 3 0 1M"])?;
    io(&c, "alone", &["write -P 3 4M 4M"])?;
    io(&c, "below", &["write -P 3 4M 4M"])?;
    assert_eq!((snapshots(&c, "alone")?.len(), snapshots(&c, "below")?.len()), (1, 2));
    Ok(())
}

#[test]
fn volumes_return_in_a_smaller_cluster_with_their_settings_and_keys() -> Result<()> {
    let mut old = start("backup-old", 2, "2:2")?;
    old.sh("mkdir etc/encryption-keys; (umask 077; head -c 32 /dev/urandom | base64 >etc/encryption-keys/default)
         head -c 3M /dev/urandom >image; truncate -s 6M image
         pstorage volume import plain image --access exclusive --iops 9000 --durability sync
         pstorage volume import secret image --encrypt
         pstorage backup create plain secret 2>&1 | grep 'also needs encryption key `default`'
         pstorage report create -o report.tgz; if zcat report.tgz | grep -a hunter2; then exit 1; fi")?;
    old.kill("nbd mds1 cs1 cs2")?;

    let (mut new, from) = (empty_cluster("backup-new")?, old.path("").display().to_string());
    new.sh(&format!(
        "echo wrong | pstorage backup target add t {from}nas -P --local 2>&1 | grep 'wrong password'
         printf '\\357\\273\\277hunter2\\r\\n' | pstorage backup target add t {from}nas -P --local | grep existing
         test $(stat -c %a etc/backup-targets/t) = 600; cp {from}image ."
    ))?;
    new.refused("backup restore secret --to-file secret.img", "`default`")?;
    new.sh(&format!(
        "cp -a {from}etc/encryption-keys etc; pstorage backup restore secret --to-file secret.img; cmp secret.img image"
    ))?;
    new.start_gateway("serve", "backup serve secret --socket b.sock")?;
    new.sh("qemu-img compare -f raw -F raw image 'nbd+unix:///?socket=b.sock'")?;
    new.spawn_command("prune", new.command("backup prune"))?.wait_for("Waiting, because", 0, TIMEOUT)?;
    new.stop("serve")?;
    ensure!(new.process("prune")?.wait(TIMEOUT)?.success());

    new.create(1, 1, "1:1")?;
    for name in ["plain", "secret"] {
        new.sh(&format!(
            "pstorage backup restore {name}; pstorage volume export {name} {name}.raw; cmp {name}.raw image"
        ))?;
    }
    let (info, attributes) = (new.ok("volume info plain")?, new.ok("attr get -p /.volumes/plain")?);
    ensure!(info.contains("exclusive") && info.contains("9000") && attributes.contains("sync"), "{info}{attributes}");
    assert_eq!(new.json("volume info secret")?["encryption_key"], "default");
    new.refused("backup restore plain", "--as")
}

#[test]
fn a_full_or_damaged_target_leaves_nothing_behind_in_the_cluster() -> Result<()> {
    if !can_mount() {
        return Ok(());
    }
    let mut c = cluster("backup-faults", 1, 1, "1:1")?;
    c.limit_disk("nas", 6)?;
    c.sh("echo hunter2 | pstorage backup target add nas nas -P
         for size in 2M 8M; do head -c $size /dev/urandom | pstorage volume import v$size -; done")?;
    c.refused("backup create v8M", "the target is full")?;
    ensure!(snapshots(&c, "v8M")?.is_empty());
    c.ok("backup create v2M")?;
    c.sh("FAKETIME_DONT_FAKE_MONOTONIC=1 faketime -f +2d \"$0\" -c manual backup create v2M")?;
    c.refused("backup restore v2M --as copy", "in the future")?;
    c.sh("pstorage backup delete --yes $(pstorage backup list --json | jq -r '.backups[-1].id')")?;
    let pack = c.sh("pack=$(find nas/data -type f -size +1024k); chmod u+w $pack; echo damage | dd of=$pack seek=9 conv=notrunc; basename $pack")?;
    c.refused("backup restore v2M --as copy", pack.trim())?;
    c.refused("volume info copy", "does not exist")?;
    let verified = c.run("backup verify --read-data")?;
    ensure!(verified.status.code() == Some(1) && verified.stdout.contains(pack.trim()), "{}", verified.stdout);
    c.sh("pstorage config set volume.keep_deleted=1d; pstorage volume delete v2M; pstorage volume undelete v2M")
        .map(drop)
}
