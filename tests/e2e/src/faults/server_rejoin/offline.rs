//! Freezes a chunk server, first while the cluster is idle and then for a minute under random writes to a large file.

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::path::Path;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::block_writer::{BlockWriter, REGION};
use testkit::content::random_file;
use testkit::dev_cluster::DevCluster;
use testkit::figure;
use testkit::product::Product;
use testkit::rng::Rng;

const SIZE_MIB: u64 = 2048;
const BUSY_OUTAGE: Duration = Duration::from_secs(60);
const IDLE_OUTAGE: Duration = Duration::from_secs(10);
const IDLE_REJOIN_TARGET: Duration = Duration::from_secs(1);
const REJOIN_DEADLINE: Duration = Duration::from_secs(60);
const TIMEOUT: Duration = Duration::from_secs(300);
/// Maximum resync volume relative to the dirty regions.
const MAX_RESYNC_PERCENT: u64 = 120;
/// The server that is frozen.
const VICTIM: &str = "cs3";

pub fn run(product: &Product, dir: &Path, a: &Arguments) -> Result<String> {
    std::fs::create_dir(dir)?;
    let mut dev = DevCluster::new(product, &dir.join("dev"), "flush");
    dev.start()?;
    let file = dir.join("file");
    let mib = a.size.unwrap_or(SIZE_MIB);
    random_file(&file, mib, a.seed)?;
    dev.run_ok(&["fs", "put", "-q", &file.to_string_lossy(), "/file"], TIMEOUT)?;
    std::fs::remove_file(&file)?;
    dev.wait_healthy(TIMEOUT)?;
    let victim = dev.pid(VICTIM).context("the chunk server is not running")?;
    let before = dev.settled_counter(Some(VICTIM), "fetched")?;
    let frozen = Frozen::freeze(victim)?;
    std::thread::sleep(IDLE_OUTAGE);
    if dev.status()?["healthy"] == true {
        bail!("the cluster is still reported healthy after a server was frozen for {} s", IDLE_OUTAGE.as_secs());
    }
    frozen.thaw()?;
    let quiet = dev.wait_healthy(REJOIN_DEADLINE)?;
    let moved = dev.settled_counter(Some(VICTIM), "fetched")? - before;
    ensure!(moved == 0, "the rejoin without writes moved {moved} bytes");
    figure::report_time("rejoin without writes", quiet, IDLE_REJOIN_TARGET);

    let mut load = BlockWriter::open(&dev.address()?, "file", mib, Rng::from_parts(&[a.seed, 60]))?;
    load.write_until(Duration::from_secs(2), |_| Ok(false))?;
    dev.wait_healthy(REJOIN_DEADLINE)?;
    let before = dev.settled_counter(Some(VICTIM), "fetched")?;
    load.regions.clear();
    let frozen = Frozen::freeze(victim)?;
    load.write_until(BUSY_OUTAGE, |_| Ok(false))?;
    frozen.thaw()?;
    let started = Instant::now();
    let mut last_poll = started;
    let healthy = load.write_until(REJOIN_DEADLINE, |_| {
        if last_poll.elapsed() < Duration::from_millis(200) {
            return Ok(false);
        }
        last_poll = Instant::now();
        Ok(dev.status()?["healthy"] == true)
    })?;
    if !healthy {
        bail!("not healthy {} s after the server resumed", REJOIN_DEADLINE.as_secs());
    }
    let rejoin_time = started.elapsed();
    let (regions, writes) = (load.regions.len() as u64, load.writes);
    load.close()?;
    let moved = dev.settled_counter(Some(VICTIM), "fetched")? - before;
    let dirty = regions * REGION;
    if moved == 0 || moved * 100 > dirty * MAX_RESYNC_PERCENT {
        bail!(
            "unexpected resync volume: {regions} regions ({} MiB) were written, but {} MiB moved",
            dirty >> 20,
            moved >> 20
        );
    }
    dev.check()?;
    dev.stop()?;
    Ok(format!(
        "offline for {} s without writes: rejoined after {:.2} s, 0 bytes moved; offline for {} s while \
         {writes} blocks of a {mib} MiB file were written: {} MiB moved for {} MiB in dirty regions ({:.2}), \
         fully replicated after {:.1} s",
        IDLE_OUTAGE.as_secs(),
        quiet.as_secs_f64(),
        BUSY_OUTAGE.as_secs(),
        moved >> 20,
        dirty >> 20,
        moved as f64 / dirty as f64,
        rejoin_time.as_secs_f64(),
    ))
}

/// Keeps a process stopped until it is thawed or dropped.
struct Frozen(Pid);
impl Frozen {
    fn freeze(p: Pid) -> Result<Frozen> {
        testkit::process::send_signal(p, Signal::SIGSTOP).context("failed to freeze the server")?;
        Ok(Frozen(p))
    }
    fn thaw(self) -> Result<()> {
        kill(self.0, Signal::SIGCONT).context("failed to resume the server")
    }
}
impl Drop for Frozen {
    fn drop(&mut self) {
        // An error only means that the process has exited.
        let _ = kill(self.0, Signal::SIGCONT);
    }
}
