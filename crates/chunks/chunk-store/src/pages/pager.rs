//! Moves units between the replica table and their pages: installs pages that were read, writes changed ones, and evicts.

use super::{LoadedPage, Pages};
use crate::cache::Cache;
use crate::disk::{Disk, Pending};
use crate::formats::leaf::Key;
use crate::formats::page::{self, Masks, Page};
use crate::replicas::ReplicaTable;
use crate::request::Effects;
use crate::space::FreeSpace;

/// The most writes of pages in flight before a checkpoint's capture.
const WRITES_MAX: usize = 64;
/// The most pages that the clock hand passes in one step.
const SCAN_MAX: usize = 128;
/// A checkpoint writes its pages gradually if it has more changed items than this.
const CAPTURE_MAX: usize = 1024;

/// Work in progress that needs parts of unit tables to stay in memory.
pub(crate) trait PartUser {
    fn is_using(&self, key: Key) -> bool;
}

pub(crate) struct Pager<'a> {
    pub pages: &'a mut Pages,
    pub replicas: &'a mut ReplicaTable,
    pub space: &'a mut FreeSpace,
    pub cache: &'a mut Cache,
    pub disk: &'a mut Disk,
    pub merges: &'a dyn PartUser,
}

impl Pager<'_> {
    /// Brings the units of a page into memory, and frees those that were replaced while they were cold. Returns true if the page
    /// is corrupt on disk but complete in memory, so that a checkpoint should rewrite it.
    pub fn install(&mut self, loaded: &LoadedPage, fx: &mut Effects) -> bool {
        let (chunk, part) = loaded.key;
        // The extents that a lost page refers to stay allocated.
        self.space.uncount_cold_blocks(loaded.replaced.blocks);
        let replaced = loaded.units.iter().flatten().filter(|(unit, _)| loaded.replaced.contains(*unit));
        replaced.for_each(|(_, unit)| self.space.unmap_unit(unit, self.cache));

        let Some(mut replica) = self.replicas.edit(chunk) else { return false };
        if replica.page(part).is_none_or(|page| page.blocks[0] != loaded.block) {
            return false;
        }
        let first_cold = replica.load_page(part, |unit| loaded.find(unit));
        self.pages.cache.insert(loaded.key, !loaded.waiters.is_empty());
        match first_cold {
            _ if loaded.units.is_some() => false,
            Some(unit) => {
                // An unclean replica is replaced anyway.
                fx.suspect_units.extend((!replica.state().unclean).then_some((chunk, unit)));
                false
            }
            None => {
                self.replicas.mark_parts_changed([loaded.key]);
                true
            }
        }
    }

    /// Evicts pages while the cache is over its limit, and writes the changed ones that are in the way.
    pub fn trim(&mut self, is_capture_waiting: bool, fx: &mut Effects) {
        for _ in 0..SCAN_MAX.min(2 * self.pages.cache.len()) {
            if self.pages.cache.excess() <= self.pages.writing.len() {
                return;
            }
            let Some(key) = self.pages.cache.advance_hand() else { continue };
            if !self.replicas.is_part_changed(key) {
                self.evict(key);
            } else if self.may_write(is_capture_waiting) {
                self.write(key, false, fx);
            }
        }
    }

    /// The capture waits until no page is being written.
    fn may_write(&self, is_capture_waiting: bool) -> bool {
        self.pages.writing.len() < WRITES_MAX
            && !(is_capture_waiting && self.pages.loads.has_all_changed(self.replicas))
    }

    fn evict(&mut self, key: Key) {
        let ((chunk, part), is_changed) = (key, self.replicas.is_part_changed(key));
        if let Some(mut replica) = self.replicas.edit(chunk)
            && let Some(page) = replica.page(part)
        {
            if is_changed
                || self.pages.pinned.contains(&chunk)
                || self.pages.has_io(page)
                || replica.has_writes_in(part)
                || self.merges.is_using(key)
            {
                return;
            }
            replica.evict_page(part);
        }
        self.pages.cache.remove(key);
    }

    /// Writes a changed part to its page, which is created if necessary. Returns false if that is not possible now, and the part
    /// then stays changed.
    fn write(&mut self, key: Key, is_captured: bool, fx: &mut Effects) -> bool {
        let Some(blocks) = self.choose_blocks(key) else { return false };
        let (chunk, part) = key;
        let mut replica = self.replicas.edit(chunk).expect("only the part of a replica gets blocks");
        let (content, crc) = page::encode(key, replica.units_in(part));
        replica.set_page(Page { part, blocks, crc, cold: Masks::default(), checkpoint: self.pages.next_checkpoint });
        self.pages.cache.insert(key, false);
        self.pages.writing.insert(blocks[0]);
        self.disk.write_blocks(
            Pending::Page { key, block: blocks[0], is_captured },
            blocks[0],
            vec![content.freeze()],
            fx,
        );
        true
    }

    /// Returns the blocks of a part's page, starting with the one to write.
    fn choose_blocks(&mut self, key: Key) -> Option<[u64; 2]> {
        let (chunk, part) = key;
        let replica = self.replicas.get(chunk).filter(|replica| replica.units_in(part).next().is_some())?;
        match replica.page(part) {
            Some(page) if page.is_cold() || self.pages.has_io(page) => None,
            Some(page) if page.checkpoint == self.pages.next_checkpoint => Some(page.blocks),
            // While a checkpoint is being committed, both blocks may be needed.
            Some(page) if page.checkpoint > self.pages.committed => None,
            Some(page) => Some([page.blocks[1], page.blocks[0]]),
            None if replica.needs_page(part) => self.allocate(key),
            None => None,
        }
    }

    fn allocate(&mut self, key: Key) -> Option<[u64; 2]> {
        self.pages.new_parts.remove(&key);
        self.pages.update_reserve(self.space);
        let blocks = (self.space.available() >= 2).then(|| [self.space.allocate(1), self.space.allocate(1)])?;
        let blocks = blocks.map(|block| block.expect("any free block serves a request for one"));
        for block in blocks {
            self.cache.invalidate(block, 1);
            self.space.map_extent(block, 1);
        }
        Some(blocks)
    }

    pub fn on_written(&mut self, key: Key, block: u64) {
        self.pages.writing.remove(&block);
        if self.pages.cache.excess() > 0 && self.pages.cache.is_unused(key) {
            self.evict(key);
        }
    }

    /// Writes the changed pages after `cursor`, a few at a time, until few are left. Returns how many it has passed, and true
    /// when it is done.
    pub fn write_changed(&mut self, cursor: &mut Key, fx: &mut Effects) -> (usize, bool) {
        let mut count = 0;
        while self.disk.is_paged()
            && self.replicas.changed_part_count() + self.space.changed_region_count() > CAPTURE_MAX
        {
            if self.pages.writing.len() >= WRITES_MAX {
                return (count, false);
            }
            let Some(key) = self.replicas.next_changed_table(*cursor) else { break };
            *cursor = key;
            self.write(key, false, fx);
            count += 1;
        }
        (count, true)
    }

    /// Writes all changed pages for a checkpoint's capture, and frees the empty ones. None may be waiting for I/O. Returns the
    /// number of writes.
    pub fn capture(&mut self, fx: &mut Effects) -> u32 {
        if !self.disk.is_paged() {
            return 0;
        }
        let mut writes = 0;
        for key in self.replicas.changed_tables().collect::<Vec<_>>() {
            writes += u32::from(self.write(key, true, fx));
            if let Some(page) = self.replicas.edit(key.0).and_then(|mut replica| replica.remove_empty_page(key.1)) {
                page.blocks.into_iter().for_each(|block| self.space.unmap_extent(block, 1, self.cache));
            }
        }
        // Blocks that are still in the journal will need their pages later.
        self.pages.new_parts.retain(|key| self.replicas.has_overlay_in(*key));
        self.pages.update_reserve(self.space);
        self.pages.next_checkpoint += 1;
        writes
    }
}

impl Pages {
    /// Returns true if a page is being written, being read or queued for that.
    fn has_io(&self, page: &Page) -> bool {
        self.writing.contains(&page.blocks[0]) || self.loads.contains(page)
    }
}
