//! Decides whether the merge of a unit overwrites it in place, scatters it, moves it or removes it.

use super::Merger;
use super::job::{Destination, UnitMerge};
use crate::formats::page::SMALL_UNITS;
use crate::formats::unit::{Unit, blocks_in};
use crate::reads::Source;
use crate::replicas::{OverlayContent, Replica};
use types::{BLOCKS_PER_UNIT, ChunkId};

impl Merger<'_> {
    /// Plans the merge of a unit that is in memory for the job `id`, and appends what it must read to `sources`. Returns `None`
    /// if the merge needs no I/O, or is postponed.
    pub(super) fn plan(&mut self, id: u64, chunk: ChunkId, unit: u32, sources: &mut Vec<Source>) -> Option<UnitMerge> {
        let old = self.replicas.get(chunk)?.unit(unit).cloned();
        let (destination, mut result) = self.choose_destination(chunk, unit, old)?;
        let mut replica = self.replicas.edit(chunk)?;
        // Only a block with a new location may come from a record that is not durable.
        let moved = match destination {
            Destination::InPlace => 0,
            Destination::Move { .. } => u16::MAX,
            Destination::Scatter { .. } => result.mask & !replica.allocated_mask(unit),
        };
        let may_take = |(b, record): &(u32, u64)| moved >> b & 1 == 1 || *record <= self.merges.durable;
        let taken: Vec<_> = replica.unit_overlay(unit).map(|(b, entry)| (b, entry.record)).filter(may_take).collect();
        let written = taken.iter().fold(moved, |mask, (b, _)| mask | 1 << b) & result.mask;

        let mut crcs = Vec::new();
        self.reader.locator().collect(&replica, unit, blocks_in(written), sources, &mut crcs);
        blocks_in(written).zip(crcs).for_each(|(b, crc)| result.crcs[b as usize] = crc);
        let merge = UnitMerge { chunk, unit, destination, result, written, taken };
        if written == 0 {
            merge.prune_overlay(&mut replica);
            return None;
        } else if merge.new_extent().is_some() {
            replica.begin_move(unit, id, merge.result.mask);
        }
        *self.merges.uncommitted.entry(merge.place()).or_default() |= written;
        Some(merge)
    }

    /// Allocates the destination, and returns it with the unit as it will be there, except for the new checksums.
    fn choose_destination(&mut self, chunk: ChunkId, unit: u32, old: Option<Unit>) -> Option<(Destination, Unit)> {
        let (mut replica, is_newest) = (self.replicas.edit(chunk)?, self.reader.disk.has_indirect_format());
        let (old_mask, is_lost) = old.as_ref().map_or((0, false), |old| (old.mask, old.is_lost()));
        let new_mask = merged_mask(&replica, unit, old_mask);
        let move_to = |loc, is_relocation| {
            let result = Unit::contiguous(loc, new_mask, [0; BLOCKS_PER_UNIT as usize]);
            (Destination::Move { extent: (loc, new_mask.count_ones()), is_relocation }, result)
        };
        if new_mask & !old_mask != 0 {
            let may_stay = is_newest && !self.merges.to_relocate.contains(&(chunk, unit));
            let Some(mut result) = old.filter(|old| may_stay && should_scatter(&replica, unit, old, new_mask)) else {
                let loc = self.take_reserved(chunk, unit, new_mask.count_ones())?;
                return Some(move_to(loc, false));
            };
            let (added, len) = (new_mask & !old_mask, (new_mask & !old_mask).count_ones());
            let loc = self.take_reserved(chunk, unit, len)?;
            blocks_in(added).zip(loc..).for_each(|(b, loc)| result.add_separately(b, loc));
            return Some((Destination::Scatter { extent: (loc, len) }, result));
        }

        // A partly zeroed unit moves to a shorter extent, if one is free, to release the space of the zeroed blocks. A
        // unit with corruption at its location also moves.
        let is_relocation = self.merges.to_relocate.remove(&(chunk, unit)) || is_lost;
        let should_move = (new_mask != old_mask || is_relocation) && new_mask != 0;
        if should_move && let Some(loc) = self.space.allocate(new_mask.count_ones()) {
            replica.release_reservation(unit, self.space);
            return Some(move_to(loc, is_relocation));
        } else if new_mask != 0 && !is_lost {
            replica.release_unused_reservation(unit, self.space);
            return Some((Destination::InPlace, old.expect("a unit that does not grow already exists")));
        } else if new_mask != 0 && self.may_postpone {
            return None;
        }
        // Only zeros remain, so remove the unit in memory. The checkpoint commits only after the records are
        // durable. A lost unit that cannot move must not hold up a full journal, so its new blocks are lost too.
        replica.clear_unit_overlay(unit);
        replica.forget_unit_write(unit);
        replica.release_unused_reservation(unit, self.space);
        self.space.unmap_unit(&replica.remove_unit(unit)?, self.reader.cache);
        if new_mask != 0 {
            replica.set_unit(unit, Unit::lost(new_mask));
        }
        self.pages.on_unit_changed(&replica, unit, self.reader.disk);
        None
    }

    /// Turns the reservation of a unit into `len` blocks for its merge.
    fn take_reserved(&mut self, chunk: ChunkId, unit: u32, len: u32) -> Option<u64> {
        let mut replica = self.replicas.edit(chunk)?;
        // A reservation can be missing only after recovery on a fragmented disk. The unit may then have to stay in the journal.
        let Some((loc, reserved)) = replica.take_reservation(unit) else { return self.space.allocate(len) };
        assert!(len <= reserved, "the reservation covers all overlay blocks of the unit");
        if self.reader.disk.has_indirect_format() {
            return Some(self.merges.packing.exchange((loc, reserved), len, self.space, self.reader.cache));
        } else if len < reserved {
            self.space.release(loc + u64::from(len), reserved - len);
        }
        Some(loc)
    }
}

/// Returns the blocks that hold data once the overlay of `unit` is applied to the blocks in `mask`.
fn merged_mask(replica: &Replica, unit: u32, mask: u16) -> u16 {
    replica.unit_overlay(unit).fold(mask, |mask, (b, entry)| match entry.content {
        OverlayContent::Data { .. } | OverlayContent::Changed { .. } => mask | 1 << b,
        OverlayContent::Zero | OverlayContent::Bad => mask & !(1 << b),
    })
}

/// Returns true if a growing unit should keep its blocks where they are. It moves instead if that writes less than half as much
/// again, if it frees blocks, or if it belongs to a small file.
fn should_scatter(replica: &Replica, unit: u32, old: &Unit, new_mask: u16) -> bool {
    let changed = replica.unit_overlay(unit).count() as u32;
    unit >= SMALL_UNITS
        && old.mask & !new_mask == 0
        && 2 * new_mask.count_ones().saturating_sub(changed) >= changed
        && old.can_add_separately(new_mask & !old.mask)
}
