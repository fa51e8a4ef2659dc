//! Decides which pages of the block map stay in memory, and writes those that have changed. Eviction is by CLOCK.

use crate::leaf::{Key, has_units, part_of, units_of};
use crate::page::{self, Masks, Page, SMALL_UNITS};
use crate::record::Span;
use crate::store::{ChunkStore, Effects, Pending};
use crate::table::Replica;
use host::disk::DiskOp;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use types::ChunkId;

/// The memory that a full page takes, with the overhead of its B-tree.
const PAGE_MEMORY: usize = 8 << 10;
/// The most writes of pages in flight before a checkpoint's capture.
const WRITES_MAX: usize = 64;
/// The most pages that the clock hand passes in one step.
const SCAN_MAX: usize = 128;
/// With this many pages over the limit, merges wait for evictions.
const EXCESS_MAX: usize = 128;
/// A checkpoint writes its pages gradually if it has more changed items than this.
const CAPTURE_MAX: usize = 1024;

pub(crate) struct PageCache {
    limit: usize,
    /// The parts that have units in memory, except small tables, and whether each was used since the hand passed it.
    resident: BTreeMap<Key, bool>,
    hand: Key,
    /// The chunks whose pages are not evicted.
    pub pinned: BTreeSet<ChunkId>,
    /// The blocks that are being written.
    writing: BTreeSet<u64>,
    /// The number of the checkpoint that will be captured next, and of the last one that was committed.
    next_checkpoint: u32,
    committed: u32,
    /// The parts that have accepted writes but no page. The allocator keeps two blocks free for each.
    new_parts: BTreeSet<Key>,
}

impl PageCache {
    pub fn new(bytes: usize) -> PageCache {
        let (resident, pinned, writing, new_parts) = Default::default();
        let (limit, hand) = (bytes / PAGE_MEMORY, (ChunkId::NONE, 0));
        PageCache { limit, resident, hand, pinned, writing, next_checkpoint: 1, committed: 0, new_parts }
    }

    pub fn insert(&mut self, key: Key, is_used: bool) {
        *self.resident.entry(key).or_default() |= is_used;
    }

    /// Notes a read of these units.
    pub fn touch(&mut self, chunk: ChunkId, units: std::ops::Range<u32>) {
        if self.resident.len() * 2 > self.limit {
            let keys = (chunk, part_of(units.start))..=(chunk, part_of(units.end - 1));
            self.resident.range_mut(keys).for_each(|(_, is_used)| *is_used = true);
        }
    }

    pub fn remove_chunk(&mut self, chunk: ChunkId) {
        self.resident.extract_if((chunk, 0)..=(chunk, u16::MAX), |_, _| true).for_each(drop);
    }

    pub fn is_writing(&self, page: &Page) -> bool {
        self.writing.contains(&page.blocks[0])
    }

    pub fn has_writes(&self) -> bool {
        !self.writing.is_empty()
    }

    pub fn is_overfull(&self) -> bool {
        self.resident.len() > self.limit + EXCESS_MAX && self.has_writes()
    }

    pub fn new_parts(&self) -> u64 {
        self.new_parts.len() as u64
    }

    pub fn on_commit(&mut self) {
        self.committed = self.next_checkpoint - 1;
    }

    fn advance_hand(&mut self) -> Option<(Key, bool)> {
        let next = self.resident.range((Excluded(self.hand), Unbounded)).next().or(self.resident.first_key_value());
        self.hand = *next?.0;
        Some((self.hand, self.resident.insert(self.hand, false)?))
    }
}

/// Returns true if a part has units in memory beyond those of a small table.
pub(crate) fn needs_page(c: &Replica, part: u16) -> bool {
    let units = units_of(part);
    c.units.range(units.start.max(SMALL_UNITS)..units.end).next().is_some()
}

impl ChunkStore {
    /// Returns true if the store has format 2, or the running checkpoint gives it that.
    pub(crate) fn is_paged(&self) -> bool {
        self.geo.own_files.is_some()
    }

