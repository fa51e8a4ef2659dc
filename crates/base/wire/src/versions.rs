//! The versions of blocks that chunk servers keep for snapshots. See `docs/internals/protocols/block-versions.md`.

use crate::{Msg, Refusal, ReplicaReply, ReplicaReport};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use types::{BLOCK, CHUNK_LOG2_MAX, ChunkId, ReplicaId, Seq};

/// The most versions in one [`Query::Read`].
pub const READ_MAX: usize = 256;
/// The most versions in one [`VersionMsg::Listed`]. A shorter list is the last.
pub const LIST_MAX: usize = 8192;
/// In the id of a request for a replica's data or digests, this bit promises that the sender also fetches the versions. A
/// replica that has any refuses other such requests.
pub const FETCHES_VERSIONS: u64 = 1 << 32;

/// Names what a block held when a snapshot was taken.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Version {
    /// The block's number within its chunk.
    pub block: u32,
    /// The snapshot's id. Ids start at 1, and later snapshots have higher ones.
    pub snapshot: u32,
}

impl Version {
    /// Whether the block lies within the largest chunk, and the snapshot id is not 0.
    pub fn is_valid(self) -> bool {
        self.block < (1 << CHUNK_LOG2_MAX) / BLOCK && self.snapshot > 0
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Query {
    /// What each snapshot shows of its block. The reply is [`VersionMsg::Data`].
    Read(Vec<Version>),
    /// The versions above `after` of snapshots from `first_snapshot` on, within ascending ranges of bytes (offset, length). The
    /// reply is [`VersionMsg::Listed`].
    List { ranges: Vec<(u32, u32)>, first_snapshot: u32, after: Version },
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
        live: Vec<u32>,
        highest: u32,
    },
    /// CS → MDS: the replica has durably removed the versions that a `Trim` made unnecessary.
    Trimmed {
        chunk: ChunkId,
        replica: ReplicaId,
        highest: u32,
    },
}

impl From<VersionMsg> for Msg {
    fn from(message: VersionMsg) -> Msg {
        Msg::Version(Box::new(message))
    }
}
