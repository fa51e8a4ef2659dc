//! Sizes the store's emergency reserve, and decides how much of it an operation may use.
//!
//! The store holds the reserve only when it cannot grow much further, so that an empty server takes no disk space for it.

use super::Storage;
use types::{BLOCK, CHUNK_LOG2_MAX, CHUNK_LOG2_MIN, ChunkId};
use wire::file_snapshots::bitmap_range;
use wire::settings::{RESERVE_LIMIT, emergency_reserve};
use wire::{WriteHeader, WriteKind};

/// The reserve is held once the store can grow by less than this many times its size.
const HOLD_FACTOR: u64 = 4;

/// An operation that may use the reserve. Those that surely give the space back may use more of it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReserveUse {
    /// A discard copies the blocks that a snapshot needs, and then frees as many.
    SnapshotCopy { chunk: ChunkId, bytes: u64 },
    /// A discard marks its blocks in the bitmap of a clone, or of a chunk over a stripe.
    Bitmap,
    /// A replacement rewrites what differs in the server's old replica. The chunk is unavailable until it has finished.
    Replacement,
    /// The record of a snapshot's deletion.
    Trim,
    /// The leader orders a shard that needs the reserve only if its stripe replaces something larger.
    Shard,
}

impl ReserveUse {
    /// Classifies a write record. `follows_zeroing` says whether the replica's previous record was a discard or zeroing.
    ///
    /// A server does not know the chunk size, so it takes the next record for a bitmap if it lies where one could be. Data that
    /// is mistaken for one takes a few blocks per chunk.
    pub fn of_write(header: &WriteHeader, follows_zeroing: bool) -> Option<ReserveUse> {
        let is_in = |(start, length): (u32, u32)| {
            header.offset >= start && header.offset.saturating_add(header.length) <= start + length
        };
        match header.kind {
            WriteKind::Data => (follows_zeroing && (CHUNK_LOG2_MIN..CHUNK_LOG2_MAX).map(bitmap_range).any(is_in))
                .then_some(ReserveUse::Bitmap),
            _ => Some(ReserveUse::SnapshotCopy { chunk: header.chunk, bytes: header.length.into() }),
        }
    }
}

pub(super) struct ReserveSize {
    limit_mib: u64,
    /// The bytes that the store has been asked to hold.
    target: u64,
    /// The store's blocks when the target was set, and whether it had failed to grow.
    basis: Option<(u64, bool)>,
}

impl Default for ReserveSize {
    fn default() -> ReserveSize {
        ReserveSize { limit_mib: RESERVE_LIMIT.default, target: 0, basis: None }
    }
}

impl Storage {
    pub(super) fn set_reserve_limit(&mut self, limit_mib: u64) {
        (self.reserve.limit_mib, self.reserve.basis) = (limit_mib, None);
    }

    /// Call it whenever `disk_free` has been set.
    pub(super) fn on_disk_measured(&mut self) {
        self.reserve.basis = None;
        self.resize_reserve();
    }

    /// Call it in every turn. Writes can fill a disk between two measurements.
    pub(super) fn resize_reserve(&mut self) {
        let (usage, is_blocked) = (self.store.usage(), self.store.growth_error().is_some());
        let basis = (usage.capacity_blocks, is_blocked);
        if self.reserve.basis.replace(basis) == Some(basis) {
            return;
        }
        let Some(growable) = self.growable_blocks(&usage) else { return };
        let growable = if is_blocked { 0 } else { growable * u64::from(BLOCK) };
        let size = emergency_reserve(usage.capacity_blocks * u64::from(BLOCK) + growable, self.reserve.limit_mib);
        let target = if growable < HOLD_FACTOR * size { size } else { 0 };
        if std::mem::replace(&mut self.reserve.target, target) != target {
            self.store.set_emergency_reserve(target, &mut self.effects);
        }
    }

    /// Lets the store's operations use the reserve until [`Self::close_reserve`].
    pub fn open_reserve(&mut self, purpose: ReserveUse) {
        let (target, held) = (self.reserve.target, self.store.emergency_reserve_bytes());
        let kept = match purpose {
            _ if held == 0 => return,
            ReserveUse::SnapshotCopy { chunk, bytes } => {
                // A discard that failed half way would leave its copies in the reserve.
                let spare = held.saturating_sub(target / 2);
                if bytes > spare && self.store.allocated_bytes(chunk) > spare {
                    return;
                }
                target / 4
            }
            ReserveUse::Bitmap | ReserveUse::Replacement => target / 8,
            ReserveUse::Trim | ReserveUse::Shard => 0,
        };
        self.store.open_emergency_reserve(kept);
    }

    pub fn close_reserve(&mut self) {
        self.store.close_emergency_reserve();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_all_data_only_the_bitmap_after_a_discard_may_use_the_reserve() {
        let classify = |offset, length, follows_zeroing| {
            let header = WriteHeader { kind: WriteKind::Data, offset, length, ..WriteHeader::default() };
            ReserveUse::of_write(&header, follows_zeroing)
        };
        assert_eq!(classify(4 << 20, BLOCK, true), Some(ReserveUse::Bitmap));
        assert_eq!(classify((256 << 20) + BLOCK, BLOCK, true), Some(ReserveUse::Bitmap));
        assert_eq!(classify(4 << 20, BLOCK, false), None);
        assert_eq!(classify(4 << 20, 2 * BLOCK, true), None);
        assert_eq!(classify(3 << 20, BLOCK, true), None);
    }
}
