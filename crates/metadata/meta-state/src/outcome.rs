//! The typed outcomes of commands. Applying a command never panics.

use types::{ChunkId, CsId, Incarnation, InodeId, Member, ReplicaId, SessionId, View};
use wire::names::{MetaError, MetaOutcome};

/// The result of applying a command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The command was applied and has no result.
    Done,
    /// The command was not applied.
    Refused(Refused),
    /// The result of a namespace operation.
    Op {
        /// The reply to the client.
        result: Result<MetaOutcome, MetaError>,
        /// True if the operation was applied earlier and `result` is the cached reply.
        replayed: bool,
        /// Inodes that became unreachable, so that the leader can drop their leases.
        gone: Vec<InodeId>,
    },
    /// The slot has advanced to operation `last`, and the reply to this older operation is no longer cached.
    Stale {
        /// Sequence number of the slot's newest operation.
        last: u32,
    },
    /// The result of opening or resuming a session.
    Session(Result<SessionId, SessionRefusal>),
    /// The result of `Reap`.
    Ended {
        /// Inodes that became unreachable.
        gone: Vec<InodeId>,
    },
    /// The result of `ChangeSnapshots`.
    Snapshots(Result<wire::file_snapshots::Changed, wire::file_snapshots::Refusal>),
    /// The id of a stripe, and the multiple of [`wire::stripes::REPLICA_ID_STEP`] that its new replica ids follow.
    Reserved { chunk: ChunkId, base: u32 },
    /// The result of a chunk server registration.
    Registered(RegisterResult),
    /// The requested chunks in order, as `(index, chunk, view)`.
    Chunks(Result<Vec<(u32, ChunkId, View)>, AllocError>),
    /// The result of a view change.
    View(ViewResult),
    /// Newly minted replica ids, or `None` if the chunk does not exist or its ids are exhausted.
    ReplicaIds(Option<Vec<ReplicaId>>),
    /// For each reported end in order, the resulting size or an error.
    Ends(Vec<Result<u64, MetaError>>),
    /// The new low-water mark. Sessions below it are rejected.
    LowWater(SessionId),
    /// The effects of a command on nodes, groups or locks.
    Coordination(crate::coordination::Changes),
    /// One outcome for each command of the batch.
    Batch(Vec<Outcome>),
    /// The operation was not applied, because a directory lease stands in its way. It can be proposed again.
    Leased,
    /// The result of a batch of a directory lease holder.
    Directories {
        /// Whether it was applied.
        outcome: BatchOutcome,
        /// Inodes that became unreachable.
        gone: Vec<InodeId>,
    },
}

/// What became of a batch of a directory lease holder.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BatchOutcome {
    /// The batch was applied.
    Applied,
    /// It is the session's last batch, which was applied earlier.
    Repeated,
    /// It is a delayed duplicate of an older batch.
    OutOfOrder,
    /// The session has ended, or its leases were revoked.
    Revoked,
    /// A change was invalid. The earlier ones are applied, and the session's leases are revoked.
    Failed(MetaError),
}

/// The reason why a command was not applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Refused {
    /// The log index has already been applied.
    #[error("log index already applied; the state is at index {applied}")]
    Applied {
        /// The last applied index.
        applied: u64,
    },
    /// The cluster has not been initialized.
    #[error("cluster is not initialized; apply Init first")]
    NoCluster,
    /// Batches cannot be nested.
    #[error("batches cannot be nested; propose them separately")]
    Nested,
    /// The session is unknown, closed or blocked.
    #[error("session has ended; open a new session")]
    SessionGone,
    /// A live session cannot be settled; it must be blocked first.
    #[error("session is still live; block it first")]
    SessionLive,
    /// The chunk does not exist.
    #[error("chunk {0} does not exist")]
    NoChunk(ChunkId),
    /// The named argument is out of range.
    #[error("invalid {0}")]
    Argument(&'static str),
    /// The command needs this feature level.
    #[error("the command needs feature level {0}; run `pstorage upgrade finalize`")]
    Level(u16),
}
/// The reason why a session was not opened or resumed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SessionRefusal {
    /// The session is blocked, closed or unknown.
    Gone,
    /// The session belongs to another incarnation of the client and has to be blocked.
    OtherIncarnation(Incarnation),
    /// The client's host is fenced.
    Fenced,
    /// Session ids are exhausted, or no incarnation was given.
    Invalid,
}

/// The result of a chunk server registration.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RegisterResult {
    /// The server is registered.
    Ok {
        /// If an initial replica of a chunk up to this id is absent, it was lost and must not be treated as empty.
        absent_mark: ChunkId,
    },
    /// The server id was never allocated, or the server was dropped.
    Unknown,
    /// The address, host name or incarnation is invalid.
    Invalid,
}

/// The reason why chunk allocation failed. The state is unchanged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AllocError {
    /// The inode does not exist.
    #[error("no such file")]
    NoFile,
    /// The inode is not a regular file.
    #[error("not a regular file")]
    NotRegular,
    /// The file's layout is not replicated.
    #[error("file layout is not replicated")]
    NotReplicated,
    /// The chunk index is beyond the maximum file size.
    #[error("chunk index {index} is out of range; a file has at most {limit} chunks")]
    Index {
        /// The requested index.
        index: u32,
        /// The first index that is not allowed.
        limit: u64,
    },
    /// The server does not exist or never registered.
    #[error("chunk server {0} is not registered; place the chunk on another server")]
    UnknownServer(CsId),
    /// The server is listed twice for one chunk.
    #[error("chunk server {0} is listed twice for one chunk")]
    DuplicateServer(CsId),
    /// Fewer servers than `min`.
    #[error("the layout requires at least {min} of the chunk servers, but the list has {have}")]
    TooFew {
        /// Number of servers listed.
        have: u32,
        /// Minimum number of servers.
        min: u8,
    },
    /// More servers than `norm`.
    #[error("the layout allows at most {norm} of the chunk servers, but the list has {have}")]
    TooMany {
        /// Number of servers listed.
        have: u32,
        /// Maximum number of servers.
        norm: u8,
    },
    /// Chunk ids are exhausted.
    #[error("chunk ids are exhausted")]
    Exhausted,
}
/// The result of a view change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ViewResult {
    /// The new view.
    Ok(View),
    /// The expected version is outdated. Contains the current view.
    Stale(View),
    /// Fewer than `min` members would remain. Contains the unchanged view.
    BelowMin(View),
    /// The change is invalid for the view. Contains the unchanged view.
    Refused(View, ViewRefusal),
    /// The chunk does not exist.
    Gone,
}

/// The reason why a view change is invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ViewRefusal {
    /// The replica is not a member, or is listed twice.
    NotMember(Member),
    /// The replica is not the joining replica.
    NotJoiner(Member),
    /// Another replica is already joining.
    HasJoiner(Member),
    /// The server does not exist or never registered.
    UnknownServer(CsId),
    /// The server already has a replica of the chunk.
    ServerTaken(CsId),
    /// The replica id was not minted, or is not above the server's previous replica id.
    NotMinted(Member),
    /// None of the survivors is on a server of the old view.
    NoSurvivorInView,
    /// View versions or replica ids are exhausted.
    Exhausted,
}
