//! Queues and reads pages, and repeats the reads that fail.

use super::Pages;
use crate::disk::Disk;
use crate::formats::leaf::{Key, UNITS_PER_PART, part_of};
use crate::formats::page::{self, Page};
use crate::formats::unit::Unit;
use crate::lifecycle::Lifecycle;
use crate::reads::{ColdRead, Reads};
use crate::replicas::{Replica, ReplicaTable};
use crate::request::{Effects, Ticket};
use crate::space::FreeSpace;
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use types::ChunkId;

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

/// A request that needs these units in memory.
pub(crate) struct MapRequest {
    pub ticket: Ticket,
    pub chunk: ChunkId,
    pub units: Range<u32>,
    /// For a scrub, whether it reads block by block.
    pub scrub: Option<bool>,
}

/// The cold units of a page that were replaced or removed.
#[derive(Clone, Copy, Default)]
pub(super) struct Replaced {
    /// One bit for each unit.
    slots: u64,
    pub blocks: u64,
}

impl Replaced {
    pub fn contains(&self, unit: u32) -> bool {
        self.slots >> (unit % UNITS_PER_PART) & 1 == 1
    }
}

/// A page that is queued or being read.
struct Load {
    key: Key,
    crc: u32,
    attempts: u8,
    /// A checkpoint needs the page.
    is_changed: bool,
    replaced: Replaced,
    waiters: Vec<Waiter>,
}

/// A page that has been read, or is lost.
pub(crate) struct LoadedPage {
    pub key: Key,
    pub waiters: Vec<Waiter>,
    pub(super) block: u64,
    pub(super) replaced: Replaced,
    /// `None` if the page is lost.
    pub(super) units: Option<Vec<(u32, Unit)>>,
}

impl LoadedPage {
    /// Returns a unit as the page has stored it.
    pub fn find(&self, unit: u32) -> Option<Unit> {
        let units = self.units.as_ref()?;
        units.binary_search_by_key(&unit, |entry| entry.0).ok().map(|at| units[at].1.clone())
    }
}

#[derive(Default)]
pub(super) struct PageLoads {
    /// By the location of the page's newest content.
    loads: BTreeMap<u64, Load>,
    queue: VecDeque<u64>,
    reading: usize,
    /// The number of loads with `is_changed`.
    changed: usize,
    /// The pages to read again later. `None` until the caller has shown that it has a timer.
    failed: Option<Vec<u64>>,
}

impl PageLoads {
    /// Queues a page, unless it is queued or being read.
    fn add(&mut self, chunk: ChunkId, page: &Page) -> &mut Load {
        self.loads.entry(page.blocks[0]).or_insert_with(|| {
            self.queue.push_back(page.blocks[0]);
            Load {
                key: (chunk, page.part),
                crc: page.crc,
                attempts: 0,
                is_changed: false,
                replaced: Replaced::default(),
                waiters: Vec::new(),
            }
        })
    }

    /// Queues a page ahead of those that have not changed.
    pub fn add_changed(&mut self, chunk: ChunkId, page: &Page) {
        if !std::mem::replace(&mut self.add(chunk, page).is_changed, true) {
            self.changed += 1;
            self.queue.push_front(page.blocks[0]);
        }
    }

    pub fn changed_count(&self) -> usize {
        self.changed
    }

    pub fn contains(&self, page: &Page) -> bool {
        self.loads.contains_key(&page.blocks[0])
    }

    /// Returns true if a checkpoint has every page that it must write or take extents from.
    pub fn has_all_changed(&self, replicas: &ReplicaTable) -> bool {
        self.changed == 0 && self.loads.values().all(|load| !replicas.is_part_changed(load.key))
    }

    fn is_queued(&self, block: u64) -> bool {
        self.loads.get(&block).is_some_and(|load| load.attempts == 0)
    }

    fn start(&mut self, block: u64, reads: &mut Reads, disk: &mut Disk, fx: &mut Effects) {
        if self.is_queued(block) {
            self.read(block, reads, disk, fx);
        }
    }

    /// As a gather, the read keeps the block from being reused.
    fn read(&mut self, block: u64, reads: &mut Reads, disk: &mut Disk, fx: &mut Effects) {
        self.loads.entry(block).and_modify(|load| load.attempts += 1);
        self.reading += 1;
        reads.read_page(block, disk, fx);
    }
}

impl Pages {
    /// Returns true if the next checkpoint has so many pages to read that work that can wait should do so.
    pub fn has_backlog(&self) -> bool {
        self.loads.changed >= BACKLOG_SHORT
    }

    /// Returns true if no request may change another page that has yet to be read.
    pub fn is_backlog_full(&self) -> bool {
        self.loads.changed >= BACKLOG_MAX
    }

    /// Frees the extents of these cold units, given as (unit, mask), once their page has been read.
    pub fn free_cold_units(
        &mut self,
        chunk: ChunkId,
        page: &Page,
        units: impl IntoIterator<Item = (u32, u16)>,
        space: &mut FreeSpace,
    ) {
        self.loads.add_changed(chunk, page);
        let replaced = &mut self.loads.add(chunk, page).replaced;
        for (unit, mask) in units {
            replaced.slots |= 1 << (unit % UNITS_PER_PART);
            replaced.blocks += u64::from(mask.count_ones());
            space.count_cold_blocks(mask.count_ones().into());
        }
    }

