//! Messages about replicas, exchanged between a lease holder and chunk servers, and among chunk servers. The lease
//! holder is a client or, for idle chunks, the metadata leader.

use crate::WriteHeader;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use types::{
    BootVerifier, ChunkId, Incarnation, InodeId, LeaseEpoch, Member, OpId, ReplicaId, Seq, SessionId, ViewVer,
};

/// The block-aligned byte range of a chunk that one record covers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct RecordRange {
    /// The record's sequence number.
    pub seq: Seq,
    /// Offset in bytes.
    pub offset: u32,
    /// Length in bytes.
    pub length: u32,
}

/// Why a replica rejects a request. See "Refusals" in `docs/internals/protocols/replication-server.md`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Refusal {
    /// The server has no replica of the chunk, or has one with a different id.
    NoReplica,
    /// The session is blocked, or the replica has accepted a higher epoch.
    Fenced,
    /// The replica does not end at the record that the sender expects (rule L1).
    Diverged,
    /// The replica is corrupt, or its host lost unflushed writes (rule L4).
    Unclean,
    /// The sender's view is out of date. This is only a hint.
    StaleView,
    /// The data did not match its checksum.
    BadCrc,
    /// The replica is still being resynced and cannot serve requests yet.
    Joining,
    /// The server is out of space. Nothing was applied.
    NoSpace,
    /// The server has just started and cannot handle this request yet.
    Starting,
    /// The server's disk has failed.
    Failed,
}

/// The header common to all requests to a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ReplicaRequest {
    pub chunk: ChunkId,
    pub replica: ReplicaId,
    /// The sender considers the replica a member of the view, as opposed to a joining replica.
    pub member: bool,
    pub session: SessionId,
    /// The epoch of the sender's lease.
    pub epoch: LeaseEpoch,
    /// The view version that the sender knows.
    pub ver: ViewVer,
    /// That view is degraded: it has fewer members than the layout requires.
    pub degraded: bool,
    /// All members have every record up to this one.
    pub stable: Seq,
    /// Every record up to this one is durable on all members.
    pub flushed: Seq,
    /// The sender's clock, echoed in the reply.
    pub stamp: u64,
}

/// The header common to all replies from a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ReplicaReply {
    pub chunk: ChunkId,
    /// The replica that the request addressed.
    pub replica: ReplicaId,
    /// The epoch of the request.
    pub epoch: LeaseEpoch,
    /// The incarnation of the chunk server.
    pub incarnation: Incarnation,
    /// Changes when the server's host loses its memory.
    pub boot: BootVerifier,
    /// The server holds every record up to this one, with the durability that was requested.
    pub last: Seq,
    /// The highest record that is durable on this server.
    pub flushed: Seq,
    /// Set if the reply grants a chunk read lease (rule L5). The value is the highest fence epoch stored against the
    /// session.
    pub read_lease: Option<LeaseEpoch>,
    /// Set if the request was rejected.
    pub refusal: Option<Refusal>,
    /// Bytes the session may still buffer for this server.
    pub credit: u64,
    /// Echoed from the request.
    pub stamp: u64,
}

/// A write request. Its header is also used as the journal record header.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WriteMsg {
    pub header: WriteHeader,
    /// One CRC32C per block of payload.
    pub crcs: Vec<u32>,
    /// `header.length` bytes for a data write; empty otherwise.
    pub payload: Bytes,
}

/// A write that each member forwards to the next, so that it crosses each link only once. Every member replies directly
/// to the lease holder.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RelayMsg {
    /// The write as the lease holder would have sent it to the receiver.
    pub write: WriteMsg,
    /// The client that issued the write. Trusted only if the message comes from a chunk server.
    pub holder: Incarnation,
    /// The members that follow the receiver, in order; at most [`RelayMsg::MAX_HOPS`].
    pub onward: Vec<Member>,
}
impl RelayMsg {
    /// Longer relay chains are rejected, so that one message cannot keep servers busy indefinitely.
    pub const MAX_HOPS: usize = 15;
}

