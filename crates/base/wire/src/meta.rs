//! Messages between clients and metadata servers: sessions, leases, namespace operations and views.

use crate::details::{ByteQuota, DetailedReply, LeaseTerms};
use crate::file_snapshots::SnapshotTerms;
use crate::held_leases::HeldLeases;
use crate::load::Load;
use crate::names::{Attr, MetaError, MetaOp, MetaOutcome};
use crate::owner_quotas::OwnerTerms;
use crate::share::Sharing;
use crate::stripes::StripeLocation;
use serde::{Deserialize, Serialize};
use types::{
    ChunkId, CsId, Incarnation, InodeId, Layout, LeaseEpoch, MdsId, Member, Nanos, NodeId, Seq, SessionId, Term, View,
    ViewVer,
};

/// How long a front end may serve data from its kernel's page cache, counted from when it sent the last request that a
/// leader replied to.
pub const CONTACT_TIMEOUT: Nanos = Nanos::from_millis(2_500);

/// The kind of a lease on a file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub enum LeaseKind {
    #[default]
    None,
    /// Allows reading and caching. Any number of clients can hold one.
    Read,
    /// Allows reading and writing. Only one client can hold it.
    Write,
    /// Requested but never held: the client wants to write, and accepts doing so through a write proxy.
    Shared,
}

/// A lease that a client claims to hold.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HeldLease {
    pub ino: InodeId,
    pub kind: LeaseKind,
    pub epoch: LeaseEpoch,
}

/// Permission to cache the attributes in a reply and serve them to applications without contacting the leader.
///
/// It lasts for [`ATTR_CACHE_TTL`](crate::names::ATTR_CACHE_TTL) from when the request was first sent, and each later
/// reply with this permission extends it. An invalidation ends it early.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AttrCacheGrant {
    /// The term of the leader that gives the permission.
    pub term: Term,
    /// The number of invalidations sent to the session before this reply. The permission is void if the client has
    /// already received a later one.
    pub invalidations: u64,
}

/// A file's size and modification time according to its lease holder. The leader updates the inode from it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FileEnd {
    pub ino: InodeId,
    /// The epoch of the holder's lease.
    pub epoch: LeaseEpoch,
    /// The file size in bytes.
    pub size: u64,
    /// Nanoseconds since the Unix epoch.
    pub mtime: i64,
    /// The truncation generation. The report is ignored unless it matches the file's.
    pub truncate_gen: u32,
    /// The file's pending zero range has been zeroed durably on all members. A size beyond the start of that range is
    /// accepted only with this flag.
    pub zeroed: bool,
}

/// One chunk of a leased file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChunkGrant {
    /// The index of the chunk within the file.
    pub index: u32,
    pub chunk: ChunkId,
    pub view: View,
    /// The newest record, if all members are known to have it. If `None`, the holder must first send `ChunkState` to
    /// all members.
    pub last: Option<Seq>,
}

/// Records that every host of a view lost power and the chunk continued from the surviving data. Earlier records up to
/// (`written`, `last`) survived; later ones were lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChunkLoss {
    pub chunk: ChunkId,
    /// The epoch of the takeover that detected the loss. Records with a higher epoch were written afterwards.
    pub epoch: LeaseEpoch,
    /// The epoch of the newest surviving record.
    pub written: LeaseEpoch,
    /// The sequence number of the newest surviving record.
    pub last: Seq,
}

impl ChunkLoss {
    /// Whether the record with this epoch and sequence number was lost.
    pub fn is_lost(&self, record: (LeaseEpoch, Seq)) -> bool {
        record.0 < self.epoch && record > (self.written, self.last)
    }
}

