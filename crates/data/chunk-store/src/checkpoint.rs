//! Checkpoints: wait for outstanding I/O, merge, capture the state, write leaves copy-on-write, then switch the
//! superblock.
//!
//! The capture is a snapshot of the in-memory state that includes every record up to some number A. The superblock that
//! commits it is written only after all records up to A are durable. That superblock stores A (`covered`) and the
//! replay start, which is the oldest record that still has blocks only in the journal.

use crate::error::StoreError;
use crate::leaf::{self, FREE_PART, Key, UNIT_PARTS};
use crate::page::Page;
use crate::record::{decode_trailing_ended, take_ops, with_ended, with_ops};
use crate::store::{ChunkStore, Effects, Pending, Ticket};
use crate::superblock::{SLOT, Superblock};
use crate::table::Replica;
use crate::throttle::PROGRESS_COMPLETE;
use host::buffer::AlignedBuf;
use host::disk::DiskOp;
use replica::lineage::Lineage;
use replica::state::{ReplicaState, ServerState};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use types::ChunkId;

/// Replay reads back every unit that was written past the journal since the last checkpoint. Such units take hardly any
/// journal space, so this many bytes of them start a checkpoint too.
const REDIRECTED_BYTES_MAX: u64 = 1 << 30;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Idle,
    /// Waiting for records up to the target to become durable and for earlier reads to finish.
    Settle,
    Merge,
    /// Changed pages are being written, up to this one so far.
    WritePages(Key),
    /// Waiting until the remaining changed pages are complete in memory and have no write in flight.
    AwaitPages,
    /// Leaves and the bitmap are being written, and a flush round is making the data durable.
    Leaves,
    /// Map files and merged data are being flushed, separately from the flush rounds that writers wait for.
    MapFlush,
    Super,
    SuperFlush,
}

/// A checkpoint in progress.
pub(crate) struct Checkpoint {
    phase: Phase,
    pub target: u64,
    barrier: u64,
    /// The journal's end position when the checkpoint began.
    pub begun_at: u64,
    /// The units that were written past the journal since the last capture.
    pub redirected_units: u64,
    /// The number of units or leaves to process at the start of the current phase.
    planned: usize,
    units: VecDeque<(ChunkId, u32)>,
    pub merging: usize,
    pub left: u32,
    covered: u64,
    /// The oldest record that replay needs.
    oldest: u64,
    round: u64,
    old: Vec<u32>,
    pub dirty_maps: BTreeSet<usize>,
    next: Option<Superblock>,
    pub(crate) tickets: Vec<Ticket>,
    stop: Option<Ticket>,
}
impl Checkpoint {
    /// Returns true if no checkpoint is in progress.
    pub fn is_idle(&self) -> bool {
        self.phase == Phase::Idle
    }
    pub fn is_replay_too_long(&self) -> bool {
        self.is_idle() && self.redirected_units * u64::from(types::UNIT) >= REDIRECTED_BYTES_MAX
    }
    pub fn is_waiting_for_pages(&self) -> bool {
        self.phase == Phase::AwaitPages
    }
    /// Returns the progress as a fraction of [`PROGRESS_COMPLETE`], or `None` if no checkpoint is in progress. The
    /// final flushes report no progress, so the last quarter is credited when they begin.
    pub fn progress(&self) -> Option<u64> {
        let done =
            |left: usize| PROGRESS_COMPLETE * self.planned.saturating_sub(left) as u64 / self.planned.max(1) as u64;
        match self.phase {
            Phase::Idle => None,
            Phase::Settle => Some(0),
            Phase::Merge => Some(done(self.units.len() + self.merging) * 5 / 8),
            Phase::WritePages(_) | Phase::AwaitPages => Some(PROGRESS_COMPLETE * 5 / 8),
            Phase::Leaves => Some((PROGRESS_COMPLETE * 5 + done(self.left as usize)) / 8),
            Phase::MapFlush | Phase::Super | Phase::SuperFlush => Some(PROGRESS_COMPLETE),
        }
    }
    /// Queues a unit for another merge attempt.
    pub fn requeue(&mut self, unit: (ChunkId, u32)) {
        self.units.push_back(unit);
    }
    pub fn new() -> Checkpoint {
        Checkpoint {
            phase: Phase::Idle,
            target: 0,
            barrier: 0,
            begun_at: 0,
            redirected_units: 0,
            planned: 0,
            units: VecDeque::new(),
            merging: 0,
            left: 0,
            covered: 0,
            oldest: 0,
            round: 0,
            old: Vec::new(),
            dirty_maps: BTreeSet::new(),
            next: None,
            tickets: Vec::new(),
            stop: None,
        }
    }
}

