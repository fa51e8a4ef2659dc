//! An open store. A change takes effect in memory at once, and is durable when [`Store::durable`] has reached the
//! [`Store::ticket`] that followed it.

use crate::cache::Cache;
use crate::catalog::{Catalog, CloneState, Header};
use crate::edit::Edit;
use crate::free_map::{self, Withheld};
use crate::io::{Io, Purpose};
use crate::journal::{CHUNKS_MAX, Journal};
use crate::page::{FANOUT, Key, PAGE, Value};
use crate::recovery::{BLOCKS_MAX, Recovered, recover};
use crate::superblock::{CATALOG_PAGES, HEADER_PAGE, Stamp, Superblock};
use crate::{Disk, Error, Stall, tree};
use block::{Reply, Request, Tag};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Range;
use types::Nanos;

/// Free blocks that only the removal of snapshots may use, in addition to one for each node.
const SPARE_BLOCKS: u64 = 8;

/// Settings that do not affect the format.
#[derive(Clone, Copy, Debug)]
pub struct Tuning {
    pub cache_pages: usize,
    /// The number of entries at which a node is split.
    pub fanout: usize,
}

impl Default for Tuning {
    fn default() -> Tuning {
        Tuning { cache_pages: 8192, fanout: FANOUT }
    }
}

/// The content of a chunk. It never changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exception {
    Zeros,
    Block { block: u64, crc: u32 },
}

impl Exception {
    fn of(value: Value) -> Exception {
        if value.word == 0 { Exception::Zeros } else { Exception::Block { block: value.word, crc: value.crc } }
    }
}

/// The exceptions of the chunks from the requested one up to `end`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Scan {
    pub exceptions: BTreeMap<u64, Exception>,
    pub end: u64,
}

/// Amounts in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Usage {
    pub size: u64,
    pub used: u64,
    /// What new exceptions can still take.
    pub free: u64,
}

/// The changes since the last transaction started, apart from dirty pages.
#[derive(Debug, Default)]
struct Uncommitted {
    is_changed: bool,
    catalog: BTreeMap<u64, Bytes>,
    chunks: Vec<(u64, u32)>,
}

#[derive(Debug)]
pub struct Store {
    superblock: Superblock,
    tuning: Tuning,
    header: Header,
    catalog: Catalog,
    catalog_pages: Vec<Bytes>,
    cache: Cache,
    journal: Journal,
    io: Io,
    uncommitted: Uncommitted,
    withheld: Withheld,
    /// Blocks that are yet to be discarded, each with the transaction that freed it.
    freed: BTreeMap<u64, u64>,
    /// The number of reads of each block that is being read.
    pinned: BTreeMap<u64, usize>,
}

impl Store {
    /// Recovers a store. No other server may be able to write it.
    pub fn open(disk: &mut dyn Disk, tuning: Tuning) -> Result<Store, Error> {
        Store::recover(disk, tuning, false)
    }

    /// Like [`Self::open`], for a device that has lost durable chunks. It keeps the last transaction even if that lacks
    /// some. Without its exceptions, snapshots would read what the origin has been overwritten with, instead of failing.
    pub fn open_with_gaps(disk: &mut dyn Disk, tuning: Tuning) -> Result<Store, Error> {
        Store::recover(disk, tuning, true)
    }

    fn recover(disk: &mut dyn Disk, tuning: Tuning, has_gaps: bool) -> Result<Store, Error> {
        // The previous server may have died before the flush of a transaction that is about to be relied on.
        disk.flush()?;
        let Recovered { superblock, anchor, end, images, header, catalog, repairs } = recover(disk, has_gaps)?;
        if let Some(rule) = catalog.inconsistency() {
            return Err(Error::Corrupt(rule.into()));
        }
        for (number, page) in repairs {
            disk.write(number * PAGE, page)?;
            disk.flush()?;
        }
        Ok(Store {
            superblock,
            tuning: Tuning { fanout: tuning.fanout.clamp(3, FANOUT), ..tuning },
            header,
            catalog_pages: catalog.encode(superblock.id).unwrap_or_default(),
            catalog,
            cache: Cache::new(superblock.id),
            journal: Journal::new(superblock, anchor, end, images),
            io: Io::default(),
            uncommitted: Uncommitted::default(),
            withheld: Withheld::default(),
            freed: BTreeMap::new(),
            pinned: BTreeMap::new(),
        })
    }