/// Grants a lease on a file to one incarnation of a session.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Grant {
    pub session: SessionId,
    pub incarnation: Incarnation,
    pub ino: InodeId,
    pub kind: LeaseKind,
    /// The lease epoch, which is higher than that of every earlier fence and grant.
    pub epoch: LeaseEpoch,
    /// The file's current attributes.
    pub attr: Attr,
    pub layout: Layout,
    /// The first chunks of the file. The client fetches the rest with `Map`.
    pub chunks: Vec<ChunkGrant>,
    /// Chunks that lost writes because every host of their view lost power.
    pub losses: Vec<ChunkLoss>,
    /// No other session has held the file since this session was granted the lease with this epoch. Equal to `epoch` if
    /// another session may have held it. If the client held that lease or a later one, its in-flight writes up to a
    /// chunk's `last` were applied, and the others never will be.
    pub exclusive_since: LeaseEpoch,
    /// A read lease of this session that the grant upgrades without a gap, or `NONE`.
    pub replaces: LeaseEpoch,
    /// The pending zero range as (start, end) in bytes, within one chunk. It must be zeroed before anything is written
    /// beyond its start.
    pub zero: Option<(u64, u64)>,
    /// For a write proxy, the share epoch that operations must name to be executed. `NONE` for other clients.
    pub share: LeaseEpoch,
}

/// Why a lease holder wants a member dropped from a view.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum DropReason {
    /// The member is not responding.
    Silent,
    /// The connection to the member was reset and could not be re-established.
    Reset,
    /// The member rejected a request.
    Refused(crate::Refusal),
    /// The member lags far behind the others in making writes durable. The leader decides whether its disk is slow.
    Late,
}

/// A requested change to a view.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ViewRequest {
    /// Removes this member.
    Drop(Member, DropReason),
    /// Promotes the joining replica to a member. It has every record up to the join barrier.
    Add(Member),
    /// Cancels the join, because the joining replica cannot make progress.
    Cancel(Member),
}

