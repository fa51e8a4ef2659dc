//! The operations that an application submits to a client, and their results.

use bytes::Bytes;
use types::{ChunkId, CsId, Incarnation, InodeId, LeaseEpoch, NodeId};
use wire::LeaseKind;
use wire::file_snapshots::SnapshotId;
use wire::integrity::ChunkScrub;
use wire::locks::{LockFamily, LockKind};
use wire::names::{MetaError, MetaOp, MetaOutcome};
use wire::status::{ClusterReport, EventReport};
use wire::versions::SnapshotUsage;

/// An operation that an application submits with [`crate::Client::submit`].
#[derive(Clone, Debug)]
pub enum ClientOp {
    /// A namespace operation, executed exactly once.
    Meta {
        /// The operation.
        op: MetaOp,
        /// The lease to acquire in the same round trip on the file that the operation refers to or creates.
        want: LeaseKind,
    },
    /// An Unlink, Rmdir or Rename on behalf of a user. It fails with `Changed` if the sticky bit forbids it. A leader
    /// of the first release makes no such check.
    Remove {
        /// The operation.
        op: MetaOp,
        /// The user.
        remover: wire::names::Remover,
    },
    /// Write bytes. An unbuffered write is acknowledged according to the file's durability setting.
    ///
    /// A buffered write is acknowledged once it is in this client's memory, where the client's reads see it. It is
    /// written out by a flush, a lease recall or a timer. If that fails, the file's next flush reports the error once.
    Write {
        /// The file to write.
        ino: InodeId,
        /// Byte offset.
        offset: u64,
        /// The bytes to write.
        data: Bytes,
        /// Acknowledge the write from memory.
        buffered: bool,
    },
    /// Like an unbuffered `Write`, but asks the members to make it durable before they acknowledge it. Returns
    /// [`ClientAnswer::Durable`] if all have done so. After [`ClientAnswer::Done`], it still needs a flush.
    WriteDurably {
        /// The file to write.
        ino: InodeId,
        /// Byte offset.
        offset: u64,
        /// The bytes to write.
        data: Bytes,
    },
    /// Write a dirty page that the front end is about to drop. It acts like a buffered `Write`, but is also executed
    /// while the lease is being returned, and the return waits for it.
    WritePage {
        /// The file to write.
        ino: InodeId,
        /// Byte offset.
        offset: u64,
        /// The bytes to write.
        data: Bytes,
    },
    /// Write bytes at the end of the file, as of the time the append is executed. Returns [`ClientAnswer::Placed`].
    Append {
        /// The file to append to.
        ino: InodeId,
        /// The bytes to append.
        data: Bytes,
        /// Acknowledge the append from memory.
        buffered: bool,
    },
    /// Write bytes only if the range contains `expected` (COMPARE AND WRITE, SBC-4 5.3). The operation is atomic for
    /// readers and across crashes. The range must lie within one chunk and fit into one record. Returns
    /// [`ClientAnswer::Done`] or [`ClientAnswer::Differs`].
    CompareWrite {
        /// The file to write.
        ino: InodeId,
        /// Byte offset.
        offset: u64,
        /// The content that the range must have.
        expected: Bytes,
        /// The bytes to write, of the same length as `expected`.
        data: Bytes,
    },
    /// Make a range read as zeros. Unallocated parts stay unallocated.
    Zero {
        /// The file to modify.
        ino: InodeId,
        /// Byte offset.
        offset: u64,
        /// Length in bytes.
        length: u64,
        /// Also free the range's space.
        discard: bool,
        /// Leave the file size unchanged. Otherwise the file grows to the end of the range, even if that is empty.
        keep_size: bool,
    },
    /// Set the file size. Truncated data never reappears. Returns [`ClientAnswer::Meta`] with the new attributes.
    Truncate {
        /// The file to resize.
        ino: InodeId,
        /// The new size in bytes.
        size: u64,
    },
    /// List the data and holes in a range. Returns [`ClientAnswer::Extents`].
    Extents {
        /// The file to query.
        ino: InodeId,
        /// Byte offset.
        offset: u64,
        /// Length in bytes. The range is clipped to the file size.
        length: u64,
    },
    /// Like `Extents`, but the answer ends after 1 GiB, or with a hole that extends beyond that.
    FirstExtents {
        /// The file to query.
        ino: InodeId,
        /// Byte offset.
        offset: u64,
        /// Length in bytes. The range is clipped to the file size.
        length: u64,
    },
    /// Read bytes. The result is shorter than requested at the end of the file.
    Read {
        /// The file to read.
        ino: InodeId,
        /// Byte offset.
        offset: u64,
        /// Length in bytes.
        length: u32,
    },
    /// Make all writes acknowledged so far durable. It also waits for the writes that are still running.
    Flush {
        /// The file to flush, or `None` for all files.
        ino: Option<InodeId>,
    },
    /// Like a `Flush` of one file, but without waiting for writes that have not been acknowledged.
    FlushAcknowledged {
        /// The file to flush.
        ino: InodeId,
    },
    /// Return the lease on a file.
    Close {
        /// The file to close.
        ino: InodeId,
    },
    /// Discard the file's buffered writes and return its lease, because the application no longer needs the file.
    Drop {
        /// The file to discard.
        ino: InodeId,
    },
    /// Declare that the front end caches this file's content under the current lease. It will get an [`crate::Event`]
    /// before the lease is returned.
    Cached {
        /// The cached file.
        ino: InodeId,
    },
    /// Confirm an [`crate::Event::Revoke`]: the front end has dropped the file's cached content.
    Revoked {
        /// The file from the event.
        ino: InodeId,
        /// The epoch from the event.
        epoch: LeaseEpoch,
    },
    /// Confirm an [`crate::Event::Forget`]: the front end has invalidated the cached attributes.
    Forgotten {
        /// The number from the event.
        number: u64,
    },
    /// Acquire, test or release an application lock.
    Lock(LockCall),
    /// Cancel a waiting lock request.
    Unwait {
        /// The ticket of the lock request.
        ticket: u64,
    },
    /// Get the cluster status. Returns [`ClientAnswer::Status`].
    Status,
    /// Read the cluster's event log. Returns [`ClientAnswer::Events`].
    Events {
        /// Return only events with a higher number than this.
        after: u64,
        /// Return at most this many events, preferring the newest.
        most: u32,
    },
    /// Start a manual scrub of the whole cluster. Returns [`ClientAnswer::Scrubbing`].
    Scrub,
    /// Scrub one replica now: verify it, repair any corruption and compare it with the other replicas. Returns
    /// [`ClientAnswer::Inspected`].
    Inspect {
        /// The server that holds the replica.
        cs: CsId,
        /// The chunk to scrub.
        chunk: ChunkId,
    },
    /// Report that a node's process has exited, as its parent knows from `wait()`.
    Death {
        /// The node that exited.
        node: NodeId,
        /// The incarnation that exited, or `Incarnation::NONE` for any.
        incarnation: Incarnation,
    },
    /// Return all leases and end the session.
    Detach,
    /// Send the buffered writes of a file to the servers and wait until they are acknowledged, without a disk flush. Reports
    /// a failed buffered write once, as a flush does.
    WriteOut {
        /// The file to write out.
        ino: InodeId,
    },
    /// Flush all files and report failed buffered writes per file. Returns [`ClientAnswer::Synced`].
    SyncAll,
    /// Read a native snapshot. This needs no lease, and does not disturb the file's users.
    Snapshot(SnapshotOp),
}

