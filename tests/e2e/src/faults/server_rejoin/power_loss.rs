//! A host with many replicas loses power while a few files are being written. Unchanged replicas must stay members
//! without costing any Raft log entries.

use anyhow::{Context, Result, anyhow, bail};
use bytes::Bytes;
use client::ClientOp;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::dev_cluster::read_cluster_address;
use testkit::library_client::LibraryClient;
use testkit::power_loss_cluster::PowerLossCluster;
use testkit::product::Product;
use testkit::rng::Rng;

const FILES: usize = 10_000;
const DIRS: usize = 100;
/// File size. It exceeds the inline data limit, so that each file has a chunk.
const SIZE: usize = 4096;
/// Number of files that are written during the outage.
const BUSY_FILES: usize = 20;
const WRITE_INTERVAL: Duration = Duration::from_millis(50);
const TIMEOUT: Duration = Duration::from_secs(300);
const REJOIN_DEADLINE: Duration = Duration::from_secs(180);
const OUTAGE: Duration = Duration::from_secs(5);
/// The host that loses power.
const HOST: usize = 2;
/// Log entries allowed per chunk whose replica is dropped and rebuilt: drop, replica id, join begin, join commit,
/// deletion, file size and lease.
const ENTRIES_PER_CHANGED: u64 = 8;
/// Log entries allowed for everything else: a new leader, registration, sessions and events.
const ENTRIES_OVERHEAD: u64 = 100;

pub fn run(product: &Product, dir: &Path, a: &Arguments) -> Result<String> {
    let source = dir.with_file_name("many");
    for d in 0..DIRS {
        let subdir = source.join(format!("{d:03}"));
        std::fs::create_dir_all(&subdir)?;
        for f in 0..FILES / DIRS {
            std::fs::write(subdir.join(format!("{f:03}")), [d as u8 ^ f as u8; SIZE])?;
        }
    }
    let mut m = PowerLossCluster::new(product, dir, "flush", a.seed)?;
    m.dev().wait_healthy(TIMEOUT)?;
    m.dev().run_ok(&["fs", "put", "-r", "-q", &source.to_string_lossy(), "/many"], TIMEOUT)?;
    std::fs::remove_dir_all(&source)?;
    let rng = Rng::from_parts(&[a.seed, 10]);
    let mut link = LibraryClient::open(&read_cluster_address(&m.repo())?, TIMEOUT)?;
    let files: Vec<_> = (0..BUSY_FILES).map(|i| link.create(&format!("busy{i}"), TIMEOUT)).collect::<Result<_>>()?;
    let mut changed = BTreeSet::new();
    let mut write =
        |link: &mut LibraryClient, timeout: Duration, done: &mut dyn FnMut() -> Result<bool>| -> Result<bool> {
            let started = Instant::now();
            while started.elapsed() < timeout {
                let i = rng.below(BUSY_FILES as u64) as usize;
                let data = Bytes::from(rng.next().to_le_bytes().repeat(SIZE / 8));
                let op = ClientOp::Write { ino: files[i], offset: rng.below(64) * SIZE as u64, data, buffered: false };
                link.run(op, TIMEOUT)?.map_err(|e| anyhow!("a write failed: {e}"))?;
                changed.insert(i);
                if done()? {
                    return Ok(true);
                }
                let next = Instant::now() + WRITE_INTERVAL;
                while Instant::now() < next {
                    link.poll(next.saturating_duration_since(Instant::now()))?;
                }
            }
            Ok(false)
        };
    write(&mut link, Duration::from_secs(15), &mut || Ok(false))?; // Gives the uploaded files time to be flushed.
    m.dev().wait_healthy(TIMEOUT)?;
    let before = applied(&m.dev().status()?)?;
    m.power_loss(&[HOST])?;
    write(&mut link, OUTAGE, &mut || Ok(false))?;
    m.start_all()?;
    let started = Instant::now();
    let mut unclean = 0;
    let recovered = write(&mut link, REJOIN_DEADLINE, &mut || {
        // Unlike `stat`, each `status` opens a session, and so adds to the log.
        let now = count_unclean(&m.dev().run_ok(&["stat", "--json"], TIMEOUT)?.stdout.parse()?);
        unclean = unclean.max(now.unwrap_or(0));
        Ok(unclean > 0 && now == Some(0) && m.dev().status()?["healthy"] == true)
    })?;
    if !recovered {
        bail!(
            "some replicas are still unclean {} s after the host restarted ({unclean} were unclean)",
            REJOIN_DEADLINE.as_secs()
        );
    }
    let rejoin_time = started.elapsed();
    let entries = applied(&m.dev().status()?)? - before;
    link.close()?;
    m.check()?;
    let timeout = changed.len() as u64 * ENTRIES_PER_CHANGED + ENTRIES_OVERHEAD;
    if entries > timeout {
        bail!(
            "{entries} log entries for {} changed files and {unclean} unclean replicas; the limit is {timeout}",
            changed.len()
        );
    }
    Ok(format!(
        "power loss on a host with {unclean} replicas while {} files were written: {entries} log entries, \
         all replicas clean {:.1} s after the restart",
        changed.len(),
        rejoin_time.as_secs_f64(),
    ))
}

/// Returns the number of log entries applied by the metadata server that replied.
fn applied(status: &Value) -> Result<u64> {
    status["report"]["applied"].as_u64().context("`status` has no applied index")
}
/// Returns the total number of unclean replicas, or `None` unless all chunk servers are reachable.
pub fn count_unclean(report: &Value) -> Option<u64> {
    let servers = report["cs"].as_array()?;
    servers.iter().map(|c| c["unclean"].as_u64().filter(|_| c["alive"] == true)).sum()
}
