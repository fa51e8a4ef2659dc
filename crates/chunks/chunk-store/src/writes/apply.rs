//! Applies a record in memory, when it is accepted and when it is replayed.

use crate::cache::Cache;
use crate::disk::Disk;
use crate::formats::indirect::Indirect;
use crate::formats::leaf::FREE_PART;
use crate::formats::record::Ext;
use crate::formats::unit::Unit;
use crate::leaves::Leaves;
use crate::pages::Pages;
use crate::replicas::{OverlayContent, OverlayEntry, ReplicaMut, ReplicaTable};
use crate::space::FreeSpace;
use bytes::Bytes;
use types::{BLOCK, BLOCKS_PER_UNIT, ChunkId};
use wire::{WriteHeader, WriteKind};

pub(crate) struct Applier<'a> {
    pub replicas: &'a mut ReplicaTable,
    pub pages: &'a mut Pages,
    pub space: &'a mut FreeSpace,
    pub cache: &'a mut Cache,
    pub leaves: &'a Leaves,
    pub disk: &'a Disk,
}

impl Applier<'_> {
    /// Applies a record whose redirected units are allocated. `payload` is empty if the inline blocks are not in memory. The
    /// blocks of records up to `journaled` may leave memory to make space for them.
    pub fn apply(
        &mut self,
        record: u64,
        header: &WriteHeader,
        ext: &Ext,
        crcs: &[u32],
        payload: &[Bytes],
        journaled: u64,
    ) {
        if let Some(server) = &ext.server {
            self.replicas.set_server(server.clone());
        } else if ext.remove {
            self.remove_replica(header.chunk);
        } else {
            match &ext.state {
                Some(state) => self.replicas.set_state(state.clone()),
                None if header.kind == WriteKind::State => self.replicas.mark_state_changed(header.chunk),
                None => self.replicas.apply_write(header),
            }
            if ext.indirect.adds_versions() {
                self.apply_versions(header.chunk, &ext.indirect);
            }
            self.apply_blocks(header.chunk, record, ext, crcs, payload);
            self.replicas.trim_overlay(journaled);
        }
    }

    fn remove_replica(&mut self, chunk: ChunkId) {
        let Some(replica) = self.replicas.remove(chunk) else { return };
        self.replicas.mark_parts_changed(self.leaves.keys(chunk, 0..=FREE_PART - 1));
        self.pages.on_replica_removed(chunk);
        replica.units(..).for_each(|(_, unit)| self.space.unmap_unit(unit, self.cache));
        for page in replica.pages() {
            if page.is_cold() {
                self.pages.free_cold_units(chunk, page, page.cold_units(), self.space);
            }
            page.blocks.into_iter().for_each(|block| self.space.unmap_extent(block, 1, self.cache));
        }
        replica.reservations().for_each(|(loc, len)| self.space.release(loc, len));
    }

    /// Enters the handovers, and the copies whose locations are allocated, into the unit table.
    fn apply_versions(&mut self, chunk: ChunkId, indirect: &Indirect) {
        let Some(mut replica) = self.replicas.edit(chunk) else { return };
        for handover in &indirect.handovers {
            // The extent stays mapped.
            if replica.remove_unit(handover.from).is_none() {
                replica.remove_cold_unit(handover.from);
            }
            self.pages.on_unit_changed(&replica, handover.from, self.disk);
            clear_unit(&mut replica, handover.to, self.pages, self.space, self.cache);
            replica.set_unit(handover.to, Unit::contiguous(handover.loc, u16::MAX, handover.crcs));
            self.pages.on_unit_changed(&replica, handover.to, self.disk);
        }
        for copies in indirect.copies.chunk_by(|a, b| a.block / BLOCKS_PER_UNIT == b.block / BLOCKS_PER_UNIT) {
            let (first, unit) = (copies[0], copies[0].block / BLOCKS_PER_UNIT);
            if first.block.is_multiple_of(BLOCKS_PER_UNIT) {
                clear_unit(&mut replica, unit, self.pages, self.space, self.cache);
            }
            let empty = Unit::contiguous(first.loc, 0, [0; BLOCKS_PER_UNIT as usize]);
            let mut entry = replica.unit(unit).cloned().unwrap_or(empty);
            for copy in copies {
                entry.mask |= 1 << (copy.block % BLOCKS_PER_UNIT);
                entry.crcs[(copy.block % BLOCKS_PER_UNIT) as usize] = copy.crc;
            }
            replica.set_unit(unit, entry);
            self.space.map_extent(first.loc, copies.len() as u32);
            self.pages.on_unit_changed(&replica, unit, self.disk);
        }
    }

    fn apply_blocks(&mut self, chunk: ChunkId, record: u64, ext: &Ext, crcs: &[u32], payload: &[Bytes]) {
        let Some(mut replica) = self.replicas.edit(chunk) else { return };
        let (mut next_crc, mut nth) = (0, 0);
        for span in &ext.spans {
            for unit in span.units() {
                if span.covers(unit) && !span.data {
                    if clear_unit(&mut replica, unit, self.pages, self.space, self.cache) {
                        self.pages.on_unit_changed(&replica, unit, self.disk);
                    }
                } else if span.covers(unit)
                    && let Some(loc) = ext.redirect(unit)
                {
                    let crcs = *crcs[next_crc..].first_chunk().expect("a record has a checksum for each data block");
                    next_crc += BLOCKS_PER_UNIT as usize;
                    clear_unit(&mut replica, unit, self.pages, self.space, self.cache);
                    replica.set_unit(unit, Unit::contiguous(loc, u16::MAX, crcs));
                    self.space.map_extent(loc, BLOCKS_PER_UNIT);
                    self.pages.on_unit_changed(&replica, unit, self.disk);
                } else {
                    let (first, end) = span.within(unit);
                    for block in first..end {
                        if let Some(delta) = ext.indirect.delta(block) {
                            replica.put_delta(block, record, crcs[next_crc], delta.content.clone());
                            next_crc += 1;
                        } else if span.data {
                            let content =
                                OverlayContent::Data { crc: crcs[next_crc], nth, mem: nth_block(payload, nth) };
                            (next_crc, nth) = (next_crc + 1, nth + 1);
                            replica.put_overlay(block, OverlayEntry { record, content });
                        } else {
                            zero_block(&mut replica, block, record);
                        }
                    }
                }
            }
        }
        // Release reservations last, because a later span of this record may need one that an earlier span left unused.
        for unit in ext.spans.iter().filter(|span| !span.data).flat_map(|span| span.units()) {
            replica.release_unused_reservation(unit, self.space);
        }
    }
}

