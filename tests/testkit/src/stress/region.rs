//! The expected content of the part of a volume that one connection uses.

use anyhow::{Result, ensure};
use std::ops::Range;

pub const SECTOR: u64 = 512;
/// The number of the write that stands for zeros.
pub const ZEROS: u32 = 0;

#[derive(Clone)]
pub struct Region {
    first: u64,
    /// The number of the last write to each sector.
    writes: Vec<u32>,
    last_write: u32,
}

fn word(sector: u64, write: u32) -> [u8; 8] {
    if write == ZEROS { [0; 8] } else { (sector << 32 | u64::from(write)).to_le_bytes() }
}

/// Returns the data of a write. Each sector names itself and the write.
pub fn content(sectors: Range<u64>, write: u32) -> Vec<u8> {
    let mut data = Vec::with_capacity(((sectors.end - sectors.start) * SECTOR) as usize);
    for sector in sectors {
        data.extend_from_slice([word(sector, write); SECTOR as usize / 8].as_flattened());
    }
    data
}

impl Region {
    pub fn new(sectors: Range<u64>) -> Region {
        Region { first: sectors.start, writes: vec![ZEROS; (sectors.end - sectors.start) as usize], last_write: ZEROS }
    }

    pub fn sectors(&self) -> Range<u64> {
        self.first..self.first + self.writes.len() as u64
    }

    fn index(&self, sectors: &Range<u64>) -> Range<usize> {
        (sectors.start - self.first) as usize..(sectors.end - self.first) as usize
    }

    /// Records a write, and returns its number.
    pub fn write(&mut self, sectors: &Range<u64>) -> u32 {
        self.last_write += 1;
        let index = self.index(sectors);
        self.writes[index].fill(self.last_write);
        self.last_write
    }

    pub fn zero(&mut self, sectors: &Range<u64>) {
        let index = self.index(sectors);
        self.writes[index].fill(ZEROS);
    }

    pub fn verify(&self, sectors: &Range<u64>, data: &[u8]) -> Result<()> {
        let expected = sectors.clone().zip(&self.writes[self.index(sectors)]);
        for ((sector, write), found) in expected.zip(data.chunks(SECTOR as usize)) {
            let first = found.first_chunk().map_or(0, |word| u64::from_le_bytes(*word));
            ensure!(
                found == [word(sector, *write); SECTOR as usize / 8].as_flattened(),
                "sector {sector} should have write {write}, but starts with write {} to sector {}",
                first as u32,
                first >> 32
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stale_misplaced_and_corrupt_sectors_are_found() {
        let mut region = Region::new(10..20);
        let (old, new) = (region.write(&(10..14)), region.write(&(10..14)));
        let mut data = content(10..14, new);
        assert!(region.verify(&(10..14), &data).is_ok());
        assert!(region.verify(&(10..14), &content(10..14, old)).is_err());
        assert!(region.verify(&(10..13), &content(11..14, new)).is_err());
        assert!(region.verify(&(14..15), &content(14..15, new)).is_err());
        data[2047] ^= 1;
        assert!(region.verify(&(10..14), &data).is_err());
    }
}