/// A reply that carries data.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DataMsg {
    pub ans: ReplicaReply,
    /// Echoed from the request.
    pub id: u64,
    /// Byte offset within the chunk.
    pub offset: u32,
    /// One CRC32C per block, as stored.
    pub crcs: Vec<u32>,
    /// The data read; empty if the request was rejected.
    #[serde(skip)]
    pub payload: Bytes,
}

/// Maps a shared writer's operation to the record that carried it out.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CompletedOp {
    pub op: OpId,
    pub record: Seq,
    /// The offset of the operation's first byte in the chunk.
    pub offset: u32,
}

/// The state of a replica, as reported to a lease holder or to the metadata leader.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReplicaReport {
    pub chunk: ChunkId,
    /// `NONE` if the server has no replica of the chunk.
    pub replica: ReplicaId,
    /// The replica lost unflushed writes, is corrupt, or is missing although it should exist.
    pub unclean: bool,
    /// Set on an unclean replica whose content may not match the records it reports.
    pub corrupt: bool,
    /// The replica is being resynced and is not complete yet.
    pub joining: bool,
    /// The replica does not exist. `unclean` is set too, because it should.
    pub absent: bool,
    /// The replica rejects requests with a lower epoch.
    pub promised: LeaseEpoch,
    /// The lease epoch of the newest record.
    pub written: LeaseEpoch,
    /// The replica holds every record up to this one.
    pub last: Seq,
    /// All members have every record up to this one.
    pub stable: Seq,
    /// Every record up to this one is durable on all members.
    pub flushed: Seq,
    /// Records in (`stable`, `last`].
    pub tail: Vec<RecordRange>,
    /// The ranges of the records in (`flushed`, `last`], or `None` if there are too many to track.
    pub recent: Option<Vec<RecordRange>>,
    /// The session that wrote the newest record.
    pub session: SessionId,
    /// The file named in the newest record.
    pub file: InodeId,
    /// The file size according to the newest record.
    pub file_end: u64,
    /// The modification time according to the newest record.
    pub mtime: i64,
    /// The truncation generation according to the newest record.
    pub truncate_gen: u32,
    /// The newest operation in each slot of each shared writer, among those that the replica's records carried.
    pub ops: Vec<CompletedOp>,
}

