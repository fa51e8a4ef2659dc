//! Changes to the unit table, pages and overlay of one replica.

use super::overlay::{OverlayContent, OverlayEntry, OverlayIndex};
use super::replica::{Moving, Replica};
use crate::formats::leaf::{Key, page_list_of, part_of, units_of};
use crate::formats::page::{Masks, Page};
use crate::formats::unit::Unit;
use crate::space::FreeSpace;
use bytes::Bytes;
use read_map::Publisher;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use types::BLOCKS_PER_UNIT;

/// A replica, together with the indexes that must follow its changes.
pub(crate) struct ReplicaMut<'a> {
    replica: &'a mut Replica,
    index: &'a mut OverlayIndex,
    changed_parts: &'a mut BTreeSet<Key>,
    read_map: Option<&'a Publisher>,
}

impl Deref for ReplicaMut<'_> {
    type Target = Replica;

    fn deref(&self) -> &Replica {
        self.replica
    }
}

impl<'a> ReplicaMut<'a> {
    pub(super) fn new(
        replica: &'a mut Replica,
        index: &'a mut OverlayIndex,
        changed_parts: &'a mut BTreeSet<Key>,
        read_map: Option<&'a Publisher>,
    ) -> Self {
        ReplicaMut { replica, index, changed_parts, read_map }
    }

    pub fn put_overlay(&mut self, block: u32, entry: OverlayEntry) {
        self.read_map.inspect(|map| map.withdraw_block(self.chunk(), block));
        self.index.put(self.replica, block, entry);
    }

    /// Replaces a journal-resident block by the `content` that a delta of `record` gives it. Without that, the block is corrupt.
    pub fn put_delta(&mut self, block: u32, record: u64, crc: u32, content: Option<Bytes>) {
        let base = self.overlay_entry(block).and_then(OverlayEntry::base);
        let changed = content.zip(base).map(|(mem, base)| OverlayContent::Changed { crc, mem, base });
        self.put_overlay(block, OverlayEntry { record, content: changed.unwrap_or(OverlayContent::Bad) });
    }

    pub fn remove_overlay(&mut self, block: u32) {
        self.index.remove(self.replica, block);
    }

    pub fn clear_unit_overlay(&mut self, unit: u32) {
        let first = unit * BLOCKS_PER_UNIT;
        while let Some((&block, _)) = self.overlay.range(first..first + BLOCKS_PER_UNIT).next() {
            self.remove_overlay(block);
        }
    }

    pub fn clear_overlay(&mut self) {
        while let Some((&block, _)) = self.overlay.first_key_value() {
            self.remove_overlay(block);
        }
    }

    fn mark_changed(&mut self, unit: u32) {
        self.read_map.inspect(|map| map.withdraw_unit(self.chunk(), unit));
        self.changed_parts.insert((self.chunk(), part_of(unit)));
    }

    /// Returns the entry that `entry` replaces.
    pub fn set_unit(&mut self, unit: u32, entry: Unit) -> Option<Unit> {
        self.mark_changed(unit);
        self.replica.units.insert(unit, entry)
    }

    /// Removes a unit that is in memory.
    pub fn remove_unit(&mut self, unit: u32) -> Option<Unit> {
        self.replica.units.remove(&unit).inspect(|_| self.mark_changed(unit))
    }

    pub fn remove_cold_unit(&mut self, unit: u32) {
        if let Some(page) = self.replica.page_mut(part_of(unit)) {
            page.cold = page.cold.with([(unit, 0)]);
            self.mark_changed(unit);
        }
    }

    /// Keeps the data of a redirected unit readable while `record` writes it.
    pub fn begin_unit_write(&mut self, unit: u32, record: u64, data: Bytes) {
        self.replica.in_flight.insert(unit, (record, data));
    }

    pub fn forget_unit_write(&mut self, unit: u32) {
        self.replica.in_flight.remove(&unit);
    }