    /// Notes that `unit` has been added to the table of `c`, changed or removed.
    pub(crate) fn mark_unit_changed(&mut self, c: &Replica, unit: u32) {
        let key = (c.state.chunk, part_of(unit));
        self.dirty_parts.insert(key);
        if self.is_paged() && (unit >= SMALL_UNITS || !c.pages.is_empty()) {
            self.page_cache.insert(key, true);
            c.cold_page(unit).into_iter().for_each(|page| self.page_loads.add_changed(key.0, page));
        }
    }

    /// Keeps blocks free for the pages that a write needs. Returns their number as the error if there are too few.
    pub(crate) fn reserve_pages(&mut self, chunk: ChunkId, spans: &[Span]) -> Result<(), u64> {
        let (c, units) = (self.replicas.get(&chunk), spans.iter().filter(|s| s.data).map(Span::units));
        let parts = units.filter(|units| units.end > SMALL_UNITS).flat_map(|u| part_of(u.start)..=part_of(u.end - 1));
        for key in parts.map(|part| (chunk, part)) {
            // A table of format 1 can stay in its leaf.
            let has_place =
                |c: &Replica| c.page(key.1).is_some() || (self.leaves.contains(key) && needs_page(c, key.1));
            if !c.is_some_and(has_place) && !self.page_cache.new_parts.contains(&key) {
                if self.alloc.available() < 2 || self.withheld {
                    return Err(2);
                }
                self.page_cache.new_parts.insert(key);
                self.alloc.floor += 2;
            }
        }
        Ok(())
    }

    /// Evicts pages while the cache is over its limit, and writes the changed ones that are in the way.
    pub(crate) fn trim_pages(&mut self, fx: &mut Effects) {
        // The capture waits until no page is being written.
        let may_write = |store: &ChunkStore| {
            store.page_cache.writing.len() < WRITES_MAX
                && !(store.checkpoint.is_waiting_for_pages() && store.are_changed_pages_loaded())
        };
        for _ in 0..SCAN_MAX.min(2 * self.page_cache.resident.len()) {
            if self.page_cache.resident.len() <= self.page_cache.limit + self.page_cache.writing.len() {
                return;
            }
            match self.page_cache.advance_hand() {
                Some((key, false)) if !self.dirty_parts.contains(&key) => self.evict_page(key),
                Some((key, false)) if may_write(self) => self.write_page(key, false, fx),
                _ => {}
            }
        }
    }

    fn evict_page(&mut self, key: Key) {
        let (chunk, part) = key;
        if let Some(c) = self.replicas.get_mut(&chunk)
            && let Some(page) = c.page(part)
        {
            if self.page_cache.pinned.contains(&chunk)
                || self.page_cache.is_writing(page)
                || self.page_loads.contains(page)
                || self.dirty_parts.contains(&key)
                || c.in_flight.range(units_of(part)).next().is_some()
                || self.jobs.values().any(|job| job.key() == key)
            {
                return;
            }
            let masks = c.masks_of(part);
            c.page_mut(part).into_iter().for_each(|page| page.cold = masks.clone());
            c.units.extract_if(units_of(part), |_, _| true).for_each(drop);
            if c.units.is_empty() {
                // An empty B-tree keeps its root node.
                c.units = BTreeMap::new();
            }
        }
        self.page_cache.resident.remove(&key);
    }