    /// Reads the page of a cold unit at once.
    pub fn wait_for(
        &mut self,
        replica: &Replica,
        unit: u32,
        waiter: Waiter,
        reads: &mut Reads,
        disk: &mut Disk,
        fx: &mut Effects,
    ) {
        let page = replica.page(part_of(unit)).expect("a cold unit has a page");
        self.loads.add(replica.chunk(), page).waiters.push(waiter);
        self.loads.start(page.blocks[0], reads, disk, fx);
    }

    /// Removes the requests that wait for pages of `chunk`, so that they can be tried again.
    pub fn take_requests(&mut self, chunk: ChunkId) -> Vec<MapRequest> {
        self.requests.extract_if(.., |request| request.chunk == chunk).collect()
    }

    /// Removes all waiting requests.
    pub fn take_tickets(&mut self) -> impl Iterator<Item = Ticket> {
        self.requests.drain(..).map(|request| request.ticket)
    }
}

/// Starts the reads of pages, and decodes their results.
pub(crate) struct PageLoader<'a> {
    pub pages: &'a mut Pages,
    pub reads: &'a mut Reads,
    pub disk: &'a mut Disk,
    pub replicas: &'a ReplicaTable,
    pub lifecycle: &'a Lifecycle,
}

impl PageLoader<'_> {
    /// Reads the pages that a client's read of `chunk` waits for.
    pub fn load_for_read(&mut self, chunk: ChunkId, read: ColdRead, fx: &mut Effects) {
        let replica = self.replicas.get(chunk).expect("the read has just found the replica");
        for unit in read.units {
            self.pages.wait_for(replica, unit, Waiter::Read(read.gather), self.reads, self.disk, fx);
        }
    }

    /// Pins the pages of a request's chunk. Returns the request if its units are in memory, and otherwise queues it and the pages
    /// that it needs.
    pub fn load(&mut self, request: MapRequest, fx: &mut Effects) -> Option<MapRequest> {
        let MapRequest { chunk, ref units, .. } = request;
        self.pages.pinned.insert(chunk);
        let is_missing = |page: &&Page| page.is_cold() && page.cold_units().any(|(unit, _)| units.contains(&unit));
        let mut is_loaded = true;
        for page in self.replicas.get(chunk).into_iter().flat_map(Replica::pages).filter(is_missing) {
            self.pages.loads.add(chunk, page);
            is_loaded = false;
        }
        if is_loaded {
            return Some(request);
        }
        self.pages.requests.push(request);
        self.start_queued(fx);
        None
    }

    /// Checks the stored form of the pages in memory whose first unit is among `units`, so that corrupt ones are rewritten.
    /// Reading a cold page checks it anyway.
    pub fn verify(&mut self, chunk: ChunkId, units: Range<u32>, fx: &mut Effects) {
        let Some(replica) = self.replicas.get(chunk) else { return };
        let is_first = |unit: &u32| replica.units(unit - unit % UNITS_PER_PART..*unit).next().is_none();
        for unit in replica.units(units).map(|(unit, _)| unit).filter(is_first) {
            if let Some(page) = replica.page(part_of(unit)).filter(|page| !self.pages.writing.contains(&page.blocks[0]))
            {
                self.pages.loads.add(chunk, page);
                self.start_queued(fx);
            }
        }
    }

    pub fn start_queued(&mut self, fx: &mut Effects) {
        let loads = &mut self.pages.loads;
        if self.lifecycle.is_stopping() {
            loads.failed.take().into_iter().flatten().for_each(|block| loads.read(block, self.reads, self.disk, fx));
        }
        // The queue also has the pages that were started out of turn.
        while let Some(&block) = loads.queue.front()
            && (loads.reading < BACKGROUND_READS || !loads.is_queued(block))
        {
            loads.queue.pop_front();
            loads.start(block, self.reads, self.disk, fx);
        }
    }

    /// Repeats the reads that have failed.
    pub fn retry_failed(&mut self, fx: &mut Effects) {
        let loads = &mut self.pages.loads;
        let failed = loads.failed.replace(Vec::new()).filter(|_| self.lifecycle.failure().is_none());
        failed.into_iter().flatten().for_each(|block| loads.read(block, self.reads, self.disk, fx));
    }

    /// Handles the content of a page's block, or `None` if the read has failed. Returns the page unless it will be read again.
    pub fn on_read(&mut self, block: u64, content: Option<Bytes>, fx: &mut Effects) -> Option<LoadedPage> {
        let loads = &mut self.pages.loads;
        loads.reading -= 1;
        let &Load { key, crc, attempts, .. } = loads.loads.get(&block)?;
        let units =
            content.as_ref().and_then(|bytes| page::decode(key, crc, bytes, self.disk.geo(), self.disk.segments()));
        if units.is_none() && attempts < ATTEMPTS {
            loads.read(block, self.reads, self.disk, fx);
            return None;
        }
        if content.is_none()
            && attempts < ATTEMPTS_AFTER_ERRORS
            && let Some(failed) = &mut loads.failed
        {
            failed.push(block);
            return None;
        }
        let Load { is_changed, replaced, waiters, .. } = loads.loads.remove(&block)?;
        loads.changed -= usize::from(is_changed);
        Some(LoadedPage { key, waiters, block, replaced, units })
    }
}