/// Requests to a chunk server and replies from it that carry no payload.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum DataCtl {
    /// Lease holder → CS: reads a range. The reply is [`Msg::Read`](crate::Msg::Read).
    Read {
        req: ReplicaRequest,
        /// Echoed in the reply.
        id: u64,
        /// Offset in bytes, block-aligned.
        offset: u32,
        /// Length in bytes, block-aligned.
        length: u32,
    },
    /// Lease holder → CS: lists the ranges that hold data, under the same rules as a read. The reply is `Allocated`.
    Allocation {
        req: ReplicaRequest,
        /// Echoed in the reply.
        id: u64,
        /// Offset in bytes, block-aligned.
        offset: u32,
        /// Length in bytes, block-aligned.
        length: u32,
    },
    /// CS → lease holder: the reply to `Allocation`.
    Allocated {
        ans: ReplicaReply,
        /// Echoed from the request.
        id: u64,
        /// The (offset, length) byte ranges within the requested range that hold data, in ascending order. The rest
        /// reads as zeros.
        runs: Vec<(u32, u32)>,
    },
    /// Lease holder → CS: requests a chunk read lease for a read that another member serves (rule L5). It also
    /// propagates `stable`. The reply is `Ack`.
    ReadLease(ReplicaRequest),
    /// Lease holder → CS: `stable` and `flushed` have advanced. The reply is `Ack`.
    Stable(ReplicaRequest),
    /// CS → lease holder: the reply to a write, `ReadLease` or `Stable`.
    Ack(ReplicaReply),
    /// Lease holder → CS: makes all acknowledged writes to these replicas durable. The reply is `FlushAck`.
    Flush {
        reqs: Vec<ReplicaRequest>,
        /// Echoed in the reply.
        id: u64,
    },
    /// CS → lease holder: each replica is durable up to the `flushed` of its entry.
    FlushAck {
        /// One entry per request, in the same order.
        answers: Vec<ReplicaReply>,
        /// Echoed from the request.
        id: u64,
    },
    /// Lease holder → CS: queries the state of a replica. An initial replica that has never been written is created
    /// empty. The reply is `State`.
    ChunkState(ReplicaRequest),
    /// CS → lease holder: the reply to `ChunkState`.
    State {
        ans: ReplicaReply,
        /// `None` if the request was rejected.
        report: Option<ReplicaReport>,
    },
    /// Lease holder → CS: creates a joining replica, durably before the reply. The reply is `JoinState`.
    JoinStart {
        /// `req.replica` is the new id of the joining replica.
        req: ReplicaRequest,
        /// The last record issued before the joining replica began to receive writes.
        base: Seq,
    },
    /// Lease holder → joining replica: every record up to `base` is stable, so the missing data can now be fetched. The
    /// reply is `JoinState`.
    Pull {
        /// Addresses the joining replica.
        req: ReplicaRequest,
        /// The members to fetch from.
        sources: Vec<Member>,
    },
    /// Joining replica → lease holder: resync progress.
    JoinState {
        /// `last` is meaningful only once the replica has no gaps.
        ans: ReplicaReply,
        /// All blocks have been fetched and flushed.
        copied: bool,
        /// Blocks copied so far.
        done: u32,
        /// The number of blocks to copy, as far as it is known.
        total: u32,
    },
    /// Joining or merging replica → CS: lists the ranges that hold data. The reply is `Extents`.
    ListExtents {
        /// Addresses the source replica.
        req: ReplicaRequest,
        /// The id of the requesting replica.
        to: ReplicaId,
        /// Set if the requester still has the content of a replica that was a member in this view version. It requests
        /// the ranges that may have changed since.
        since: Option<ViewVer>,
    },
    /// CS → CS: the reply to `ListExtents`.
    Extents {
        /// Describes the source replica.
        ans: ReplicaReply,
        /// The id of the requesting replica.
        to: ReplicaId,
        /// The (offset, length) byte ranges that hold data. The rest reads as zeros.
        extents: Vec<(u32, u32)>,
        /// Nothing outside these ranges has changed since the requested version. `None` if the source does not know.
        changed: Option<Vec<(u32, u32)>>,
    },
    /// CS → CS: reads a range for a join, merge or replacement. The reply is
    /// [`Msg::ReplicaData`](crate::Msg::ReplicaData).
    ReplicaRead {
        /// Addresses the source replica.
        req: ReplicaRequest,
        /// The id of the requesting replica, echoed in the upper half of the reply's `id`.
        to: ReplicaId,
        /// Echoed in the reply.
        id: u64,
        /// Offset in bytes.
        offset: u32,
        /// Length in bytes.
        length: u32,
    },
    /// Joining replica → CS: requests digests of a range, under the same rules as `ReplicaRead`. The reply is
    /// `Digests`.
    PageDigests {
        /// Addresses the source replica.
        req: ReplicaRequest,
        /// The id of the requesting replica, echoed in the upper half of the reply's `id`.
        to: ReplicaId,
        /// Echoed in the reply.
        id: u64,
        /// Offset in bytes.
        offset: u32,
        /// Length in bytes.
        length: u32,
    },
    /// CS → joining replica: the reply to `PageDigests`.
    Digests {
        /// Describes the source replica.
        ans: ReplicaReply,
        /// Composed as in the reply to `ReplicaRead`.
        id: u64,
        /// The SHA-256 of each 64 KiB page from the offset on; the last page may be shorter. Empty if the request was
        /// rejected.
        pages: Vec<[u8; 32]>,
    },
    /// CS → lease holder: writes are queued and the disk is making progress, so replies will be late. Repeated while
    /// the backlog lasts.
    Backlogged,
}
