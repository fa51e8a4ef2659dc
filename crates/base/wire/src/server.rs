//! Messages between metadata servers and chunk servers.

use crate::data::{CompletedOp, RecordRange, ReplicaReport};
use crate::load::Load;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use types::{
    BootVerifier, ChunkId, CsId, Incarnation, LeaseEpoch, MdsId, Member, Nanos, NodeId, ReplicaId, Seq, SessionId, Term,
};

/// The feature level from which chunk servers store what [`MdsToCs::WitnessSession`] asks for.
pub const WITNESS_LEVEL: u16 = 7;

/// The space usage of a chunk server.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Space {
    /// Bytes available for data, used or not.
    pub capacity: u64,
    /// Bytes allocated to data.
    pub allocated: u64,
    /// Bytes used by journals, page maps and superblocks.
    pub overhead: u64,
    /// The number of replicas stored.
    pub replicas: u64,
    /// The number of unclean replicas.
    pub unclean: u64,
    /// Bytes fetched from other servers for resyncs and merges since the server started.
    pub fetched: u64,
    /// Bytes of deleted chunks that are retained until their space is needed. They do not count as allocated.
    pub trash: u64,
}

/// The fixed cost of creating a replica (three flushes on its server and two Raft commits), expressed as an equivalent
/// number of bytes.
pub const REPLICA_OVERHEAD_BYTES: u64 = 1 << 20;

/// The location and tier of a chunk server, used for placement.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Site {
    /// Room, row and rack; each is empty if it is not configured.
    pub location: [String; 3],
    /// Identifies the host as a failure domain. If empty, the host name is used.
    pub host_id: String,
    /// The storage tier, less than [`types::TIERS`].
    pub tier: u8,
}

/// The fact that all sessions below `below` have ended, except those listed. It never becomes false, because session
/// ids are not reused.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct EndedSessions {
    /// Nothing is known about this id and higher ones.
    pub below: SessionId,
    /// Sessions that were live, or fenced and not yet settled.
    pub except: BTreeSet<SessionId>,
}

impl EndedSessions {
    /// Whether the session is known to have ended.
    pub fn contains(&self, session: SessionId) -> bool {
        session.is_some() && session < self.below && !self.except.contains(&session)
    }
    /// Returns the sessions that have ended according to either set.
    pub fn union(&self, other: &EndedSessions) -> EndedSessions {
        let listed = self.except.union(&other.except).copied();
        let except = listed.filter(|s| !self.contains(*s) && !other.contains(*s)).collect();
        EndedSessions { below: self.below.max(other.below), except }
    }
}

