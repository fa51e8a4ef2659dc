//! The changes of snapshots and clones, and their results.

use super::{DEPTH_MAX, Damage, FullPolicy, GROUP_MAX, SCHEDULES_MAX, SNAPSHOTS_MAX, Snapshot, SnapshotId};
use serde::{Deserialize, Serialize};
use types::InodeId;
use types::retention::Retention;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NewSnapshot {
    pub ino: InodeId,
    pub name: String,
    pub uuid: u128,
    /// Seconds since 1970, if it is not the current time.
    pub created: Option<u64>,
    /// If the file has a schedule with this interval, that schedule's surplus snapshots are deleted.
    pub schedule: Option<u64>,
}

/// Each takes one commit. From feature level 16, a directory can take the place of the file in `Take`, `Delete` and the changes
/// of schedules.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Change {
    /// Takes snapshots of different files at one instant, or none.
    Take(Vec<NewSnapshot>),
    /// Changes nothing, but leaves all replicas of the file durable and identical, as `Take` does.
    Settle {
        ino: InodeId,
    },
    /// It is refused while another session has a lock on [`SnapshotId::reader_byte`].
    Delete(SnapshotId),
    /// Makes a file a clone. It must have no content and no snapshots, and at least the size of the snapshot.
    SetBase {
        ino: InodeId,
        base: SnapshotId,
    },
    /// Makes a clone independent. It must have written every block in which its base has data. Its snapshots keep the base.
    RemoveBase {
        ino: InodeId,
    },
    /// Sets the schedule with this interval in seconds, or without `keep` ends it.
    SetSchedule {
        ino: InodeId,
        interval: u64,
        keep: Option<u32>,
    },
    SetPriority(SnapshotId, i8),
    /// `None` leaves a setting as it is.
    Configure {
        ino: InodeId,
        size_limit: Option<Option<u64>>,
        when_full: Option<FullPolicy>,
    },
    /// From the leader: the snapshots have passed their limit, or are below it again.
    SetFull {
        ino: InodeId,
        is_full: bool,
    },
    /// From the leader: all replicas have applied the deletions up to this round.
    FinishTrim {
        ino: InodeId,
        round: u64,
    },
    /// Replaces the record of the file's damage. Feature level 16.
    SetDamage {
        ino: InodeId,
        damage: Box<Damage>,
    },
    /// Like `SetSchedule`, for a schedule that keeps its snapshots by age. Feature level 16.
    SetScheduleByAge {
        ino: InodeId,
        interval: u64,
        retention: Retention,
    },
    /// From the leader: a directory is about to get its first snapshot. Feature level 16, like the next two.
    Mark {
        ino: InodeId,
        /// About how many hard links to examine. The leader repeats the change until none is left.
        steps: u32,
    },
    /// From the leader: a marked directory has no snapshots.
    Unmark {
        ino: InodeId,
        /// The most rows of shared files to remove. The mark stays until none is left.
        steps: u32,
    },
    /// From the leader: a file is about to be written, so the snapshots of its directory need its current content.
    Preserve {
        ino: InodeId,
    },
}

impl Change {
    /// The files that it changes.
    pub fn files(&self) -> Vec<InodeId> {
        match self {
            Change::Take(new) => new.iter().map(|new| new.ino).collect(),
            Change::Delete(snapshot) | Change::SetPriority(snapshot, _) => vec![snapshot.ino],
            Change::Settle { ino }
            | Change::SetBase { ino, .. }
            | Change::RemoveBase { ino }
            | Change::SetSchedule { ino, .. }
            | Change::SetScheduleByAge { ino, .. }
            | Change::Configure { ino, .. }
            | Change::SetDamage { ino, .. }
            | Change::SetFull { ino, .. }
            | Change::Mark { ino, .. }
            | Change::Unmark { ino, .. }
            | Change::Preserve { ino }
            | Change::FinishTrim { ino, .. } => vec![*ino],
        }
    }

    pub fn is_from_leader(&self) -> bool {
        matches!(self, Change::SetFull { .. } | Change::FinishTrim { .. }) || self.is_only_for_directories()
    }

    pub fn is_only_for_directories(&self) -> bool {
        matches!(self, Change::Mark { .. } | Change::Unmark { .. } | Change::Preserve { .. })
    }
}

/// The snapshots that a change has taken, in the order of the request, and those that it has deleted.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Changed {
    pub taken: Vec<Snapshot>,
    pub deleted: Vec<Snapshot>,
}

/// Why nothing was changed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    #[error("the file does not exist, or is not a regular file")]
    NoFile,
    #[error("the snapshot does not exist")]
    NoSnapshot,
    #[error("a snapshot with that name exists already; choose another name, or delete it first")]
    Exists,
    #[error("the snapshot is open; stop its readers first")]
    InUse,
    #[error("there are {SNAPSHOTS_MAX} snapshots already, counting deleted ones that clones need; delete some")]
    TooMany,
    #[error("the clone would depend on more than {DEPTH_MAX} others; flatten one of them first")]
    TooDeep,
    #[error("there are {SCHEDULES_MAX} schedules already; remove one")]
    TooManySchedules,
    #[error("there is no schedule with that interval")]
    NoSchedule,
    #[error("it is not a clone")]
    NotClone,
    #[error("a clone must be a new file with chunks of at most 512 MiB; see `pstorage attr set`")]
    NotEmpty,
    #[error("the request has an invalid name or number, names a file twice, or names more than {GROUP_MAX}")]
    Invalid,
    /// The description of a client that uses the file.
    #[error("it is in use by {0}, which runs a release without native snapshots; upgrade that first")]
    OldClient(String),
    /// What the leader was waiting for.
    #[error("{0}; see `pstorage status`, and try again")]
    Busy(String),
    #[error(
        "the root and the cluster's own directories cannot have snapshots; keep the files in a directory of their own"
    )]
    Reserved,
    /// The path of the other directory.
    #[error("directories with snapshots cannot be nested, and `{0}` has snapshots; use those, or delete them first")]
    Nested(String),
    #[error("the directory has an entry named `.snapshots`, which would hide the snapshots; rename it first")]
    NameInUse,
    #[error("snapshots of files and of directories cannot be taken together; use two commands")]
    Mixed,
    #[error("the cluster's directories have too many snapshots together; delete some")]
    TooManyInCluster,
}
