//! The old content that snapshots need. Before a block changes, its content becomes a *version* of the newest snapshot, unless
//! it has one of that or a later snapshot already. See `docs/internals/decisions/0094-block-versions.md`.
//!
//! This component caches the indexes and plans the records. It starts no I/O: the store runs the reads that it queues.

mod assembly;
mod edit;
mod index;
mod old_blocks;
mod unwritten;

pub use edit::Removal;
pub(crate) use edit::{Content, Edit};
pub use index::VersionIndex;

use crate::copies::Deferred;
use crate::error::StoreError;
use crate::formats::record::Span;
use crate::formats::versions::{DATA_AREA, INDEX_AREA, Place, Version};
use crate::replicas::Replica;
use crate::request::{Done, Effects, Ticket};
use assembly::Assembly;
use old_blocks::OldBlocks;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use types::{BLOCK, BLOCKS_PER_UNIT, ChunkId};
use unwritten::UnwrittenContent;

/// The most bytes of old content that [`crate::ChunkStore::prepare_write`] keeps in memory, unless one write needs more.
pub const READ_AHEAD_MAX: u64 = 64 << 20;
/// The tickets of this component's reads start here.
const FIRST_TICKET: u64 = 1 << 63;

struct Cached {
    index: VersionIndex,
    /// The read of index blocks that is in flight.
    read: Option<u64>,
    /// The requests that wait for the whole index.
    waiting: Vec<Ticket>,
    /// Why the last read has failed, until a write has been told.
    failure: Option<StoreError>,
    /// The search for free blocks continues here, and that for empty units at this unit.
    free_from: u32,
    empty_from: u32,
    last_used: u64,
    /// Its share of [`Versions::memory`].
    memory: usize,
}

enum Purpose {
    Index,
    OldBlocks(Range<u32>),
    /// The blocks from position `at` of a request.
    Request {
        ticket: Ticket,
        at: usize,
    },
}

/// Returns the blocks of the units that a span touches.
pub(crate) fn whole_units(span: Span) -> Range<u32> {
    span.first / BLOCKS_PER_UNIT * BLOCKS_PER_UNIT..span.end().next_multiple_of(BLOCKS_PER_UNIT)
}

#[derive(Default)]
pub(crate) struct Versions {
    cached: BTreeMap<ChunkId, Cached>,
    memory: usize,
    memory_max: usize,
    clock: u64,
    old: OldBlocks,
    pub unwritten: UnwrittenContent,
    requests: BTreeMap<Ticket, Assembly>,
    reads: BTreeMap<u64, (ChunkId, Purpose)>,
    read_count: u64,
    queued: VecDeque<(Ticket, ChunkId, Span)>,
}

impl Versions {
    pub fn new(memory_max: usize) -> Versions {
        Versions { memory_max, old: OldBlocks::new(READ_AHEAD_MAX as usize), ..Versions::default() }
    }

    pub fn resize_cache(&mut self, bytes: usize) {
        self.memory_max = bytes;
    }

    pub fn read_ahead_bytes(&self) -> u64 {
        self.old.bytes()
    }

    pub fn is_reading_old_content(&self, chunk: ChunkId, span: Span) -> bool {
        self.old.is_reading(chunk, span.first..span.end())
    }

    /// Returns the index of a replica if all of it is in memory.
    pub fn get(&self, chunk: ChunkId) -> Option<&VersionIndex> {
        self.cached.get(&chunk).map(|cached| &cached.index).filter(|index| index.is_complete())
    }

    fn touch(&mut self, replica: &Replica) -> &mut Cached {
        self.clock += 1;
        let cached = self.cached.entry(replica.chunk()).or_insert_with(|| {
            let (index, free_from) = (VersionIndex::new(replica.data_blocks(INDEX_AREA)), DATA_AREA.start);
            let empty_from = free_from / BLOCKS_PER_UNIT;
            Cached {
                index,
                read: None,
                waiting: Vec::new(),
                failure: None,
                free_from,
                empty_from,
                last_used: 0,
                memory: 0,
            }
        });
        cached.last_used = self.clock;
        cached
    }

    fn count_memory(&mut self, chunk: ChunkId) {
        let Some(cached) = self.cached.get_mut(&chunk) else { return };
        let memory = cached.index.memory();
        self.memory = self.memory + memory - std::mem::replace(&mut cached.memory, memory);
    }

    /// Drops the indexes that have been unused longest while the cache is too large. The last one that was used stays.
    pub fn evict(&mut self) {
        if self.memory <= self.memory_max {
            return;
        }
        let idle = self.cached.iter().filter(|(_, cached)| cached.read.is_none() && cached.last_used < self.clock);
        let mut idle: Vec<(u64, ChunkId)> = idle.map(|(chunk, cached)| (cached.last_used, *chunk)).collect();
        idle.sort_unstable();
        for (_, chunk) in idle {
            if self.memory > self.memory_max / 4 * 3 {
                self.drop_index(chunk);
            }
        }
    }

    fn drop_index(&mut self, chunk: ChunkId) -> Vec<Ticket> {
        let Some(cached) = self.cached.remove(&chunk) else { return Vec::new() };
        self.memory -= cached.memory;
        cached.waiting
    }

