//! An entry of a unit table.

use types::BLOCKS_PER_UNIT;

/// The CRC32C of a block of zeros.
pub(crate) const ZERO_CRC: u32 = 0x98f9_4189;
/// The most bytes of an encoded entry. With that, a page holds all units of its part.
pub(super) const ENCODED_MAX: u32 = 84;
/// The bytes of a scattered unit's entry without its checksums and the locations of its separate blocks.
const SCATTERED_FIXED: u32 = 10;
/// The bytes of each location in such an entry.
pub(super) const SHORT_LOCATION: usize = 5;
const SEPARATE_MAX: usize = 7;

/// The location of a unit in the data area. The blocks in `mask` are stored one after the other from `loc` on.
///
/// From format 4, an incomplete unit can be *scattered*: blocks that were added later have *separate* locations, so that the
/// others did not have to move.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Unit {
    pub loc: u64,
    pub mask: u16,
    /// The part of `mask` that is not stored at `loc`, and the locations of those blocks in their order.
    separate: u16,
    locations: Option<Box<[u64; SEPARATE_MAX]>>,
    pub crcs: [u32; BLOCKS_PER_UNIT as usize],
}

/// Returns the numbers of the bits that are set, in ascending order.
pub(crate) fn blocks_in(mask: u16) -> impl Iterator<Item = u32> + Clone {
    (0..BLOCKS_PER_UNIT).filter(move |b| mask >> b & 1 == 1)
}

fn rank(mask: u16, b: u32) -> u32 {
    (mask & ((1 << b) - 1)).count_ones()
}

impl Unit {
    pub fn contiguous(loc: u64, mask: u16, crcs: [u32; BLOCKS_PER_UNIT as usize]) -> Unit {
        Unit { loc, mask, separate: 0, locations: None, crcs }
    }
    /// Stands for a unit whose page cannot be read. It reads as zeros that fail their checksums, like any corrupt data.
    pub fn lost(mask: u16) -> Unit {
        Unit::contiguous(0, mask, [!ZERO_CRC; BLOCKS_PER_UNIT as usize])
    }
    pub fn is_lost(&self) -> bool {
        self.loc == 0
    }
    pub fn separate_mask(&self) -> u16 {
        self.separate
    }
    /// Returns the location of block `b` of the unit, if it is allocated.
    pub fn at(&self, b: u32) -> Option<u64> {
        match &self.locations {
            Some(locations) if self.separate >> b & 1 == 1 => Some(locations[rank(self.separate, b) as usize]),
            _ => (self.mask >> b & 1 == 1).then(|| self.loc + u64::from(rank(self.mask & !self.separate, b))),
        }
    }
    /// Returns the space that the unit occupies, as (location, blocks). A lost unit has none.
    pub fn extents(&self) -> impl Iterator<Item = (u64, u32)> {
        let first = (!self.is_lost()).then_some((self.loc, (self.mask & !self.separate).count_ones()));
        let separate = self.locations.iter().flat_map(|all| &all[..self.separate.count_ones() as usize]);
        first.into_iter().chain(separate.map(|loc| (*loc, 1)))
    }

    /// Returns true if the blocks in `added`, which the unit lacks, may get separate locations. A complete unit is always
    /// contiguous, so that a volume that has filled up is read with few requests.
    pub fn can_add_separately(&self, added: u16) -> bool {
        let (blocks, separate) = ((self.mask | added).count_ones(), (self.separate | added).count_ones());
        let encoded = SCATTERED_FIXED + 4 * blocks + SHORT_LOCATION as u32 * separate;
        !self.is_lost() && blocks < BLOCKS_PER_UNIT && separate as usize <= SEPARATE_MAX && encoded <= ENCODED_MAX
    }
    /// Adds a block that [`Self::can_add_separately`] has allowed.
    pub fn add_separately(&mut self, b: u32, loc: u64) {
        let (locations, at) = (self.locations.get_or_insert_default(), rank(self.separate, b) as usize);
        locations[at..].rotate_right(1);
        locations[at] = loc;
        self.separate |= 1 << b;
        self.mask |= 1 << b;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_zero_checksum_is_that_of_a_block_of_zeros() {
        assert_eq!(ZERO_CRC, checksum::crc32c(&[0; types::BLOCK as usize]));
    }

    #[test]
    fn separate_blocks_leave_the_others_in_place() {
        let mut unit = Unit::contiguous(100, 0b10_0010, [0; 16]);
        unit.add_separately(9, 300);
        unit.add_separately(2, 200);
        assert_eq!([1, 2, 3, 5, 9].map(|b| unit.at(b)), [Some(100), Some(200), None, Some(101), Some(300)]);
        assert_eq!(Vec::from_iter(unit.extents()), [(100, 2), (200, 1), (300, 1)]);
        assert!(unit.can_add_separately(0x7c00) && !unit.can_add_separately(0xfc00));
        assert!(!Unit::contiguous(100, 0x7fff, [0; 16]).can_add_separately(0x8000));
    }
}
