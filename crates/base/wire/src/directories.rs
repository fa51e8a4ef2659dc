//! Directory leases, under which a client changes the namespace in its memory and commits the changes in batches. See
//! `docs/internals/protocols/directory-leases.md`.

use crate::hello::Features;
use crate::names::{Attr, FileKind, NewInode};
use serde::{Deserialize, Serialize};
use types::{Incarnation, InodeId, Layout, Nanos, SessionId, Term};

/// The feature level from which directories can be leased.
pub const DIRECTORY_LEASE_LEVEL: u16 = 6;
/// How long a holder may use its leases, counted from the sending of the last batch that was confirmed.
pub const DIRECTORY_LEASE_TERM: Nanos = crate::meta::CONTACT_TIMEOUT;
/// The most directories that one batch may request.
pub const REQUESTS_MAX: usize = 64;
/// The most entries that the directories in one reply may have.
pub const GRANTED_ENTRIES_MAX: u64 = 8192;

/// See [`Batch::release`]. An older leader releases nothing.
pub const RELEASE_ALL: [InodeId; 1] = [InodeId::NONE];

/// A change of directory entries.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum NameChange {
    /// Creates an inode with a reserved number. A new directory is leased to its creator.
    Create {
        parent: InodeId,
        name: Vec<u8>,
        ino: InodeId,
        kind: FileKind,
        new: NewInode,
        rdev: u64,
        /// The target of a symbolic link.
        target: Vec<u8>,
    },
    /// With `keep`, the inode is retained as an orphan of the session.
    Unlink {
        parent: InodeId,
        name: Vec<u8>,
        keep: bool,
    },
    Rmdir {
        parent: InodeId,
        name: Vec<u8>,
    },
    /// Replaces an existing target, to which `keep` applies.
    Rename {
        parent: InodeId,
        name: Vec<u8>,
        to_parent: InodeId,
        to_name: Vec<u8>,
        keep: bool,
    },
}

/// Where the content of a new file goes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum NewContent {
    Inline(Vec<u8>),
    /// The first chunk is allocated, and the holder writes it under a file lease.
    Chunk,
}

/// The attributes of an inode at the end of a batch.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct InodeUpdate {
    pub ino: InodeId,
    pub mode: u16,
    pub uid: u32,
    pub gid: u32,
    pub atime: i64,
    pub mtime: i64,
    pub ctime: i64,
    pub content: Option<NewContent>,
}

/// One step of a holder, which is applied atomically and in the order of its fields. An empty batch renews the leases.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Batch {
    /// The number of times that the session's leases have been revoked.
    pub epoch: u32,
    /// Counts the batches of the session from 1.
    pub number: u64,
    /// Each with its time in nanoseconds since the Unix epoch.
    pub names: Vec<(i64, NameChange)>,
    pub updates: Vec<InodeUpdate>,
    /// The leader replaces [`RELEASE_ALL`] with the directories that the session holds before this batch.
    pub release: Vec<InodeId>,
    /// The holder's kernel may still cache attributes from the released directories.
    pub is_cached: bool,
    /// The directories to lease. Any other inode stands for the directory that contains it.
    pub acquire: Vec<InodeId>,
    /// Replace the session's reserved inode numbers with a new range.
    pub reserves_inodes: bool,
}

/// An entry of a leased directory.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LeasedEntry {
    pub name: Vec<u8>,
    pub attr: Attr,
    pub layout: Layout,
    /// The lease covers the inode too: no other session can use it without a recall.
    pub is_covered: bool,
    /// The session holds the file's write lease, so the size and times may be behind.
    pub is_written: bool,
}

/// A leased directory with all its entries.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LeasedDirectory {
    pub attr: Attr,
    pub layout: Layout,
    pub parent: InodeId,
    pub has_xattrs: bool,
    pub entries: Vec<LeasedEntry>,
}

/// What became of a batch.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum BatchResult {
    Committed {
        /// Those of the requested directories that the session now holds.
        granted: Vec<LeasedDirectory>,
        /// The session's unused inode numbers, as start and exclusive end.
        inodes: (InodeId, InodeId),
        /// The bytes that each chunk server has reserved for the holder. Unless both sides have
        /// [`Features::RESERVED_SPACE`], it is only an estimate of what the holder may use up per second.
        credit: u64,
    },
    /// The session's leases have been revoked. It continues in this epoch, after the batch `committed`.
    Revoked { epoch: u32, committed: u64 },
    /// The cluster is below [`DIRECTORY_LEASE_LEVEL`].
    LevelTooLow,
}

/// New files whose content a holder has accepted, but could not write out.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LostContent {
    pub files: u64,
    /// The first of them.
    pub ino: InodeId,
    /// That one found the cluster full. Otherwise it lost its lease or its session.
    pub is_out_of_space: bool,
}

/// The messages of the leader with the holders of directory leases, and with the chunk servers that reserve space for them.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum DirectoryMsg {
    /// Holder → leader. `stamp` is echoed in the reply.
    Batch { session: SessionId, stamp: u64, batch: Batch },
    /// Leader → holder: the reply to the batch with this epoch and number.
    Reply { session: SessionId, term: Term, epoch: u32, number: u64, stamp: u64, result: BatchResult },
    /// Leader → holder: commit the changes in these directories, and release them.
    Recall { directories: Vec<InodeId> },
    /// Holder → leader: logs an event. `number` counts the reports of the client.
    Lost { session: SessionId, number: u64, content: LostContent },
    /// Leader → holder: the reply.
    LostOk { number: u64 },
    /// Leader → chunk server: keep this much space for writes with [`crate::flags::RESERVED`].
    Reserve { term: Term, bytes: u64 },
    /// Chunk server → leader: how much of the `requested` space it holds. Sent before each registration and heartbeat, and
    /// after a change.
    Reserved { incarnation: Incarnation, requested: u64, held: u64 },
}

impl DirectoryMsg {
    pub(crate) fn required_features(&self) -> Features {
        match self {
            DirectoryMsg::Lost { .. } | DirectoryMsg::LostOk { .. } => Features::LOST_CONTENT,
            DirectoryMsg::Reserve { .. } | DirectoryMsg::Reserved { .. } => Features::RESERVED_SPACE,
            _ => Features::DIRECTORY_LEASES,
        }
    }
}