/// A read of a native snapshot. Ranges are in bytes, and are clipped to the size of the snapshot.
#[derive(Clone, Debug)]
pub enum SnapshotOp {
    /// Returns [`ClientAnswer::Data`].
    Read {
        /// The snapshot to read.
        snapshot: SnapshotId,
        /// Byte offset.
        offset: u64,
        /// Length in bytes.
        length: u32,
    },
    /// Lists the data and holes. Returns [`ClientAnswer::Extents`], which end 1 GiB after the first chunk in the range.
    Extents {
        /// The snapshot to query.
        snapshot: SnapshotId,
        /// Byte offset.
        offset: u64,
        /// Length in bytes.
        length: u64,
    },
    /// Lists the blocks that may differ from an earlier snapshot, as the data in [`ClientAnswer::Extents`]. Whatever lies
    /// beyond the end of that one counts as zeros. The answer ends like that of `Extents`.
    Changes {
        /// The later snapshot. [`SnapshotId::CURRENT`] is allowed after [`wire::file_snapshots::Change::Settle`], while no
        /// other client writes the file.
        snapshot: SnapshotId,
        /// The id of the earlier snapshot of the same file.
        since: u32,
        /// Byte offset.
        offset: u64,
        /// Length in bytes.
        length: u64,
    },
    /// Measures the old content in one replica of a file. Returns [`ClientAnswer::Usage`].
    Usage {
        /// The file.
        ino: InodeId,
        /// The ids of all its snapshots in ascending order, including deleted ones that clones need.
        live: Vec<u32>,
    },
    /// Lists the blocks that a file's replicas hold now, as the data in [`ClientAnswer::Extents`]. Blocks that are only in a
    /// stripe or in a clone's base count as holes. The answer ends like that of `Extents`.
    Replicated {
        /// The file.
        ino: InodeId,
        /// Byte offset.
        offset: u64,
        /// Length in bytes.
        length: u64,
    },
}

