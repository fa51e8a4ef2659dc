//! Loads volumes as guests do: with bursts of requests of all kinds and sizes, while every process has a memory limit.
//!
//! Two workers run side by side. Each takes its volumes in turn, and loads one over several connections at a time.

mod connection;
mod file_system;
mod memory;
mod region;
mod volume;

use crate::figure::Pause;
use crate::manual_cluster::ManualCluster;
use crate::rng::Rng;
use anyhow::{Context, Result};
pub use connection::Totals;
use memory::MemoryLimits;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
pub use volume::{Access, Burst, Volume};

const MIB: u64 = 1 << 20;
/// The distance between the regions of the thin volume.
const THIN_STRIDE: u64 = 256 << 30;

/// The extent of a run.
#[derive(Clone, Copy)]
pub struct Scale {
    /// The data in the volume that has snapshots, and in its clone.
    pub snapshotted_bytes: u64,
    /// The data in each other volume.
    pub bytes: u64,
    /// The requests of each connection in a mixed burst.
    pub requests: usize,
    /// Every volume gets each kind of burst once, however short this is.
    pub duration: Duration,
    /// The longest time that a request may take, if that is checked.
    pub wait_limit: Option<Pause>,
}

struct Worker<'a> {
    c: &'a ManualCluster,
    scale: Scale,
    rng: Rng,
    limits: &'a MemoryLimits,
    has_failed: &'a AtomicBool,
    totals: Totals,
}

impl Worker<'_> {
    /// Calls `round` with each kind of burst in turn, until the time is up or the other worker has failed.
    fn repeat(mut self, mut round: impl FnMut(&mut Self, Burst) -> Result<()>) -> Result<Totals> {
        let started = Instant::now();
        for (number, burst) in Burst::ALL.into_iter().cycle().enumerate() {
            let is_over = number >= Burst::ALL.len() && started.elapsed() >= self.scale.duration;
            if is_over || self.has_failed.load(Ordering::Relaxed) {
                break;
            }
            let result = round(&mut self, burst).with_context(|| format!("round {number}, {burst:?}"));
            // A process that has exceeded its limit explains most other failures.
            self.limits.check().and(result).inspect_err(|_| self.has_failed.store(true, Ordering::Relaxed))?;
        }
        Ok(self.totals)
    }

    fn load(&mut self, volume: &mut Volume, burst: Burst) -> Result<()> {
        let totals = volume.load(self.c, &self.rng, burst, self.scale.requests)?;
        self.count(&format!("{burst:?} on `{}`", volume.name), totals);
        self.verify(volume)
    }

    fn fill(&mut self, volume: &mut Volume) -> Result<()> {
        let totals = volume.fill(self.c)?;
        self.count(&format!("filling `{}`", volume.name), totals);
        Ok(())
    }

    fn verify(&mut self, volume: &mut Volume) -> Result<()> {
        let totals = volume.verify(self.c)?;
        self.count(&format!("reading `{}`", volume.name), totals);
        Ok(())
    }

    fn count(&mut self, what: &str, totals: Totals) {
        println!("        {what}: {totals}");
        self.totals += totals;
    }

    /// Loads a volume that has a new snapshot of all its data, and checks that the snapshot has not changed.
    fn load_after_snapshot(&mut self, volume: &mut Volume, burst: Burst) -> Result<Volume> {
        self.fill(volume)?;
        let mut snapshot = volume.snapshot(self.c)?;
        self.load(volume, burst)?;
        self.verify(&mut snapshot)?;
        Ok(snapshot)
    }

    fn run_snapshots_and_clones(self) -> Result<Totals> {
        let mut volume = Volume::create(self.c, "snapshotted", "", self.scale.snapshotted_bytes, None)?;
        // A chunk server works on all chunks at once, and the data of a large disk lies in many.
        self.c.ok("set-attr -p /.volumes/snapshotted chunk-size=4M")?;
        self.repeat(|worker, burst| {
            let snapshot = worker.load_after_snapshot(&mut volume, burst)?;
            let mut clone = snapshot.create_clone(worker.c, "cloned")?;
            worker.load(&mut clone, burst)?;
            clone.delete(worker.c)?;
            snapshot.delete(worker.c)
        })
    }

    fn run_other_volumes(self) -> Result<Totals> {
        let (c, bytes) = (self.c, self.scale.bytes);
        let mut thin = Volume::create(c, "thin", "", bytes, Some(THIN_STRIDE))?;
        let mut encoded = Volume::create(c, "encoded", "--encoding 2+1 --yes", bytes, None)?;
        let mut encrypted = Volume::create(c, "encrypted", "--encrypt", bytes, None)?;
        self.repeat(|worker, burst| {
            worker.load(&mut thin, burst)?;
            worker.fill(&mut encoded)?;
            c.ok("encode --volume encoded --now --wait")?;
            worker.load(&mut encoded, burst)?;
            worker.load_after_snapshot(&mut encrypted, burst)?.delete(c)?;
            match burst {
                Burst::Discards => file_system::run(c, worker.limits, bytes).context("the file system"),
                Burst::Mixed => Ok(()),
            }
        })
    }
}

/// Runs on a cluster without servers.
pub fn run(c: &mut ManualCluster, seed: u64, scale: Scale) -> Result<String> {
    c.create(1, 3, "3:2")?;
    c.sh("mkdir etc/encryption-keys; umask 077; head -c 32 /dev/urandom | base64 >etc/encryption-keys/default")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock --threads 2")?;
    let limits = MemoryLimits::default();
    let processes = [("mds1", memory::METADATA_SERVER), ("nbd", memory::GATEWAY)];
    for (name, limit) in processes.into_iter().chain(["cs1", "cs2", "cs3"].map(|name| (name, memory::CHUNK_SERVER))) {
        limits.add(name, c.process(name)?.pid(), limit)?;
    }
    let (c, has_failed) = (&*c, &AtomicBool::new(false));
    let worker = |number| {
        let rng = Rng::from_parts(&[seed, number]);
        Worker { c, scale, rng, limits: &limits, has_failed, totals: Totals::default() }
    };
    let (first, second) = std::thread::scope(|scope| {
        let first = scope.spawn(|| worker(0).run_snapshots_and_clones());
        let second = worker(1).run_other_volumes();
        (first.join().expect("a worker has panicked"), second)
    });
    let mut totals = first?;
    totals += second?;
    c.wait_healthy(1, 3)?;
    limits.check()?;
    // A slow request does not end the run early, so that the data and the memory are still checked for its whole length.
    let summary = format!("{totals}; peak memory: {}", limits.describe_peaks());
    if let Some(wait) = scale.wait_limit {
        wait.check("longest request", totals.longest_wait).with_context(|| summary.clone())?;
    }
    Ok(summary)
}
