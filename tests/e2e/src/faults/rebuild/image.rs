//! Simulates a virtual machine's disk image with single-block O_DIRECT writes at a steady rate. Each block encodes its
//! number and write count, so every read can be verified, as can the whole image at the end.

use anyhow::{Context, Result, anyhow, ensure};
use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use testkit::block_writer::REGION;
use testkit::rng::Rng;
use testkit::statistics::percentile;

const BLOCK: usize = 4096;
const MIB: usize = 1 << 20;
/// Number of writer threads. Each writes a disjoint set of blocks.
const THREADS: u64 = 2;
/// One in this many writes is preceded by a read.
const READS: u64 = 8;

struct Shared {
    file: File,
    versions: Vec<AtomicU32>,
    /// End time, latency and offset of each write.
    writes: Mutex<Vec<(Instant, Duration, u64)>>,
    stop: AtomicBool,
}

/// The image file and its writer threads.
pub struct Image {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<Result<()>>>,
}

/// Write statistics for a time interval.
pub struct WriteStats {
    pub per_second: f64,
    pub p99: Duration,
    /// Total size in bytes of the regions that were written to.
    pub dirty: u64,
}

impl Shared {
    /// Returns the expected content of `length` bytes at `offset`.
    fn content(&self, offset: u64, length: usize) -> Vec<u8> {
        let stamp = |b: usize| {
            ((b as u64 + 1) << 32 | u64::from(self.versions[b].load(Relaxed))).to_le_bytes().repeat(BLOCK / 8)
        };
        (offset as usize / BLOCK..).take(length / BLOCK).map(stamp).collect::<Vec<_>>().concat()
    }
    fn compare(&self, offset: u64, length: usize) -> Result<()> {
        let mut found = vec![0; length];
        self.file.read_exact_at(&mut found, offset).context("failed to read the image")?;
        ensure!(
            found == self.content(offset, length),
            "DATA CORRUPTION in the image within {length} bytes of offset {offset}"
        );
        Ok(())
    }
    fn mib_offsets(&self) -> impl Iterator<Item = u64> {
        (0..(self.versions.len() * BLOCK) as u64).step_by(MIB)
    }
    fn run_writer(&self, thread: u64, step: Duration) -> Result<()> {
        let (rng, mut due) = (Rng::from_parts(&[thread]), Instant::now());
        while !self.stop.load(Relaxed) {
            let block = rng.below(self.versions.len() as u64 / THREADS) * THREADS + thread;
            let offset = block * BLOCK as u64;
            if rng.below(READS) == 0 {
                self.compare(offset, BLOCK)?;
            }
            self.versions[block as usize].fetch_add(1, Relaxed);
            let (data, started) = (self.content(offset, BLOCK), Instant::now());
            self.file.write_all_at(&data, offset).context("failed to write the image")?;
            let now = Instant::now();
            self.writes.lock().unwrap_or_else(PoisonError::into_inner).push((now, now - started, offset));
            due = (due + step).max(now - step * 16);
            std::thread::sleep(due.saturating_duration_since(now));
        }
        Ok(())
    }
}

impl Image {
    /// Creates, fills and syncs an image of `mib` MiB.
    pub fn create(path: &Path, mib: u64) -> Result<Image> {
        let file = File::options().read(true).write(true).create_new(true).custom_flags(nix::libc::O_DIRECT).open(path);
        let file = file.with_context(|| format!("failed to create `{}`", path.display()))?;
        let versions = (0..mib as usize * MIB / BLOCK).map(|_| AtomicU32::new(0)).collect();
        let s = Shared { file, versions, writes: Mutex::default(), stop: AtomicBool::new(false) };
        s.mib_offsets().try_for_each(|at| s.file.write_all_at(&s.content(at, MIB), at))?;
        s.file.sync_all()?;
        Ok(Image { shared: Arc::new(s), threads: vec![] })
    }
    /// Starts writing at up to `rate` blocks per second.
    pub fn start_writers(&mut self, rate: u32) {
        let step = Duration::from_secs(THREADS) / rate;
        for thread in 0..THREADS {
            let shared = self.shared.clone();
            self.threads.push(std::thread::spawn(move || shared.run_writer(thread, step)));
        }
    }
    /// Returns statistics for the writes that completed in the interval, or `None` if there were none.
    pub fn write_stats(&self, from: Instant, to: Instant) -> Option<WriteStats> {
        let mut all = self.shared.writes.lock().unwrap_or_else(PoisonError::into_inner).clone();
        all.retain(|w| (from..to).contains(&w.0));
        if all.is_empty() {
            return None;
        }
        let dirty = all.iter().map(|w| w.2 / REGION).collect::<BTreeSet<_>>().len() as u64 * REGION;
        Some(WriteStats {
            per_second: all.len() as f64 / (to - from).as_secs_f64(),
            p99: Duration::from_secs_f64(percentile(all.iter().map(|w| w.1.as_secs_f64()), 99)),
            dirty,
        })
    }
    /// Stops the writers and verifies the whole image. Also fails if a writer hit an error.
    pub fn stop_and_verify(mut self) -> Result<()> {
        self.shared.stop.store(true, Relaxed);
        self.threads
            .drain(..)
            .try_for_each(|t| t.join().map_err(|_| anyhow!("the writer of the image panicked"))?)?;
        self.shared.mib_offsets().try_for_each(|at| self.shared.compare(at, MIB))
    }
}
