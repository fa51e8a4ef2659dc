//! The queries about snapshots and clones, and their replies.

use super::{Base, Damage, Settings, Snapshot, SnapshotId};
use crate::stripes::StripeLocation;
use serde::{Deserialize, Serialize};
use types::retention::Retention;
use types::{ChunkId, InodeId, Member};

/// The most chunks in one [`SnapshotMap`].
pub const MAP_INDEXES: usize = 1024;

/// Each fails with `NotFound` if its file or snapshot does not exist, and has the [`Reply`] of the same name.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Query {
    List {
        ino: InodeId,
    },
    /// Finds a snapshot that is not deleted.
    Find {
        ino: InodeId,
        name: String,
    },
    /// Lists the files that read from the file's snapshots.
    Clones {
        ino: InodeId,
    },
    /// Locates the chunks from the index `first` on. The id may be [`SnapshotId::CURRENT`] or [`SnapshotId::STRIPES`].
    Map {
        snapshot: SnapshotId,
        first: u32,
    },
    /// Tells whether the file's current content is damaged. It needs [`crate::hello::Features::DAMAGE`].
    Damage {
        ino: InodeId,
    },
    /// Lists the schedules that keep their snapshots by age. It needs [`crate::volume::backups::BACKUPS`].
    Retention {
        ino: InodeId,
    },
}

impl Query {
    pub fn file(&self) -> InodeId {
        match self {
            Query::List { ino } | Query::Find { ino, .. } | Query::Clones { ino } | Query::Damage { ino } => *ino,
            Query::Retention { ino } => *ino,
            Query::Map { snapshot, .. } => snapshot.ino,
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Reply {
    List(Listing),
    Find(Snapshot),
    /// The id of a snapshot, and a file that needs it: for its current content, or for its own snapshots.
    Clones(Vec<(u32, InodeId)>),
    Map(SnapshotMap),
    /// Replaces `Map` if it covers stripes. A chunk at the index of a stripe lies over it.
    MapWithStripes(SnapshotMap, Vec<StripeLocation>),
    Damage {
        own: Damage,
        /// The file is a native clone, and reads from a damaged snapshot.
        has_damaged_base: bool,
    },
    /// Each policy with the interval of its schedule.
    Retention(Vec<(u64, Retention)>),
}

impl Reply {
    /// Whether this is a reply to [`Query::Damage`] which says that the file's content is damaged.
    pub fn reports_damage(&self) -> bool {
        matches!(self, Reply::Damage { own, has_damaged_base } if own.is_damaged || *has_damaged_base)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Listing {
    /// Oldest first, including deleted ones that clones need.
    pub snapshots: Vec<Listed>,
    pub base: Option<Base>,
    pub settings: Settings,
    /// Writes that need a copy fail.
    pub is_full: bool,
    /// The space of deleted snapshots has not been freed everywhere yet.
    pub is_trimming: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Listed {
    pub snapshot: Snapshot,
    pub is_open: bool,
    pub has_clones: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SnapshotMap {
    pub size: u64,
    pub chunk_log2: u8,
    pub base: Option<Base>,
    /// The content of a small file, which then has no chunks. Zeros follow it.
    pub inline: Option<Vec<u8>>,
    pub chunks: Vec<MappedChunk>,
    /// The map covers the indexes below this one.
    pub end: u32,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MappedChunk {
    pub index: u32,
    pub chunk: ChunkId,
    /// A lost chunk has none.
    pub members: Vec<Member>,
}

/// What `status` and the metrics show about a file that has snapshots, a base or a schedule.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FileSummary {
    pub ino: InodeId,
    pub snapshots: u32,
    /// The deleted snapshots that remain for clones.
    pub retained: u32,
    pub damaged: u32,
    pub is_clone: bool,
    pub is_full: bool,
    pub is_trimming: bool,
    /// Why the last scheduled snapshot has failed.
    pub failure: Option<String>,
    /// The path, if the file is full, damaged or has a failure, or is a directory.
    pub path: Option<String>,
}

impl crate::names::MetaOutcome {
    /// Whether only a client with [`crate::hello::Features::ERASURE_CODING`] can decode it.
    pub fn has_stripes(&self) -> bool {
        matches!(self, Self::Snapshots(reply) if matches!(**reply, Reply::MapWithStripes(..)))
    }
}