/// Messages from a chunk server to a metadata server.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CsToMds {
    /// Registers an incarnation of the server. Sent to every metadata server until the leader replies with
    /// `RegisterOk`.
    Register {
        cs: CsId,
        incarnation: Incarnation,
        /// Changes when the host loses its memory.
        boot: BootVerifier,
        /// The host lost its memory without a clean shutdown, so all replicas are marked unclean.
        lost_memory: bool,
        /// The server's listen address.
        addr: String,
        /// The name of the server's host.
        host: String,
        site: Site,
        space: Space,
        /// The incarnation and listen address of the write proxy in the server's process. The incarnation is `NONE` if
        /// there is no proxy.
        proxy: (Incarnation, String),
    },
    /// One part of the list of the server's replicas. The server is fully available after the last part. The reply is
    /// `InventoryOk`.
    Inventory {
        cs: CsId,
        incarnation: Incarnation,
        /// The index of this part, from 0.
        part: u32,
        /// This is the last part.
        last: bool,
        replicas: Vec<(ChunkId, ReplicaId)>,
        /// The listed chunks whose replicas are unclean or still joining, and so cannot be relied on.
        unusable: Vec<ChunkId>,
    },
    /// Reports that the server is alive. The reply is `HeartbeatOk`.
    Heartbeat {
        cs: CsId,
        incarnation: Incarnation,
        space: Space,
        /// The load on the server's disk.
        load: Load,
        /// A problem to show to operators; empty if the server is healthy.
        last_error: String,
        /// Chunks whose newest record is several seconds old and that the writer still has not declared stable.
        tails: Vec<ChunkId>,
        /// Joining replicas that are being resynced, with the bytes fetched so far.
        resyncing: Vec<(ChunkId, u64)>,
        /// A lower bound on the age of the oldest outstanding disk request.
        stalled: Nanos,
    },
    /// The reply to `FenceSession`: the session is durably blocked.
    SessionFenced {
        cs: CsId,
        session: SessionId,
        /// The epoch of the fence.
        epoch: LeaseEpoch,
        /// Replicas that have a tail, are unclean or joining, or whose newest record was written by that session.
        reports: Vec<ReplicaReport>,
    },
    /// The reply to `FenceChunk`.
    Fenced {
        cs: CsId,
        incarnation: Incarnation,
        /// The epoch of the fence.
        epoch: LeaseEpoch,
        report: ReplicaReport,
    },
    /// The reply to `MarkClean`.
    MarkedClean {
        cs: CsId,
        /// The epoch of the fence.
        epoch: LeaseEpoch,
        /// The replica is now clean.
        ok: bool,
        report: ReplicaReport,
    },
    /// The reply to `Converge`.
    Converged {
        cs: CsId,
        chunk: ChunkId,
        replica: ReplicaId,
        /// The epoch of the fence.
        epoch: LeaseEpoch,
        /// `true` if the merge is durable. `false` if fetching the data failed and the takeover must start over.
        ok: bool,
    },
    /// The reply to `Replace`.
    Replaced {
        cs: CsId,
        /// The epoch of the fence.
        epoch: LeaseEpoch,
        /// `true` if the new replica is complete and durable, `false` if it could not be fetched from the source.
        ok: bool,
        /// The state of the new replica.
        report: ReplicaReport,
    },
    /// The reply to `Delete`: the replica no longer exists.
    Deleted { cs: CsId, chunk: ChunkId, replica: ReplicaId },
    /// The reply to `Verify`.
    Verified {
        cs: CsId,
        incarnation: Incarnation,
        /// Echoed from the request.
        number: u64,
        /// The requested replicas that are present, clean and complete, and on which every write acknowledged before
        /// the request is durable.
        replicas: Vec<(ChunkId, ReplicaId)>,
    },
    /// Precedes every Register, so that the leader can tell whether the store is an older copy.
    Lineage {
        /// The sender's incarnation.
        incarnation: Incarnation,
        /// The incarnations that have run on this store, including the sender.
        lineage: Vec<Incarnation>,
        /// The number of the newest journal record.
        position: u64,
        /// The number of `RolledBack` replies that this incarnation has acted on.
        round: u32,
        /// Set after such a reply, once every replica is durably marked unclean.
        distrusted: bool,
    },
    /// Accompanies a heartbeat when the store has changed.
    Progress {
        /// The sender's incarnation.
        incarnation: Incarnation,
        /// The number of the newest journal record.
        position: u64,
    },
    /// `Fenced` for a replica that is unclean or has an unexpected id, from a server that has handled `WitnessSession`.
    FencedWitness {
        /// The epoch of the fence.
        epoch: LeaseEpoch,
        report: ReplicaReport,
        /// Blocked sessions of which the replica still has every record that it ever accepted.
        sessions: Vec<SessionId>,
    },
    /// The reply to `FenceSessionInParts`, unless it is the last. The list continues after the last chunk in `reports`.
    SessionFencedPart { session: SessionId, epoch: LeaseEpoch, reports: Vec<ReplicaReport> },
    /// `FencedWitness` for a replica that is unclean from a power loss alone, and so has every flushed write.
    FencedAfterPowerLoss {
        epoch: LeaseEpoch,
        report: ReplicaReport,
        sessions: Vec<SessionId>,
        /// The sessions whose unflushed writes it may have lost. `NONE` stands for unknown ones.
        writers: Vec<SessionId>,
    },
}