/// The per-replica data that leaves store in addition to the unit table.
#[derive(Serialize, Deserialize)]
pub(crate) struct StateItem {
    pub state: ReplicaState,
    /// The parts of the unit table that are in leaves. A part that is missing at startup indicates corruption.
    pub parts: Vec<u16>,
    /// The other parts. If there are any, the stored `parts` end with [`HAS_PAGES`], and the pages follow.
    #[serde(skip)]
    pub pages: Vec<Page>,
}

const HAS_PAGES: u16 = 0;

fn parts_of(c: &Replica) -> Vec<u16> {
    let next = |unit: u32| c.units.range(unit..).next().map(|(unit, _)| leaf::part_of(*unit));
    let parts = std::iter::successors(next(0), |part| next(leaf::units_of(*part).end));
    parts.filter(|part| c.page(*part).is_none()).chain((!c.pages.is_empty()).then_some(HAS_PAGES)).collect()
}

impl ChunkStore {
    /// Advances the checkpoint until it has to wait for I/O.
    pub(crate) fn step_checkpoint(&mut self, fx: &mut Effects) {
        loop {
            let before = self.checkpoint.phase;
            match before {
                Phase::Idle => {
                    let requested = !self.checkpoint_tickets.is_empty() || (self.stopping.is_some() && !self.stopped);
                    if !self.checkpoint_wanted && !requested && !self.can_migrate() {
                        return;
                    }
                    self.checkpoint_wanted = false;
                    self.checkpoint.tickets = std::mem::take(&mut self.checkpoint_tickets);
                    self.checkpoint.stop = self.stopping;
                    self.checkpoint.target = self.next_idx - 1;
                    self.checkpoint.barrier = self.next_gather;
                    self.durable_wanted = self.durable_wanted.max(self.checkpoint.target);
                    self.checkpoint.begun_at = self.space.head + self.journal_reserved;
                    self.checkpoint.phase = Phase::Settle;
                }
                Phase::Settle => {
                    let oldest = self.gathers.keys().next().copied().unwrap_or(self.next_gather);
                    if self.durable < self.checkpoint.target || oldest < self.checkpoint.barrier {
                        return;
                    }
                    let mut units: Vec<_> = self.over.units.iter().map(|u| (self.merge_location(*u), *u)).collect();
                    units.sort_unstable();
                    self.checkpoint.units = units.into_iter().map(|u| u.1).collect();
                    self.checkpoint.planned = self.checkpoint.units.len();
                    self.checkpoint.phase = Phase::Merge;
                }
                Phase::Merge => {
                    while self.checkpoint.merging < self.options.merge_depth.max(1) && !self.page_cache.is_overfull() {
                        let Some((chunk, unit)) = self.checkpoint.units.pop_front() else { break };
                        self.checkpoint.merging += 1;
                        if !self.start_merge(chunk, unit, self.checkpoint.target, fx) {
                            self.checkpoint.merging -= 1;
                        }
                    }
                    if self.checkpoint.merging > 0 || !self.checkpoint.units.is_empty() || self.failed.is_some() {
                        return;
                    }
                    self.move_tables();
                    self.checkpoint.phase = Phase::WritePages((ChunkId::NONE, 0));
                }
                Phase::WritePages(mut cursor) => {
                    let is_done = self.write_changed_pages(&mut cursor, fx);
                    self.checkpoint.phase = if is_done { Phase::AwaitPages } else { Phase::WritePages(cursor) };
                    if !is_done {
                        return;
                    }
                }
                Phase::AwaitPages => {
                    if self.page_cache.has_writes() || !self.are_changed_pages_loaded() || self.is_adding_needed_map() {
                        return;
                    }
                    if let Err(e) = self.capture(fx) {
                        self.fail(format!("checkpoint failed: {e}"), fx);
                        return;
                    }
                    self.checkpoint.planned = self.checkpoint.left as usize;
                    self.checkpoint.phase = Phase::Leaves;
                }
                Phase::Leaves => {
                    let c = &self.checkpoint;
                    let rules = self.options.rules;
                    let grown = self.rounds_done >= c.round || !rules.data_before_leaves;
                    let covered = self.durable >= c.covered || !rules.covered_is_durable;
                    if (c.left > 0 && rules.map_before_super) || !grown || !covered {
                        return;
                    }
                    let dirty = std::mem::take(&mut self.checkpoint.dirty_maps);
                    for n in dirty.into_iter().filter(|_| rules.map_before_super) {
                        let file = self.files.maps[n];
                        self.checkpoint.left += 1;
                        self.submit(Pending::MapFlush, DiskOp::Flush { file }, fx);
                    }
                    for n in std::mem::take(&mut self.merged_segs).into_iter().filter(|_| rules.data_before_leaves) {
                        self.checkpoint.left += 1;
                        self.submit(Pending::MapFlush, DiskOp::Flush { file: self.files.segs[n] }, fx);
                    }
                    self.checkpoint.phase = Phase::MapFlush;
                }
                Phase::MapFlush => {
                    if self.checkpoint.left > 0 {
                        return;
                    }
                    let mut next = self.checkpoint.next.take().expect("the capture prepared the next superblock");
                    next.covered = self.checkpoint.covered;
                    next.replay = self.replay_start(self.checkpoint.oldest);
                    next.scrub = self.scrub;
                    next.clean = self.superblock.clean || self.checkpoint.stop.is_some();
                    self.write_super(next, fx);
                    self.checkpoint.phase = Phase::Super;
                }
                Phase::Super => {
                    if self.checkpoint.left > 0 {
                        return;
                    }
                    self.checkpoint.left += 1;
                    self.submit(Pending::SuperFlush, DiskOp::Flush { file: self.files.superblock }, fx);
                    self.checkpoint.phase = Phase::SuperFlush;
                }
                Phase::SuperFlush => {
                    if self.checkpoint.left > 0 {
                        return;
                    }
                    self.finish_commit(fx);
                    self.checkpoint.phase = Phase::Idle;
                }
            }
            self.step_flush_rounds(fx);
        }
    }

