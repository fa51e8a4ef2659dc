//! File layouts, which define how a file is split into chunks and replicated. Every inode has one, inherited from its
//! directory.

use crate::geometry::CHUNK_LOG2_DEFAULT;
use serde::{Deserialize, Serialize};

/// The number of storage tiers. Tiers are numbered 0 to 3; by convention, higher tiers are faster.
pub const TIERS: u8 = 4;

/// How a file's data is stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum LayoutKind {
    /// Inline in the inode.
    Inline,
    /// In chunks with full replicas.
    #[default]
    Replicated,
    /// Written directly as shards. Reserved; this version rejects it.
    ErasureCoded,
}

/// What the acknowledgement of a write guarantees. See "What survives" in `docs/internals/protocols/replication.md`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Durability {
    /// All members hold the write in memory that survives a process crash. A flush makes it durable.
    #[default]
    Flush,
    /// The write is durable on all members.
    Sync,
}

/// A file layout, version 1. It occupies 32 bytes in fixed-size formats.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Layout {
    pub kind: LayoutKind,
    /// Log2 of the chunk size.
    pub chunk_log2: u8,
    /// Log2 of the stripe unit. Equal to `chunk_log2` if the stripe width is 1.
    pub stripe_log2: u8,
    /// Stripe width; 1 in this version.
    pub stripe_width: u8,
    /// The target number of replicas.
    pub norm: u8,
    /// The minimum number of replicas required to acknowledge a write.
    pub min: u8,
    /// Erasure coding parameters: data shards, parity shards and code id, or zero. See [`Layout::encoding`].
    pub ec: [u8; 3],
    /// The storage tier, less than [`TIERS`].
    pub tier: u8,
    /// Failure domain: 0 disk, 1 host, 2 rack, 3 row, 4 room.
    pub domain: u8,
    pub durability: Durability,
    /// With erasure coding, its quiet period in seconds. Otherwise zero.
    pub flags: u32,
}

impl Default for Layout {
    fn default() -> Self {
        Layout {
            kind: LayoutKind::Replicated,
            chunk_log2: CHUNK_LOG2_DEFAULT,
            stripe_log2: CHUNK_LOG2_DEFAULT,
            stripe_width: 1,
            norm: 1,
            min: 1,
            ec: [0; 3],
            tier: 0,
            domain: 1,
            durability: Durability::Flush,
            flags: 0,
        }
    }
}

/// A change to a layout. Fields that are `None` stay unchanged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LayoutChange {
    /// The target and minimum number of replicas.
    pub replicas: Option<(u8, u8)>,
    /// Failure domain, as in [`Layout::domain`].
    pub domain: Option<u8>,
    /// Log2 of the chunk size.
    pub chunk_log2: Option<u8>,
    pub durability: Option<Durability>,
}

impl LayoutChange {
    /// Returns `before` with the change applied.
    pub fn of(&self, before: Layout) -> Layout {
        let (norm, min) = self.replicas.unwrap_or((before.norm, before.min));
        let chunk_log2 = self.chunk_log2.unwrap_or(before.chunk_log2);
        Layout {
            norm,
            min,
            chunk_log2,
            stripe_log2: if before.stripe_width == 1 { chunk_log2 } else { before.stripe_log2 },
            domain: self.domain.unwrap_or(before.domain),
            durability: self.durability.unwrap_or(before.durability),
            ..before
        }
    }
}

impl Layout {
    /// Chunk size in bytes.
    pub fn chunk_bytes(&self) -> u64 {
        1 << self.chunk_log2
    }
}
