//! Moves units between the replica table and their pages: installs pages that were read, writes changed ones, and evicts.

use super::{LoadedPage, Pages};
use crate::cache::Cache;
use crate::disk::{Disk, Pending};
use crate::formats::leaf::Key;
use crate::formats::page::{self, Masks, Page};
use crate::replicas::ReplicaTable;
use crate::request::Effects;
use crate::space::FreeSpace;
use bytes::Bytes;
use types::BLOCKS_PER_UNIT;

/// The most writes of pages in flight before a checkpoint's capture.
const WRITES_MAX: usize = 64;
/// The most pages that the clock hand passes in one step.
const SCAN_MAX: usize = 128;
/// A checkpoint writes its pages gradually if it has more changed items than this.
const CAPTURE_MAX: usize = 1024;

/// A page that is ready to be written.
struct PageWrite {
    key: Key,
    loc: u64,
    content: Bytes,
}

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
                let write = self.prepare_write(key);
                self.submit(write.into_iter().collect(), false, fx);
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

    /// Gives a changed part its new page, which the caller must submit. Returns `None` if that is not possible now, and the part
    /// then stays changed.
    fn prepare_write(&mut self, key: Key) -> Option<PageWrite> {
        let (blocks, (chunk, part)) = (self.choose_blocks(key)?, key);
        let mut replica = self.replicas.edit(chunk).expect("only the part of a replica gets blocks");
        let (content, crc) = page::encode(key, replica.units_in(part));
        replica.set_page(Page { part, blocks, crc, cold: Masks::default(), checkpoint: self.pages.next_checkpoint });
        self.pages.cache.insert(key, false);
        self.pages.writing.insert(blocks[0]);
        Some(PageWrite { key, loc: blocks[0], content: content.freeze() })
    }

    /// Writes pages, the adjacent ones together. Returns the number of operations.
    fn submit(&mut self, mut writes: Vec<PageWrite>, is_captured: bool, fx: &mut Effects) -> u32 {
        writes.sort_unstable_by_key(|write| write.loc);
        let runs = writes.chunk_by(|a, b| a.loc + 1 == b.loc).flat_map(|run| run.chunks(WRITES_MAX));
        runs.fold(0, |count, run| {
            let ((keys, data), loc) = (run.iter().map(|write| (write.key, write.content.clone())).unzip(), run[0].loc);
            self.disk.write_blocks(Pending::Pages { keys, loc, is_captured }, loc, data, fx);
            count + 1
        })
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
        self.add_spare_blocks();
        self.pages.new_parts.remove(&key);
        self.pages.update_reserve(self.space);
        let blocks = self.pages.spare.pop().or_else(|| {
            let blocks = (self.space.available() >= 2).then(|| [self.space.allocate(1), self.space.allocate(1)])?;
            Some(blocks.map(|block| block.expect("any free block serves a request for one")))
        })?;
        for block in blocks {
            self.cache.invalidate(block, 1);
            self.space.map_extent(block, 1);
        }
        Some(blocks)
    }

    /// If many new pages are due, gives them adjacent first blocks and adjacent second blocks, so that they share their writes.
    fn add_spare_blocks(&mut self) {
        let count = u64::from(BLOCKS_PER_UNIT);
        if self.pages.spare.is_empty() && self.pages.new_parts() >= count && self.space.has_blocks_in_units(2 * count) {
            let [first, second] = [(); 2].map(|()| self.space.allocate(BLOCKS_PER_UNIT).expect("two units are free"));
            self.pages.spare.extend((0..count).rev().map(|nth| [first + nth, second + nth]));
        }
    }

    /// Handles the completion of the write of pages from `loc` on.
    pub fn on_written(&mut self, keys: Vec<Key>, loc: u64) {
        for (key, block) in keys.into_iter().zip(loc..) {
            self.pages.writing.remove(&block);
            if self.pages.cache.excess() > 0 && self.pages.cache.is_unused(key) {
                self.evict(key);
            }
        }
    }

    /// Writes the changed pages after `cursor`, a few at a time, until few are left. Returns how many it has passed, and true
    /// when it is done.
    pub fn write_changed(&mut self, cursor: &mut Key, fx: &mut Effects) -> (usize, bool) {
        // Waiting for half of the writes lets the next ones be adjacent.
        let limit = if self.pages.writing.len() <= WRITES_MAX / 2 { WRITES_MAX } else { 0 };
        let (mut count, mut writes) = (0, Vec::new());
        let is_done = loop {
            let changed = self.replicas.changed_part_count() + self.space.changed_region_count();
            if !self.disk.is_paged() || changed <= CAPTURE_MAX {
                break true;
            } else if self.pages.writing.len() >= limit {
                break false;
            }
            let Some(key) = self.replicas.next_changed_table(*cursor) else { break true };
            *cursor = key;
            writes.extend(self.prepare_write(key));
            count += 1;
        };
        self.submit(writes, false, fx);
        (count, is_done)
    }

    /// Writes all changed pages for a checkpoint's capture, and frees the empty ones. None may be waiting for I/O. Returns the
    /// number of writes.
    pub fn capture(&mut self, fx: &mut Effects) -> u32 {
        if !self.disk.is_paged() {
            return 0;
        }
        let mut writes = Vec::new();
        for key in self.replicas.changed_tables().collect::<Vec<_>>() {
            writes.extend(self.prepare_write(key));
            if let Some(page) = self.replicas.edit(key.0).and_then(|mut replica| replica.remove_empty_page(key.1)) {
                page.blocks.into_iter().for_each(|block| self.space.unmap_extent(block, 1, self.cache));
            }
        }
        self.pages.spare.drain(..).flatten().for_each(|block| self.space.release(block, 1));
        // Blocks that are still in the journal will need their pages later.
        self.pages.new_parts.retain(|key| self.replicas.has_overlay_in(*key));
        self.pages.update_reserve(self.space);
        self.pages.next_checkpoint += 1;
        self.submit(writes, true, fx)
    }
}

impl Pages {
    /// Returns true if a page is being written, being read or queued for that.
    fn has_io(&self, page: &Page) -> bool {
        self.writing.contains(&page.blocks[0]) || self.loads.contains(page)
    }
}
