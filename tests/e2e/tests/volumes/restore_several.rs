//! Restores a group, a pattern or everything with one command.

use crate::backups::{self, io};
use crate::cluster;
use crate::mirrors::content;
use anyhow::{Result, ensure};
use serde_json::Value;
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::process::wait_until;

/// Returns a new cluster that has the target of `old`.
pub fn successor(test: &str, old: &ManualCluster) -> Result<ManualCluster> {
    let new = cluster(test, 1, 1, "1:1")?;
    new.sh(&format!("echo hunter2 | pstorage backup target add nas {} -P", old.path("nas").display()))?;
    Ok(new)
}

/// Returns `NAME:ACTION` for each entry of the plan.
fn actions(printed: &Value) -> String {
    let all = printed["restores"].as_array().into_iter().flatten();
    Vec::from_iter(all.map(|entry| format!("{}:{}", entry["name"], entry["action"]).replace('"', ""))).join(" ")
}

#[test]
fn everything_comes_back_and_a_killed_group_continues_from_its_instant() -> Result<()> {
    let old = backups::start("restore-all-old", 1, "1:1")?;
    old.sh("for pair in data:2M log:14M vm1:8M; do head -c ${pair#*:} /dev/urandom | pstorage volume import ${pair%:*} -; done
        pstorage fs mkdir -p /staff/ann; echo text >file; pstorage fs put file /staff/ann/file; pstorage backup create /staff/ann
        pstorage backup create vm1; pstorage volume rename vm1 vm2; pstorage backup create vm2; pstorage backup create data log")?;
    let expected = content(&old, "data log vm2")?;
    let mut new = successor("restore-all-new", &old)?;
    let plan = new.json("backup restore --all --dry-run")?;
    assert_eq!(actions(&plan), "/staff/ann:restore data:restore log:restore vm2:restore");
    ensure!(
        plan["space"]["needed"].as_u64() >= Some(24 << 20) && new.run("volume info data")?.stdout.is_empty(),
        "{plan}"
    );
    new.refused("backup restore db*", "no backup has `db*`")?;
    new.refused("backup restore data log --as other", "--suffix")?;

    // At this rate, `log` takes almost a minute, so the restore is killed long before its end.
    new.spawn_command("restore", new.command("backup restore data log --jobs 1 --rate 256K"))?;
    wait_until("the first volume", TIMEOUT, || new.ok("volume info data").is_ok())?;
    new.kill("restore")?;
    ["data", "log"].iter().try_for_each(|volume| io(&old, volume, &["write -P 1 0 4k"]))?;
    old.ok("backup create data log")?;
    let rest = new.json("backup restore --all")?;
    assert_eq!(actions(&rest), "/staff/ann:restore data:done log:restore vm2:restore");
    assert_eq!(content(&new, "data log vm2")?, expected);
    new.verify("/staff/ann/file", b"text\n")?;
    assert_eq!(actions(&new.json("backup restore --all")?), "/staff/ann:exists data:done log:done vm2:done");
    Ok(())
}

#[test]
fn a_volume_that_exists_or_fails_stops_no_other() -> Result<()> {
    let c = backups::start("restore-beside", 1, "1:1")?;
    c.sh("for name in vm1 vm2 vm3; do head -c 1M /dev/urandom | pstorage volume import $name -; pstorage backup create $name; done")?;
    let expected = content(&c, "vm1 vm2 vm3")?;
    c.refused("backup restore vm1 vm2", "`vm1` already exists")?;
    c.sh("pstorage volume delete vm2; pstorage volume delete vm3")?;
    assert_eq!(actions(&c.json("backup restore vm* --exclude vm3")?), "vm1:exists vm2:restore");

    c.sh("pstorage volume create large --size 1G; pstorage backup create large; pstorage volume delete large
        pstorage attr set -p /.volumes quota-bytes=100M")?;
    let failed = c.run("backup restore large vm3")?;
    ensure!(failed.stderr.contains("`large` has failed") && failed.stderr.contains("1 of 2"), "{}", failed.stderr);
    assert_eq!(content(&c, "vm1 vm2 vm3")?, expected);
    Ok(())
}

#[test]
fn an_earlier_restore_does_not_hide_newer_backups() -> Result<()> {
    let c = backups::start("restore-again", 1, "1:1")?;
    c.sh("for name in data log; do pstorage volume create $name --size 1M; done; pstorage backup create data log
        pstorage volume delete data log; pstorage backup restore --all")?;
    io(&c, "log", &["write -P 1 0 4k"])?;
    c.sh("pstorage backup create data log; pstorage volume delete log
        pstorage fs mkdir -p /d/e; pstorage backup create /d; echo text >file; pstorage fs put file /d/e/file")?;
    let id = c.sh("pstorage backup create /d/e --json | jq -j '.backup.id[:8]'")?;
    c.sh("pstorage fs rm -r /d; pstorage backup restore --all")?;
    io(&c, "log", &["read -P 1 0 4k"])?;
    c.verify(&format!("/d/e-{id}/file"), b"text\n")
}
