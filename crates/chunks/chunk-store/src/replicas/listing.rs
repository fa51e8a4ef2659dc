//! Lists the blocks that replicas hold, whether they are in the data area or in the overlay.

use super::{OverlayContent, Replica, ReplicaTable};
use crate::formats::unit::ZERO_CRC;
use crate::request::UnitRange;
use replica::state::TRASHED;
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
    fn next_stored_unit(&self, from: u32) -> Option<u32> {
        let stored = self.masks_from(from).next().map(|(unit, _)| unit);
        let journaled = self.overlay.range(from.saturating_mul(BLOCKS_PER_UNIT)..).next();
        stored.into_iter().chain(journaled.map(|(block, _)| block / BLOCKS_PER_UNIT)).min()
    }

    /// Returns the total length of [`Self::allocated`].
    pub fn allocated_bytes(&self) -> u64 {
        let mut blocks: u64 = self.masks_from(0).map(|(_, mask)| u64::from(mask.count_ones())).sum();
        for (block, entry) in &self.overlay {
            blocks += u64::from(!matches!(entry.content, OverlayContent::Zero));
            blocks -= u64::from(self.allocated_mask(block / BLOCKS_PER_UNIT) >> (block % BLOCKS_PER_UNIT) & 1);
        }
        blocks * u64::from(BLOCK)
    }

    /// Returns the ranges that hold data as (offset, length) in bytes.
    pub fn allocated(&self) -> Vec<(u32, u32)> {
        let mut ranges: Vec<(u32, u32)> = Vec::new();
        let mut units: Vec<u32> = self.masks_from(0).map(|(unit, _)| unit).collect();
        units.extend(self.overlay.keys().map(|block| block / BLOCKS_PER_UNIT));
        units.sort_unstable();
        units.dedup();
        for unit in units {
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
        match self.overlay.get(&block).map(|entry| &entry.content) {
            Some(OverlayContent::Data { crc, .. }) => Some(*crc),
            Some(OverlayContent::Zero | OverlayContent::Bad) => None,
            None => {
                let (unit, b) = (block / BLOCKS_PER_UNIT, block % BLOCKS_PER_UNIT);
                self.units.get(&unit).filter(|u| u.mask >> b & 1 == 1).map(|u| u.crcs[b as usize])
            }
        }
    }

    /// Returns (block, checksum) for every block that is neither cold nor all zeros, in ascending order.
    pub fn checksums(&self) -> Vec<(u32, u32)> {
        let mut blocks = Vec::new();
        for (unit, stored) in &self.units {
            let mask = self.unit_overlay(*unit).fold(stored.mask, |mask, (b, _)| mask & !(1 << b));
            let visible = (0..BLOCKS_PER_UNIT).filter(|b| mask >> b & 1 == 1);
            blocks.extend(visible.map(|b| (unit * BLOCKS_PER_UNIT + b, stored.crcs[b as usize])));
        }
        for (block, entry) in &self.overlay {
            if let OverlayContent::Data { crc, .. } = entry.content {
                blocks.push((*block, crc));
            }
        }
        blocks.retain(|(_, crc)| *crc != ZERO_CRC);
        blocks.sort_unstable();
        blocks
    }
}