    fn merge_location(&self, (chunk, unit): (ChunkId, u32)) -> u64 {
        let Some(c) = self.replicas.get(&chunk) else { return 0 };
        match c.reserved.get(&unit) {
            Some(r) => r.0,
            // A page is usually close to its units.
            None => c.units.get(&unit).map(|u| u.loc).or(c.cold_page(unit).map(|page| page.blocks[0])).unwrap_or(0),
        }
    }

    fn replay_start(&self, oldest: u64) -> journal::Start {
        let i = self.batches.partition_point(|b| b.first <= oldest);
        let found = i.checked_sub(1).map(|i| &self.batches[i]);
        // Batches from before this open remain only if recovery could not merge their blocks.
        let open_count = |pos: u64| {
            if pos < self.head_at_open { self.superblock.replay.open_count } else { self.superblock.open_count }
        };
        match found.filter(|b| oldest < b.first + b.payloads.len() as u64) {
            Some(b) => journal::Start { pos: b.pos, seq: b.seq, record: oldest, open_count: open_count(b.pos) },
            None => journal::Start {
                pos: self.space.head,
                seq: self.next_seq,
                record: oldest,
                open_count: open_count(self.space.head),
            },
        }
    }

    /// Captures the in-memory state and starts writing it to free leaves.
    fn capture(&mut self, fx: &mut Effects) -> Result<(), StoreError> {
        self.checkpoint.covered = self.next_idx - 1;
        self.checkpoint.redirected_units = 0;
        self.checkpoint.oldest = self.over.oldest().unwrap_or(self.next_idx);
        self.durable_wanted = self.durable_wanted.max(self.checkpoint.covered);
        // The next flush round covers the headers of new segments. Merged data is flushed together with the map files.
        self.checkpoint.round = self.rounds_started + 1;
        self.round_forced = true;
        if self.is_paged() {
            self.capture_pages(fx);
        }
        self.switch_format();
        self.area.unstored_bytes = 0;
        self.committing.append(&mut self.quarantine);

        let mut dirty = std::mem::take(&mut self.dirty_parts);
        let mut states = std::mem::take(&mut self.dirty_states);
        states.extend(dirty.iter().filter(|k| k.1 != FREE_PART).map(|k| k.0));
        let mut encoded: BTreeMap<ChunkId, Vec<Vec<u8>>> = BTreeMap::new();
        for chunk in states {
            let is_in_leaf = |part| self.replicas.get(&chunk).is_some_and(|c| c.page(part).is_none());
            let keys = self.leaves.keys(chunk, 0..=FREE_PART - 1).into_iter();
            dirty.extend(keys.filter(|key| key.1 < UNIT_PARTS || !is_in_leaf(key.1)));
            let v = encode_state(&self.replicas, (&self.server, &self.lineage), chunk);
            dirty.extend((0..v.len() as u16).map(|i| (chunk, i)));
            encoded.insert(chunk, v);
        }
        let (replicas, server) = (&self.replicas, (&self.server, &self.lineage));
        let turn = self.leaves.plan_update(dirty, self.options.rules.live_leaf_kept, |key: Key| {
            if key.1 < UNIT_PARTS {
                let v = encoded.entry(key.0).or_insert_with(|| encode_state(replicas, server, key.0));
                return v.get(usize::from(key.1)).cloned();
            }
            if key.1 == FREE_PART {
                return self.unmapped.encode(key.0.0);
            }
            Some(leaf::encode_units(replicas.get(&key.0).filter(|c| c.page(key.1).is_none())?.units_in(key.1)))
        })?;
        let generation = self.superblock.generation + 1;
        for (number, items) in turn.write {
            let (n, offset) = self.geo.leaf_at(number);
            let data = vec![leaf::encode(number, generation, &items).freeze()];
            self.write_map(n, offset, data, fx);
        }
        let maps = self.files.maps.len() as u32;
        let bitmap = self.leaves.bitmap(self.geo.bitmap_used(maps));
        let aside = self.options.rules.bitmap_aside;
        let slot = if aside { 1 - self.superblock.bitmap_slot } else { self.superblock.bitmap_slot };
        let next = Superblock {
            generation,
            segments: self.area.segments,
            maps,
            geometry: self.geo,
            bitmap_slot: slot,
            bitmap_len: bitmap.len() as u32,
            bitmap_crc: checksum::crc32c(&bitmap),
            ..self.superblock
        };
        self.write_map(0, self.geo.bitmap_at(slot), vec![bitmap.freeze()], fx);
        self.checkpoint.next = Some(next);
        self.checkpoint.old = turn.old;
        if !self.options.rules.journal_kept_for_super {
            self.space.tail = self.space.tail.max(self.replay_start(self.checkpoint.oldest).pos);
        }
        Ok(())
    }