    pub fn superblock(&self) -> &Superblock {
        &self.superblock
    }

    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    pub fn usage(&self) -> Usage {
        let bytes = |blocks| self.superblock.offset_of(blocks);
        Usage { size: bytes(self.header.blocks), used: bytes(self.header.used), free: bytes(self.available()) }
    }

    /// The bytes that a snapshot's own exceptions take.
    pub fn bytes_of(&self, snapshot: u32) -> u64 {
        self.header.owned.iter().find(|(id, _)| *id == snapshot).map_or(0, |(_, n)| self.superblock.offset_of(*n))
    }

    pub fn cached_pages(&self) -> usize {
        self.cache.len()
    }

    /// The transaction that covers all changes so far.
    pub fn ticket(&self) -> u64 {
        self.journal.started() + u64::from(self.uncommitted.is_changed)
    }

    /// The last durable transaction.
    pub fn durable(&self) -> u64 {
        self.journal.durable()
    }

    /// The stamp that is on disk.
    pub fn stamp(&self) -> Stamp {
        self.journal.stamp()
    }

    pub fn set_stamp(&mut self, stamp: Stamp) {
        self.journal.set_stamp(stamp);
    }

    /// Empties the journal. Returns true once there is nothing left to write or to replay.
    pub fn settle(&mut self) -> bool {
        self.journal.request_checkpoint();
        !self.uncommitted.is_changed && self.journal.is_empty() && self.io.is_idle()
    }

    /// Changes the catalog. Fails with [`Stall::Full`] if it would no longer fit.
    pub fn update_catalog(&mut self, change: impl FnOnce(&mut Catalog)) -> Result<(), Stall> {
        let mut catalog = self.catalog.clone();
        change(&mut catalog);
        let pages = catalog.encode(self.superblock.id).ok_or(Stall::Full)?;
        for (index, (page, number)) in pages.iter().zip(CATALOG_PAGES).enumerate() {
            if self.catalog_pages.get(index) != Some(page) {
                self.uncommitted.catalog.insert(number, page.clone());
                self.uncommitted.is_changed = true;
            }
        }
        (self.catalog, self.catalog_pages) = (catalog, pages);
        Ok(())
    }

    /// Replaces the catalog of a store that has no requests in flight, and empties the journal.
    pub fn commit_catalog(&mut self, disk: &mut dyn Disk, catalog: Catalog) -> Result<(), Error> {
        self.update_catalog(|old| *old = catalog).map_err(|_| Error::Corrupt("the catalog is too large".into()))?;
        while !self.settle() {
            for (tag, request) in self.take_requests(Nanos::ZERO) {
                self.on_result(Nanos::ZERO, tag, Ok(disk.run(request)?))?;
            }
        }
        Ok(())
    }

    /// Uses a device that has grown to this many bytes.
    pub fn grow(&mut self, size: u64) {
        let blocks = (size / u64::from(self.superblock.chunk_size)).min(BLOCKS_MAX);
        if blocks > self.header.blocks {
            (self.header.blocks, self.uncommitted.is_changed) = (blocks, true);
        }
    }

    fn available(&self) -> u64 {
        // A store never shrinks, so a lower limit keeps some of its blocks free instead.
        let limit = Some(self.catalog.size_limit).filter(|limit| *limit >= self.superblock.size_min());
        let excess = limit.map_or(0, |limit| self.header.blocks.saturating_sub(limit / self.superblock.offset_of(1)));
        let unusable = self.withheld.blocks.len() as u64 + self.header.nodes + SPARE_BLOCKS + excess;
        free_map::free_blocks(&self.superblock, &self.header).saturating_sub(unusable)
    }

