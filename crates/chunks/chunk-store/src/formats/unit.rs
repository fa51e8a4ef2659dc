//! An entry of a unit table.

use types::BLOCKS_PER_UNIT;

/// The CRC32C of a block of zeros.
pub(crate) const ZERO_CRC: u32 = 0x98f9_4189;

/// The location of a unit in the data area. If bit b of `mask` is set, block b is stored at `loc` plus the number of
/// lower set bits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Unit {
    pub loc: u64,
    pub mask: u16,
    pub crcs: [u32; BLOCKS_PER_UNIT as usize],
}

impl Unit {
    /// Stands for a unit whose page cannot be read. It reads as zeros that fail their checksums, like any corrupt data.
    pub fn lost(mask: u16) -> Unit {
        Unit { loc: 0, mask, crcs: [!ZERO_CRC; BLOCKS_PER_UNIT as usize] }
    }
    pub fn is_lost(&self) -> bool {
        self.loc == 0
    }
    pub fn len(&self) -> u32 {
        self.mask.count_ones()
    }
    /// Returns the location of block `b` of the unit, if it is allocated.
    pub fn at(&self, b: u32) -> Option<u64> {
        (self.mask >> b & 1 == 1).then(|| self.loc + u64::from((self.mask & ((1 << b) - 1)).count_ones()))
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_zero_checksum_is_that_of_a_block_of_zeros() {
        assert_eq!(super::ZERO_CRC, checksum::crc32c(&[0; types::BLOCK as usize]));
    }
}
