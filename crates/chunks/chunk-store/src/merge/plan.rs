//! Decides whether the merge of a unit overwrites it in place, moves it or removes it.

use super::{Job, Merger};
use crate::formats::unit::Unit;
use crate::reads::Source;
use crate::replicas::{OverlayContent, Replica, ReplicaMut};
use crate::space::FreeSpace;
use types::{BLOCKS_PER_UNIT, ChunkId};

impl Merger<'_> {
    /// Creates the job for a unit that is in memory, and returns its number and what it must read. Returns `None` if the merge
    /// needs no I/O, or is postponed.
    pub(super) fn plan(&mut self, chunk: ChunkId, unit: u32) -> Option<(u64, Vec<Source>)> {
        let mut replica = self.replicas.edit(chunk)?;
        let old = replica.unit(unit).copied();
        let (old_mask, is_lost) = old.map_or((0, false), |old| (old.mask, old.is_lost()));
        let new_mask = merged_mask(&replica, unit, old_mask);
        let grows = new_mask & !old_mask != 0;
        // A partly zeroed unit moves to a shorter extent, if one is free, to release the space of the zeroed blocks. A
        // unit with corruption at its location also moves.
        let is_relocation = !grows && (self.merges.to_relocate.remove(&(chunk, unit)) || is_lost);
        let should_move = !grows && (new_mask != old_mask || is_relocation) && new_mask != 0;
        let allocated = if should_move { self.space.allocate(new_mask.count_ones()) } else { None };
        let is_move = grows || allocated.is_some();
        if new_mask != 0 && is_lost && !is_move && self.may_postpone {
            return None;
        }
        if new_mask == 0 || (is_lost && !is_move) {
            // Only zeros remain, so remove the unit in memory. The checkpoint commits only after the records are
            // durable. A lost unit that cannot move must not hold up a full journal, so its new blocks are lost too.
            replica.clear_unit_overlay(unit);
            replica.forget_unit_write(unit);
            replica.release_unused_reservation(unit, self.space);
            let old = replica.remove_unit(unit)?;
            self.space.unmap_unit(&old, self.reader.cache);
            if new_mask != 0 {
                replica.set_unit(unit, Unit { mask: new_mask, ..old });
            }
            self.pages.on_unit_changed(&replica, unit, self.reader.disk);
            return None;
        }

        let may_take = |(_, record): &(u32, u64)| is_move || *record <= self.merges.durable;
        let taken: Vec<_> = replica.unit_overlay(unit).map(|(b, entry)| (b, entry.record)).filter(may_take).collect();
        let (loc, mask, blocks): (_, _, Vec<u32>) = if is_move {
            let loc = take_destination(&mut replica, unit, new_mask.count_ones(), allocated, self.space)?;
            (loc, new_mask, (0..BLOCKS_PER_UNIT).filter(|b| new_mask >> b & 1 == 1).collect())
        } else {
            replica.release_unused_reservation(unit, self.space);
            let loc = old.expect("a unit that does not grow already exists").loc;
            (loc, old_mask, taken.iter().map(|(b, _)| *b).collect())
        };
        if blocks.is_empty() {
            return None;
        }

        let (mut sources, mut crcs) = (Vec::new(), Vec::new());
        self.reader.locator().collect(&replica, unit, blocks.iter().copied(), &mut sources, &mut crcs);
        if self.merges.unreadable.contains(&(chunk, unit)) {
            sources = sources.into_iter().flat_map(Source::into_blocks).collect();
        }
        let id = self.merges.next_job;
        self.merges.next_job += 1;
        if is_move {
            replica.begin_move(unit, id, mask);
        }
        let job = Job { chunk, unit, loc, mask, is_move, is_relocation, blocks, crcs, taken, writes_left: 0 };
        self.merges.jobs.insert(id, job);
        Some((id, sources))
    }
}

/// Returns the blocks that hold data once the overlay of `unit` is applied to the blocks in `mask`.
fn merged_mask(replica: &Replica, unit: u32, mask: u16) -> u16 {
    replica.unit_overlay(unit).fold(mask, |mask, (b, entry)| match entry.content {
        OverlayContent::Data { .. } => mask | 1 << b,
        OverlayContent::Zero | OverlayContent::Bad => mask & !(1 << b),
    })
}

/// Returns the location of the `len` blocks to which a unit moves: those that are already `allocated`, or its reservation.
fn take_destination(
    replica: &mut ReplicaMut,
    unit: u32,
    len: u32,
    allocated: Option<u64>,
    space: &mut FreeSpace,
) -> Option<u64> {
    if allocated.is_some() {
        replica.release_reservation(unit, space);
        return allocated;
    }
    // A reservation can be missing only after recovery on a fragmented disk. The unit may then have to stay in the journal.
    let Some((loc, reserved)) = replica.take_reservation(unit) else { return space.allocate(len) };
    assert!(len <= reserved, "the reservation covers all overlay blocks of the unit");
    if len < reserved {
        space.release(loc + u64::from(len), reserved - len);
    }
    Some(loc)
}