    /// Forgets an index that a record has removed. The requests that wait for it can load the new one.
    pub fn on_area_removed(&mut self, chunk: ChunkId, fx: &mut Effects) {
        self.drop_index(chunk).into_iter().for_each(|ticket| fx.acknowledge(ticket));
    }

    pub fn on_blocks_changed(&mut self, chunk: ChunkId, blocks: Range<u32>) {
        self.old.invalidate(chunk, blocks);
    }

    /// Abandons all requests, and returns them.
    pub fn take_tickets(&mut self) -> impl Iterator<Item = Ticket> {
        let waiting = std::mem::take(&mut self.cached).into_values().flat_map(|cached| cached.waiting);
        (self.memory, self.reads, self.queued) = Default::default();
        waiting.chain(std::mem::take(&mut self.requests).into_keys())
    }
}

/// Requests.
impl Versions {
    /// Completes `ticket` once the whole index is in memory.
    pub fn load(&mut self, ticket: Ticket, replica: &Replica, fx: &mut Effects) {
        if self.touch(replica).failure.is_some() {
            self.drop_index(replica.chunk());
        }
        self.touch(replica).waiting.push(ticket);
        self.continue_loading(replica.chunk(), fx);
    }

    /// Reads what each snapshot shows of its block. Returns false if the index is not in memory.
    pub fn read(&mut self, ticket: Ticket, replica: &Replica, wanted: &[Version], fx: &mut Effects) -> bool {
        let index = &self.touch(replica).index;
        if !index.is_complete() {
            return false;
        }
        let places: Vec<Place> = wanted.iter().map(|v| index.resolve(*v).unwrap_or(Place::Block(v.block))).collect();
        let (assembly, reads) = Assembly::new(&places);
        for (at, blocks) in reads {
            self.queue_read(replica.chunk(), blocks, Purpose::Request { ticket, at });
        }
        self.requests.insert(ticket, assembly);
        self.finish_request(ticket, fx);
        true
    }

    /// Returns the versions that a write must add, or `None` while something has to be read first. The blocks that `defer`
    /// accepts are not read.
    pub fn prepare(
        &mut self,
        replica: &Replica,
        snapshot: u32,
        span: Span,
        defer: impl Fn(u32) -> Option<Deferred>,
    ) -> Result<Option<Vec<(Version, Content)>>, StoreError> {
        let (chunk, cached) = (replica.chunk(), self.touch(replica));
        if let Some(error) = cached.failure.take() {
            self.drop_index(chunk);
            return Err(error);
        } else if !cached.index.select(snapshot) {
            self.read_index(chunk);
            return Ok(None);
        } else if cached.read.is_none() {
            cached.index.shrink();
        }
        // Zeroing a hole changes nothing.
        let range = span.first..span.end();
        let mut blocks = if span.data { range.clone().collect() } else { replica.data_blocks(whole_units(span)) };
        blocks.retain(|block| range.contains(block) && !cached.index.is_preserved(*block));
        let has_empty_units = cached.empty_from < DATA_AREA.end / BLOCKS_PER_UNIT;
        self.count_memory(chunk);
        let without_reading = |block| match replica.has_data(block) {
            true => defer(block).filter(|_| has_empty_units).map(Content::Deferred),
            false => Some(Content::Zeros),
        };
        let blocks = Vec::from_iter(blocks.into_iter().map(|block| (block, without_reading(block))));
        let to_read = blocks.iter().filter(|(_, content)| content.is_none()).map(|(block, _)| *block);
        let missing = Vec::from_iter(to_read.filter(|block| !self.old.is_requested(chunk, *block)));
        if !missing.is_empty() && !self.old.make_space(missing.len(), chunk, range) {
            return Ok(None);
        }
        for run in missing.chunk_by(|a, b| a + 1 == *b) {
            self.read_old_blocks(chunk, run[0]..run[0] + run.len() as u32);
        }
        let version = |(block, content): (u32, Option<Content>)| {
            Some((Version { block, snapshot }, content.or_else(|| self.old.get(chunk, block).cloned())?))
        };
        Ok(blocks.into_iter().map(version).collect())
    }

    /// Returns the unit at which the search for empty units of a replica continues.
    pub fn empty_from(&mut self, replica: &Replica) -> &mut u32 {
        &mut self.touch(replica).empty_from
    }

    /// Advances [`Self::empty_from`] to at least this unit.
    pub fn skip_empty_units(&mut self, chunk: ChunkId, unit: u32) {
        self.cached.entry(chunk).and_modify(|cached| cached.empty_from = cached.empty_from.max(unit));
    }

    /// Plans adding versions to an index that is complete, or prepared for a write. Their content stays out of the units in
    /// `taken`. Returns `None` if the area is full.
    pub fn plan_addition(
        &mut self,
        replica: &Replica,
        taken: &[u32],
        versions: Vec<(Version, Content)>,
    ) -> Option<(Edit, u32)> {
        let Cached { index, free_from, .. } = self.touch(replica);
        let mut next = *free_from;
        Edit::add(index, replica, &mut next, taken, versions).map(|edit| (edit, next))
    }

