//! A chunk server stands still: first while nothing is written, then for a minute under writes all over a large file.

use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::path::Path;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::block_writer::{Blocks, REGION};
use testkit::content::random_file;
use testkit::dev_cluster::Dev;
use testkit::product::Product;
use testkit::rng::Chance;

const SIZE_MIB: u64 = 2048;
const AWAY: Duration = Duration::from_secs(60);
const QUIET: Duration = Duration::from_secs(10);
const QUIET_BACK_MAX: Duration = Duration::from_secs(1);
const BACK_MAX: Duration = Duration::from_secs(60);
const PATIENCE: Duration = Duration::from_secs(300);
/// Fetched bytes may be so many percent of the dirty regions.
const PERCENT: u64 = 120;
/// The server that stands still.
const VICTIM: &str = "cs3";

pub fn away(product: &Product, dir: &Path, a: &Arguments) -> Result<String> {
    std::fs::create_dir(dir)?;
    let mut dev = Dev::new(product, &dir.join("dev"), "flush");
    dev.start()?;
    let file = dir.join("file");
    let mib = a.size.unwrap_or(SIZE_MIB);
    random_file(&file, mib, a.seed)?;
    dev.must(&["fs", "put", "-q", &file.to_string_lossy(), "/file"], PATIENCE)?;
    std::fs::remove_file(&file)?;
    dev.wait_healthy(PATIENCE)?;
    let victim = dev.pid(VICTIM).context("the server does not run")?;
    let before = dev.settled(Some(VICTIM), "fetched")?;
    let frozen = Frozen::freeze(victim)?;
    std::thread::sleep(QUIET);
    if dev.status()?["healthy"] == true {
        bail!("nobody noticed that a server stood still for {} s", QUIET.as_secs());
    }
    frozen.thaw()?;
    let quiet = dev.wait_healthy(BACK_MAX)?;
    let moved = dev.settled(Some(VICTIM), "fetched")? - before;
    if moved > 0 || quiet > QUIET_BACK_MAX {
        bail!("away while nothing was written: back after {:.2} s, {moved} bytes moved", quiet.as_secs_f64());
    }

    let mut load = Blocks::open(&dev.place()?, "file", mib, Chance::of(&[a.seed, 60]))?;
    load.go_on(Duration::from_secs(2), |_| Ok(false))?;
    dev.wait_healthy(BACK_MAX)?;
    let before = dev.settled(Some(VICTIM), "fetched")?;
    load.regions.clear();
    let frozen = Frozen::freeze(victim)?;
    load.go_on(AWAY, |_| Ok(false))?;
    frozen.thaw()?;
    let begun = Instant::now();
    let mut looked = begun;
    let healthy = load.go_on(BACK_MAX, |_| {
        if looked.elapsed() < Duration::from_millis(200) {
            return Ok(false);
        }
        looked = Instant::now();
        Ok(dev.status()?["healthy"] == true)
    })?;
    if !healthy {
        bail!("not healthy {} s after the server went on", BACK_MAX.as_secs());
    }
    let back = begun.elapsed();
    let (regions, writes) = (load.regions.len() as u64, load.writes);
    load.close()?;
    let moved = dev.settled(Some(VICTIM), "fetched")? - before;
    let dirty = regions * REGION;
    if moved == 0 || moved * 100 > dirty * PERCENT {
        bail!("{regions} regions were written, {} MiB; {} MiB moved", dirty >> 20, moved >> 20);
    }
    dev.check()?;
    dev.stop()?;
    Ok(format!(
        "away for {} s without writes: back {:.2} s after, 0 bytes moved; away for {} s while {writes} blocks of {mib} MiB \
         were written: {} MiB of {} MiB in dirty regions moved ({:.2}), all copies there {:.1} s after",
        QUIET.as_secs(),
        quiet.as_secs_f64(),
        AWAY.as_secs(),
        moved >> 20,
        dirty >> 20,
        moved as f64 / dirty as f64,
        back.as_secs_f64(),
    ))
}

/// A process that stands still until this goes.
struct Frozen(Pid);
impl Frozen {
    fn freeze(p: Pid) -> Result<Frozen> {
        kill(p, Signal::SIGSTOP).context("stop the server")?;
        Ok(Frozen(p))
    }
    fn thaw(self) -> Result<()> {
        kill(self.0, Signal::SIGCONT).context("let the server go on")
    }
}
impl Drop for Frozen {
    fn drop(&mut self) {
        // An error means that it is gone.
        let _ = kill(self.0, Signal::SIGCONT);
    }
}
