//! Holds processes to the memory that `docs/guide/planning.md` states for them.
//!
//! The kernel records each process's peak, so no burst goes unnoticed between two checks. A resource limit somewhat above the
//! stated figure ends a process that grows without bound, before it takes the machine.

use super::MIB;
use crate::procfs;
use anyhow::{Context, Result, ensure};
use nix::unistd::Pid;
use std::collections::BTreeMap;
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The process, and what it needs to start.
pub const METADATA_SERVER: u64 = (20 + 50) * MIB;
/// The cache and ring of [`crate::manual_cluster::ManualCluster::add_cs`], small writes, and two busy volumes.
pub const CHUNK_SERVER: u64 = (4 + 4 + 128 + 2 * 150) * MIB;
/// The process, the requests of all connections, and those that two threads have at the chunk servers.
pub const GATEWAY: u64 = (20 + 256 + 2 * 96) * MIB;
/// The resource limit also counts thread stacks and other memory that is mapped but never touched.
const UNTOUCHED: u64 = 512 * MIB;
/// The name of the memory file in which a chunk server keeps its map for direct reads.
const READ_MAP: &str = "pstorage-read-map";

struct Watched {
    /// `None` once the process has been stopped.
    pid: Option<Pid>,
    limit: u64,
    peak: u64,
}

#[derive(Default)]
pub struct MemoryLimits(Mutex<BTreeMap<String, Watched>>);

impl MemoryLimits {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Watched>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A process that takes the name of a stopped one continues its peak.
    pub fn add(&self, name: &str, pid: u32, limit: u64) -> Result<()> {
        let status =
            Command::new("prlimit").args([format!("--pid={pid}"), format!("--data={}", limit + UNTOUCHED)]).status();
        ensure!(status.context("failed to run prlimit")?.success(), "failed to limit the memory of {name}");
        let mut all = self.lock();
        all.entry(name.into()).or_insert(Watched { pid: None, limit, peak: 0 }).pid = Some(Pid::from_raw(pid as i32));
        Ok(())
    }

    /// Checks all processes a last time before this one is stopped.
    pub fn remove(&self, name: &str) -> Result<()> {
        let result = self.check();
        self.lock().entry(name.into()).and_modify(|process| process.pid = None);
        result
    }

    pub fn check(&self) -> Result<()> {
        for (name, process) in self.lock().iter_mut() {
            let Some(pid) = process.pid else { continue };
            let has_exited = || format!("{name} has exited");
            let read = |field| procfs::memory(pid, field).with_context(has_exited);
            // The pages of the program are shared, and their number depends on how it was built.
            let (resident, program) = (read("VmHWM")?, read("RssFile")?);
            // A read map is the memory of its chunk server, which alone can write it. Each thread of a client maps it again.
            let read_maps = procfs::read_only_shared_memory(pid, READ_MAP);
            let peak = resident.saturating_sub(program + read_maps.with_context(has_exited)?) << 10;
            process.peak = process.peak.max(peak);
            ensure!(peak <= process.limit, "{name} has used {} MiB, but may use {}", peak / MIB, process.limit / MIB);
        }
        Ok(())
    }

    pub fn describe_peaks(&self) -> String {
        Vec::from_iter(self.lock().iter().map(|(name, process)| format!("{name} {} MiB", process.peak / MIB)))
            .join(", ")
    }
}
