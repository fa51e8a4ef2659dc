//! Publishes the locations of blocks to the clients that read the store's files themselves.

use super::ChunkStore;
use crate::disk::Disk;
use crate::formats::leaf::{part_of, units_of};
use crate::formats::unit::blocks_in;
use crate::replicas::Replica;
use host::direct::SharedWords;
use host::disk::FileId;
use read_map::{Block, Priority, Publisher, UnitInfo};
use std::ops::Range;
use types::{BLOCK, BLOCKS_PER_UNIT, CHUNK_LOG2_MAX, ChunkId, UNIT};

/// The units beyond these belong to the version area, whose content can be missing from its location.
const CONTENT_UNITS: u32 = (1 << CHUNK_LOG2_MAX) / UNIT;

impl ChunkStore {
    /// Starts to keep a read map in `memory`, unless the store has one.
    pub fn enable_read_map(&mut self, memory: SharedWords) {
        if self.replicas.read_map().is_none() {
            self.replicas.set_read_map(Publisher::new(memory));
        }
    }

    /// See [`Publisher::set_queue_depth`].
    pub fn set_direct_queue_depth(&self, depth: Option<u32>) {
        self.replicas.read_map().inspect(|map| map.set_queue_depth(depth));
    }

    /// Returns the number of the store's own disk operations that have not completed.
    pub fn operations_in_flight(&self) -> usize {
        self.disk.operations_in_flight()
    }

    /// Publishes blocks that a client has not found in the read map, and those around them while the map has space.
    pub fn publish(&mut self, chunk: ChunkId, blocks: Range<u32>) {
        let Some((replica, map)) = self.replicas.publish(chunk) else { return };
        let mut add = |unit, priority| {
            describe(replica, unit, &self.disk).is_some_and(|info| map.publish_unit(chunk, unit, &info, priority))
        };
        let units = blocks.start / BLOCKS_PER_UNIT..blocks.end.div_ceil(BLOCKS_PER_UNIT).min(CONTENT_UNITS);
        if units.clone().filter(|unit| add(*unit, Priority::Requested)).count() > 0 {
            // The units of one page are in memory together.
            let pages = units_of(part_of(units.start)).start..units_of(part_of(units.end - 1)).end.min(CONTENT_UNITS);
            (units.end..pages.end).all(|unit| add(unit, Priority::Nearby));
            (pages.start..units.start).rev().all(|unit| add(unit, Priority::Nearby));
        }
    }

    /// Like [`Self::publish`], for the reader of a snapshot. It has an effect only if the index of versions is in memory, and
    /// shows that the replica has not changed since that snapshot.
    pub fn publish_snapshot(&mut self, chunk: ChunkId, snapshot: u32, blocks: Range<u32>) {
        if self.versions.get(chunk).is_some_and(|index| index.is_unchanged_since(snapshot)) {
            self.publish(chunk, blocks);
            self.replicas.read_map().inspect(|map| map.publish_unchanged_since(chunk, snapshot));
        }
    }
}

/// Returns the blocks of a unit whose newest content is in the data area, or `None` if the unit is cold, lost or being written.
fn describe(replica: &Replica, unit: u32, disk: &Disk) -> Option<UnitInfo> {
    let mut info = UnitInfo { file: FileId(0), blocks: [Block::Zeros; _] };
    match replica.unit(unit) {
        None if replica.cold_mask(unit) != 0 => return None,
        None => {}
        Some(stored) if stored.is_lost() || replica.data_in_flight(unit).is_some() => return None,
        Some(stored) => {
            info.file = disk.block_at(stored.loc).0;
            for block in blocks_in(stored.mask) {
                let ((file, offset), crc) = (disk.block_at(stored.at(block)?), stored.crcs[block as usize]);
                let at = u32::try_from(offset / u64::from(BLOCK)).ok().filter(|_| file == info.file);
                info.blocks[block as usize] = at.map_or(Block::Unknown, |at| Block::Stored { at, crc });
            }
        }
    }
    replica.unit_overlay(unit).for_each(|(block, _)| info.blocks[block as usize] = Block::Unknown);
    Some(info)
}
