//! The versions of blocks that chunk servers keep for snapshots. See `docs/internals/protocols/block-versions.md`.

use crate::bases::{PruneFindings, PruneStep};
use crate::file_snapshots::SnapshotId;
use crate::{Msg, Refusal, ReplicaReply, ReplicaReport};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use types::{BLOCK, CHUNK_LOG2_MAX, ChunkId, LeaseEpoch, ReplicaId, Seq};

/// The most versions in one [`Query::Read`].
pub const READ_MAX: usize = 256;
/// The most versions in one [`VersionMsg::Listed`]. A shorter list is the last.
pub const LIST_MAX: usize = 8192;
/// In the id of a request for a replica's data or digests, this bit promises that the sender also fetches the versions. A
/// replica that has any refuses other such requests.
pub const FETCHES_VERSIONS: u64 = 1 << 32;

/// A version of this block, which lies beyond the largest chunk, records the `highest` of a [`VersionMsg::Trim`].
pub const TRIMMED_BLOCK: u32 = (1 << CHUNK_LOG2_MAX) / BLOCK;
/// The versions of this block name the snapshots up to that id which have not been deleted.
pub const LIVE_BLOCK: u32 = TRIMMED_BLOCK + 1;

/// Names what a block held when a snapshot was taken.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Version {
    /// The block's number within its chunk.
    pub block: u32,
    /// The snapshot's id. Ids start at 1, and later snapshots have higher ones.
    pub snapshot: u32,
}

impl Version {
    /// Whether the block lies within the largest chunk or records a trim, and the snapshot id is not 0.
    pub fn is_valid(self) -> bool {
        self.block <= LIVE_BLOCK && self.snapshot > 0
    }

    /// Whether it stands for content, as opposed to recording a trim.
    pub fn is_content(self) -> bool {
        self.block < TRIMMED_BLOCK
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Query {
    /// What each snapshot shows of its block. The reply is [`VersionMsg::Data`].
    Read(Vec<Version>),
    /// The versions above `after` of snapshots from `first_snapshot` on, within ascending ranges of bytes (offset, length). The
    /// reply is [`VersionMsg::Listed`].
    List { ranges: Vec<(u32, u32)>, first_snapshot: u32, after: Version },
    /// Like `Read`, for blocks of one snapshot. This and the next three get [`VersionMsg::Deleted`] if a trim has removed one
    /// of their snapshots.
    Blocks { snapshot: u32, blocks: Vec<u32> },
    /// Where the snapshot has data within a range of blocks. The reply is [`VersionMsg::Runs`].
    Allocated { snapshot: u32, blocks: Range<u32> },
    /// The blocks that may differ between two snapshots. The reply is [`VersionMsg::Runs`].
    Changed { snapshots: Range<u32>, blocks: Range<u32> },
    /// The blocks that a write would have to copy for the snapshot. The reply is [`VersionMsg::Runs`].
    Shared { snapshot: u32 },
    /// The reply is [`VersionMsg::Usage`], with an entry for each of these ascending ids.
    Usage { live: Vec<u32> },
}

impl Query {
    /// Returns the snapshot and the range, if this reads adjacent blocks of a snapshot that has been taken.
    pub fn adjacent_blocks(&self) -> Option<(u32, Range<u32>)> {
        let Query::Blocks { snapshot: snapshot @ 1..SnapshotId::STRIPES, blocks } = self else { return None };
        let range = *blocks.first()?..blocks.last().filter(|last| **last < TRIMMED_BLOCK)? + 1;
        (blocks.len() <= READ_MAX && blocks.iter().copied().eq(range.clone())).then_some((*snapshot, range))
    }
}

/// The old content of one snapshot, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SnapshotUsage {
    /// What was overwritten before the next snapshot. Older snapshots may need it too.
    pub overwritten: u64,
    /// What deleting only this snapshot would free.
    pub exclusive: u64,
}

/// A replica in [`VersionMsg::Settle`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Unsettled {
    pub chunk: ChunkId,
    pub replica: ReplicaId,
    /// Records of earlier leases may still be on their way, so it must promise the epoch.
    pub needs_promise: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VersionData {
    pub chunk: ChunkId,
    pub id: u64,
    /// One CRC32C per block, as stored. That of a lost version does not match.
    pub crcs: Vec<u32>,
    #[serde(skip)]
    pub payload: Bytes,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum VersionMsg {
    /// To a chunk server. It needs no lease, because a snapshot does not change.
    Query {
        chunk: ChunkId,
        replica: ReplicaId,
        id: u64,
        query: Query,
    },
    Data(VersionData),
    /// In ascending order. The list covers the records up to `last`.
    Listed {
        chunk: ChunkId,
        id: u64,
        last: Seq,
        versions: Vec<Version>,
    },
    Refused {
        chunk: ChunkId,
        id: u64,
        refusal: Refusal,
    },
    /// CS → CS: replaces [`crate::DataCtl::State`] if the replica has versions.
    State {
        ans: ReplicaReply,
        report: Option<ReplicaReport>,
    },
    /// MDS → CS: of the snapshots up to `highest`, only the ascending ids in `live` remain. A late one is harmless.
    Trim {
        chunk: ChunkId,
        replica: ReplicaId,
        live: Vec<u32>,
        highest: u32,
        /// Echoed in the reply.
        round: u64,
    },
    /// CS → MDS: the replica has durably removed the versions that a `Trim` made unnecessary.
    Trimmed {
        chunk: ChunkId,
        replica: ReplicaId,
        round: u64,
    },
    /// Ascending ranges of blocks.
    Runs {
        chunk: ChunkId,
        id: u64,
        runs: Vec<Range<u32>>,
    },
    Usage {
        chunk: ChunkId,
        id: u64,
        usage: Vec<SnapshotUsage>,
    },
    Deleted {
        chunk: ChunkId,
        id: u64,
    },
    /// MDS → CS: makes replicas durable before a snapshot. `epoch` is above every lease on their files.
    Settle {
        epoch: LeaseEpoch,
        replicas: Vec<Unsettled>,
    },
    /// CS → MDS: for each replica, the epoch and number of its newest record, or `None` if it is not clean.
    Settled {
        epoch: LeaseEpoch,
        positions: Vec<Option<(LeaseEpoch, Seq)>>,
    },
    /// MDS → CS: asks for the bytes of old content in these replicas.
    Measure {
        id: u64,
        chunks: Vec<ChunkId>,
    },
    Measured {
        id: u64,
        bytes: u64,
    },
    /// MDS → CS: a step in pruning a chunk of a retained file whose newest snapshot is `snapshot`. A late one is harmless.
    Prune {
        chunk: ChunkId,
        replica: ReplicaId,
        id: u64,
        snapshot: u32,
        step: PruneStep,
    },
    /// CS → MDS: the step is durable. The first and the last step have findings.
    Pruned {
        chunk: ChunkId,
        id: u64,
        findings: Option<PruneFindings>,
    },
}

impl From<VersionMsg> for Msg {
    fn from(message: VersionMsg) -> Msg {
        Msg::Version(Box::new(message))
    }
}
