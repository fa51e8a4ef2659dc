//! Volumes with more chunks than a lease lists, and volumes that are almost entirely holes.

use crate::{MIB, cluster};
use anyhow::{Result, ensure};
use block::Access;
use connect::cluster::ClusterSpec;
use connect::find::DiscoveryMethod;
use connect::link::{CONNECT_TIMEOUT, Link};
use connect::{ClusterStorage, Volume};
use serde_json::Value;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use testkit::manual_cluster::ManualCluster;

fn open(c: &ManualCluster, name: &str) -> Result<Volume> {
    open_with(c, name, Access::ReadWrite)
}

fn open_with(c: &ManualCluster, name: &str, access: Access) -> Result<Volume> {
    let (bootstrap, methods) = (vec![format!("{}:2510", c.address(1))], vec![DiscoveryMethod::List]);
    let link = Link::open_gateway(
        &ClusterSpec { bootstrap, methods, ..ClusterSpec::named("manual") },
        CONNECT_TIMEOUT,
        "test",
    )?;
    Volume::open_in(ClusterStorage::new(link), name, access)
}

#[test]
fn a_busy_writer_has_the_chunks_repaired_that_it_does_not_use() -> Result<()> {
    let mut c = cluster("cold-chunks", 1, 4, "3:2")?;
    c.sh("pstorage set-attr -p / chunk-size=1M; pstorage volume create v --size 128M")?;
    let volume = open(&c, "v")?;
    (0..128).try_for_each(|n| volume.write_at(n * MIB as u64, vec![n as u8; 4096]))?;
    volume.close()?.close()?;

    let (volume, lost, is_done) = (open(&c, "v")?, c.id("cs1")?, AtomicBool::new(false));
    volume.write_at(0, vec![0; 4096])?;
    c.kill("cs1")?;
    std::thread::scope(|scope| {
        let writes = || (0..).take_while(|_| !is_done.load(SeqCst)).try_for_each(|_| volume.write_at(0, vec![0; 4096]));
        let writer = scope.spawn(writes);
        let repaired = c.ok(&format!("rm-cs {lost}")).and_then(|_| c.wait_healthy(1, 3));
        is_done.store(true, SeqCst);
        repaired.and(writer.join().unwrap().map_err(Into::into))
    })?;
    for n in 0..128 {
        ensure!(volume.read_at(n * MIB as u64, 4096)? == vec![n as u8; 4096]);
    }
    Ok(())
}

const PIB: u64 = 1 << 50;
const OFFSETS: [u64; 3] = [3 << 30, 1 << 45, PIB - (1 << 20)];

/// Returns where the data of a volume of 1 PiB starts. Fails if that takes more than this many requests.
fn map(volume: &Volume, requests: usize) -> Result<Vec<u64>> {
    let (mut at, mut allocated) = (0, Vec::new());
    for _ in 0..requests {
        for extent in if at < PIB { volume.extents(at, PIB - at)? } else { Vec::new() } {
            at = extent.offset + extent.length;
            allocated.extend(extent.allocated.then_some(extent.offset));
        }
    }
    ensure!(at == PIB, "{requests} requests have reached only {at}");
    Ok(allocated)
}

#[test]
fn holes_are_skipped_in_a_few_requests() -> Result<()> {
    let c = cluster("holes", 1, 1, "1:1")?;
    c.ok("volume create v --size 1024T")?;
    let volume = open(&c, "v")?;
    OFFSETS.into_iter().try_for_each(|offset| volume.write_at(offset, vec![7; 4096]))?;
    assert_eq!(map(&volume, 10)?, OFFSETS);
    let image: Value = serde_json::from_str(
        &c.sh("pstorage volume export v a,b.qcow2 >/dev/null; qemu-img map --output json a,b.qcow2")?,
    )?;
    let stored = image.as_array().into_iter().flatten().filter(|extent| extent["data"] == true);
    assert_eq!(Vec::from_iter(stored.filter_map(|extent| extent["start"].as_u64())), OFFSETS);
    OFFSETS.iter().try_for_each(|offset| c.sh(&format!("qemu-io -c 'read -P 7 {offset} 4k' a,b.qcow2")).map(drop))?;
    volume.discard(4 << 30, PIB - (5 << 30))?;
    assert_eq!(map(&volume, 10)?, [OFFSETS[0], OFFSETS[2]]);
    volume.discard(0, PIB)?;
    assert_eq!((map(&volume, 10)?, &volume.read_at(OFFSETS[2], 4096)?[..]), (vec![], &[0; 4096][..]));
    Ok(())
}

#[test]
fn the_holes_of_snapshots_and_clones_are_skipped_and_need_no_chunks() -> Result<()> {
    let c = cluster("clone-holes", 1, 1, "1:1")?;
    c.ok("volume create v --size 1024T")?;
    for (offset, source, clone) in [(OFFSETS[2], "v", "middle"), (OFFSETS[0], "middle", "top")] {
        let volume = open(&c, source)?;
        [0, offset].into_iter().try_for_each(|offset| volume.write_at(offset, vec![7; 4096]))?;
        volume.close()?.close()?;
        c.sh(&format!("pstorage volume snapshot {source}@s; pstorage volume clone {source}@s {clone}"))?;
    }
    let top = open(&c, "top")?;
    c.ok("volume snapshot top@before")?;
    top.write_at(OFFSETS[1], vec![8; 4096])?;
    c.ok("volume snapshot top@after")?;
    let all = [&[0][..], &OFFSETS].concat();
    assert_eq!(map(&top, 20)?, all);
    top.discard(0, PIB)?;
    assert_eq!((map(&top, 20)?, &top.read_at(OFFSETS[2], 4096)?[..]), (vec![], &[0; 4096][..]));
    assert_eq!(map(&open_with(&c, "top@after", Access::ReadOnly)?, 20)?, all);
    assert!(c.ok("volume diff top@before top@after --json")?.contains(&OFFSETS[1].to_string()));
    assert_eq!(c.json("status")?["report"]["chunks"], 6 + 2, "the discard needs two chunks, over those of the bases");
    Ok(())
}

#[test]
fn a_repair_does_not_count_holes_as_data() -> Result<()> {
    let mut c = cluster("sparse-repair", 1, 3, "2:1")?;
    c.sh("pstorage volume create v --size 1G; pstorage jobs pause release replicate")?;
    let volume = open(&c, "v")?;
    (0..16).try_for_each(|n| volume.write_at(n * 64 * MIB as u64, vec![7; 4096]))?;
    volume.close()?.close()?;
    let lost = c.id("cs1")?;
    c.kill("cs1")?;
    c.ok(&format!("rm-cs {lost}"))?;
    c.wait_status("a job with less than one chunk of data", |status| {
        let jobs = status["report"]["jobs"].as_array().into_iter().flatten();
        jobs.filter(|job| job["copies"].as_u64() > Some(1)).any(|job| job["bytes"].as_u64() < Some(64 << 20))
    })?;
    Ok(())
}
