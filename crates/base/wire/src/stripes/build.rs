//! How the leader has shards and decoded replicas built.

use super::{Geometry, StripeLocation};
use serde::{Deserialize, Serialize};
use types::{ChunkId, CsId, InodeId, LeaseEpoch, Member, ReplicaId, Scheme, Seq, SessionId, ViewVer};

/// What the newest record of a chunk has said. A shard keeps it, so that a restore can tell how new its content is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LastWrite {
    pub epoch: LeaseEpoch,
    pub session: SessionId,
    pub file_end: u64,
    /// Nanoseconds since 1970.
    pub mtime: i64,
    pub truncate_gen: u32,
}

/// A replica that does not exist yet has the default.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Inspection {
    pub write: LastWrite,
    pub last: Seq,
    /// With old content.
    pub bytes: u64,
    /// It remembers operations of shared writers.
    pub has_ops: bool,
}

/// The content of one index of a file: a stripe, a replicated chunk, or the second laid over the first.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Source {
    pub chunk_log2: u8,
    pub chunk: Option<(ChunkId, Member)>,
    pub stripe: Option<StripeLocation>,
    /// The ascending ids of the snapshots to keep.
    pub snapshots: Vec<u32>,
    /// The highest id that the file has used.
    pub highest: u32,
    /// The file or one of its snapshots has a base.
    pub is_clone: bool,
}

impl Source {
    /// Whether its stripe has too few shards to be decoded. The leader orders that only once an operator has accepted the loss.
    pub fn is_salvage(&self) -> bool {
        let shards = |stripe: &StripeLocation| stripe.servers.iter().filter(|cs| cs.is_some()).count();
        self.stripe.as_ref().is_some_and(|stripe| shards(stripe) < stripe.geometry.scheme.data.into())
    }

    /// Whether a salvage lacks the stripe's shard with this block.
    pub fn has_lost(&self, block: u32) -> bool {
        let server = self.stripe.as_ref().and_then(|stripe| stripe.servers.get(stripe.geometry.shard_of(block)));
        self.is_salvage() && server == Some(&CsId::NONE)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Task {
    /// A data shard of a new stripe.
    Encode { scheme: Scheme, source: Source },
    /// Any shard from the others, or from its former server. What the server already has intact is kept.
    Rebuild { servers: Vec<CsId> },
    /// A replica with all versions, which ends at record `last`.
    Decode { source: Source, ver: ViewVer, last: Seq },
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Build {
    /// Identifies the attempt.
    pub epoch: LeaseEpoch,
    pub chunk: ChunkId,
    pub replica: ReplicaId,
    pub ino: InodeId,
    pub index: u32,
    pub write: LastWrite,
    pub task: Task,
}

/// Describes a stripe. All its shards must report the same.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Built {
    pub geometry: Geometry,
    /// The checksum of the manifest.
    pub digest: u32,
    /// The blocks of the chunk's current and old content.
    pub content_blocks: u32,
    /// The blocks in all shards together.
    pub stored_blocks: u32,
    /// The blocks of old content, by the newest snapshot that shows them.
    pub old_blocks: Vec<(u32, u32)>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum BuildProgress {
    /// The number grows while the build advances.
    Running(u64),
    /// Everything is durable and has been read back. A replica has no description.
    Done(Option<Built>),
    Failed(String),
}

/// Where a shard belongs. It takes the place of a replica's last record and view version, so it is in every listing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ShardLabel {
    pub index: u32,
    pub geometry: Geometry,
    pub content_blocks: u32,
}

/// No chunk has this many records.
const SHARD_MARK: u8 = 0x80;

impl ShardLabel {
    /// Whether a replica with this last record is a shard.
    pub fn is_in(last: Seq) -> bool {
        last.0.to_be_bytes()[0] == SHARD_MARK
    }

    pub fn encode(self) -> (Seq, ViewVer) {
        let ([a, b, c, d], Geometry { scheme, unit }) = (self.index.to_be_bytes(), self.geometry);
        let bytes = [SHARD_MARK, a, b, c, d, scheme.data, scheme.parity, unit.wrapping_sub(1) as u8];
        (Seq(u64::from_be_bytes(bytes)), ViewVer(self.content_blocks))
    }

    pub fn decode(last: Seq, ver: ViewVer) -> Option<ShardLabel> {
        let [SHARD_MARK, a, b, c, d, data, parity, unit] = last.0.to_be_bytes() else { return None };
        let geometry = Geometry { scheme: Scheme { data, parity }, unit: u16::from(unit) + 1 };
        let label = ShardLabel { index: u32::from_be_bytes([a, b, c, d]), geometry, content_blocks: ver.0 };
        geometry.is_valid().then_some(label)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_label_has_a_fixed_form() {
        let geometry = Geometry { scheme: Scheme { data: 4, parity: 2 }, unit: 256 };
        let label = ShardLabel { index: 0x0102_0304, geometry, content_blocks: 9 };
        assert_eq!(label.encode(), (Seq(0x8001_0203_0404_02ff), ViewVer(9)));
        assert_eq!(ShardLabel::decode(label.encode().0, ViewVer(9)), Some(label));
        assert_eq!(ShardLabel::decode(Seq(0x0001_0203_0404_02ff), ViewVer(9)), None);
    }
}
