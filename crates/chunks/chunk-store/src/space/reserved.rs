//! Blocks that are set aside, either for writes with [`wire::flags::RESERVED`] or as the emergency reserve. They are allocated
//! but unmapped, so nothing about them is stored.

use super::FreeSpace;
use super::alloc::Alloc;
use types::BLOCKS_PER_UNIT;

/// What a reserved block may add to the leaves. The smallest file is charged four blocks.
pub(crate) const MAP_BYTES_PER_BLOCK: u64 = 64;

#[derive(Default)]
pub(crate) struct ReservedSpace {
    /// The number of units to hold.
    target: usize,
    /// The locations of whole units, which fit any write however fragmented the store is.
    units: Vec<u64>,
    /// What is left of the units that writes have used.
    remainders: Alloc,
    /// Blocks have been used, and not yet replaced.
    is_depleted: bool,
}

impl ReservedSpace {
    pub fn blocks(&self) -> u64 {
        self.units.len() as u64 * u64::from(BLOCKS_PER_UNIT) + self.remainders.free_blocks()
    }

    pub fn is_complete(&self) -> bool {
        self.units.len() >= self.target
    }

    pub fn is_depleted(&self) -> bool {
        self.is_depleted
    }

    /// Returns the number of blocks that writes can rely on. Remainders may be too short for that.
    pub fn usable_blocks(&self) -> u64 {
        self.units.len() as u64 * u64::from(BLOCKS_PER_UNIT)
    }

    pub fn set_target(&mut self, blocks: u64, space: &mut FreeSpace) {
        self.target = blocks.div_ceil(BLOCKS_PER_UNIT.into()) as usize;
        self.units.drain(self.target.min(self.units.len())..).for_each(|loc| space.release(loc, BLOCKS_PER_UNIT));
        self.release_remainders_if_complete(space);
    }

    /// Takes one more unit. Returns false if none is needed or free.
    pub fn add_unit(&mut self, space: &mut FreeSpace) -> bool {
        let Some(loc) = (if self.is_complete() { None } else { space.allocate(BLOCKS_PER_UNIT) }) else { return false };
        self.units.push(loc);
        self.release_remainders_if_complete(space);
        true
    }

    fn release_remainders_if_complete(&mut self, space: &mut FreeSpace) {
        if self.is_complete() {
            self.is_depleted = false;
            std::iter::from_fn(|| self.remainders.allocate(1)).for_each(|loc| space.release(loc, 1));
        }
    }

    /// Frees an extent of `len` blocks, at most a unit, for the write that is being admitted. Returns false if none is left.
    pub fn release_extent(&mut self, len: u32, space: &mut FreeSpace) -> bool {
        let found = self.remainders.allocate(len).or_else(|| {
            self.remainders.release(self.units.pop()?, BLOCKS_PER_UNIT);
            self.remainders.allocate(len)
        });
        self.is_depleted |= found.is_some();
        found.inspect(|loc| space.release(*loc, len)).is_some()
    }
}
