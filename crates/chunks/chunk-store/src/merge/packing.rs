//! Gives consecutive merges adjacent extents, so that they share their writes.
//!
//! The extents come out of the merges' reservations. What they leave of those is quarantined instead of freed, because after a
//! crash before the commit, recovery needs the whole reservations again.

use crate::cache::Cache;
use crate::space::FreeSpace;
use types::BLOCKS_PER_UNIT;

/// The blocks right after the last extent, which are allocated but unused.
#[derive(Default)]
pub(super) struct Packing {
    loc: u64,
    len: u32,
}

impl Packing {
    /// Exchanges a reservation, given as (location, blocks), for an extent of `len` blocks. It must have at least as many.
    pub fn exchange(&mut self, (loc, reserved): (u64, u32), len: u32, space: &mut FreeSpace, cache: &mut Cache) -> u64 {
        let end = self.loc + u64::from(self.len);
        let gap = loc.checked_sub(end).filter(|gap| *gap <= space.available().min(BLOCKS_PER_UNIT.into()));
        match gap.map(|gap| gap as u32).filter(|gap| *gap == 0 || space.allocate_at(end, *gap)) {
            Some(gap) => self.len += gap + reserved,
            None if self.len >= len => space.quarantine(loc, reserved, cache),
            None => std::mem::replace(self, Packing { loc, len: reserved }).finish(space, cache),
        }
        (self.loc, self.len) = (self.loc + u64::from(len), self.len - len);
        self.loc - u64::from(len)
    }

    pub fn finish(self, space: &mut FreeSpace, cache: &mut Cache) {
        if self.len > 0 {
            space.quarantine(self.loc, self.len, cache);
        }
    }
}