    /// Writes a changed part to its page, which is created if necessary. It stays changed if that is not possible now.
    fn write_page(&mut self, key: Key, is_captured: bool, fx: &mut Effects) {
        let ((chunk, part), next) = (key, self.page_cache.next_checkpoint);
        let Some(c) = self.replicas.get(&chunk).filter(|c| c.units_in(part).next().is_some()) else { return };
        let (content, blocks) = match c.page(part) {
            Some(page) if page.is_cold() || self.page_loads.contains(page) || self.page_cache.is_writing(page) => {
                return;
            }
            Some(page) if page.checkpoint == next => (page::encode(key, c.units_in(part)), page.blocks),
            // While a checkpoint is being committed, both blocks may be needed.
            Some(page) if page.checkpoint > self.page_cache.committed => return,
            Some(page) => (page::encode(key, c.units_in(part)), [page.blocks[1], page.blocks[0]]),
            None if needs_page(c, part) => {
                let content = page::encode(key, c.units_in(part));
                let Some(blocks) = self.allocate_page(key) else { return };
                (content, blocks)
            }
            None => return,
        };
        let Some(c) = self.replicas.get_mut(&chunk) else { return };
        let page = Page { part, blocks, crc: content.1, cold: Masks::default(), checkpoint: next };
        match c.pages.binary_search_by_key(&part, |page| page.part) {
            Ok(at) => c.pages[at] = page,
            Err(at) => {
                c.pages.reserve_exact(1);
                c.pages.insert(at, page);
            }
        }
        // The replica's state lists its pages.
        self.dirty_parts.remove(&key);
        self.dirty_parts.insert((chunk, 0));
        self.page_cache.insert(key, false);
        self.page_cache.writing.insert(blocks[0]);
        self.checkpoint.left += u32::from(is_captured);
        let (file, offset) = self.geo.locate(blocks[0]);
        let op = DiskOp::Write { file: self.files.segs[file], offset, data: vec![content.0.freeze()] };
        self.submit(Pending::Page { key, block: blocks[0], is_captured }, op, fx);
    }

    fn allocate_page(&mut self, key: Key) -> Option<[u64; 2]> {
        self.alloc.floor -= 2 * u64::from(self.page_cache.new_parts.remove(&key));
        let blocks = (self.alloc.available() >= 2).then(|| [self.alloc.allocate(1), self.alloc.allocate(1)])?;
        let blocks = blocks.map(|block| block.expect("any free block serves a request for one"));
        for block in blocks {
            self.cache.invalidate(block, 1);
            self.map_extent(block, 1);
        }
        Some(blocks)
    }

    pub(crate) fn on_page_written(&mut self, key: Key, block: u64, is_captured: bool) {
        self.page_cache.writing.remove(&block);
        self.merged_segs.insert(self.geo.locate(block).0);
        self.checkpoint.left -= u32::from(is_captured);
        let cache = &self.page_cache;
        if cache.resident.len() > cache.limit && cache.resident.get(&key) == Some(&false) {
            self.evict_page(key);
        }
    }

    /// Writes the changed pages from `cursor` on, a few at a time, until few are left. Returns true when it is done.
    pub(crate) fn write_changed_pages(&mut self, cursor: &mut Key, fx: &mut Effects) -> bool {
        while self.is_paged() && self.dirty_parts.len() > CAPTURE_MAX {
            if self.page_cache.writing.len() >= WRITES_MAX {
                return false;
            }
            let mut later = self.dirty_parts.range((Excluded(*cursor), Unbounded));
            let Some(&key) = later.find(|key| has_units(key.1)) else { break };
            *cursor = key;
            self.write_page(key, false, fx);
        }
        true
    }

    /// Writes all changed pages for a checkpoint's capture, and frees the empty ones. None may be waiting for I/O.
    pub(crate) fn capture_pages(&mut self, fx: &mut Effects) {
        for key in self.dirty_parts.iter().copied().filter(|key| has_units(key.1)).collect::<Vec<_>>() {
            self.write_page(key, true, fx);
            if let Some(c) = self.replicas.get_mut(&key.0)
                && c.masks_of(key.1) == Masks::default()
                && let Ok(at) = c.pages.binary_search_by_key(&key.1, |page| page.part)
            {
                c.pages.remove(at).blocks.into_iter().for_each(|block| self.unmap_extent(block, 1));
            }
        }
        // Blocks that are still in the journal will need their pages later.
        let is_journaled = |&(chunk, part): &Key| {
            let units = units_of(part);
            self.over.units.range((chunk, units.start)..(chunk, units.end)).next().is_some()
        };
        self.page_cache.new_parts.retain(is_journaled);
        self.alloc.floor = 2 * self.page_cache.new_parts();
        self.page_cache.next_checkpoint += 1;
    }
}
