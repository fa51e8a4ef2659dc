//! Volumes with more chunks than a lease lists, and volumes that are almost entirely holes.

use crate::{MIB, cluster};
use anyhow::{Result, ensure};
use block::Access;
use connect::cluster::ClusterSpec;
use connect::find::DiscoveryMethod;
use connect::link::{CONNECT_TIMEOUT, Link};
use connect::{ClusterStorage, Volume};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use testkit::manual_cluster::ManualCluster;

fn open(c: &ManualCluster, name: &str) -> Result<Volume> {
    let (bootstrap, methods) = (vec![format!("{}:2510", c.address(1))], vec![DiscoveryMethod::List]);
    let link = Link::open_gateway(
        &ClusterSpec { bootstrap, methods, ..ClusterSpec::named("manual") },
        CONNECT_TIMEOUT,
        "test",
    )?;
    Volume::open_in(ClusterStorage::new(link), name, Access::ReadWrite)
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

#[test]
fn holes_are_skipped_in_a_few_requests() -> Result<()> {
    let (c, size) = (cluster("holes", 1, 1, "1:1")?, 1 << 50);
    c.ok("volume create v --size 1024T")?;
    let (volume, offsets) = (open(&c, "v")?, [3 << 30, 1 << 45, size - (1 << 20)]);
    offsets.into_iter().try_for_each(|offset| volume.write_at(offset, vec![7; 4096]))?;
    let map = || -> Result<Vec<u64>> {
        let (mut at, mut allocated) = (0, Vec::new());
        for _ in 0..10 {
            for extent in if at < size { volume.extents(at, size - at)? } else { Vec::new() } {
                at = extent.offset + extent.length;
                allocated.extend(extent.allocated.then_some(extent.offset));
            }
        }
        ensure!(at == size, "ten requests have reached only {at}");
        Ok(allocated)
    };
    assert_eq!(map()?, offsets);
    volume.discard(4 << 30, size - (5 << 30))?;
    assert_eq!(map()?, [offsets[0], offsets[2]]);
    volume.discard(0, size)?;
    assert_eq!((map()?, &volume.read_at(offsets[2], 4096)?[..]), (vec![], &[0; 4096][..]));
    Ok(())
}