    /// Applies a step of a removal whose record has been accepted.
    pub fn on_removed(&mut self, chunk: ChunkId, edit: Edit) {
        self.on_edited(chunk, edit, DATA_AREA.start);
        self.cached.entry(chunk).and_modify(|cached| cached.empty_from = DATA_AREA.start / BLOCKS_PER_UNIT);
    }

    /// Applies an edit whose record has been accepted. The next search for free blocks starts at `free_from`.
    pub fn on_edited(&mut self, chunk: ChunkId, edit: Edit, free_from: u32) {
        if let Some(cached) = self.cached.get_mut(&chunk) {
            edit.apply(&mut cached.index);
            cached.free_from = free_from;
        }
        self.count_memory(chunk);
    }
}

/// Reads.
impl Versions {
    pub fn is_own(ticket: Ticket) -> bool {
        ticket.0 >= FIRST_TICKET
    }

    pub fn has_reads(&self) -> bool {
        !self.reads.is_empty()
    }

    /// Returns a read that the store must start before it accepts another change.
    pub fn next_read(&mut self) -> Option<(Ticket, ChunkId, Span)> {
        self.queued.pop_front()
    }

    fn queue_read(&mut self, chunk: ChunkId, blocks: Range<u32>, purpose: Purpose) -> u64 {
        let read = FIRST_TICKET + self.read_count;
        self.read_count += 1;
        self.reads.insert(read, (chunk, purpose));
        self.queued.push_back((
            Ticket(read),
            chunk,
            Span { first: blocks.start, count: blocks.len() as u32, data: true },
        ));
        read
    }

    fn read_old_blocks(&mut self, chunk: ChunkId, blocks: Range<u32>) {
        let read = self.queue_read(chunk, blocks.clone(), Purpose::OldBlocks(blocks.clone()));
        self.old.on_read_started(read, chunk, blocks);
    }

    fn read_index(&mut self, chunk: ChunkId) {
        let idle = self.cached.get(&chunk).filter(|cached| cached.read.is_none());
        if let Some(blocks) = idle.and_then(|cached| cached.index.next_read()) {
            let read = self.queue_read(chunk, blocks, Purpose::Index);
            self.cached.entry(chunk).and_modify(|cached| cached.read = Some(read));
        }
    }

    fn continue_loading(&mut self, chunk: ChunkId, fx: &mut Effects) {
        let Some(cached) = self.cached.get_mut(&chunk).filter(|cached| !cached.waiting.is_empty()) else { return };
        match cached.index.complete() {
            true => cached.waiting.drain(..).for_each(|ticket| fx.acknowledge(ticket)),
            false => self.read_index(chunk),
        }
        self.count_memory(chunk);
    }

    fn finish_request(&mut self, ticket: Ticket, fx: &mut Effects) {
        let complete = self.requests.extract_if(ticket..=ticket, |_, assembly| assembly.is_complete());
        fx.done.extend(complete.map(|(ticket, assembly)| (ticket, assembly.finish())));
    }

    pub fn on_read(&mut self, Ticket(read): Ticket, done: Done, fx: &mut Effects) {
        match (self.reads.remove(&read), done) {
            (None, _) => {}
            (Some((chunk, Purpose::Index)), done) => self.on_index_read(read, chunk, done, fx),
            (Some((_, Purpose::OldBlocks(_))), Done::Read { data, crcs }) => {
                let block = |nth: usize| data.slice(nth * BLOCK as usize..(nth + 1) * BLOCK as usize);
                self.old.on_read(read, |nth| Content::verified(block(nth), crcs[nth]));
            }
            // The write must not fail for that. Other replicas still have the version.
            (Some((_, Purpose::OldBlocks(blocks))), _) if blocks.len() == 1 => {
                self.old.on_read(read, |_| Content::Lost)
            }
            (Some((chunk, Purpose::OldBlocks(_))), _) => {
                let needed = self.old.on_read_failed(read);
                needed.into_iter().for_each(|block| self.read_old_blocks(chunk, block..block + 1));
            }
            (Some((_, Purpose::Request { ticket, at })), done) => {
                self.requests.entry(ticket).and_modify(|assembly| assembly.on_read(at, done));
                self.finish_request(ticket, fx);
            }
        }
    }

    fn on_index_read(&mut self, read: u64, chunk: ChunkId, done: Done, fx: &mut Effects) {
        let Some(cached) = self.cached.get_mut(&chunk).filter(|cached| cached.read == Some(read)) else { return };
        cached.read = None;
        if matches!(done, Done::Read { data, crcs } if checksum::blocks_match(&data, BLOCK, &crcs) && cached.index.on_read(&data).is_some())
        {
            self.count_memory(chunk);
            return self.continue_loading(chunk, fx);
        }
        let error = StoreError::CorruptVersions(chunk);
        fx.done.extend(cached.waiting.drain(..).map(|ticket| (ticket, Done::Failed(error.clone()))));
        cached.failure = Some(error);
    }
}
