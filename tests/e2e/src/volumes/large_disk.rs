//! Fills a chunk server with small segments beyond the 32 GiB that the first format allows, and empties it again.

use anyhow::{Result, ensure};
use std::os::unix::fs::MetadataExt;
use std::time::Instant;
use testkit::arguments::Arguments;
use testkit::block_client::{BlockClient, NbdClient, Request};
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::process::wait_until;
use testkit::product::Product;
use testkit::work_dir::WorkDir;

const MIB: u64 = 1 << 20;
const SIZE_MIB: u64 = 33 << 10;
const DEPTH: u64 = 16;

/// Runs the test and returns its result line. It needs 34 GiB of disk space, unless `--size` is smaller.
pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&[])?;
    let work_dir = WorkDir::create(a)?;
    let mut cluster = ManualCluster::new(&work_dir.dir().join("fill"), Product::install(work_dir.dir())?.exe())?;
    cluster.keep_files();
    let result = fill(&mut cluster, a.size.unwrap_or(SIZE_MIB));
    drop(cluster);
    work_dir.finish(&[("fill", result)])
}

/// Returns the space that the store takes, in MiB.
fn used(cluster: &ManualCluster) -> Result<u64> {
    let sizes = std::fs::read_dir(cluster.path("cs1/store"))?.map(|entry| Ok(entry?.metadata()?.blocks() * 512));
    Ok(sizes.sum::<Result<u64>>()? / MIB)
}

fn fill(cluster: &mut ManualCluster, size_mib: u64) -> Result<String> {
    cluster.add_mds(1, "-I --replicas 1:1")?;
    cluster.ok(&format!("make-cs -a {} -r cs1 --segment 8 --map-cache 8", cluster.address(1)))?;
    cluster.start("cs1")?;
    cluster.wait_healthy(1, 1)?;
    cluster.ok("set-config cs.trash.hours=0")?;
    cluster.ok(&format!("volume create large --size {size_mib}M"))?;
    cluster.start_gateway("gateway", "nbd --socket nbd.sock")?;
    let (mut client, mut data) = (NbdClient::connect(&cluster.path("nbd.sock"), "large")?, vec![1; MIB as usize]);
    for n in 0..size_mib + DEPTH {
        let tag = if n < DEPTH { n as u16 } else { client.receive()?.0 };
        if n < size_mib {
            data[..8].copy_from_slice(&n.to_le_bytes());
            client.submit(tag, Request::Write { offset: n * MIB, data: &data, fua: false });
        }
    }
    client.run(Request::Flush)?;

    cluster.kill("cs1")?;
    let started = Instant::now();
    cluster.start("cs1")?;
    let (restart, full) = (started.elapsed().as_secs_f64(), used(cluster)?);
    for n in 0..size_mib {
        let read = client.run(Request::Read { offset: n * MIB, length: 4096 })?;
        ensure!(read[..8] == n.to_le_bytes() && read[8..] == data[8..4096], "MiB {n} has the wrong content");
    }
    drop(client);
    cluster.stop("gateway")?;
    cluster.ok("volume delete large")?;
    let waited = wait_until("the space to be returned", TIMEOUT, || used(cluster).is_ok_and(|mib| mib < 1024))?;
    Ok(format!("{full} MiB used; restarted in {restart:.1} s after a kill; space returned in {} s", waited.as_secs()))
}
