//! Crash-consistency testing: random workloads run on a simulated disk, which is crashed at many points, reopened and
//! compared with a model.
//!
//! [`explore`] runs all [`workloads`] and may take a crash image after any step. An image simulates either a process
//! kill (the page cache and shared ring survive, and in-flight writes are partly applied) or a power cut (each
//! unflushed sector may or may not survive). After the image is opened, every chunk must match exactly one of its past
//! versions, no older than the acknowledged one. Some images crash again during recovery, some are opened twice, and
//! some replace the store so that the workload continues on them.
//!
//! Some workloads repeat each crash on a disk that has lost or misdirected one earlier write. Whatever such a store does not
//! report as corrupt must still match the model.

mod model;
mod sim;
pub mod workloads;
mod write_log;

pub use write_log::Content;

use crate::rules::StoreRules;
use host::disk::{Directory, DiskError, DiskErrorKind, FileId};
use host::memory::MemoryDisk;
use std::collections::BTreeMap;
use write_log::WriteLog;

/// Statistics and failures of an exploration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Crash images opened.
    pub images: u64,
    /// Images that simulate a process kill. The others simulate a power cut.
    pub kills: u64,
    /// Additional crashes injected during recovery.
    pub recovery_crashes: u64,
    /// Requests accepted.
    pub accepted: u64,
    /// Requests rejected because the data area or the journal had no space for them.
    pub refused: u64,
    /// Checkpoints committed, counted by superblock generation.
    pub checkpoints: u64,
    /// Records replayed in all images.
    pub replayed: u64,
    /// Images in which a torn journal tail truncated the records of a chunk.
    pub cuts: u64,
    /// How often a location from the read map was compared with the model.
    pub direct_reads: u64,
    /// Further images with a lost or misdirected write, by what that write contained.
    pub lost_writes: BTreeMap<Content, u64>,
    /// Those of them in which the write was misdirected, by what it has overwritten.
    pub overwritten: BTreeMap<Content, u64>,
    /// One description per failure, including its workload and seed.
    pub failures: Vec<String>,
}

/// Explores about `images` crash images, spread over all workloads. Stops after ten failures.
pub fn explore(seed: u64, images: u64) -> Report {
    explore_with(StoreRules::ALL, 10, seed, images)
}

/// Like [`explore`], but enforces only `rules` and stops after `failures` failures.
pub fn explore_with(rules: StoreRules, failures: usize, seed: u64, images: u64) -> Report {
    let mut report = Report::default();
    let all = workloads::all();
    let each = images.div_ceil(all.len() as u64);
    for (i, w) in all.iter().enumerate() {
        let mut left = each;
        let mut run = 0;
        while left > 0 && report.failures.len() < failures {
            let n = left.min(40);
            let s = seed.wrapping_mul(1_000_003).wrapping_add(run * 64 + i as u64);
            if let Err(e) = sim::run(w, rules, s, n, &mut report) {
                report.failures.push(format!("workload `{}`, seed {s}: {e}", w.name));
            }
            left -= n;
            run += 1;
        }
    }
    report
}

/// Reproduces a failure from its workload name and seed. An unknown name yields an empty report.
pub fn explore_one(name: &str, seed: u64, images: u64) -> Report {
    explore_one_with(StoreRules::ALL, name, seed, images)
}

/// Like [`explore_one`], but enforces only `rules`.
pub fn explore_one_with(rules: StoreRules, name: &str, seed: u64, images: u64) -> Report {
    let mut report = Report::default();
    for w in workloads::all().iter().filter(|w| w.name == name) {
        if let Err(e) = sim::run(w, rules, seed, images, &mut report) {
            report.failures.push(format!("workload `{name}`, seed {seed}: {e}"));
        }
    }
    report
}

/// A directory that simulates a process crash by failing every modification after the first `left`.
struct CrashingDirectory {
    disk: MemoryDisk,
    left: u64,
    log: WriteLog,
}
impl CrashingDirectory {
    fn new(disk: &MemoryDisk, left: u64) -> CrashingDirectory {
        CrashingDirectory { disk: disk.clone(), left, log: WriteLog::default() }
    }
    fn step(&mut self) -> Result<(), DiskError> {
        if self.left == 0 {
            return Err(DiskError { kind: DiskErrorKind::Io, detail: "simulated process crash".into() });
        }
        self.left -= 1;
        Ok(())
    }
}
impl Directory for CrashingDirectory {
    fn list(&mut self) -> Result<Vec<(String, u64)>, DiskError> {
        self.disk.list()
    }
    fn create(&mut self, name: &str, size: u64) -> Result<FileId, DiskError> {
        self.step()?;
        self.disk.create(name, size)
    }
    fn open(&mut self, name: &str) -> Result<FileId, DiskError> {
        self.disk.open(name)
    }
    fn size(&mut self, file: FileId) -> Result<u64, DiskError> {
        self.disk.size(file)
    }
    fn read(&mut self, file: FileId, offset: u64, len: usize) -> Result<bytes::Bytes, DiskError> {
        self.disk.read(file, offset, len)
    }
    fn write(&mut self, file: FileId, offset: u64, data: &[u8]) -> Result<(), DiskError> {
        self.step()?;
        self.log.record_write(&self.disk, file, offset, data);
        self.disk.write(file, offset, data)
    }
    fn flush(&mut self, file: FileId) -> Result<(), DiskError> {
        self.step()?;
        self.disk.flush(file)
    }
    fn allocate(&mut self, file: FileId, offset: u64, len: u64) -> Result<(), DiskError> {
        self.step()?;
        self.disk.allocate(file, offset, len)
    }
    fn is_allocated(&mut self, file: FileId, offset: u64) -> Result<bool, DiskError> {
        self.disk.is_allocated(file, offset)
    }
    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.step()?;
        self.disk.remove(name)
    }
}
