//! Space that only writes with [`wire::flags::RESERVED`] may use, and only once the store has no other.

use super::ChunkStore;
use crate::request::Effects;
use crate::space::MAP_BYTES_PER_BLOCK;
use crate::writes::{Change, Rejection};
use types::{BLOCK, BLOCKS_PER_UNIT};

impl ChunkStore {
    /// Sets how many bytes are reserved until the store is closed. It takes them as they become free, before any write.
    pub fn reserve_space(&mut self, bytes: u64, fx: &mut Effects) {
        self.reserved.set_target(bytes.div_ceil(BLOCK.into()), &mut self.space);
        self.reserve_map();
        self.pump(fx);
    }

    /// Returns how many of those bytes the store holds.
    pub fn reserved_bytes(&self) -> u64 {
        if self.space.is_disk_exhausted() { 0 } else { self.reserved.usable_blocks() * u64::from(BLOCK) }
    }

    /// Returns true if writes have used reserved space that the store could not replace yet.
    pub fn is_reservation_depleted(&self) -> bool {
        self.reserved.is_depleted()
    }

    pub(super) fn reserve_map(&mut self) {
        self.leaves.set_reserved_bytes(self.reserved.blocks() * MAP_BYTES_PER_BLOCK + self.emergency.map_bytes());
    }

    pub(super) fn fill_reservation(&mut self) {
        while !self.reserved.is_complete()
            && self.limits().has_map_to_reserve(u64::from(BLOCKS_PER_UNIT) * MAP_BYTES_PER_BLOCK)
            && self.reserved.add_unit(&mut self.space)
        {
            self.reserve_map();
        }
    }

    /// Admits a change with as little reserved space as it needs.
    pub(super) fn admit_with_reservation(&mut self, change: &mut Change) -> Result<(), Rejection> {
        loop {
            let result = self.admission().admit(change);
            // With a need of 0 the leaves are too few, and each block frees its share of them.
            let Err(Rejection::NoSpace { need, coming: 0 }) = result else { return result };
            if self.space.is_withheld() || !self.reserved.release_extent(need.max(1) as u32, &mut self.space) {
                return result;
            }
            self.reserve_map();
        }
    }
}
