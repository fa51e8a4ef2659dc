//! What holds the data on the chunk servers, and the messages that list and measure it. See `docs/internals/protocols/holders.md`.
//!
//! The messages need no session.

use crate::hello::Features;
use serde::{Deserialize, Serialize};
use types::{ChunkId, InodeId, Layout, Member};

/// The feature level from which the layout of a file that only snapshots keep can change, retained files count towards no quota,
/// and quotas can count metadata.
pub const HOLDERS_LEVEL: u16 = 18;
/// The messages need no cluster at that level.
pub const HOLDER_MESSAGES: Features = Features((HOLDERS_LEVEL as u64) << 32);

/// Why data is stored. Code that treats these differently must name each of them, so that it does not compile with a new one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum DataHolder {
    Volume,
    File,
    /// The native snapshots that a user or a schedule has taken of a volume or file.
    Snapshot,
    DirectorySnapshot,
    CsnapStore,
    /// The snapshot with which the next backup finds the changes.
    BackupSnapshot,
    MirrorSnapshot,
    /// A snapshot that has clones, and a deleted file that remains for them.
    CloneBase,
    /// It can still be restored.
    DeletedVolume,
    /// A file without a name that a client has open. That includes unfinished imports.
    OpenDeletedFile,
    /// Nothing needs the data any more, and the cluster is freeing it.
    Removal,
}

impl DataHolder {
    pub const ALL: [DataHolder; 11] = [
        DataHolder::Volume,
        DataHolder::File,
        DataHolder::Snapshot,
        DataHolder::DirectorySnapshot,
        DataHolder::CsnapStore,
        DataHolder::BackupSnapshot,
        DataHolder::MirrorSnapshot,
        DataHolder::CloneBase,
        DataHolder::DeletedVolume,
        DataHolder::OpenDeletedFile,
        DataHolder::Removal,
    ];
}

/// A file that a directory needs, although no entry below that directory may lead to it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UnlistedFile {
    pub ino: InodeId,
    pub holder: DataHolder,
    pub size: u64,
    pub layout: Layout,
}

/// To whom a file's space is attributed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum SpaceOwner {
    /// The file itself, which is or was a volume or a csnap store.
    File(InodeId),
    /// The listed directory, or the one among its subdirectories below which the file is or was.
    Directory(InodeId),
}

/// A file with some of its chunks and stripes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StoredFile {
    pub owner: SpaceOwner,
    /// What holds its current content.
    pub holder: DataHolder,
    /// The ascending ids of its snapshots, which hold its old content.
    pub snapshots: Vec<(u32, DataHolder)>,
    pub chunks: Vec<StoredChunk>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StoredChunk {
    pub id: ChunkId,
    /// The replicas or shards.
    pub members: Vec<Member>,
    /// Another holder may need its current content too, so deleting the file's own need not free it.
    pub is_shared: bool,
    pub stripe: Option<StripeContent>,
}

/// The data in a stripe. Its shards do not tell current from old content.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StripeContent {
    /// The blocks of current and old content.
    pub blocks: u32,
    /// The blocks of old content, by the newest snapshot that shows them.
    pub old_blocks: Vec<(u32, u32)>,
}

/// The bytes of data in a replica or shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ReplicaSize {
    pub current: u64,
    pub old: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum HolderMsg {
    /// Client → leader: lists the files above `after` that the tree at `top` needs without having an entry for them. The bases of
    /// clones are not among them.
    ListUnlisted { top: InodeId, after: InodeId },
    /// The reply. A page may be empty although the listing continues after `next`.
    Unlisted { files: Vec<UnlistedFile>, next: Option<InodeId> },
    /// Client → leader: lists what the tree at `top` stores, starting at a file and a chunk index.
    ListStored { top: InodeId, from: (InodeId, u32) },
    /// The reply. A page may be empty although the listing continues at `next`.
    Stored { files: Vec<StoredFile>, next: Option<(InodeId, u32)> },
    /// Client → chunk server, with at most [`USAGE_CHUNKS_MAX`](crate::volume::USAGE_CHUNKS_MAX) chunks or stripes.
    Measure(Vec<ChunkId>),
    /// The reply, with the bytes that the whole server has in use and in its trash.
    Measured { sizes: Vec<ReplicaSize>, used: u64, trash: u64 },
}

impl HolderMsg {
    pub(crate) fn is_reply(&self) -> bool {
        match self {
            HolderMsg::ListUnlisted { .. } | HolderMsg::ListStored { .. } | HolderMsg::Measure(_) => false,
            HolderMsg::Unlisted { .. } | HolderMsg::Stored { .. } | HolderMsg::Measured { .. } => true,
        }
    }
}
