//! What the engines report about a volume's snapshots and about the base of a clone.

use std::collections::BTreeMap;
use std::fmt;
use types::retention::Retention;
use types::snapshots::{FullPolicy, Schedule, Snapshot};

/// The size limit of snapshots that may grow as long as the cluster has space.
pub const UNLIMITED: u64 = u64::MAX;

#[derive(Clone, Debug)]
pub struct SnapshotInfo {
    pub snapshot: Snapshot,
    /// The bytes that were overwritten while this snapshot was the newest. Older snapshots may need them too.
    /// `None` if some chunks have no server that answers.
    pub used: Option<u64>,
    /// The bytes that deleting only this snapshot would free. A csnap store knows them only for its oldest.
    pub frees: Option<u64>,
    pub is_open: bool,
    /// The loss of one of its chunks has been accepted, or it was taken of damaged content.
    pub is_damaged: bool,
    /// The volumes that read from it.
    pub clones: Vec<String>,
}

/// The snapshots of a volume or a store, oldest first, and its schedules.
#[derive(Clone, Debug, Default)]
pub struct Listing {
    pub snapshots: Vec<SnapshotInfo>,
    /// The deleted native snapshots that remain for their clones.
    pub retained: Vec<SnapshotInfo>,
    pub schedules: Vec<Schedule>,
    /// The policies of the schedules that keep by age, by their intervals.
    pub retention: BTreeMap<u64, Retention>,
    pub native_space: Option<NativeSpace>,
}

impl Listing {
    /// Returns what one of the schedules keeps.
    pub fn retention_of(&self, schedule: &Schedule) -> Retention {
        self.retention.get(&schedule.interval).copied().unwrap_or(Retention::newest(schedule.keep))
    }
}

/// The space that the native snapshots of a volume take in one replica, and may take.
#[derive(Clone, Copy, Debug)]
pub struct NativeSpace {
    /// `None` if some chunks have no server that answers.
    pub used: Option<u64>,
    pub size_limit: u64,
    pub when_full: FullPolicy,
    /// Writes that need a copy fail.
    pub is_full: bool,
    /// The space of deleted snapshots has not been freed everywhere yet.
    pub is_reclaiming: bool,
}

/// The snapshot from which a clone reads. Its text is the value of the JSON key `clone_of`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CloneBase {
    /// `name` has the form `VOLUME@NAME`.
    Snapshot {
        name: String,
        is_deleted: bool,
    },
    OutOfScope,
    /// The snapshot's csnap store does not answer.
    Unknown,
}

impl fmt::Display for CloneBase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CloneBase::Snapshot { name, is_deleted: false } => f.write_str(name),
            CloneBase::Snapshot { name, is_deleted: true } => write!(f, "{name} (deleted)"),
            CloneBase::OutOfScope => f.write_str("a volume outside this key's scope"),
            CloneBase::Unknown => f.write_str("unknown"),
        }
    }
}
