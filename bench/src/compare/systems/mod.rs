//! The systems under comparison. Each installs its packages, starts, and stops when dropped.

mod block_servers;
pub mod ceph;
mod gigabit;
mod gluster;
mod hosts;
mod local;
mod memory;
mod moosefs;
pub mod packages;
mod pstorage;
pub mod vitastor;
mod volume;

use super::blocks::{self, BlockLoad, FILE, FileAccess, RunParams};
use super::library::{GENERATOR_PROGRAM, Generator};
use super::measurement::LoadResult;
use super::options::Options;
use super::sandbox::Sandbox;
use super::workloads::{Load, Setup, Workload};
use anyhow::{Context, Result};
use nix::unistd::Pid;
use std::path::{Path, PathBuf};
use testkit::released;
use testkit::work_dir::WorkDir;

/// The system that all others are compared with.
pub const PSTORAGE: &str = "pstorage";
/// pstorage with the classic FUSE queue instead of io_uring.
pub const CLASSIC: &str = "classic";
/// pstorage with a password, so that all its traffic is encrypted.
pub const SEALED: &str = "sealed";
/// pstorage mounted with `metadata=writeback`.
pub const WRITEBACK: &str = "writeback";
/// The commit of release 0.2, with its own client library.
pub const RELEASE: &str = "0c78f791";
/// Another build of pstorage, given with `--baseline`.
pub const BASELINE: &str = "baseline";
pub const GLUSTER: &str = "gluster";
pub const MOOSEFS: &str = "moosefs";
pub const CEPH: &str = "ceph";
pub const VITASTOR: &str = "vitastor";
pub const NBDKIT: &str = "nbdkit";
pub const TGT: &str = "tgt";
/// pstorage's transport without storage.
pub const MEMORY: &str = "memory";
/// The local disk that all systems use.
pub const LOCAL: &str = "ext4";
/// The systems that `--peers` accepts.
pub const PEERS: [&str; 12] =
    [RELEASE, WRITEBACK, CLASSIC, SEALED, GLUSTER, MOOSEFS, CEPH, VITASTOR, NBDKIT, TGT, MEMORY, LOCAL];

/// Returns whether a system replicates data. The others are references that show the machine's limits.
pub fn is_replicated(system: &str) -> bool {
    [PSTORAGE, BASELINE, RELEASE, WRITEBACK, CLASSIC, SEALED, GLUSTER, MOOSEFS, CEPH, VITASTOR].contains(&system)
}
/// Returns whether a peer can run this workload.
pub fn supports(system: &str, workload: &Workload) -> bool {
    match (system, &workload.load, workload.setup) {
        (_, _, Setup::Gigabit) => false,
        (_, _, Setup::Nbd | Setup::VhostUser) => [BASELINE, LOCAL].contains(&system),
        (NBDKIT | TGT | MEMORY, Load::Metadata(_) | Load::Pgbench | Load::Everyday(_), _) => false,
        (_, _, Setup::Library) => [RELEASE, BASELINE, CEPH, VITASTOR, LOCAL].contains(&system),
        (VITASTOR, ..) => false,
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
    /// Returns the sandbox in which the system is mounted.
    fn sandbox(&self) -> &Sandbox;
    /// Returns the directory with the system's files, as seen from this process.
    fn directory(&self) -> PathBuf {
        self.sandbox().mount_dir()
    }
    /// Returns the server and mount processes.
    fn processes(&self) -> Vec<Pid> {
        self.sandbox().processes()
    }
    /// Returns whether the system has everything that the workload needs.
    fn can_run(&self, _: &Workload) -> bool {
        true
    }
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

/// The reason why a system cannot be measured with the given programs. The run continues without that system.
#[derive(Debug)]
struct Unavailable(String);

impl std::fmt::Display for Unavailable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}
impl std::error::Error for Unavailable {}

/// The running systems, and those that were skipped, each with the reason.
#[derive(Default)]
pub struct Started {
    pub all: Vec<Box<dyn System>>,
    pub skipped: Vec<(&'static str, String)>,
}

/// Starts every system that is measured in one of the workloads, pstorage first.
pub fn start(work_dir: &WorkDir, options: &Options, selected: &[&Workload]) -> Result<Started> {
    packages::install(&["fio", "git"])?;
    let mut started = Started::default();
    for name in [PSTORAGE, BASELINE].into_iter().chain(PEERS) {
        if !selected.iter().any(|r| options.is_measured(name, r)) {
            continue;
        }
        println!("starting {name}");
        match start_one(name, work_dir.dir(), options) {
            Ok(system) => {
                for workload in selected.iter().filter(|r| options.is_measured(name, r) && !system.can_run(r)) {
                    println!("skipping {} on {name}, because no `bench` program is next to its binary", workload.name);
                }
                started.all.push(system);
            }
            Err(e) => {
                let Unavailable(why) = e.downcast().with_context(|| format!("failed to start {name}"))?;
                println!("skipping {name}, because {why}");
                started.skipped.push((name, why));
            }
        }
    }
    Ok(started)
}

fn start_one(name: &'static str, dir: &Path, options: &Options) -> Result<Box<dyn System>> {
    let mib = options.mib();
    Ok(match name {
        PSTORAGE | WRITEBACK | CLASSIC | SEALED => {
            Box::new(pstorage::Pstorage::start(name, options.pstorage.as_deref(), Some(Generator::own()?), dir, mib)?)
        }
        BASELINE | RELEASE => {
            let binary =
                options.baseline.clone().filter(|_| name == BASELINE).map_or_else(|| release_binary(options), Ok)?;
            Box::new(pstorage::Pstorage::start(name, Some(&binary), Generator::beside(&binary), dir, mib)?)
        }
        GLUSTER => Box::new(gluster::Gluster::start(dir)?),
        MOOSEFS => Box::new(moosefs::Moosefs::start(dir)?),
        CEPH => Box::new(ceph::Ceph::start(dir, mib)?),
        VITASTOR => Box::new(vitastor::Vitastor::start(dir, mib)?),
        NBDKIT | TGT => Box::new(block_servers::BlockServer::start(name, dir, mib)?),
        MEMORY => Box::new(memory::Memory::start(dir)?),
        _ => Box::new(local::Local::start(dir)?),
    })
}

/// Returns the binary of [`RELEASE`]. It is built only if cargo has started this program.
fn release_binary(options: &Options) -> Result<PathBuf> {
    let programs = [PSTORAGE, GENERATOR_PROGRAM];
    let dir = match &options.release_dir {
        Some(dir) => dir.clone(),
        None if std::env::var_os("CARGO").is_some() => released::build(RELEASE, &programs)?,
        None => released::directory(RELEASE)?,
    };
    if let Some(missing) = programs.iter().map(|program| dir.join(program)).find(|path| !path.is_file()) {
        let why = format!("`{}` is missing; `cargo xtask bench` without --release-dir builds it", missing.display());
        return Err(Unavailable(why).into());
    }
    Ok(dir.join(PSTORAGE))
}
