//! The systems under comparison. Each installs its packages, starts, and stops when dropped.

mod block_servers;
pub mod ceph;
mod gigabit;
mod gluster;
mod local;
mod memory;
mod moosefs;
pub mod packages;
mod pstorage;
mod volume;

use super::blocks::{self, BlockLoad, FILE, FileAccess, RunParams};
use super::measurement::LoadResult;
use super::options::Options;
use super::workloads::{Load, Setup, Workload};
use anyhow::{Context, Result};
use nix::unistd::Pid;
use std::path::{Path, PathBuf};
use testkit::work_dir::WorkDir;

/// The system that all others are compared with.
pub const PSTORAGE: &str = "pstorage";
/// pstorage with the classic FUSE queue instead of io_uring.
pub const CLASSIC: &str = "classic";
/// pstorage with a password, so that all its traffic is encrypted.
pub const SEALED: &str = "sealed";
/// Another build of pstorage, given with `--baseline`.
pub const BASELINE: &str = "baseline";
pub const GLUSTER: &str = "gluster";
pub const MOOSEFS: &str = "moosefs";
pub const CEPH: &str = "ceph";
pub const NBDKIT: &str = "nbdkit";
pub const TGT: &str = "tgt";
/// pstorage's transport without storage.
pub const MEMORY: &str = "memory";
/// The local disk that all systems use.
pub const LOCAL: &str = "ext4";
/// The systems that `--peers` accepts.
pub const PEERS: [&str; 9] = [CLASSIC, SEALED, GLUSTER, MOOSEFS, CEPH, NBDKIT, TGT, MEMORY, LOCAL];

/// Returns whether a system replicates data. The others are references that show the machine's limits.
pub fn is_replicated(system: &str) -> bool {
    [PSTORAGE, BASELINE, CLASSIC, SEALED, GLUSTER, MOOSEFS, CEPH].contains(&system)
}
/// Returns whether a peer can run this workload.
pub fn supports(system: &str, workload: &Workload) -> bool {
    match (system, &workload.load, workload.setup) {
        (_, _, Setup::Gigabit | Setup::Nbd) | (NBDKIT | TGT | MEMORY, Load::Metadata(_), _) => false,
        (_, _, Setup::Library) => system == CEPH,
        (_, _, Setup::Iscsi) => system == TGT,
        (TGT, Load::Blocks(b), _) => b.pattern.contains("read") && !b.cached,
        (NBDKIT, Load::Blocks(b), _) => b.direct,
        (MEMORY, Load::Blocks(b), _) => b.direct && b.fsync == 0,
        _ => true,
    }
}

/// A sample of a system's replication state. If two samples are equal and not degraded, the system was fully replicated
/// between them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ReplicaState {
    /// The number of chunks that are missing a replica.
    pub degraded: u64,
    /// The total bytes that servers have fetched for re-replication.
    pub fetched: u64,
}

/// A running system under test.
pub trait System {
    /// Returns the name used on the command line.
    fn name(&self) -> &'static str;
    /// Returns the name, version and configuration for the report.
    fn describe(&self) -> Result<String>;
    /// Summarizes the current write guarantee and security settings in a few words.
    fn mode(&self) -> String;
    /// Returns the directory with the system's files, as seen from this process.
    fn directory(&self) -> PathBuf;
    /// Returns the server and mount processes.
    fn processes(&self) -> Vec<Pid>;
    /// Configures the system for a workload.
    fn configure(&mut self, _: &Workload) -> Result<()> {
        Ok(())
    }
    /// Returns the replication state. Peers are not checked, because running degraded can only make them faster.
    fn replica_state(&mut self) -> Result<ReplicaState> {
        Ok(ReplicaState::default())
    }
    /// Ensures that the test file is fully written. `scratch` is a directory outside the system.
    fn fill(&mut self, e: &RunParams, scratch: &Path) -> Result<()> {
        fill_directory(self.directory(), e, scratch)
    }
    /// Runs a load on the test file.
    fn load(&self, b: &BlockLoad, e: &RunParams, scratch: &Path) -> Result<LoadResult> {
        b.run(&mounted_access(self.directory()), e, scratch)
    }
}

fn mounted_access(directory: PathBuf) -> FileAccess<'static> {
    FileAccess::Directory(directory, "libaio")
}
fn fill_directory(directory: PathBuf, e: &RunParams, scratch: &Path) -> Result<()> {
    if std::fs::metadata(directory.join(FILE)).is_ok_and(|m| m.len() >= e.mib << 20) {
        return Ok(());
    }
    blocks::fill(&mounted_access(directory), e, scratch)
}

/// Starts every system that is measured in one of the workloads, pstorage first.
pub fn start(work_dir: &WorkDir, options: &Options, selected: &[&Workload]) -> Result<Vec<Box<dyn System>>> {
    packages::install(&["fio"])?;
    let mut all: Vec<Box<dyn System>> = Vec::new();
    for name in [PSTORAGE, BASELINE].into_iter().chain(PEERS) {
        if !selected.iter().any(|r| options.is_measured(name, r)) {
            continue;
        }
        println!("starting {name}");
        let started = match name {
            PSTORAGE | BASELINE | CLASSIC | SEALED => {
                let binary = options.baseline.as_deref().filter(|_| name == BASELINE);
                pstorage::Pstorage::start(name, binary, work_dir.dir(), options.mib()).map(|s| all.push(Box::new(s)))
            }
            GLUSTER => gluster::Gluster::start(work_dir.dir()).map(|s| all.push(Box::new(s))),
            MOOSEFS => moosefs::Moosefs::start(work_dir.dir()).map(|s| all.push(Box::new(s))),
            CEPH => ceph::Ceph::start(work_dir.dir(), options.mib()).map(|s| all.push(Box::new(s))),
            NBDKIT | TGT => {
                block_servers::BlockServer::start(name, work_dir.dir(), options.mib()).map(|s| all.push(Box::new(s)))
            }
            MEMORY => memory::Memory::start(work_dir.dir()).map(|s| all.push(Box::new(s))),
            _ => local::Local::start(work_dir.dir()).map(|s| all.push(Box::new(s))),
        };
        started.with_context(|| format!("failed to start {name}"))?;
    }
    Ok(all)
}
