//! What lies below a file's chunks. A block that its chunk has not marked as written comes from the stripe at that index, or
//! else from a clone's base.

use super::{ChunkRange, FileChunks};
use crate::lease::FileLease;
use types::{ChunkId, Nanos};
use wire::file_snapshots::{Base, SnapshotId};
use wire::stripes::StripeLocation;

/// The stripe that a lease holder reads, as [`SnapshotId::STRIPES`]. Only the holder knows which is current. If the leader no
/// longer has it, the job fails with `LeaseLost`.
#[derive(Debug)]
pub(crate) struct CurrentStripe {
    pub location: StripeLocation,
    pub chunk_log2: u8,
    pub base: Option<Base>,
}

impl FileChunks {
    pub fn stripe(&self, index: u32) -> Option<&StripeLocation> {
        self.stripes.get(&index)
    }

    /// Returns what a read of the stripe at `index` needs to know about it.
    pub fn current_stripe(&self, lease: &FileLease, index: u32) -> Option<CurrentStripe> {
        let (location, base) = (self.stripe(index)?.clone(), lease.snapshots().base);
        Some(CurrentStripe { location, chunk_log2: self.chunk_log2(), base })
    }

    /// Returns what the first of these blocks can be inherited from. That is final only once the map is known at its index.
    pub fn below(&self, lease: &FileLease, range: ChunkRange) -> Option<Base> {
        if !self.stripes.contains_key(&range.index) {
            return lease.base_at(range.file_offset(self.chunk_log2()));
        }
        let snapshot = SnapshotId { ino: lease.ino(), id: SnapshotId::STRIPES };
        Some(Base { snapshot, size: (u64::from(range.index) + 1) << self.chunk_log2() })
    }

    /// Whether the chunk `id` has gone into the stripe at `index`, or into the decoded chunk there, which has an older id.
    pub fn is_converted(&self, index: u32, id: ChunkId) -> bool {
        match self.get(index) {
            Some(chunk) if chunk.id <= id => chunk.id < id,
            _ => self.stripes.contains_key(&index),
        }
    }

    /// Whether the leader has vouched for the lease beyond `time`.
    pub fn is_confirmed_beyond(&self, time: Nanos) -> bool {
        time < self.confirmed_until
    }
}