/// Messages from a client to a metadata server.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ToMds {
    /// Opens or resumes a session and declares the leases it holds. The reply is `AttachOk`, `NotLeader` or
    /// `SessionGone`.
    Attach {
        incarnation: Incarnation,
        /// `NONE` opens a new session.
        session: SessionId,
        held: HeldLeases,
        /// File sizes that the leader has not confirmed yet, for files written under held or revoked leases.
        ends: Vec<FileEnd>,
        /// The client's kernel may cache pages under a lease.
        may_cache: bool,
        /// The client's role in shared writing.
        sharing: Sharing,
        /// The client's host and purpose, for display.
        description: String,
        /// Echoed in the reply.
        stamp: u64,
    },
    /// Renews the session. The reply is `RenewOk` or `SessionGone`.
    Renew {
        session: SessionId,
        incarnation: Incarnation,
        /// The current sizes of files being written.
        ends: Vec<FileEnd>,
        /// The I/O load and latency seen by the client's applications.
        load: Load,
        /// Echoed in the reply.
        stamp: u64,
    },
    /// Closes the session and returns all its leases.
    Detach { session: SessionId, incarnation: Incarnation },
    /// A namespace operation, executed exactly once per (session, slot, seq). The reply is `MetaOk`.
    Meta {
        session: SessionId,
        incarnation: Incarnation,
        /// The session slot, in 0..64.
        slot: u16,
        /// Increases by one with each operation in the slot.
        seq: u32,
        op: MetaOp,
        /// The lease to acquire on the file that the operation refers to or creates.
        want: LeaseKind,
    },
    /// Requests a range of the chunk map of a leased file. The reply is `Mapped`.
    Map {
        session: SessionId,
        incarnation: Incarnation,
        ino: InodeId,
        epoch: LeaseEpoch,
        /// The index of the first chunk.
        first: u32,
        /// The number of chunks.
        count: u32,
        /// Whether to create chunks that do not exist.
        allocate: bool,
        /// Echoed in the reply.
        id: u64,
    },
    /// Returns a lease that has no I/O outstanding (rule L2). The reply is `ReturnOk`.
    Return {
        session: SessionId,
        incarnation: Incarnation,
        ino: InodeId,
        epoch: LeaseEpoch,
        /// The lease to retain: `Read` to downgrade a write lease, or `None`.
        keep: LeaseKind,
        end: Option<FileEnd>,
        /// The newest record of each chunk that was written or checked under the lease.
        lasts: Vec<(ChunkId, Seq)>,
    },
    /// Requests changes to the views of leased chunks. The reply is a `ViewUpdate` for each.
    ViewChange {
        session: SessionId,
        incarnation: Incarnation,
        ino: InodeId,
        epoch: LeaseEpoch,
        /// (chunk, view version that the request is based on, requested change).
        changes: Vec<(ChunkId, ViewVer, ViewRequest)>,
    },
    /// Requests a takeover of a chunk because its members disagreed in their replies to `ChunkState`, or one did not
    /// reply. The reply is `Revoke`, followed later by a new grant.
    Unsettled { session: SessionId, incarnation: Incarnation, ino: InodeId, epoch: LeaseEpoch, chunk: ChunkId },
    /// Confirms that the client has stopped all I/O on this file under leases up to `epoch`. The reply is `ReturnOk`,
    /// sent once `end` is committed.
    RevokeAck {
        session: SessionId,
        incarnation: Incarnation,
        ino: InodeId,
        epoch: LeaseEpoch,
        /// The file size, which writes to chunks other than the one being taken over may have changed.
        end: Option<FileEnd>,
    },
    /// Requests the cluster status. Any metadata server replies with `Status`, based on what it knows.
    Status {
        /// Echoed in the reply.
        id: u64,
    },
    /// Starts a manual scrub of all stored data. The reply is `ScrubStarted`.
    Scrub {
        /// Echoed in the reply.
        id: u64,
    },
    /// Reports that a process on the sender's host has exited, as observed by its parent through wait(2).
    Death {
        node: types::NodeId,
        /// The incarnation that exited; `NONE` matches any.
        incarnation: Incarnation,
    },
    /// Reports progress in returning a recalled lease. Sent in reply to every `Recall`.
    RecallProgress {
        session: SessionId,
        incarnation: Incarnation,
        ino: InodeId,
        epoch: LeaseEpoch,
        /// A unitless measure of the remaining work. It decreases as the client writes back buffered data.
        remaining: u64,
    },
    /// The reply to `QueryFileEnd`.
    FileEndReply {
        session: SessionId,
        incarnation: Incarnation,
        /// Echoed from the request.
        number: u64,
        end: FileEnd,
    },
    /// Confirms that the client and its kernel have dropped the attributes named in an `InvalidateAttrs`.
    InvalidateAck {
        session: SessionId,
        incarnation: Incarnation,
        /// Echoed from the request.
        term: Term,
        /// Echoed from the request.
        number: u64,
    },
    /// Requests entries of the event log. Any metadata server replies with `Events`, based on what it knows.
    Events {
        /// Echoed in the reply.
        id: u64,
        /// Only events with a higher sequence number are returned.
        after: u64,
        /// At most this many events are returned, preferring the newest.
        limit: u32,
    },
    /// Like `Meta`, for an Unlink, Rmdir or Rename on behalf of a user. It fails with `Changed` if it would remove an
    /// entry that the sticky bit of its directory protects from that user.
    Remove {
        session: SessionId,
        incarnation: Incarnation,
        /// The session slot, shared with `Meta`.
        slot: u16,
        /// Increases by one with each operation in the slot.
        seq: u32,
        op: MetaOp,
        remover: crate::names::Remover,
    },
}

