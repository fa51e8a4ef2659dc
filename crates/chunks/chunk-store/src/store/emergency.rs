//! The emergency reserve: space for the operations that need some before they can free more. Other writes fail instead of using
//! it, and freed space refills it before any of them.

use super::ChunkStore;
use crate::request::Effects;
use crate::space::ReservedSpace;
use crate::writes::{Change, Rejection};
use types::{BLOCK, BLOCKS_PER_UNIT};

/// What a block of the reserve may add to the leaves. Most of it goes to shards, whose map is in pages.
const MAP_BYTES_PER_BLOCK: u64 = 8;

#[derive(Default)]
pub(super) struct EmergencyReserve {
    space: ReservedSpace,
    /// While this is set, changes may use the reserve down to this many blocks.
    floor: Option<u64>,
}

impl EmergencyReserve {
    pub fn blocks(&self) -> u64 {
        self.space.blocks()
    }

    pub fn map_bytes(&self) -> u64 {
        self.blocks() * MAP_BYTES_PER_BLOCK
    }

    pub fn is_open(&self) -> bool {
        self.floor.is_some()
    }
}

impl ChunkStore {
    /// Sets the size of the emergency reserve until the store is closed.
    pub fn set_emergency_reserve(&mut self, bytes: u64, fx: &mut Effects) {
        self.emergency.space.set_target(bytes.div_ceil(BLOCK.into()), &mut self.space);
        self.reserve_map();
        self.pump(fx);
    }

    /// Returns how many of those bytes the store holds.
    pub fn emergency_reserve_bytes(&self) -> u64 {
        self.emergency.blocks() * u64::from(BLOCK)
    }

    /// Lets the following requests use the emergency reserve if they find no other space, except for its last `kept_bytes`.
    pub fn open_emergency_reserve(&mut self, kept_bytes: u64) {
        self.emergency.floor = Some(kept_bytes / u64::from(BLOCK));
    }

    pub fn close_emergency_reserve(&mut self) {
        self.emergency.floor = None;
    }

    pub(super) fn fill_emergency_reserve(&mut self) {
        if self.emergency.space.is_complete() {
            return;
        }
        // A store that can still grow leaves some blocks to writes, which would otherwise wait for several segments.
        let can_grow = self.limits().can_add_segment() && self.growth.error().is_none();
        let left = if can_grow { u64::from(self.disk.geo().data_blocks()) / 4 } else { 0 };
        while self.space.available() > left
            && self.limits().has_map_for_write(u64::from(BLOCKS_PER_UNIT) * MAP_BYTES_PER_BLOCK)
            && self.emergency.space.add_unit(&mut self.space)
        {
            self.reserve_map();
        }
    }

    /// Admits a change with as little of the open reserve as it needs. It does not wait for the space that is about to be
    /// freed, because each discard would then take a checkpoint.
    pub(super) fn admit_with_emergency_reserve(&mut self, change: &mut Change) -> Result<(), Rejection> {
        loop {
            let result = self.admission().admit(change);
            let Err(Rejection::NoSpace { need, .. }) = result else { return result };
            // With a need of 0 the leaves are too few, and each block frees its share of them.
            let blocks = if need == 0 { BLOCKS_PER_UNIT } else { need as u32 };
            let is_allowed = self.emergency.floor.is_some_and(|floor| self.emergency.blocks() > floor);
            if !is_allowed || self.space.is_withheld() || !self.emergency.space.release_extent(blocks, &mut self.space)
            {
                return result;
            }
            self.reserve_map();
        }
    }
}
