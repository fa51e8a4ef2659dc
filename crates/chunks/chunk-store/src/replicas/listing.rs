//! Lists the blocks that replicas hold, whether they are in the data area or in the overlay.

use super::{OverlayContent, Replica, ReplicaTable};
use crate::formats::record::{BLOCKS_MAX, Span};
use crate::formats::unit::ZERO_CRC;
use crate::request::UnitRange;
use replica::state::TRASHED;
use std::ops::Range;
use types::{BLOCK, BLOCKS_PER_UNIT, ChunkId};

impl ReplicaTable {
    /// Returns the first range of at most `max_units` stored units at or after `unit` of `chunk`, outside the trash.
    pub fn next_stored(&self, chunk: ChunkId, unit: u32, max_units: u32) -> Option<UnitRange> {
        self.replicas.range(chunk..).filter(|(_, replica)| replica.state.replica != TRASHED).find_map(
            |(id, replica)| {
                let first = replica.next_stored_unit(if *id == chunk { unit } else { 0 })?;
                let mut units = 1;
                while units < max_units && replica.next_stored_unit(first + units) == Some(first + units) {
                    units += 1;
                }
                let blocks = (first..first + units).map(|unit| replica.allocated_mask(unit).count_ones()).sum();
                Some(UnitRange { chunk: *id, unit: first, units, blocks })
            },
        )
    }
}

impl Replica {
    pub fn next_stored_unit(&self, from: u32) -> Option<u32> {
        let stored = self.masks_from(from).next().map(|(unit, _)| unit);
        let journaled = self.overlay.range(from.saturating_mul(BLOCKS_PER_UNIT)..).next();
        stored.into_iter().chain(journaled.map(|(block, _)| block / BLOCKS_PER_UNIT)).min()
    }

    /// Returns the stored units of an area that consists of whole units.
    fn masks_in(&self, area: &Range<u32>) -> impl Iterator<Item = (u32, u16)> {
        let end = area.end / BLOCKS_PER_UNIT;
        self.masks_from(area.start / BLOCKS_PER_UNIT).take_while(move |(unit, _)| *unit < end)
    }

    pub fn has_data(&self, block: u32) -> bool {
        match self.overlay.get(&block) {
            Some(entry) => !matches!(entry.content, OverlayContent::Zero),
            None => self.allocated_mask(block / BLOCKS_PER_UNIT) >> (block % BLOCKS_PER_UNIT) & 1 == 1,
        }
    }

    /// Returns the units of an area that are stored or have journal-resident blocks, in ascending order.
    fn used_units(&self, area: Range<u32>) -> Vec<u32> {
        let mut units: Vec<u32> = self.masks_in(&area).map(|(unit, _)| unit).collect();
        units.extend(self.overlay.range(area).map(|(block, _)| block / BLOCKS_PER_UNIT));
        units.sort_unstable();
        units.dedup();
        units
    }

    /// Returns the blocks of an area that hold data, in ascending order.
    pub fn data_blocks(&self, area: Range<u32>) -> Vec<u32> {
        let units = self.used_units(area).into_iter().map(|unit| unit * BLOCKS_PER_UNIT);
        units.flat_map(|first| first..first + BLOCKS_PER_UNIT).filter(|block| self.has_data(*block)).collect()
    }

    /// Returns the whole units that must be zeroed to empty an area.
    pub fn span_to_clear(&self, area: Range<u32>) -> Option<Span> {
        let units = self.used_units(area);
        let (first, last) = (units.first()?, units.last()?);
        Some(Span { first: first * BLOCKS_PER_UNIT, count: (last + 1 - first) * BLOCKS_PER_UNIT, data: false })
    }

    /// Returns the bytes of an area that hold data.
    pub fn bytes_in(&self, area: Range<u32>) -> u64 {
        let mut blocks: u64 = self.masks_in(&area).map(|(_, mask)| u64::from(mask.count_ones())).sum();
        for (block, entry) in self.overlay.range(area) {
            blocks += u64::from(!matches!(entry.content, OverlayContent::Zero));
            blocks -= u64::from(self.allocated_mask(block / BLOCKS_PER_UNIT) >> (block % BLOCKS_PER_UNIT) & 1);
        }
        blocks * u64::from(BLOCK)
    }

    /// Returns the ranges that hold data as (offset, length) in bytes.
    pub fn allocated(&self) -> Vec<(u32, u32)> {
        let mut ranges: Vec<(u32, u32)> = Vec::new();
        for unit in self.used_units(0..BLOCKS_MAX) {
            let mut mask = self.allocated_mask(unit);
            for (b, entry) in self.unit_overlay(unit) {
                if matches!(entry.content, OverlayContent::Zero) { mask &= !(1 << b) } else { mask |= 1 << b }
            }
            for b in (0..BLOCKS_PER_UNIT).filter(|b| mask >> b & 1 == 1) {
                let at = (unit * BLOCKS_PER_UNIT + b) * BLOCK;
                match ranges.last_mut() {
                    Some((offset, len)) if *offset + *len == at => *len += BLOCK,
                    _ => ranges.push((at, BLOCK)),
                }
            }
        }
        ranges
    }

    /// Returns the checksum of `block`, or `None` if it holds no data or is cold.
    pub fn stored_crc(&self, block: u32) -> Option<u32> {
        match self.overlay.get(&block) {
            Some(entry) => entry.crc(),
            None => {
                let (unit, b) = (block / BLOCKS_PER_UNIT, block % BLOCKS_PER_UNIT);
                self.units.get(&unit).filter(|u| u.mask >> b & 1 == 1).map(|u| u.crcs[b as usize])
            }
        }
    }

    /// Returns (block, checksum) for every current block that is neither cold nor all zeros, in ascending order.
    pub fn checksums(&self) -> Vec<(u32, u32)> {
        let mut blocks = Vec::new();
        for (unit, stored) in self.units.range(..BLOCKS_MAX / BLOCKS_PER_UNIT) {
            let mask = self.unit_overlay(*unit).fold(stored.mask, |mask, (b, _)| mask & !(1 << b));
            let visible = (0..BLOCKS_PER_UNIT).filter(|b| mask >> b & 1 == 1);
            blocks.extend(visible.map(|b| (unit * BLOCKS_PER_UNIT + b, stored.crcs[b as usize])));
        }
        blocks.extend(self.overlay.range(..BLOCKS_MAX).filter_map(|(block, entry)| Some((*block, entry.crc()?))));
        blocks.retain(|(_, crc)| *crc != ZERO_CRC);
        blocks.sort_unstable();
        blocks
    }
}
