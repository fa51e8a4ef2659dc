//! Erasure-coded chunks. The content of such a chunk is a *stripe*, which has a chunk id of its own and never changes. Each of
//! its *shards* is stored like a replica. See `docs/internals/protocols/erasure-coding.md`.

mod build;
mod report;

pub use build::{Build, BuildProgress, Built, Inspection, LastWrite, ShardLabel, Source, Task};
pub use report::{EncodingStatus, FILES_MAX, FileEncoding, StripeCounts};

use crate::Msg;
use crate::versions::Query;
use serde::{Deserialize, Serialize};
use types::{ChunkId, CsId, InodeId, LeaseEpoch, Member, ReplicaId, Scheme};

/// The feature level from which files can be erasure coded.
pub const ENCODING_LEVEL: u16 = 13;
/// The feature level from which the remaining data shards of a lost stripe can be salvaged.
pub const STRIPE_SALVAGE_LEVEL: u16 = 15;
/// The replica ids that one allocation reserves. The id of a shard is a multiple of this, plus its number, plus 1.
pub const REPLICA_ID_STEP: u32 = 32;
/// The most replicas in one [`StripeMsg::Inspect`], and the most stripes in other lists.
pub const LIST_MAX: usize = 512;

/// Returns the replica id of a shard, given a multiple of [`REPLICA_ID_STEP`].
pub fn shard_id(base: u32, shard: usize) -> ReplicaId {
    ReplicaId(base + shard as u32 + 1)
}

/// Returns the number of the shard that has this replica id. The data shards come first.
pub fn shard_number(replica: ReplicaId) -> usize {
    (replica.0.wrapping_sub(1) % REPLICA_ID_STEP) as usize
}

/// How the blocks of a chunk are dealt to the data shards: `unit` blocks to each in turn.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Geometry {
    pub scheme: Scheme,
    pub unit: u16,
}

impl Geometry {
    pub const UNIT_MAX: u16 = 256;

    pub fn is_valid(self) -> bool {
        self.scheme.is_valid() && (1..=Geometry::UNIT_MAX).contains(&self.unit)
    }

    /// Returns the data shard that holds a block of the chunk, and its old versions.
    pub fn shard_of(self, block: u32) -> usize {
        (block / u32::from(self.unit.max(1)) % u32::from(self.scheme.data.max(1))) as usize
    }
}

/// What a reader needs to know about a stripe.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StripeLocation {
    /// The index of the chunk within the file.
    pub index: u32,
    pub stripe: ChunkId,
    pub geometry: Geometry,
    /// The server of each shard, or [`CsId::NONE`]. A lost stripe has none.
    pub servers: Vec<CsId>,
    /// If the stripe contains operations of shared writers, which it cannot list, a chunk id from when it was committed.
    pub hides_ops_before: Option<ChunkId>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum StripeMsg {
    /// To any server with a shard, which replies as to [`crate::versions::VersionMsg::Query`]. The blocks of a read must belong
    /// to one data shard. If that is another, the server gets them from `servers`: by decoding if `is_degraded`, and otherwise
    /// preferably from that shard.
    Query {
        stripe: ChunkId,
        servers: Vec<CsId>,
        is_degraded: bool,
        id: u64,
        query: Query,
    },
    /// CS → CS: reads a shard at these positions. The reply is `Data` or `Refused` of [`crate::versions::VersionMsg`].
    ReadShard {
        stripe: ChunkId,
        shard: u8,
        id: u64,
        positions: Vec<u32>,
    },
    /// CS → CS: reads the description that all shards begin with. The reply is as for `ReadShard`.
    ReadManifest {
        stripe: ChunkId,
        id: u64,
    },
    /// MDS → CS: asks about replicas or shards. `ReplicaId::NONE` stands for whichever replica of the chunk the server has.
    Inspect {
        id: u64,
        replicas: Vec<(ChunkId, ReplicaId)>,
    },
    /// The reply. It has `None` for those that cannot be read.
    Inspected {
        id: u64,
        replicas: Vec<Option<Inspection>>,
    },
    /// MDS → CS. It is repeated until it has ended, and a server gives up a build that it no longer hears of.
    Build(Box<Build>),
    /// The reply, which is also sent when the build ends.
    Building {
        epoch: LeaseEpoch,
        chunk: ChunkId,
        member: Member,
        progress: BuildProgress,
    },
    /// CS → MDS, until they are repaired: its shards of these stripes may be corrupt.
    Damaged(Vec<ChunkId>),
    /// Client → leader. The reply is `Status`.
    QueryStatus,
    Status(Box<EncodingStatus>),
    /// Client → leader: describes at most [`FILES_MAX`] files. With a `request` that is new for a file, the leader converts the
    /// file to its layout at once. The client repeats the same number to follow that. The reply is `Files`.
    QueryFiles {
        files: Vec<InodeId>,
        request: Option<u64>,
    },
    /// Without the files that do not exist.
    Files(Vec<FileEncoding>),
    /// Client → leader: lists a file's stripes from this index on. The reply is `Stripes`.
    ListStripes {
        ino: InodeId,
        first: u32,
    },
    /// `next` is the index at which the listing continues.
    Stripes {
        stripes: Vec<StripeLocation>,
        next: Option<u32>,
    },
    /// The reply of a metadata server that is not the leader.
    NotLeader,
}

impl From<StripeMsg> for Msg {
    fn from(message: StripeMsg) -> Msg {
        Msg::Stripe(Box::new(message))
    }
}
