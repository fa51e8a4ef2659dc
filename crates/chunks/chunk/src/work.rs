//! What to do when a store operation completes. The component that starts an operation attaches a [`Work`] to it, and the
//! server routes the completion by that.

use types::{BLOCK, ChunkId, LeaseEpoch, NodeId, ReplicaId, Seq, SessionId};
use wire::integrity::IntegrityMsg;
use wire::versions::VersionMsg;
use wire::{Refusal, ReplicaRequest};

/// The operation that a store ticket belongs to.
#[derive(Debug)]
pub(crate) enum Work {
    Patch {
        chunk: ChunkId,
        replica: ReplicaId,
        then: AfterPatch,
    },
    Write {
        chunk: ChunkId,
        replica: ReplicaId,
        session: SessionId,
        bytes: u64,
    },
    Read {
        read: Read,
        grants_read_lease: bool,
    },
    PeerRead {
        read: Read,
        wanted: PullKind,
    },
    Compare {
        chunk: ChunkId,
        to: ReplicaId,
        piece: u32,
        theirs: Vec<PageDigest>,
    },
    Flush(Vec<FlushJob>, Vec<VerifyJob>),
    PullFlush {
        chunk: ChunkId,
        to: ReplicaId,
        last: Seq,
    },
    ServerState(AfterServerState),
    Delete {
        reply: NodeId,
        chunk: ChunkId,
        replica: ReplicaId,
    },
    LoadVersions(ChunkId),
    ReadVersions {
        reply: NodeId,
        chunk: ChunkId,
        replica: ReplicaId,
        id: u64,
        blocks: usize,
    },
    /// A change of a replica's versions that nothing waits for, or with a `reply` the flush that ends a trim.
    ChangeVersions {
        reply: Option<(NodeId, VersionMsg)>,
    },
    Stop,
    MarkAllUnclean,
    /// A flush that began at this time, after which the intents that were idle can go.
    FlushForIntents(types::Nanos),
    Scrub(ScrubTask),
    Stripe(StripeWork),
}

impl Work {
    /// For a read on behalf of another node, returns that node and the bytes of the reply.
    pub fn read_for_peer(&self) -> Option<(NodeId, u64)> {
        match self {
            Work::Read { read, .. } | Work::PeerRead { read, .. } => Some((read.requester.node, read.length.into())),
            Work::ReadVersions { reply, blocks, .. }
            | Work::Stripe(StripeWork::Read(ShardRead { reply, blocks, .. })) => {
                Some((*reply, *blocks as u64 * u64::from(BLOCK)))
            }
            _ => None,
        }
    }
}

/// What to do when a change to a replica has been stored.
#[derive(Debug)]
pub(crate) enum AfterPatch {
    Nothing,
    FenceStored(LeaseEpoch),
    SendState(Requester),
    Resync(ResyncStep),
    /// A step of the build with this epoch.
    Build(LeaseEpoch),
}

/// A step of a join, merge or replacement that has been stored.
#[derive(Debug)]
pub(crate) enum ResyncStep {
    JoinStarted,
    Piece(u32),
    Copied,
    Merged { reply: NodeId, epoch: LeaseEpoch },
    ReplacementStarted,
    Replaced { reply: NodeId, epoch: LeaseEpoch },
}

/// What to do when the server state has been stored.
#[derive(Debug)]
pub(crate) enum AfterServerState {
    Nothing,
    ChunkFence(ChunkId, LeaseEpoch),
    SessionFence(SessionId, LeaseEpoch),
    Registered,
    Intent(replica::intents::Intent),
}

/// The fields of a request that are needed to reply to it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Requester {
    pub node: NodeId,
    pub chunk: ChunkId,
    pub replica: ReplicaId,
    pub session: SessionId,
    pub epoch: LeaseEpoch,
    pub stamp: u64,
}
impl Requester {
    pub fn new(node: NodeId, req: &ReplicaRequest) -> Requester {
        Requester {
            node,
            chunk: req.chunk,
            replica: req.replica,
            session: req.session,
            epoch: req.epoch,
            stamp: req.stamp,
        }
    }
}

/// A request to read a range of a replica.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Read {
    pub requester: Requester,
    pub id: u64,
    pub offset: u32,
    pub length: u32,
}

/// What a resync requests from its source for a range.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PullKind {
    Bytes,
    Digests,
}

/// SHA-256 (FIPS 180-4) of a page.
pub(crate) type PageDigest = [u8; 32];

/// A requested flush.
#[derive(Debug)]
pub(crate) struct FlushJob {
    /// The sender and id of the flush request, or `None` for write acknowledgements that wait for durability.
    pub reply: Option<(NodeId, u64)>,
    /// For each request, the replica's last record when the flush started, or the refusal.
    pub parts: Vec<(Requester, Result<Seq, Refusal>)>,
}

/// A leader's request to confirm replicas once they are fully durable.
#[derive(Debug)]
pub(crate) struct VerifyJob {
    pub reply: NodeId,
    pub number: u64,
    pub replicas: Vec<(ChunkId, ReplicaId)>,
}

/// The scrubber operation that a store ticket belongs to.
#[derive(Debug)]
pub(crate) enum ScrubTask {
    /// A check of units, block by block if `per_block`. `confirming` means that an earlier read of the unit failed.
    CheckUnits {
        chunk: ChunkId,
        per_block: bool,
        confirming: bool,
    },
    Structures,
    /// A write of repaired blocks.
    WriteRepair {
        chunk: ChunkId,
        first: u32,
        blocks: u32,
    },
    /// A read of a block that another server needs for a repair.
    ReadForRepair {
        id: u64,
        block: u32,
    },
    /// A checkpoint that makes the scrub position durable.
    SavePosition,
    /// The loading of a block map, after which this message is handled.
    LoadMap {
        from: NodeId,
        message: IntegrityMsg,
    },
}

/// The operation on a shard or a decoded replica that a store ticket belongs to.
#[derive(Debug)]
pub(crate) enum StripeWork {
    LoadManifest(ChunkId),
    Read(ShardRead),
    Build(ChunkId, LeaseEpoch),
}

/// What is needed to reply to a read of a stripe or a shard.
#[derive(Clone, Debug)]
pub(crate) struct ShardRead {
    pub reply: NodeId,
    pub stripe: ChunkId,
    pub id: u64,
    /// The number of blocks in the reply.
    pub blocks: usize,
    /// The ascending numbers of the reply's blocks that are not read, because they are holes.
    pub holes: Vec<usize>,
}
