//! The systems that are compared: each installs what it needs, starts, and is gone when dropped.

mod block_servers;
mod ceph;
mod gigabit;
mod gluster;
mod local;
mod memory;
mod moosefs;
pub mod packages;
mod pstorage;

use super::blocks::{self, Blocks, Door, Extent, FILE};
use super::measurement::Done;
use super::options::Options;
use super::workloads::{Load, Row, Setting};
use anyhow::{Context, Result};
use nix::unistd::Pid;
use std::path::{Path, PathBuf};
use testkit::work_dir::Stage;

/// The name of the one that all others are compared with.
pub const OWN: &str = "pstorage";
/// The same with the classic queue of FUSE.
pub const CLASSIC: &str = "classic";
/// The same with a password, so that everything between its processes is encrypted.
pub const SEALED: &str = "sealed";
/// Another build of pstorage, given with `--baseline`.
pub const BASELINE: &str = "baseline";
pub const GLUSTER: &str = "gluster";
pub const MOOSEFS: &str = "moosefs";
pub const CEPH: &str = "ceph";
pub const NBDKIT: &str = "nbdkit";
pub const TGT: &str = "tgt";
/// The transport of pstorage without anything behind it.
pub const MEMORY: &str = "memory";
/// The disk that all of them use.
pub const LOCAL: &str = "ext4";
/// Names of all but [`OWN`].
pub const PEERS: [&str; 9] = [CLASSIC, SEALED, GLUSTER, MOOSEFS, CEPH, NBDKIT, TGT, MEMORY, LOCAL];

/// The others are there to show what the machine can do.
pub fn keeps_copies(system: &str) -> bool {
    [OWN, BASELINE, CLASSIC, SEALED, GLUSTER, MOOSEFS, CEPH].contains(&system)
}
/// Can this peer be put under that load at all?
pub fn can(system: &str, row: &Row) -> bool {
    match (system, &row.load, row.setting) {
        (_, _, Setting::Gigabit) | (NBDKIT | TGT | MEMORY, Load::Names(_), _) => false,
        (_, _, Setting::Library) => system == CEPH,
        (TGT, Load::Blocks(b), _) => b.how.contains("read") && !b.cached,
        (NBDKIT, Load::Blocks(b), _) => b.direct,
        (MEMORY, Load::Blocks(b), _) => b.direct && b.fsync == 0,
        _ => true,
    }
}

/// Whether a system keeps as many copies as it is said to. It did all the time between two of these that are equal and lack nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Copies {
    /// Chunks that lack one now.
    pub lacking: u64,
    /// Bytes that servers have fetched so far to make up for lost ones.
    pub fetched: u64,
}

/// A system that runs.
pub trait System {
    /// How the command line calls it.
    fn name(&self) -> &'static str;
    /// Name, version, and how it keeps files.
    fn about(&self) -> Result<String>;
    /// In a few words what it promises of a write, and to whom it talks, as it is set up now.
    fn mode(&self) -> String;
    /// Where its files are, as seen from this process.
    fn folder(&self) -> PathBuf;
    /// Its servers and what serves its mount.
    fn processes(&self) -> Vec<Pid>;
    /// Sets it up as the row wants it.
    fn suit(&mut self, _: &Row) -> Result<()> {
        Ok(())
    }
    /// What it says of its copies. Peers are not asked: one that does without a copy only gains by it.
    fn copies(&mut self) -> Result<Copies> {
        Ok(Copies::default())
    }
    /// Sees to it that its large file is written all over. `scratch` is a folder outside of it.
    fn fill(&mut self, e: &Extent, scratch: &Path) -> Result<()> {
        fill_folder(self.folder(), e, scratch)
    }
    /// Puts that file under a load.
    fn load(&self, b: &Blocks, e: &Extent, scratch: &Path) -> Result<Done> {
        b.run(&mounted(self.folder()), e, scratch)
    }
}

fn mounted(folder: PathBuf) -> Door<'static> {
    Door::Folder(folder, "libaio")
}
fn fill_folder(folder: PathBuf, e: &Extent, scratch: &Path) -> Result<()> {
    if std::fs::metadata(folder.join(FILE)).is_ok_and(|m| m.len() >= e.mib << 20) {
        return Ok(());
    }
    blocks::fill(&mounted(folder), e, scratch)
}

/// Starts those that take part in any of the rows, pstorage first.
pub fn start(stage: &Stage, options: &Options, rows: &[&Row]) -> Result<Vec<Box<dyn System>>> {
    packages::install(&["fio"])?;
    let mut all: Vec<Box<dyn System>> = Vec::new();
    for name in [OWN, BASELINE].into_iter().chain(PEERS) {
        if !rows.iter().any(|r| options.takes_part(name, r)) {
            continue;
        }
        println!("{name} starts");
        let begun = match name {
            OWN | BASELINE | CLASSIC | SEALED => {
                let binary = options.baseline.as_deref().filter(|_| name == BASELINE);
                pstorage::Pstorage::start(name, binary, stage.dir()).map(|s| all.push(Box::new(s)))
            }
            GLUSTER => gluster::Gluster::start(stage.dir()).map(|s| all.push(Box::new(s))),
            MOOSEFS => moosefs::Moosefs::start(stage.dir()).map(|s| all.push(Box::new(s))),
            CEPH => ceph::Ceph::start(stage.dir(), options.mib()).map(|s| all.push(Box::new(s))),
            NBDKIT | TGT => {
                block_servers::Target::start(name, stage.dir(), options.mib()).map(|s| all.push(Box::new(s)))
            }
            MEMORY => memory::Memory::start(stage.dir()).map(|s| all.push(Box::new(s))),
            _ => local::Local::start(stage.dir()).map(|s| all.push(Box::new(s))),
        };
        begun.with_context(|| format!("start {name}"))?;
    }
    Ok(all)
}