    fn write_map(&mut self, n: usize, offset: u64, data: Vec<bytes::Bytes>, fx: &mut Effects) {
        self.checkpoint.left += 1;
        self.checkpoint.dirty_maps.insert(n);
        self.submit(Pending::Leaf, DiskOp::Write { file: self.files.maps[n], offset, data }, fx);
    }
    fn write_super(&mut self, next: Superblock, fx: &mut Effects) {
        self.checkpoint.left += 1;
        let data = vec![AlignedBuf::from_slice(&next.encode()).freeze()];
        let op = DiskOp::Write { file: self.files.superblock, offset: superblock_offset(next.generation), data };
        self.submit(Pending::Super, op, fx);
        self.checkpoint.next = Some(next);
    }

    fn finish_commit(&mut self, fx: &mut Effects) {
        self.superblock = self.checkpoint.next.take().expect("`write_super` stored the next superblock");
        let old = std::mem::take(&mut self.checkpoint.old);
        self.leaves.release(old);
        let runs = std::mem::take(&mut self.committing);
        self.deferred_frees.push_back((self.next_gather, runs, self.superblock.replay.pos));
        self.release_deferred_frees();
        self.area.unblock();
        self.page_cache.on_commit();
        for t in std::mem::take(&mut self.checkpoint.tickets) {
            self.acknowledge(t, fx);
        }
        if let Some(t) = self.checkpoint.stop.take() {
            self.stopped = true;
            self.stopping = None;
            self.acknowledge(t, fx);
        }
    }
}

