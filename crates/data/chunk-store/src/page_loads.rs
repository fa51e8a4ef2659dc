//! Reads pages of the block map. Writes never wait for one: the masks that they need are always in memory, and the extent of
//! a cold unit that is replaced is freed once its page has been read.

use crate::error::StoreError;
use crate::leaf::{Key, UNITS_PER_PART, part_of};
use crate::page::{self, Masks, Page};
use crate::read::{Purpose, Source};
use crate::record::Span;
use crate::store::{ChunkStore, Done, Effects, Ticket};
use crate::table::{Replica, Unit};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use types::{BLOCK, ChunkId};

/// The most reads in flight that no client or merge waits for.
const BACKGROUND_READS: usize = 32;
/// With this many changed pages to read, requests that would add more are rejected or go through the journal.
const BACKLOG_MAX: usize = 2048;
/// Work that can wait does so from this many on.
const BACKLOG_SHORT: usize = 64;
/// A page is lost after this many reads. If the disk reports errors, there are more, at intervals.
const ATTEMPTS: u8 = 3;
const ATTEMPTS_AFTER_ERRORS: u8 = 13;

/// What continues when a page has been read.
#[derive(Clone, Copy)]
pub(crate) enum Waiter {
    /// The number of a gather.
    Read(u64),
    /// The number of a unit.
    Merge(u32),
}

/// A page that is queued or being read.
struct Load {
    key: Key,
    crc: u32,
    attempts: u8,
    /// A checkpoint needs the page.
    is_changed: bool,
    /// One bit for each cold unit that was replaced or removed, and the number of their blocks.
    replaced: (u64, u64),
    waiters: Vec<Waiter>,
}

/// A request that needs these units in memory.
pub(crate) struct MapRequest {
    pub ticket: Ticket,
    pub chunk: ChunkId,
    pub units: Range<u32>,
    /// For a scrub, whether it reads block by block.
    pub scrub: Option<bool>,
}

#[derive(Default)]
pub(crate) struct PageLoads {
    /// By the location of the page's newest content.
    loads: BTreeMap<u64, Load>,
    queue: VecDeque<u64>,
    reading: usize,
    /// The number of loads with `is_changed`.
    changed: usize,
    /// The pages to read again later. `None` until the caller has shown that it has a timer.
    failed: Option<Vec<u64>>,
    pub requests: Vec<MapRequest>,
}

impl PageLoads {
    /// Queues a page, unless it is queued or being read.
    pub fn add(&mut self, chunk: ChunkId, page: &Page) {
        self.entry(chunk, page);
    }

    /// Queues a page ahead of those that have not changed.
    pub fn add_changed(&mut self, chunk: ChunkId, page: &Page) {
        if !std::mem::replace(&mut self.entry(chunk, page).is_changed, true) {
            self.changed += 1;
            self.queue.push_front(page.blocks[0]);
        }
    }

    fn entry(&mut self, chunk: ChunkId, page: &Page) -> &mut Load {
        self.loads.entry(page.blocks[0]).or_insert_with(|| {
            self.queue.push_back(page.blocks[0]);
            Load {
                key: (chunk, page.part),
                crc: page.crc,
                attempts: 0,
                is_changed: false,
                replaced: (0, 0),
                waiters: Vec::new(),
            }
        })
    }

    pub fn contains(&self, page: &Page) -> bool {
        self.loads.contains_key(&page.blocks[0])
    }

    /// Makes the load of a page free the extents of these cold units. Returns the number of their blocks.
    pub fn replace(&mut self, chunk: ChunkId, page: &Page, units: impl Iterator<Item = (u32, u16)>) -> u64 {
        self.add_changed(chunk, page);
        let (slots, blocks) = &mut self.entry(chunk, page).replaced;
        let before = *blocks;
        for (unit, mask) in units {
            *slots |= 1 << (unit % UNITS_PER_PART);
            *blocks += u64::from(mask.count_ones());
        }
        *blocks - before
    }
}

impl ChunkStore {
    /// Returns true if no part of the block map of `chunk` has to be read first.
    pub fn has_map(&self, chunk: ChunkId) -> bool {
        self.replicas.get(&chunk).is_none_or(|c| !c.pages.iter().any(Page::is_cold))
    }

    /// Returns the number of pages of `chunk`.
    pub fn pages(&self, chunk: ChunkId) -> usize {
        self.replicas.get(&chunk).map_or(0, |c| c.pages.len())
    }

