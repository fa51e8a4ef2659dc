//! Commands warn before a likely mistake takes away the protection of a volume or directory.

use crate::snapshots::io;
use crate::{cluster, empty_cluster};
use anyhow::{Result, ensure};
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::process::wait_until;
use testkit::qemu_io::QemuIo;

/// Returns what a command that succeeds prints on standard error.
fn warnings(c: &ManualCluster, command: &str) -> Result<String> {
    let output = c.run(command)?;
    ensure!(output.status.success(), "`{command}` has failed: {}", output.stderr);
    Ok(output.stderr)
}

fn expect_warning(c: &ManualCluster, command: &str, text: &str) -> Result<()> {
    let printed = warnings(c, command)?;
    ensure!(printed.contains(text), "`{command}` has printed: {printed}");
    Ok(())
}

fn expect_silence(c: &ManualCluster, command: &str) -> Result<()> {
    let printed = warnings(c, command)?;
    ensure!(!printed.contains("warning"), "`{command}` has printed: {printed}");
    Ok(())
}

#[test]
fn going_down_to_one_replica_warns() -> Result<()> {
    let c = cluster("mistake-replicas", 1, 2, "2:1")?;
    c.sh("pstorage volume create v --size 1M; pstorage fs mkdir /empty; pstorage fs mkdir /tree")?;
    expect_warning(&c, "volume set v --replicas 1", "volume `v` goes from 2 replicas to one")?;
    expect_silence(&c, "volume set v --replicas 1")?;
    expect_silence(&c, "volume set v --replicas 2:1")?;
    expect_warning(&c, "attr set -p -R /tree replicas=1", "`/tree` goes from 2 replicas to one")?;
    expect_silence(&c, "attr set -p /empty replicas=1")
}

#[test]
fn a_writer_that_gives_way_to_an_unknown_owner_warns() -> Result<()> {
    let mut c = cluster("mistake-owner", 1, 1, "1:1")?;
    c.ok("volume create v --size 1M --access exclusive")?;
    c.start_gateway("one", "nbd --socket one.sock --owner one")?;
    expect_silence(&c, "volume attach v --to one --force")?;
    let mut guest = QemuIo::open(&c.path("one.sock"), "v")?;
    guest.run("write -P 1 0 4k")?;
    let hosts = c.json("host list")?;
    let known = hosts["hosts"][0]["name"].as_str().unwrap_or_default();
    for (target, is_suspect) in [(known, false), ("typo --yes", false), ("typo", true)] {
        let printed = warnings(&c, &format!("volume migrate v --to {target}"))?;
        assert_eq!(printed.contains("is not in `pstorage host list`"), is_suspect, "{target}: {printed}");
        c.ok("volume migrate v --abort")?;
    }
    expect_warning(&c, "volume attach v --to typo --force", "`typo` is not in `pstorage host list`")
}

#[test]
fn a_name_that_leaves_a_backup_schedule_warns() -> Result<()> {
    let c = cluster("mistake-rename", 1, 1, "1:1")?;
    c.sh("pstorage volume create vm-1 --size 1M; mkdir nas; echo secret | pstorage backup target add nas nas -P
          pstorage backup schedule set nightly 'vm-*' --every 1d --keep 3")?;
    expect_silence(&c, "volume rename vm-1 vm-2")?;
    expect_warning(&c, "volume rename vm-2 mail", "`pstorage volume set mail --backup-schedule nightly`")?;
    c.sh("pstorage volume set mail --backup-schedule nightly; pstorage volume rename mail vm-3")?;
    expect_silence(&c, "volume rename vm-3 mail")
}

#[test]
fn a_deletion_warns_if_the_cluster_is_too_full_to_keep_the_volume() -> Result<()> {
    let mut c = empty_cluster("mistake-delete")?;
    c.limit_disk("cs1", 210)?;
    c.create(1, 1, "1:1")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    c.sh("pstorage config set volume.keep_deleted=1d; pstorage attr set -p / chunk-size=4M
          for name in early late; do pstorage volume create $name --size 1M; done; pstorage volume create large --size 1G")?;
    expect_silence(&c, "volume delete early")?;
    let status = c.wait_status("the free space", |status| status["space"]["free"].as_u64() > Some(0))?;
    let mib = (status["space"]["free"].as_u64().unwrap_or_default() >> 20) - 6;
    io(&c, "large", &format!("-c 'write -P 1 0 {mib}M'"))?;
    let is_reported = || c.json("status").is_ok_and(|status| status["space"]["percent_used"].as_u64() > Some(90));
    wait_until("the server's report", TIMEOUT, is_reported)?;
    expect_warning(&c, "volume delete late", "may purge deleted volumes at once")
}

/// Starts a cluster with a backup of `/staff/home`, which has the directories `ann` and `bob`.
fn with_backup_of_home(test: &str) -> Result<ManualCluster> {
    let c = cluster(test, 1, 1, "1:1")?;
    c.sh("mkdir -p nas home/ann home/bob; echo a >home/ann/notes; echo b >home/bob/notes
          pstorage fs mkdir /staff; pstorage fs put -q -r home /staff/home
          echo secret | pstorage backup target add nas nas -P; pstorage backup create -q /staff/home")?;
    Ok(c)
}

#[test]
fn the_restore_of_a_directory_names_what_it_does_not_bring_back() -> Result<()> {
    let c = with_backup_of_home("mistake-restore")?;
    c.sh("pstorage attr set -p /staff/home quota-bytes=1G; pstorage fs schedule /staff/home --every 1h --keep 3")?;
    c.refused("backup restore /staff/home", "set these again on the restored directory: quota, snapshots every 1h")?;
    c.ok("fs mv /staff/home /staff/old")?;
    expect_warning(&c, "backup restore /staff/home", "a backup has no quotas or snapshot schedules")?;
    ensure!(!warnings(&c, "backup restore --all --dry-run")?.contains("is not restored from a backup"));
    c.ok("fs mv /staff /earlier")?;
    expect_warning(&c, "backup restore --all", "`/staff` is not restored from a backup")
}

#[test]
fn several_paths_inside_a_backup_are_restored_and_a_dry_run_finds_them() -> Result<()> {
    let c = with_backup_of_home("mistake-inner")?;
    c.ok("fs rm -r /staff/home/ann /staff/home/bob/notes")?;
    ensure!(c.ok("backup restore /staff/home/bob/notes --dry-run")?.contains("/staff/home/bob/notes"));
    c.refused("backup restore /staff/home/eve --dry-run", "/staff/home/eve")?;
    c.ok("backup restore /staff/home/ann /staff/home/ann/notes /staff/home/bob/notes")?;
    c.verify("/staff/home/ann/notes", b"a\n")?;
    c.verify("/staff/home/bob/notes", b"b\n")
}

#[test]
fn snapshots_that_keep_a_directory_above_from_being_backed_up_warn() -> Result<()> {
    let c = with_backup_of_home("mistake-nested")?;
    c.sh("pstorage backup schedule set nightly /staff/home --every 1d --keep 3; pstorage fs mkdir /staff/other")?;
    expect_silence(&c, "fs snapshot /staff/other@one")?;
    expect_silence(&c, "fs snapshot /staff/home/ann/notes@one")?;
    expect_warning(&c, "fs snapshot /staff/home/ann@one", "backup schedule `nightly` fails while")?;
    expect_warning(&c, "fs schedule /staff/home/bob --every 1h --keep 3", "backup schedule `nightly` fails while")
}