/// Clears a unit: quarantines its extent, drops its overlay entries and frees its reservation. Returns true if the unit table
/// had the unit.
fn clear_unit(
    replica: &mut ReplicaMut,
    unit: u32,
    pages: &mut Pages,
    space: &mut FreeSpace,
    cache: &mut Cache,
) -> bool {
    replica.clear_unit_overlay(unit);
    replica.forget_unit_write(unit);
    replica.end_move(unit);
    replica.release_reservation(unit, space);
    if let Some(old) = replica.remove_unit(unit) {
        space.unmap_unit(&old, cache);
        return true;
    }
    let Some(page) = replica.cold_page(unit).filter(|page| page.cold.get(unit) != 0) else { return false };
    pages.free_cold_units(replica.chunk(), page, [(unit, page.cold.get(unit))], space);
    replica.remove_cold_unit(unit);
    true
}

/// Zeroes one block. That needs an overlay entry only if the data area has the block, or is about to.
fn zero_block(replica: &mut ReplicaMut, block: u32, record: u64) {
    let unit = block / BLOCKS_PER_UNIT;
    if (replica.base_mask(unit) | replica.allocated_mask(unit)) >> (block % BLOCKS_PER_UNIT) & 1 == 1 {
        replica.put_overlay(block, OverlayEntry { record, content: OverlayContent::Zero });
    } else {
        replica.remove_overlay(block);
    }
}

/// Returns block `nth` of a payload that may be split over several buffers.
fn nth_block(payload: &[Bytes], nth: u32) -> Option<Bytes> {
    let mut at = nth as usize * BLOCK as usize;
    for piece in payload {
        if at < piece.len() {
            return Some(piece.slice(at..at + BLOCK as usize));
        }
        at -= piece.len();
    }
    None
}
