//! Reserves space when a write is accepted, so that its merge cannot run out of space.

use super::{Replica, ReplicaTable};
use crate::formats::record::Span;
use crate::space::FreeSpace;
use replica::state::ReplicaState;
use types::{BLOCKS_PER_UNIT, ChunkId, ReplicaId};

/// What one request has reserved so far.
#[derive(Default)]
struct Reserved {
    /// As (unit, location).
    redirects: Vec<(u32, u64)>,
    /// The units with a new reservation, each with the one that it had before.
    replaced: Vec<(u32, Option<(u64, u32)>)>,
}

impl ReplicaTable {
    /// Reserves space for `spans`: a new location for each whole unit, which is redirected there, and space for the later merge
    /// of each partial unit. Returns the redirects as (unit, location). On failure, undoes all reservations and returns the
    /// number of blocks that could not be allocated.
    pub fn reserve(
        &mut self,
        chunk: ChunkId,
        spans: &[Span],
        may_change_cold: bool,
        space: &mut FreeSpace,
    ) -> Result<Vec<(u32, u64)>, u64> {
        if let Some(replica) = self.replicas.get_mut(&chunk) {
            return replica.reserve(spans, may_change_cold, space);
        }
        // This record creates the replica. A placeholder keeps its reservations until then.
        let mut placeholder = Replica::new(ReplicaState::new(chunk, ReplicaId::NONE));
        let redirects = placeholder.reserve(spans, may_change_cold, space)?;
        if !placeholder.reserved.is_empty() {
            self.insert(placeholder);
        }
        Ok(redirects)
    }

    /// Reserves space for the units that replayed blocks enlarge, longest first. The error is the length in blocks of the first
    /// extent that could not be allocated.
    pub fn reserve_replayed(&mut self, space: &mut FreeSpace) -> Result<(), u32> {
        let mut missing: Vec<(u32, ChunkId, u32)> = Vec::new();
        for (chunk, unit) in self.overlay_units() {
            if let Some(replica) = self.get(chunk).filter(|replica| replica.lacks_reservation(unit)) {
                missing.push((replica.needed_mask(unit).count_ones(), chunk, unit));
            }
        }
        missing.sort_unstable_by(|a, b| b.cmp(a));
        for (len, chunk, unit) in missing {
            let loc = space.allocate(len).ok_or(len)?;
            if let Some(mut replica) = self.edit(chunk) {
                replica.set_reservation(unit, loc, len);
            }
        }
        Ok(())
    }
}

impl Replica {
    /// Returns the space reserved for the next merge of `unit`, as (location, blocks).
    pub fn reservation(&self, unit: u32) -> Option<(u64, u32)> {
        self.reserved.get(&unit).copied()
    }

    pub fn reservations(&self) -> impl Iterator<Item = (u64, u32)> {
        self.reserved.values().copied()
    }

    /// Returns true if the next merge enlarges `unit`, and no space is reserved for that.
    pub fn lacks_reservation(&self, unit: u32) -> bool {
        self.needed_mask(unit) != self.base_mask(unit) && !self.reserved.contains_key(&unit)
    }

    fn reserve(
        &mut self,
        spans: &[Span],
        may_change_cold: bool,
        space: &mut FreeSpace,
    ) -> Result<Vec<(u32, u64)>, u64> {
        let mut reserved = Reserved::default();
        for span in spans.iter().filter(|span| span.data) {
            for unit in span.units() {
                if span.covers(unit)
                    && !space.is_withheld()
                    && (may_change_cold || self.cold_page(unit).is_none())
                    && let Some(loc) = space.allocate_unit()
                {
                    reserved.redirects.push((unit, loc));
                } else if let Err(need) = self.reserve_merge(unit, written_mask(spans, unit), &mut reserved, space) {
                    self.undo(reserved, space);
                    return Err(need.into());
                }
            }
        }
        reserved.redirects.sort_unstable();
        Ok(reserved.redirects)
    }

    /// Makes the reservation of `unit` large enough for the `written` blocks too. The error is the length that it needs.
    fn reserve_merge(
        &mut self,
        unit: u32,
        written: u16,
        reserved: &mut Reserved,
        space: &mut FreeSpace,
    ) -> Result<(), u32> {
        let base = self.base_mask(unit);
        // A complete unit needs no look at the overlay.
        let mask = if base == u16::MAX { base } else { self.needed_mask(unit) | written };
        if mask == base {
            return Ok(());
        }
        let (need, old) = (mask.count_ones(), self.reservation(unit));
        match old {
            Some((_, len)) if len >= need => return Ok(()),
            Some((loc, len)) => space.release(loc, len),
            None => {}
        }
        let Some(loc) = (if space.is_withheld() { None } else { space.allocate(need) }) else {
            if let Some((loc, len)) = old {
                assert!(space.allocate_at(loc, len), "the previous reservation was just freed and must be available");
            }
            return Err(need);
        };
        self.reserved.insert(unit, (loc, need));
        reserved.replaced.push((unit, old));
        Ok(())
    }

    fn undo(&mut self, reserved: Reserved, space: &mut FreeSpace) {
        // Free the redirects first: they may occupy the space of a reservation that is restored below.
        for (_, loc) in reserved.redirects {
            space.release(loc, BLOCKS_PER_UNIT);
        }
        for (unit, old) in reserved.replaced.into_iter().rev() {
            let (loc, len) = self.reserved.remove(&unit).expect("every unit in the undo list has a reservation");
            space.release(loc, len);
            if let Some((loc, len)) = old {
                assert!(space.allocate_at(loc, len), "undoing in reverse order frees the previous reservation's space");
                self.reserved.insert(unit, (loc, len));
            }
        }
    }
}

/// Returns the blocks of `unit` that any of the spans writes. Visiting a unit once per span is therefore harmless.
fn written_mask(spans: &[Span], unit: u32) -> u16 {
    spans.iter().filter(|span| span.data).fold(0, |mask, span| {
        let (first, end) = span.within(unit);
        (first..end).fold(mask, |mask, block| mask | 1 << (block % BLOCKS_PER_UNIT))
    })
}