/// Returns the file offset of the superblock slot for `generation`.
pub(crate) fn superblock_offset(generation: u64) -> u64 {
    generation % 2 * SLOT as u64
}

pub(crate) fn encode_state(
    replicas: &BTreeMap<ChunkId, Replica>,
    (server, lineage): (&ServerState, &Lineage),
    chunk: ChunkId,
) -> Vec<Vec<u8>> {
    const WHY: &str = "postcard can serialize every state";
    if !chunk.is_some() {
        // The first release ignores trailing bytes after the server state, so appending the lineage is compatible.
        let is_alone = lineage.is_empty() && !server.ended.below.is_some();
        let bytes = if is_alone { postcard::to_allocvec(server) } else { postcard::to_allocvec(&(server, lineage)) };
        return leaf::fragments(&with_ended(bytes.expect(WHY), server));
    }
    let Some(c) = replicas.get(&chunk) else { return Vec::new() };
    let item = StateItem { state: c.state.clone(), parts: parts_of(c), pages: Vec::new() };
    let mut bytes = postcard::to_allocvec(&item).expect(WHY);
    if !c.pages.is_empty() {
        let pages: Vec<Page> =
            c.pages.iter().map(|page| Page { cold: c.masks_of(page.part), ..page.clone() }).collect();
        bytes = postcard::to_extend(&pages, bytes).expect(WHY);
    }
    leaf::fragments(&with_ops(bytes, &c.state))
}

/// Decodes the server's state as written by [`encode_state`]. Returns `None` if it is corrupt.
pub(crate) fn decode_server_state(bytes: &[u8]) -> Option<(ServerState, Lineage)> {
    let (mut server, rest) = postcard::take_from_bytes::<ServerState>(bytes).ok()?;
    let (lineage, rest) = postcard::take_from_bytes(rest).unwrap_or_default();
    // The next registration supplies the ended sessions again before anything is served.
    server.ended = decode_trailing_ended(rest).unwrap_or_default();
    Some((server, lineage))
}

/// Decodes a replica's state as written by [`encode_state`]. Returns `None` if it is corrupt.
pub(crate) fn decode_state(bytes: &[u8]) -> Option<StateItem> {
    let (mut item, mut rest) = postcard::take_from_bytes::<StateItem>(bytes).ok()?;
    if item.parts.pop_if(|part| *part == HAS_PAGES).is_some() {
        (item.pages, rest) = postcard::take_from_bytes(rest).ok()?;
    }
    item.state.ops = take_ops(rest)?;
    Some(item)
}