    /// Notes that the merge `job` moves `unit`, which will then have the mask `target`.
    pub fn begin_move(&mut self, unit: u32, job: u64, target: u16) {
        self.replica.moving.insert(unit, Moving { job, target });
    }

    pub fn end_move(&mut self, unit: u32) {
        self.replica.moving.remove(&unit);
    }

    /// Makes an allocated extent the reservation of `unit`.
    pub fn set_reservation(&mut self, unit: u32, loc: u64, len: u32) {
        self.replica.reserved.insert(unit, (loc, len));
    }

    pub fn take_reservation(&mut self, unit: u32) -> Option<(u64, u32)> {
        self.replica.reserved.remove(&unit)
    }

    pub fn release_reservation(&mut self, unit: u32, space: &mut FreeSpace) {
        if let Some((loc, len)) = self.take_reservation(unit) {
            space.release(loc, len);
        }
    }

    /// Frees the reservation of `unit` if no overlay block needs it any more.
    pub fn release_unused_reservation(&mut self, unit: u32, space: &mut FreeSpace) {
        if self.reserved.contains_key(&unit) && self.needed_mask(unit) == self.base_mask(unit) {
            self.release_reservation(unit, space);
        }
    }

    /// Brings the cold units of a page into memory. Those that `find` does not return with the right mask are lost. Returns the
    /// first unit that was cold.
    pub fn load_page(&mut self, part: u16, find: impl Fn(u32) -> Option<Unit>) -> Option<u32> {
        let page = self.replica.page_mut(part)?;
        let cold: Vec<(u32, u16)> = page.cold_units().collect();
        page.cold = Masks::default();
        for &(unit, mask) in &cold {
            let found = find(unit).filter(|found| found.mask == mask);
            if found.is_none() {
                self.read_map.inspect(|map| map.withdraw_unit(self.chunk(), unit));
            }
            self.replica.units.insert(unit, found.unwrap_or(Unit::lost(mask)));
        }
        cold.first().map(|(unit, _)| *unit)
    }

    /// Makes all units of a page cold.
    pub fn evict_page(&mut self, part: u16) {
        let masks = self.masks_of(part);
        let Some(page) = self.replica.page_mut(part) else { return };
        page.cold = masks;
        self.replica.units.extract_if(units_of(part), |_, _| true).for_each(drop);
        if self.units.is_empty() {
            // An empty B-tree keeps its root node.
            self.replica.units = BTreeMap::new();
        }
    }

    /// Records that the current content of a part is being written to `page`.
    pub fn set_page(&mut self, page: Page) {
        // The replica's state or a list of its version area refers to the page.
        self.changed_parts.remove(&(self.chunk(), page.part));
        self.changed_parts.insert((self.chunk(), page_list_of(page.part).unwrap_or(0)));
        let pages = &mut self.replica.pages;
        match pages.binary_search_by_key(&page.part, |page| page.part) {
            Ok(at) => pages[at] = page,
            Err(at) => {
                pages.reserve_exact(1);
                pages.insert(at, page);
            }
        }
    }

    /// Removes the page of a changed part if it has no units.
    pub fn remove_empty_page(&mut self, part: u16) -> Option<Page> {
        let at = self.pages.binary_search_by_key(&part, |page| page.part).ok()?;
        (self.masks_of(part) == Masks::default()).then(|| self.replica.pages.remove(at))
    }

    /// Drops the units that `is_valid` rejects, at startup. Returns true if there were any.
    pub fn drop_invalid_units(&mut self, mut is_valid: impl FnMut(&Unit) -> bool) -> bool {
        self.replica.units.extract_if(.., |_, unit| !is_valid(unit)).count() > 0
    }

    /// Like [`Self::drop_invalid_units`], for pages.
    pub fn drop_invalid_pages(&mut self, mut is_valid: impl FnMut(&Page) -> bool) -> bool {
        self.replica.pages.extract_if(.., |page| !is_valid(page)).count() > 0
    }
}