    /// Returns true if the part of the map of `chunk` that is in memory has units of a lost page.
    pub fn has_lost_units(&self, chunk: ChunkId) -> bool {
        self.replicas.get(&chunk).is_some_and(|c| c.units.values().any(Unit::is_lost))
    }

    /// Returns true if the next checkpoint has so many pages to read that removals should wait.
    pub fn has_page_backlog(&self) -> bool {
        self.page_loads.changed >= BACKLOG_SHORT
    }

    /// Repeats the reads of pages that have failed. Call it once per second. Without that, an error counts as lasting.
    pub fn retry_page_reads(&mut self, fx: &mut Effects) {
        let failed = self.page_loads.failed.replace(Vec::new()).filter(|_| self.failed.is_none());
        failed.into_iter().flatten().for_each(|block| self.read_page(block, fx));
    }

    /// Reads the block map of `chunk`, and keeps it in memory until [`Self::retain_maps`] releases it. Completes with
    /// [`Done::Ok`]. Errors: `Stopped`, `Failed`.
    pub fn load_map(&mut self, ticket: Ticket, chunk: ChunkId, fx: &mut Effects) -> Result<(), StoreError> {
        self.check_usable()?;
        self.run_map_request(MapRequest { ticket, chunk, units: 0..u32::MAX, scrub: None }, fx);
        Ok(())
    }

    /// Lets the cache evict the maps that were loaded or scrubbed, except those of the chunks that `is_needed` selects.
    pub fn retain_maps(&mut self, is_needed: impl Fn(ChunkId) -> bool) {
        let requests = &self.page_loads.requests;
        self.page_cache.pinned.retain(|chunk| is_needed(*chunk) || requests.iter().any(|r| r.chunk == *chunk));
    }

    /// Runs a request, or queues it and the pages that it needs.
    pub(crate) fn run_map_request(&mut self, request: MapRequest, fx: &mut Effects) {
        let MapRequest { ticket, chunk, ref units, scrub } = request;
        self.page_cache.pinned.insert(chunk);
        let is_missing = |page: &&Page| page.is_cold() && page.cold_units().any(|(unit, _)| units.contains(&unit));
        let pages = self.replicas.get(&chunk).into_iter().flat_map(|c| &c.pages).filter(is_missing);
        if pages.map(|page| self.page_loads.add(chunk, page)).count() > 0 {
            self.page_loads.requests.push(request);
            self.start_queued_loads(fx);
        } else if let Some(per_block) = scrub {
            self.start_scrub(ticket, chunk, request.units, per_block, fx);
        } else {
            fx.done.push((ticket, Done::Ok));
        }
    }

    /// Reads the page of a cold unit at once.
    pub(crate) fn wait_for_page(&mut self, chunk: ChunkId, unit: u32, waiter: Waiter, fx: &mut Effects) {
        let page = self.replicas.get(&chunk).and_then(|c| c.page(part_of(unit))).expect("a cold unit has a page");
        self.page_loads.entry(chunk, page).waiters.push(waiter);
        self.start_load(page.blocks[0], fx);
    }

    pub(crate) fn start_queued_loads(&mut self, fx: &mut Effects) {
        if self.stopping.is_some() {
            self.page_loads.failed.take().into_iter().flatten().for_each(|block| self.read_page(block, fx));
        }
        // The queue also has the pages that were started out of turn.
        while let Some(&block) = self.page_loads.queue.front()
            && (self.page_loads.reading < BACKGROUND_READS || !self.is_queued(block))
        {
            self.page_loads.queue.pop_front();
            self.start_load(block, fx);
        }
    }

    fn is_queued(&self, block: u64) -> bool {
        self.page_loads.loads.get(&block).is_some_and(|load| load.attempts == 0)
    }

    fn start_load(&mut self, block: u64, fx: &mut Effects) {
        if self.is_queued(block) {
            self.read_page(block, fx);
        }
    }

    /// As a gather, the read keeps the block from being reused.
    fn read_page(&mut self, block: u64, fx: &mut Effects) {
        self.page_loads.loads.entry(block).and_modify(|load| load.attempts += 1);
        self.page_loads.reading += 1;
        let (file, offset) = self.geo.locate(block);
        self.gather(vec![Source::File { file: self.files.segs[file], offset, len: BLOCK }], Purpose::Page(block), fx);
    }

