//! The history of a run: all operations with their results, and all injected faults. Times are nanoseconds on the
//! boot-time clock.

use super::record::{NEVER, Op};
use std::collections::BTreeMap;

/// How long after a freeze a host may still serve stale pages.
pub const THAW_GRACE_NS: u64 = 1_000_000_000;

/// A process that reads and writes blocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Worker {
    /// The worker's mount, as an index into [`History::mounts`].
    pub mount: usize,
    /// Whether the worker uses O_DIRECT.
    pub direct: bool,
}

/// One incarnation of a host's mount.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Mount {
    /// Number of the host.
    pub host: usize,
    /// Whether the mount died with its host.
    pub died: bool,
    /// Start and end times of the host's freezes.
    pub frozen: Vec<(u64, u64)>,
}
impl Mount {
    /// Returns whether the interval overlaps a freeze or the grace period after it.
    pub fn is_frozen_or_thawing(&self, start: u64, end: u64) -> bool {
        self.frozen.iter().any(|(from, to)| end > *from && start < to + THAW_GRACE_NS)
    }
}

/// An injected fault.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fault {
    /// Name of the fault kind.
    pub what: String,
    /// The affected client host, or `None` if only servers were affected.
    pub host: Option<usize>,
    /// When the fault was injected.
    pub started: u64,
    /// When the cluster had fully recovered.
    pub recovered: u64,
}

/// Everything that the checker needs to know about a run.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// Workers by number.
    pub workers: BTreeMap<u32, Worker>,
    /// All incarnations of all mounts.
    pub mounts: Vec<Mount>,
    /// Faults in chronological order. They never overlap.
    pub faults: Vec<Fault>,
    /// Operations in no particular order.
    pub ops: Vec<Op>,
}

impl History {
    /// Returns the earliest time at which a fault can have lost a write made at `written`: 0 if a fault was in
    /// progress, or [`NEVER`] if none followed.
    pub fn earliest_loss(&self, written: u64) -> u64 {
        match self.faults.iter().find(|f| f.recovered > written) {
            Some(f) if f.started <= written => 0,
            Some(f) => f.started,
            None => NEVER,
        }
    }
}