/// Messages from a metadata server to a client.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum FromMds {
    /// The session is open.
    AttachOk {
        session: SessionId,
        /// The client must ignore replies of lower terms from now on.
        term: Term,
        /// The session has acknowledged every revocation with a fence up to this epoch.
        settled: LeaseEpoch,
        /// Declared leases that the session does not hold.
        revoked: Vec<HeldLease>,
        /// Addresses of chunk servers and of all metadata servers.
        servers: Vec<(NodeId, String)>,
        /// Echoed from the request.
        stamp: u64,
    },
    /// The session was renewed.
    RenewOk {
        /// The leader's Raft term.
        term: Term,
        /// The session has acknowledged every revocation with a fence up to this epoch.
        settled: LeaseEpoch,
        /// Addresses of chunk servers and of all metadata servers.
        servers: Vec<(NodeId, String)>,
        /// Client settings that differ from their defaults, as (name, value).
        settings: Vec<(String, String)>,
        /// Echoed from the request.
        stamp: u64,
    },
    /// The session is fenced, expired or unknown.
    SessionGone {
        session: SessionId,
        /// The sender's term. A leader of an older term than the client has seen may simply not know the session yet.
        term: Term,
    },
    /// The sender is not the leader. The request should be retried at `leader`.
    NotLeader {
        /// The leader, if the sender knows it.
        leader: Option<MdsId>,
        /// All metadata servers that the sender knows, with their addresses.
        mds: Vec<(MdsId, String)>,
    },
    /// The result of a namespace operation.
    MetaOk {
        session: SessionId,
        /// Echoed from the request.
        slot: u16,
        /// Echoed from the request.
        seq: u32,
        outcome: Result<MetaOutcome, MetaError>,
        /// The requested lease, if it was granted immediately.
        grant: Option<Grant>,
        /// Set if the client may cache the [returned attributes](crate::names::cacheable_inodes).
        cacheable: Option<AttrCacheGrant>,
    },
    /// Grants a lease that was not available when its operation completed.
    Grant(Grant),
    /// The reply to `Map`.
    Mapped {
        ino: InodeId,
        epoch: LeaseEpoch,
        /// Echoed from the request.
        id: u64,
        /// The requested chunks that exist.
        chunks: Result<Vec<ChunkGrant>, MetaError>,
    },
    /// Requests that the client return a lease, or downgrade it to `keep`.
    Recall {
        ino: InodeId,
        epoch: LeaseEpoch,
        /// The strongest lease that the client may retain.
        keep: LeaseKind,
    },
    /// Confirms that a lease was returned.
    ReturnOk { ino: InodeId, epoch: LeaseEpoch },
    /// Revokes a lease. The reply is `RevokeAck`.
    Revoke {
        ino: InodeId,
        /// All leases up to this epoch are revoked.
        epoch: LeaseEpoch,
    },
    /// The committed view of a chunk.
    ViewUpdate {
        ino: InodeId,
        /// The epoch of the lease whose holder this is for.
        epoch: LeaseEpoch,
        chunk: ChunkId,
        view: View,
    },
    /// This chunk server is known to be dead.
    Down { cs: CsId },
    /// The inode has lost its last link and is retained as an orphan for the session. The client releases it with
    /// [`MetaOp::Forget`] on the last close. If the inode is not open, the client releases it immediately, unless an
    /// operation that may have created or retained it is still in flight. Repeated on each renewal.
    Orphaned { ino: InodeId },
    /// The reply to `Scrub`: every chunk server will scrub all its data.
    ScrubStarted {
        /// Echoed from the request.
        id: u64,
        /// The number assigned to the scrub.
        run: u64,
    },
    /// The reply to `Status`.
    Status {
        /// Echoed from the request.
        id: u64,
        report: Box<crate::status::ClusterReport>,
    },
    /// Requests the current file size from a write proxy, which retains its lease. The reply is `FileEndReply`.
    QueryFileEnd {
        ino: InodeId,
        epoch: LeaseEpoch,
        /// Echoed in the reply.
        number: u64,
    },
    /// The file has several writers, and all writes must go through the given write proxy. When sent to a proxy with
    /// `share` set to `NONE`, it means that the file is not shared, or not through that proxy.
    Shared {
        ino: InodeId,
        /// The share epoch, which every operation must name. It is higher than the epoch of every earlier grant.
        share: LeaseEpoch,
        /// The write proxy.
        proxy: Incarnation,
        /// The address of the write proxy, as `host:port`.
        addr: String,
        /// The file's attributes. The size is a lower bound.
        attr: Attr,
        layout: Layout,
        /// Chunks with higher ids are created after this message.
        newest_chunk: ChunkId,
    },
    /// A queued lock request was granted. The message may be lost, because the client also polls with
    /// [`MetaOp::Waiting`].
    Locked {
        /// Identifies the lock wait within the session.
        number: u64,
    },
    /// Attributes that the session may have cached are about to change, so it must drop them. The reply is
    /// `InvalidateAck`.
    InvalidateAttrs {
        /// The leader's Raft term.
        term: Term,
        /// Numbers the invalidations sent to this session in this term.
        number: u64,
        inos: Vec<InodeId>,
    },
    /// The reply to `Events`.
    Events {
        /// Echoed from the request.
        id: u64,
        /// The reply comes from the leader.
        current: bool,
        /// Oldest first.
        events: Vec<crate::status::EventReport>,
    },
    /// Replaces `MetaOk` if there are details or lease terms.
    DetailedReply(Box<DetailedReply>),
    /// Replaces `Grant` if the lease has terms.
    GrantWithTerms(Box<Grant>, LeaseTerms),
    /// The quotas of files whose size a renewal has reported. They may have been set after the lease was granted.
    Quotas(Vec<(InodeId, ByteQuota)>),
    /// Replaces `GrantWithTerms` for a file that has native snapshots or is a clone.
    GrantWithSnapshots(Box<(Grant, LeaseTerms, SnapshotTerms)>),
    /// Replaces `DetailedReply` if it grants such a file.
    ReplyWithSnapshots(Box<(DetailedReply, SnapshotTerms)>),
    /// Replaces `Mapped` for a file that has stripes. A chunk at the index of a stripe lies over it. Unless the request has
    /// allocated, no other client gets to write the file for the duration of a chunk read lease.
    MappedWithStripes {
        ino: InodeId,
        epoch: LeaseEpoch,
        id: u64,
        chunks: Vec<ChunkGrant>,
        stripes: Vec<StripeLocation>,
    },
    /// Replaces `Mapped` if the file has nothing from the first requested index up to `end`, which lies beyond the request.
    /// With `has_stripes`, it also has the guarantee of `MappedWithStripes`.
    MappedHole { ino: InodeId, epoch: LeaseEpoch, id: u64, end: u32, has_stripes: bool },
    /// The chunk at `index` has a joining replica. The writer drives the join, so it has to map the chunk.
    JoinBegun { ino: InodeId, epoch: LeaseEpoch, index: u32 },
    /// Follows an attach and each renewal, if servers have locations.
    Sites(Box<crate::sites::SiteMap>),
    /// Replaces `GrantWithSnapshots` for a file under quotas per user or group.
    GrantWithOwners(Box<(Grant, LeaseTerms, SnapshotTerms, OwnerTerms)>),
    /// Replaces `ReplyWithSnapshots` if it grants such a file.
    ReplyWithOwners(Box<(DetailedReply, SnapshotTerms, OwnerTerms)>),
    /// Like `Quotas`, for the quotas of the files' owners.
    OwnerQuotas(Vec<(InodeId, OwnerTerms)>),
}

impl FromMds {
    /// Whether only a client with [`crate::hello::Features::INODE_DETAILS`] can decode the message.
    pub(crate) fn needs_details(&self) -> bool {
        match self {
            FromMds::DetailedReply(_) | FromMds::GrantWithTerms(..) | FromMds::Quotas(_) => true,
            FromMds::MetaOk { outcome: Ok(outcome), .. } => {
                matches!(outcome, MetaOutcome::Space(_) | MetaOutcome::Quotas(_))
            }
            FromMds::MetaOk { outcome: Err(e), .. } | FromMds::Mapped { chunks: Err(e), .. } => {
                e.without_details() != *e
            }
            _ => false,
        }
    }
}