/// The action of a lock request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LockAction {
    /// Acquire the lock. A wait can be cancelled with [`ClientOp::Unwait`].
    Set {
        /// Whether the lock is shared or exclusive.
        kind: LockKind,
        /// Wait for conflicting locks to be released instead of failing at once.
        wait: bool,
    },
    /// Report a conflicting lock, if there is one.
    Test {
        /// Whether the tested lock is shared or exclusive.
        kind: LockKind,
    },
    /// Release all of the owner's locks in the range.
    Clear,
}

/// A lock request from a front end. The result is [`ClientAnswer::Meta`] with a `Lock` outcome, or `Done` for `Clear`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LockCall {
    /// The file to lock.
    pub ino: InodeId,
    /// The lock family. Locks of different families do not conflict.
    pub family: LockFamily,
    /// The front end's identifier for the lock owner, which is a process or an open file.
    pub key: u64,
    /// The id of the requesting process.
    pub pid: u32,
    /// Offset of the first byte.
    pub start: u64,
    /// Offset after the last byte.
    pub end: u64,
    /// The requested action.
    pub wish: LockAction,
}

/// The result of a successful operation.
#[derive(Clone, PartialEq, Debug)]
pub enum ClientAnswer {
    /// The operation completed and has no result value.
    Done,
    /// The outcome of a namespace operation.
    Meta(MetaOutcome),
    /// The bytes that were read.
    Data(Bytes),
    /// The offset of the first byte of an append.
    Placed(u64),
    /// A compare-and-write found a mismatch at this offset from the start of its range. Nothing was written.
    Differs(u64),
    /// The data and hole extents of the range, in order and without gaps.
    Extents(Vec<Extent>),
    /// The cluster status.
    Status(Box<ClusterReport>),
    /// Cluster events, oldest first.
    Events(Vec<EventReport>),
    /// The number of the scrub that was started.
    Scrubbing(u64),
    /// The result of scrubbing one replica.
    Inspected {
        /// The server's last progress report, including repairs made before any restart of the server.
        look: ChunkScrub,
        /// The server stopped replying before the scrub ended.
        silent: bool,
    },
    /// Everything is durable, except that writes to these files were lost.
    Synced(Vec<(InodeId, ClientError)>),
    /// The usage of each snapshot, in the order of the request.
    Usage(Vec<SnapshotUsage>),
    /// The write is on the disks of all members.
    Durable,
}

/// A range of a file that is either data or a hole.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Extent {
    /// Offset of the first byte.
    pub offset: u64,
    /// Length in bytes.
    pub length: u64,
    /// True for stored data, false for a hole, which reads as zeros.
    pub data: bool,
}

/// The reason why an operation failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ClientError {
    /// The metadata cluster refused the operation.
    #[error("{0}")]
    Meta(MetaError),
    /// The lease was revoked while the write was in flight. The write may or may not have been applied.
    #[error("the file's lease was revoked during a write because this host did not respond in time; retry the write")]
    LeaseLost,
    /// Writes acknowledged since the last flush were lost because all servers of a chunk lost power. Reported once.
    #[error("writes since the last flush were lost: every server of a chunk lost power; write them again")]
    WritesLost,
    /// The session ended while the operation was in flight. The operation may or may not have been applied.
    #[error("the session with the cluster ended during the operation; try again")]
    SessionLost,
    /// The requested bytes are corrupt on every replica.
    #[error(
        "this part of the file is corrupt or missing on every replica; restore it from a backup, or see `pstorage status`"
    )]
    DataLost,
    /// The snapshot that was read, or the base of a clone, does not exist.
    #[error(
        "the snapshot has been deleted; if it is still listed, that happened after the backup from which the metadata was restored"
    )]
    SnapshotDeleted,
}

/// Converts a metadata error into the error that the application sees.
pub(crate) fn to_client_error(e: MetaError) -> ClientError {
    match e {
        MetaError::SessionGone => ClientError::SessionLost,
        e => ClientError::Meta(e),
    }
}