    /// Runs an operation, and keeps its changes only if it succeeds.
    fn edit<T>(&mut self, operation: impl FnOnce(&mut Edit<'_>) -> Result<T, Stall>) -> Result<T, Stall> {
        let Store { superblock, cache, journal, io, withheld, .. } = self;
        let (fanout, header) = (self.tuning.fanout, self.header.clone());
        let (changed, freed) = (BTreeMap::new(), Vec::new());
        let mut edit = Edit { superblock, fanout, cache, journal, io, withheld, header, changed, freed };
        let result = operation(&mut edit);
        let Edit { header, changed, freed, .. } = edit;
        if result.is_ok() && !changed.is_empty() {
            (self.header, self.uncommitted.is_changed) = (header, true);
            changed.into_iter().for_each(|(number, page)| self.cache.put(number, page));
            for block in freed {
                self.withheld.blocks.insert(block);
                self.freed.insert(block, self.ticket());
                // It may be discarded before the next transaction starts, so recovery must not look for it.
                self.uncommitted.chunks.retain(|(written, _)| *written != block);
            }
        }
        match result {
            // Blocks whose images are in the journal become usable with the next checkpoint.
            Err(Stall::Full) if !self.settle() => Err(Stall::Busy),
            result => result,
        }
    }

    /// Fails if the next transaction has reached `1 / share` of the journal. The largest edit and the catalog fit on top.
    fn check_room(&self, share: u32) -> Result<(), Stall> {
        let is_full = self.cache.dirty_len() >= (self.superblock.journal_pages / share) as usize;
        if is_full || self.uncommitted.chunks.len() >= CHUNKS_MAX { Err(Stall::Busy) } else { Ok(()) }
    }

    fn check_space(&self) -> Result<(), Stall> {
        if self.available() > 0 { Ok(()) } else { Err(Stall::Full) }
    }

    /// Returns the exceptions that the snapshots with ids in a range have for some chunks. The oldest snapshot's exception
    /// wins. At most `limit` are read from each.
    pub fn scan(&mut self, snapshots: Range<u32>, chunks: Range<u64>, limit: usize) -> Result<Scan, Stall> {
        let ids: Vec<u32> = self.catalog.snapshots.iter().map(|s| s.id).filter(|id| snapshots.contains(id)).collect();
        self.edit(|edit| {
            let (mut scan, mut is_loading) = (Scan { exceptions: BTreeMap::new(), end: chunks.end }, false);
            for owner in ids {
                let found = match tree::range(
                    edit,
                    Key { owner, index: chunks.start }..Key { owner, index: scan.end },
                    limit,
                ) {
                    // Going on loads the pages of all snapshots at once.
                    Err(Stall::Busy) => {
                        is_loading = true;
                        continue;
                    }
                    found => found?,
                };
                if let Some((last, _)) = found.last().filter(|_| found.len() == limit) {
                    scan.end = last.index.saturating_add(1);
                }
                for (key, value) in found {
                    scan.exceptions.entry(key.index).or_insert(Exception::of(value));
                }
            }
            scan.exceptions.split_off(&scan.end);
            if is_loading { Err(Stall::Busy) } else { Ok(scan) }
        })
    }

    /// Returns a block for a chunk's content. It must be passed to [`Self::add_exception`] or [`Self::release`].
    pub fn reserve(&mut self) -> Result<u64, Stall> {
        self.check_room(4)?;
        self.check_space()?;
        let block = self.edit(free_map::find)?;
        self.withheld.blocks.insert(block);
        Ok(block)
    }

    /// Returns a reserved block that was not needed. Its write must have ended.
    pub fn release(&mut self, block: u64) {
        self.freed.insert(block, 0);
    }

    /// Adds an exception for a chunk that the snapshot has none for. The write of its block must have completed.
    pub fn add_exception(&mut self, snapshot: u32, chunk: u64, exception: Exception) -> Result<(), Stall> {
        self.check_room(4)?;
        let key = Key { owner: snapshot, index: chunk };
        let Exception::Block { block, crc } = exception else {
            self.check_space()?;
            return self.edit(|edit| tree::set(edit, key, Some(Value::default())));
        };
        self.edit(|edit| {
            free_map::take(edit, block)?;
            edit.header.count_block(snapshot, 1);
            tree::set(edit, key, Some(Value { word: block, crc }))
        })?;
        self.withheld.blocks.remove(&block);
        self.uncommitted.chunks.push((block, crc));
        Ok(())
    }

    /// Keeps a block's content until [`Self::unpin`], even if the block is freed.
    pub fn pin(&mut self, block: u64) {
        *self.pinned.entry(block).or_default() += 1;
    }

    pub fn unpin(&mut self, block: u64) {
        if let Some(count) = self.pinned.remove(&block).filter(|count| *count > 1) {
            self.pinned.insert(block, count - 1);
        }
    }

    /// Returns one bit for each chunk that a clone has itself. Word `n` covers the chunks from `64 * n` on.
    pub fn clone_map(&mut self, owner: u32, words: Range<u64>) -> Result<Vec<u64>, Stall> {
        let keys = Key { owner, index: words.start }..Key { owner, index: words.end };
        let found: BTreeMap<_, _> = self.edit(|edit| tree::range(edit, keys, usize::MAX))?.into_iter().collect();
        Ok(words.map(|index| found.get(&Key { owner, index }).map_or(0, |value| value.word)).collect())
    }

    /// Whether a clone has any of these chunks itself, as far as its map can be read. No requests may be in flight.
    pub fn has_clone_chunk(&mut self, disk: &mut dyn Disk, owner: u32, mut chunks: Range<u64>) -> Result<bool, Error> {
        while !chunks.is_empty() {
            let keys = Key { owner, index: chunks.start / 64 }..Key { owner, index: chunks.end.div_ceil(64) };
            match self.edit(|edit| tree::range(edit, keys, 1)).map(|found| found.into_iter().next()) {
                Ok(Some((key, value))) => {
                    if (0..64).any(|bit| value.word >> bit & 1 == 1 && chunks.contains(&(key.index * 64 + bit))) {
                        return Ok(true);
                    }
                    chunks.start = (key.index + 1) * 64;
                }
                Err(Stall::Busy) => self.run_requests(disk)?,
                Ok(None) | Err(_) => break,
            }
        }
        Ok(false)
    }

    fn run_requests(&mut self, disk: &mut dyn Disk) -> Result<(), Error> {
        for (tag, request) in self.take_requests(Nanos::ZERO) {
            self.on_result(Nanos::ZERO, tag, disk.run(request))?;
        }
        Ok(())
    }

    /// Sets bits in one word of [`Self::clone_map`].
    pub fn mark_clone(&mut self, owner: u32, index: u64, bits: u64) -> Result<(), Stall> {
        self.check_room(4)?;
        let (key, space) = (Key { owner, index }, self.check_space());
        self.edit(|edit| match tree::get(edit, key)? {
            Some(old) if old.word & bits == bits => Ok(()),
            Some(old) => tree::set(edit, key, Some(Value { word: old.word | bits, crc: 0 })),
            None => space.and_then(|()| tree::set(edit, key, Some(Value { word: bits, crc: 0 }))),
        })
    }

    /// Clears bits in one word of [`Self::clone_map`].
    pub fn unmark_clone(&mut self, owner: u32, index: u64, bits: u64) -> Result<(), Stall> {
        self.check_room(4)?;
        let key = Key { owner, index };
        self.edit(|edit| match tree::get(edit, key)?.filter(|old| old.word & bits != 0) {
            Some(old) => {
                tree::set(edit, key, Some(Value { word: old.word & !bits, crc: 0 }).filter(|new| new.word != 0))
            }
            None => Ok(()),
        })
    }

    /// The lowest limit under which the store could keep what it has, in bytes.
    pub fn limit_min(&self) -> u64 {
        let free = free_map::free_blocks(&self.superblock, &self.header);
        let needed = (self.header.blocks - free + self.header.nodes + SPARE_BLOCKS).min(self.header.blocks);
        self.superblock.offset_of(needed).max(self.superblock.size_min())
    }

    /// Whether blocks are about to become available without any further removal.
    pub fn is_releasing(&self) -> bool {
        !self.withheld.blocks.is_empty()
    }

    /// Removes one entry of a deleted snapshot or clone. Returns false if there is nothing to remove.
    pub fn reclaim(&mut self) -> Result<bool, Stall> {
        // Taking the oldest first means that the next older snapshot is live.
        let snapshots = &self.catalog.snapshots;
        let snapshot = snapshots.iter().position(|s| s.is_deleted);
        let heir = snapshot.and_then(|at| at.checked_sub(1)).map(|at| (snapshots[at].id, snapshots[at].size));
        let clone = self.catalog.clones.iter().find(|clone| clone.state == CloneState::Deleted).map(|clone| clone.id);
        let Some(owner) = clone.or(snapshot.map(|at| snapshots[at].id)) else { return Ok(false) };
        self.check_room(8)?;
        let has_removed = self.edit(|edit| {
            let all = Key { owner, index: 0 }..Key { owner, index: u64::MAX };
            let Some((key, value)) = tree::range(edit, all, 1)?.pop() else { return Ok(false) };
            tree::set(edit, key, None)?;
            if clone.is_none() {
                pass_on(edit, key, value, heir)?;
            }
            Ok(true)
        })?;
        if !has_removed {
            self.update_catalog(|catalog| {
                catalog.snapshots.retain(|snapshot| snapshot.id != owner);
                catalog.clones.retain(|clone| clone.id != owner);
            })?;
        }
        Ok(true)
    }

    /// Starts a transaction and a checkpoint if they are due, and returns the requests for the device. Call it after all
    /// waiting operations have been tried.
    pub fn take_requests(&mut self, now: Nanos) -> Vec<(Tag, Request)> {
        if self.uncommitted.is_changed
            && self.journal.admit(self.cache.dirty_len() + self.uncommitted.catalog.len() + 1)
        {
            let Uncommitted { catalog: mut pages, chunks, .. } = std::mem::take(&mut self.uncommitted);
            pages.insert(HEADER_PAGE, self.header.encode(self.superblock.id));
            pages.append(&mut self.cache.take_dirty());
            self.journal.commit(pages, chunks, &mut self.io);
        }
        self.journal.tick(now, &mut self.io);
        self.discard_freed();
        self.cache.end_round(self.tuning.cache_pages);
        self.io.take(now)
    }

    fn discard_freed(&mut self) {
        let durable = self.journal.durable();
        let is_unneeded = |block: &u64, ticket: &mut u64| *ticket <= durable && !self.pinned.contains_key(block);
        let blocks: Vec<u64> = self.freed.extract_if(.., is_unneeded).map(|(block, _)| block).collect();
        for run in blocks.chunk_by(|a, b| a + 1 == *b) {
            let (offset, length) = (self.superblock.offset_of(run[0]), self.superblock.offset_of(run.len() as u64));
            let request = Request::Discard { offset, length, fua: false };
            self.io.start(Purpose::Discard(run[0]..run[0] + run.len() as u64), request);
        }
    }

    /// When [`Self::take_requests`] must be called at the latest.
    pub fn deadline(&self) -> Nanos {
        self.journal.deadline().min(self.io.deadline())
    }

    /// Whether writes of metadata are waiting for space on the device.
    pub fn is_device_full(&self) -> bool {
        self.io.deadline() != Nanos::NEVER
    }

    /// Handles the result of a request. After an error the store must be dropped.
    pub fn on_result(&mut self, now: Nanos, tag: Tag, result: Result<Reply, block::Error>) -> Result<(), Error> {
        let Some((purpose, request)) = self.io.finish(tag) else { return Ok(()) };
        match (purpose, result) {
            (Purpose::Load(number), result) => self.cache.on_loaded(number, result),
            // A discard only saves space.
            (Purpose::Discard(blocks), _) => blocks.for_each(|block| _ = self.withheld.blocks.remove(&block)),
            (purpose, Err(block::Error::NoSpace)) if request.modifies() => self.io.postpone(now, purpose, request),
            (_, Err(error)) => return Err(error.into()),
            (Purpose::Commit, Ok(_)) => self.journal.on_commit_io(now, &mut self.io),
            (Purpose::Checkpoint, Ok(_)) => self.journal.on_checkpoint_io(now, &mut self.io),
        }
        Ok(())
    }
}

/// Gives the exception of a deleted snapshot to the next older one, whose id and size are `heir`, if that one reads it.
fn pass_on(edit: &mut Edit<'_>, key: Key, value: Value, heir: Option<(u32, u64)>) -> Result<(), Stall> {
    let blocks = i64::from(value.word != 0);
    edit.header.count_block(key.owner, -blocks);
    if let Some((owner, _)) = heir.filter(|(_, size)| edit.superblock.offset_of(key.index) < *size)
        && tree::get(edit, Key { owner, ..key })?.is_none()
    {
        edit.header.count_block(owner, blocks);
        return tree::set(edit, Key { owner, ..key }, Some(value));
    }
    if blocks > 0 { free_map::free(edit, value.word) } else { Ok(()) }
}
