//! The space and the quotas of files that snapshots and clones have shared, and the breakdown of a large or full cluster.

use crate::backups::io;
use crate::{MIB, cluster, empty_cluster};
use anyhow::{Context, Result, ensure};
use std::time::{Duration, Instant};
use testkit::figure;
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::prerequisite::{can_mount, has_root};
use testkit::process::wait_until;

/// Returns the MiB that a holder uses, and those that are freeable.
fn held(c: &ManualCluster, holder: &str) -> Result<(u64, u64)> {
    let space = c.json("space")?;
    let found = space["holders"].as_array().context("no holders")?.iter().find(|own| own["holder"] == holder);
    let mib = |key: &str| found.and_then(|own| own[key].as_u64()).unwrap_or(0) / MIB as u64;
    Ok((mib("used_bytes"), mib("freeable_bytes")))
}

fn wait_until_held(c: &ManualCluster, holder: &str, mib: (u64, u64)) -> Result<()> {
    wait_until(holder, TIMEOUT, || held(c, holder).is_ok_and(|found| found == mib))
        .with_context(|| c.ok("space").unwrap_or_default())?;
    Ok(())
}

#[test]
fn a_restored_file_keeps_its_base_only_while_it_reads_from_it() -> Result<()> {
    if !can_mount() {
        return Ok(());
    }
    let mut c = cluster("holders-rollback", 1, 2, "2:1")?;
    c.mount("mount")?;
    c.sh("mkdir mount/app; pstorage attr set -p /app chunk-size=1M; head -c 3M /dev/urandom >old")?;
    c.sh("cp old mount/app/partly; cp old mount/app/whole; pstorage fs snapshot /app@monday; rm mount/app/*")?;
    c.sh("pstorage fs rollback /app@monday; pstorage fs snapshot --delete /app@monday")?;
    wait_until_held(&c, "clone_base", (12, 12))?;
    ensure!(c.ok("space /app")?.contains("kept for clones"), "the bases belong to the directory of their clones");
    // One block in the middle chunk stays inherited. This file has the lower inode number, so it is examined first.
    c.sh("head -c 3M /dev/urandom >new; cp old expected
        for file in mount/app/partly expected; do
            dd if=new of=$file bs=4k count=300 conv=notrunc,fsync
            dd if=new of=$file bs=4k skip=301 seek=301 conv=notrunc,fsync
        done
        dd if=new of=mount/app/whole bs=1M conv=notrunc,fsync")?;
    wait_until_held(&c, "clone_base", (6, 6))?;
    c.sh("pstorage fs cat /app/whole | cmp - new; pstorage fs cat /app/partly | cmp - expected")?;
    c.sh("dd if=new of=mount/app/partly bs=4k skip=300 seek=300 count=1 conv=notrunc,fsync")?;
    wait_until_held(&c, "clone_base", (0, 0))?;
    c.sh("pstorage fs cat /app/partly | cmp - new").map(drop)
}

#[test]
fn the_base_of_a_deleted_clone_gets_the_replicas_of_the_snapshot_that_shows_the_clone() -> Result<()> {
    let mut c = cluster("holders-deleted-clone", 1, 1, "1:1")?;
    c.sh("head -c 2M /dev/urandom >data; pstorage fs mkdir /a; pstorage fs put -q data /a/file
        pstorage fs clone /a /b; pstorage fs rm -r /a; pstorage fs snapshot /b@monday; pstorage fs rm /b/file")?;
    wait_until_held(&c, "clone_base", (2, 2))?;
    c.add_cs(2)?;
    c.wait_healthy(1, 2)?;
    // Without -R, this reaches no file.
    c.sh("pstorage attr set -p / replicas=2:1; pstorage attr set -p /b replicas=2:1")?;
    c.wait_status("the advice", |status| status["warnings"].to_string().contains("still ask for one replica"))?;
    c.ok("attr set -p -R /b replicas=2:1")?;
    wait_until_held(&c, "clone_base", (4, 4))?;
    c.ok("jobs wait replicate")?;
    c.kill("cs1")?;
    c.sh("pstorage fs cat /b/.snapshots/monday/file | cmp - data").map(drop)
}

#[test]
fn shared_data_is_not_promised_to_return() -> Result<()> {
    let mut c = crate::backups::start("holders-shared", 1, "1:1")?;
    c.sh(
        "head -c 4M /dev/urandom >data; pstorage volume import -q v data --format raw; pstorage volume snapshot v@old",
    )?;
    io(&c, "v", &["write -P 1 0 1M"])?;
    c.ok("backup create v")?;
    // Only the user's snapshot has the first MiB, only the backup's the next version of it, and both have the last two.
    io(&c, "v", &["write -P 2 0 1M", "write -P 2 2M 2M"])?;
    c.stop("nbd")?;
    wait_until_held(&c, "snapshot", (3, 1))?;
    wait_until_held(&c, "backup_snapshot", (1, 1))?;
    wait_until_held(&c, "volume", (4, 4))?;
    c.ok("volume clone v@old clone")?;
    wait_until_held(&c, "volume", (4, 0))?;

    c.sh("pstorage fs mkdir /d; pstorage fs put -q data /d/old; pstorage fs snapshot /d@monday; pstorage fs put -q data /d/new")?;
    wait_until_held(&c, "file", (8, 4))
}

#[test]
fn an_encoded_file_that_only_a_snapshot_keeps_is_decoded_with_its_directory() -> Result<()> {
    let c = cluster("holders-decoded", 1, 3, "2:1")?;
    c.sh("head -c 9M /dev/urandom >data; pstorage fs mkdir /d; pstorage fs put -q data /d/file
        pstorage attr set -p -R /d encoding=2+1; pstorage encode -p /d --now --wait
        pstorage fs snapshot /d@a; pstorage fs rm /d/file; pstorage attr set -p -R /d encoding=none
        pstorage fs cat /d/.snapshots/a/file | cmp - data")
        .map(drop)
}

#[test]
fn a_scrub_passes_over_a_chunk_that_has_never_been_written() -> Result<()> {
    if !can_mount() {
        return Ok(());
    }
    let mut c = cluster("holders-unwritten", 1, 1, "1:1")?;
    c.mount("mount")?;
    c.sh("mkdir mount/d")?;
    // The chunk is allocated, but its first write never arrives.
    let server = c.process("cs1")?.pid();
    c.sh(&format!(
        "kill -STOP {server}; dd if=/dev/urandom of=mount/d/new bs=64k count=1 conv=fsync >/dev/null 2>&1 &"
    ))?;
    c.wait_status("the chunk", |status| status["report"]["chunks"] == 1)?;
    let mount = c.process("mount")?.pid();
    c.sh(&format!("kill -STOP {mount}"))?;
    c.kill("cs1")?;
    c.start("cs1")?;
    let is_back = |status: &serde_json::Value| status["report"]["cs"][0]["alive"] == true;
    let scrubbed = c.wait_status("the chunk server", is_back).and_then(|_| c.ok("scrub /d"));
    c.sh(&format!("kill -CONT {mount}"))?;
    let report = scrubbed?;
    ensure!(report.contains("1 chunk,"), "{report}");
    Ok(())
}

#[test]
fn the_advice_for_a_full_cluster_starts_with_the_largest_holder() -> Result<()> {
    if !has_root() {
        return Ok(());
    }
    let mut c = empty_cluster("holders-full")?;
    c.limit_disk("cs1", 256)?;
    c.create(1, 1, "1:1")?;
    c.sh("head -c 70M /dev/urandom >large; pstorage fs mkdir /office; pstorage fs put -q large /office/large
        pstorage fs snapshot /office@monday; pstorage fs rm /office/large; head -c 8M large >small")?;
    c.sh("for n in $(seq 30); do pstorage fs mkdir /d$n; pstorage fs put -q small /d$n/file || break; done")?;
    let advice = "The largest holder is directory `/office` (directory snapshots, 70.0 MiB with replicas)";
    c.wait_status("the advice", |status| status["warnings"].to_string().contains(advice)).map(drop)
}

#[test]
#[ignore = "a measurement; run by `cargo xtask soak space-breakdown`"]
fn ten_thousand_volumes_are_broken_down_within_seconds() -> Result<()> {
    const VOLUMES: usize = 10_000;
    let c = cluster("holders-many", 1, 1, "1:1")?;
    c.sh("mkdir .volumes; pstorage volume create first --size 1M; pstorage volume delete first")?;
    for n in 0..VOLUMES {
        std::fs::write(c.path(&format!(".volumes/vm-{n}")), [7; 8192])?;
    }
    c.ok("fs put -qr .volumes /")?;
    let started = Instant::now();
    let space = c.json("space")?;
    figure::report_time("breakdown of 10,000 volumes", started.elapsed(), Duration::from_secs(3));
    let parts = space["parts"].as_array().context("no parts")?;
    let is_right = |part: &&serde_json::Value| part["volume"].as_str().is_some_and(|name| name.starts_with("vm-"));
    ensure!(parts.iter().filter(is_right).filter(|part| part["used_bytes"] == 8192).count() == VOLUMES);
    Ok(())
}