/// Messages from a metadata server to a chunk server.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MdsToCs {
    /// The server is registered.
    RegisterOk {
        /// The incarnation of the chunk server that this reply is for.
        incarnation: Incarnation,
        /// The leader's Raft term.
        term: Term,
        leader: MdsId,
        /// Sessions that the server must reject, with their fence epochs.
        blocked: Vec<(SessionId, LeaseEpoch)>,
        /// The server must reject sessions with lower ids.
        low_water: SessionId,
        /// For chunks up to this id, a missing initial replica counts as lost rather than empty.
        absent_mark: ChunkId,
        /// Addresses of chunk servers and of all metadata servers.
        servers: Vec<(NodeId, String)>,
    },
    /// The sender is not the leader. The request should be retried at `leader`.
    NotLeader {
        /// The leader, if the sender knows it.
        leader: Option<MdsId>,
        /// All metadata servers that the sender knows, with their addresses.
        mds: Vec<(MdsId, String)>,
    },
    /// This part of the inventory has been reconciled. Obsolete replicas are removed with separate `Delete` messages.
    InventoryOk {
        /// The incarnation of the chunk server that this reply is for.
        incarnation: Incarnation,
        /// Echoed from the request.
        part: u32,
    },
    /// The reply to `Heartbeat`.
    HeartbeatOk {
        /// The incarnation of the chunk server that this reply is for.
        incarnation: Incarnation,
        /// The leader's Raft term.
        term: Term,
        /// The server must reject sessions with lower ids.
        low_water: SessionId,
        /// Addresses of chunk servers and of all metadata servers.
        servers: Vec<(NodeId, String)>,
        /// Chunk server settings that differ from their defaults, as (name, value).
        settings: Vec<(String, String)>,
        /// The rate limit for resync traffic in bytes per second, or `None` for no limit.
        rate_limit: Option<u64>,
    },
    /// The server id was removed or never allocated. The server must not serve requests.
    Unknown { cs: CsId },
    /// Blocks a session permanently and durably. The reply is `SessionFenced`, which lists the replicas that may need a
    /// takeover.
    FenceSession {
        session: SessionId,
        /// The epoch of the fence.
        epoch: LeaseEpoch,
        /// The client process is known to have exited, so its read leases need not be waited out.
        dead: bool,
    },
    /// Makes the replica reject lower epochs. The server waits for read leases to expire and then replies with
    /// `Fenced`.
    FenceChunk {
        chunk: ChunkId,
        /// The epoch of the fence.
        epoch: LeaseEpoch,
        /// The replica that the leader expects on this server.
        replica: ReplicaId,
        /// The replica is the chunk's initial one. If it has never been written, the server creates it empty.
        initial: bool,
        /// The session whose read leases must expire first. `NONE` means all sessions, and `GROUP` means none.
        against: SessionId,
    },
    /// Marks an unclean replica as clean if it ends at the same record as a clean one, and fences it like `FenceChunk`.
    /// The reply is `MarkedClean`.
    MarkClean {
        chunk: ChunkId,
        /// The epoch of the fence.
        epoch: LeaseEpoch,
        replica: ReplicaId,
        /// The session whose read leases must expire first. `NONE` means all sessions, and `GROUP` means none.
        against: SessionId,
        /// The epoch of the clean replica's newest record.
        written: LeaseEpoch,
        /// The sequence number of that record.
        last: Seq,
    },
    /// Merges tails: the server copies these ranges from the winner and ends its replica at `last`. The reply is
    /// `Converged`.
    Converge {
        chunk: ChunkId,
        /// The epoch of the fence.
        epoch: LeaseEpoch,
        replica: ReplicaId,
        /// The replica whose content is authoritative.
        winner: Member,
        /// The record at which all replicas end after the merge.
        last: Seq,
        /// The union of the tails of all replicas.
        ranges: Vec<RecordRange>,
        /// The shared writers' operations that the winner has recorded.
        ops: Vec<CompletedOp>,
    },
    /// Creates a durable new replica from `source`, replacing `supersedes`. The reply is `Replaced`.
    Replace {
        chunk: ChunkId,
        /// The epoch of the fence.
        epoch: LeaseEpoch,
        /// The id of the new replica.
        replica: ReplicaId,
        /// The replica that may be destroyed, or `NONE` if the server has none.
        supersedes: ReplicaId,
        /// The replica to copy. If it is `supersedes` on this server, that replica gets the new id and becomes clean.
        source: Member,
    },
    /// Deletes the replica with exactly this id. The reply is `Deleted`.
    Delete {
        chunk: ChunkId,
        replica: ReplicaId,
        /// The sender's term. The server ignores the request if it has seen a higher one.
        term: Term,
        /// The chunk itself was deleted, so no other replica will remain. This one is moved to the trash.
        trash: bool,
    },
    /// The server was permanently removed from the cluster. All its replicas are obsolete.
    Dropped { cs: CsId },
    /// Other replicas of these chunks are about to be deleted. The server flushes and reports which of its own are
    /// intact. The reply is `Verified`.
    Verify {
        /// Echoed in the reply.
        number: u64,
        replicas: Vec<(ChunkId, ReplicaId)>,
    },
    /// Checks that the server is alive after a lease holder reported a timeout. The reply is `Heartbeat`.
    Probe,
    /// A reply to `Register`: the store was restored from an older copy. The server marks every replica unclean and
    /// registers again.
    RolledBack {
        /// The incarnation that this reply is for.
        incarnation: Incarnation,
        /// Echoed from Lineage.
        round: u32,
        /// If set, the reply applies only if the store has not reached this journal record.
        position: Option<u64>,
        /// For chunks up to this id, a missing initial replica counts as lost rather than empty.
        absent_mark: ChunkId,
    },
    /// Reply to Register: another process runs under this id. The server exits.
    Duplicate {
        /// The incarnation that is rejected.
        incarnation: Incarnation,
        /// The listen address of the other process.
        addr: String,
        /// The other process's host.
        host: String,
    },
    /// Lets the server replace its entries for single sessions. Sent periodically from feature level 3.
    SessionsEnded(EndedSessions),
    /// `RegisterOk` from feature level 3, where `blocked` lacks the retired sessions. Both lists are in one message so
    /// that the server cannot start serving with only one of them.
    Registered {
        incarnation: Incarnation,
        term: Term,
        leader: MdsId,
        blocked: Vec<(SessionId, LeaseEpoch)>,
        low_water: SessionId,
        absent_mark: ChunkId,
        servers: Vec<(NodeId, String)>,
        ended: EndedSessions,
    },
    /// `FenceSession` from [`WITNESS_LEVEL`]. Before it replies, the server also stores which replicas have all that they
    /// accepted from the session on disk.
    WitnessSession { session: SessionId, epoch: LeaseEpoch, dead: bool },
    /// `WitnessSession` for a server with many replicas. The reply lists at most `limit` of those after the chunk `after`.
    FenceSessionInParts { session: SessionId, epoch: LeaseEpoch, dead: bool, after: ChunkId, limit: u32 },
}