    /// Handles the content of a page's block, or `None` if the read has failed.
    pub(crate) fn on_page_read(&mut self, block: u64, content: Option<Bytes>, fx: &mut Effects) {
        self.page_loads.reading -= 1;
        let Some(load) = self.page_loads.loads.remove(&block) else { return };
        let (key, (chunk, part)) = (load.key, load.key);
        let is_read = content.is_some();
        let stored = content.and_then(|bytes| page::decode(key, load.crc, &bytes, &self.geo, self.area.segments));
        if stored.is_none() && load.attempts < ATTEMPTS {
            self.page_loads.loads.insert(block, load);
            return self.read_page(block, fx);
        } else if !is_read
            && load.attempts < ATTEMPTS_AFTER_ERRORS
            && let Some(failed) = &mut self.page_loads.failed
        {
            failed.push(block);
            self.page_loads.loads.insert(block, load);
            return;
        }
        self.page_loads.changed -= usize::from(load.is_changed);
        let (is_intact, stored, zero_crc) = (stored.is_some(), stored.unwrap_or_default(), self.zero_crc);
        let find = |unit: u32| stored.binary_search_by_key(&unit, |entry| entry.0).ok().map(|at| stored[at].1);

        // The extents that a lost page refers to stay allocated.
        self.quarantined -= load.replaced.1;
        let replaced = stored.iter().filter(|(unit, _)| load.replaced.0 >> (unit % UNITS_PER_PART) & 1 == 1);
        replaced.for_each(|(_, unit)| self.unmap_unit(unit));

        if let Some(c) = self.replicas.get_mut(&chunk)
            && let Some(page) = c.page_mut(part).filter(|page| page.blocks[0] == block)
        {
            let cold: Vec<(u32, u16)> = page.cold_units().collect();
            page.cold = Masks::default();
            for &(n, mask) in &cold {
                c.units.insert(n, find(n).filter(|unit| unit.mask == mask).unwrap_or(Unit::lost(mask, zero_crc)));
            }
            self.page_cache.insert(key, !load.waiters.is_empty());
            match cold.first() {
                _ if is_intact => {}
                None => {
                    self.dirty_parts.insert(key);
                    self.checkpoint_wanted = true;
                }
                // An unclean replica is replaced anyway.
                Some((unit, _)) => fx.suspect_units.extend((!c.state.unclean).then_some((chunk, *unit))),
            }
        }
        for waiter in load.waiters {
            match waiter {
                Waiter::Read(gather) => self.resolve_cold_sources(gather, part, &find, fx),
                Waiter::Merge(unit) => self.resume_merge(chunk, unit, fx),
            }
        }
        let requests: Vec<_> = self.page_loads.requests.extract_if(.., |request| request.chunk == chunk).collect();
        requests.into_iter().for_each(|request| self.run_map_request(request, fx));
    }

    /// Checks the stored copy of a page that is in memory, so that it is rewritten if it is corrupt.
    pub(crate) fn verify_page(&mut self, key: Key, fx: &mut Effects) {
        let is_settled = |page: &&Page| !self.page_cache.is_writing(page);
        let page = self.replicas.get(&key.0).and_then(|c| c.page(key.1)).filter(is_settled);
        if let Some(page) = page.filter(|_| self.checkpoint.is_idle()) {
            self.page_loads.add(key.0, page);
            self.start_queued_loads(fx);
        }
    }

    /// Returns true if a checkpoint has every page that it must write or take extents from.
    pub(crate) fn are_changed_pages_loaded(&self) -> bool {
        self.page_loads.changed == 0 && self.page_loads.loads.values().all(|load| !self.dirty_parts.contains(&load.key))
    }

    /// Returns true if a request may change a page that has yet to be read.
    pub(crate) fn may_change_cold_pages(&self) -> bool {
        !self.checkpoint.is_waiting_for_pages() && self.page_loads.changed < BACKLOG_MAX
    }
}

/// Returns true if a request removes units from a page that has yet to be read.
pub(crate) fn clears_cold_page(c: &Replica, removes: bool, spans: &[Span]) -> bool {
    let mut cleared = spans.iter().filter(|s| !s.data).flat_map(|s| s.units().filter(|unit| s.covers(*unit)));
    c.pages.iter().any(Page::is_cold) && (removes || cleared.any(|unit| c.cold_page(unit).is_some()))
}
