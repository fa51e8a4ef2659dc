//! What the benchmark needs from a storage system.

use crate::compare::blocks::FileAccess;
use anyhow::{Result, ensure};
use nix::unistd::Pid;
use std::time::{Duration, Instant};
use testkit::procfs;

/// Every system has this many servers, and a replica on each.
pub const REPLICAS: usize = 3;
/// Idle servers still write logs and statistics, but less than this between two samples.
const IDLE_BYTES: u64 = 128 << 10;
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// A system with its durability.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Side {
    Pstorage,
    PstorageSync,
    Ceph,
    Vitastor,
}

impl Side {
    pub fn name(self) -> &'static str {
        match self {
            Side::Pstorage => "pstorage",
            Side::PstorageSync => "pstorage-sync",
            Side::Ceph => "ceph",
            Side::Vitastor => "vitastor",
        }
    }
    /// Says when a write is on disk, and how fio reaches the volume.
    pub fn describe(self) -> &'static str {
        match self {
            Side::Pstorage => {
                "pstorage runs over NBD with its default durability, `flush`, and does not sync each write."
            }
            Side::PstorageSync => "pstorage runs over NBD with `--durability sync`, so a completed write is on disk.",
            Side::Ceph => "Ceph RBD runs through librbd without a client cache, so a completed write is on disk.",
            Side::Vitastor => {
                "Vitastor runs through its own client with `immediate_commit=none`, and does not sync each write."
            }
        }
    }
}

/// A running system. A volume's snapshot is named [`super::rows::SNAPSHOT`].
pub trait Store {
    fn create(&mut self, volume: &str, mib: u64) -> Result<()>;
    fn snapshot(&mut self, volume: &str) -> Result<()>;
    /// Clones the snapshot of `from`, which has `mib` MiB.
    fn clone_snapshot(&mut self, from: &str, to: &str, mib: u64) -> Result<()>;
    /// Lets a system that is short of space delete all its volumes.
    fn retire_volumes(&mut self) -> Result<()> {
        Ok(())
    }
    fn access(&self, volume: &str) -> FileAccess<'_>;
    /// Returns the largest number of writes that fit into an empty volume of any size.
    fn max_writes(&self) -> u64 {
        u64::MAX
    }
    /// Fails if a replica is missing, or has been resynced since the system settled. Either changes the work of the servers.
    fn check_replicas(&self) -> Result<()> {
        Ok(())
    }
    /// The servers, and the gateway if there is one.
    fn processes(&mut self) -> Result<Vec<Pid>>;
    /// Waits until the system is ready for a measurement. Returns the count of bytes that its servers have written.
    fn settle(&mut self) -> Result<u64>;
    /// Completes the work that the writes to `volume` have deferred. Returns the same count as [`Self::settle`].
    fn drain(&mut self, volume: &str) -> Result<u64>;
}

/// Waits until the servers write next to nothing for `interval`. Returns the bytes that they have written since they started.
pub fn wait_until_idle(servers: &[Pid], interval: Duration) -> Result<u64> {
    let written = || servers.iter().map(|pid| procfs::io_counter(*pid, "write_bytes")).sum::<Result<u64>>();
    let (started, mut before) = (Instant::now(), written()?);
    loop {
        std::thread::sleep(interval);
        let now = written()?;
        if now - before < IDLE_BYTES {
            return Ok(now);
        }
        ensure!(started.elapsed() < IDLE_TIMEOUT, "the servers still write after {IDLE_TIMEOUT:?} without a load");
        before = now;
    }
}
