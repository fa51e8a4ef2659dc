//! Merging: writes the newest version of each journal-resident block to the data area, in order of disk location.
//!
//! A unit that gains no blocks is overwritten in place, and only with blocks from durable records, so that the journal
//! can repair a torn overwrite. A unit that grows moves to the space reserved when its write was accepted. That is safe
//! at any time, because no committed leaf refers to the new location.
//!
//! An unreadable block does not fail the store. The merge of its unit is postponed until the block has been repaired
//! from another server. If the journal space is needed sooner, the unit is merged with zeros in place of that block.
//! The stored checksum then does not match, so the block is treated like any other corrupt block.

mod plan;

use crate::disk::Pending;
use crate::durability::Durability;
use crate::formats::leaf::{Key, part_of};
use crate::formats::unit::Unit;
use crate::journal_writer::JournalWriter;
use crate::lifecycle::Lifecycle;
use crate::pages::{Pages, PartUser, Waiter};
use crate::reads::{Consumer, Pieces, Reader};
use crate::replicas::{OverlayContent, Replica, ReplicaMut, ReplicaTable};
use crate::request::Effects;
use crate::space::FreeSpace;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use types::{BLOCK, BLOCKS_PER_UNIT, ChunkId};

const JOB_EXISTS: &str = "a merge job exists until its writes complete";

/// Merged data is flushed after this many units for each concurrent merge. A disk's cache would otherwise absorb the whole
/// checkpoint, and every flush would wait until it has written that back.
const UNITS_PER_FLUSH: usize = 32;

/// An in-progress merge of one unit.
struct Job {
    chunk: ChunkId,
    unit: u32,
    /// The destination: the unit's new location if it moves, otherwise its current one.
    loc: u64,
    /// The blocks that the unit has at `loc`.
    mask: u16,
    is_move: bool,
    /// The unit is moving because corruption was found at its old location.
    is_relocation: bool,
    /// The blocks to write in on-disk order, and their checksums.
    blocks: Vec<u32>,
    crcs: Vec<u32>,
    /// Blocks taken from the overlay, as (block within the unit, record number).
    taken: Vec<(u32, u64)>,
    writes_left: u32,
}

impl Job {
    /// Returns the length of the extent at `loc`, in blocks.
    fn len(&self) -> u32 {
        self.mask.count_ones()
    }

    /// Returns the runs of adjacent blocks to write, as (offset from `loc`, blocks).
    fn runs(&self) -> Vec<(u32, u32)> {
        let mut runs: Vec<(u32, u32)> = Vec::new();
        for rank in self.blocks.iter().map(|b| (self.mask & ((1 << b) - 1)).count_ones()) {
            match runs.last_mut() {
                Some((first, count)) if *first + *count == rank => *count += 1,
                _ => runs.push((rank, 1)),
            }
        }
        runs
    }

    /// Returns the unit as the finished job `id` leaves it, or `None` if the unit has been replaced or removed meanwhile.
    fn result(&self, id: u64, replica: &Replica) -> Option<Unit> {
        let mut unit = if self.is_move {
            let moved = Unit { loc: self.loc, mask: self.mask, crcs: [0; BLOCKS_PER_UNIT as usize] };
            replica.is_moved_by(self.unit, id).then_some(moved)?
        } else {
            // The location cannot have been reallocated while the checkpoint is running.
            *replica.unit(self.unit).filter(|unit| unit.loc == self.loc)?
        };
        self.blocks.iter().zip(&self.crcs).for_each(|(b, crc)| unit.crcs[*b as usize] = *crc);
        Some(unit)
    }

    /// Removes the overlay entries that the finished job has made redundant.
    fn prune_overlay(&self, replica: &mut ReplicaMut) {
        let (first, mask) = (self.unit * BLOCKS_PER_UNIT, replica.base_mask(self.unit));
        for b in 0..BLOCKS_PER_UNIT {
            let Some(entry) = replica.overlay_entry(first + b) else { continue };
            // Zeros need not hide a block that is no longer allocated.
            let hides_nothing = matches!(entry.content, OverlayContent::Zero) && mask >> b & 1 == 0;
            if hides_nothing || self.taken.contains(&(b, entry.record)) {
                replica.remove_overlay(first + b);
            }
        }
    }
}

#[derive(Default)]
pub(crate) struct Merges {
    /// The most units that are merged concurrently.
    depth: usize,
    /// The records up to this number are durable.
    durable: u64,
    queue: VecDeque<(ChunkId, u32)>,
    /// The number of jobs, and of merges that wait for a page.
    running: usize,
    /// The units that were written since the last flush began.
    unflushed: usize,
    jobs: BTreeMap<u64, Job>,
    next_job: u64,
    /// Units whose location is no longer trusted. Their next merge moves them.
    to_relocate: BTreeSet<(ChunkId, u32)>,
    /// Units whose merge hit an unreadable block.
    unreadable: BTreeSet<(ChunkId, u32)>,
}

impl Merges {
    pub fn new(depth: usize) -> Merges {
        Merges { depth: depth.max(1), ..Merges::default() }
    }

    pub fn set_depth(&mut self, depth: usize) {
        self.depth = depth.max(1);
    }

    /// Queues all units that have journal-resident blocks. The records up to `durable` must be durable.
    pub fn queue_all(&mut self, durable: u64, replicas: &ReplicaTable) {
        let location =
            |(chunk, unit)| replicas.get(chunk).and_then(|replica| merge_location(replica, unit)).unwrap_or(0);
        let mut units: Vec<_> = replicas.overlay_units().map(|unit| (location(unit), unit)).collect();
        units.sort_unstable();
        self.queue = units.into_iter().map(|(_, unit)| unit).collect();
        (self.durable, self.unflushed) = (durable, 0);
    }

    /// Returns the number of units that are queued or being merged.
    pub fn remaining(&self) -> usize {
        self.queue.len() + self.running
    }

    /// Returns true if no further merge starts before [`Self::on_flush_started`].
    pub fn needs_flush(&self) -> bool {
        self.unflushed >= UNITS_PER_FLUSH * self.depth
    }

    pub fn on_flush_started(&mut self) {
        self.unflushed = 0;
    }

    /// Makes the next merges of these units move them.
    pub fn relocate(&mut self, chunk: ChunkId, units: &[u32]) {
        self.to_relocate.extend(units.iter().map(|unit| (chunk, *unit)));
    }
}

impl PartUser for Merges {
    fn is_using(&self, key: Key) -> bool {
        self.jobs.values().any(|job| (job.chunk, part_of(job.unit)) == key)
    }
}

fn merge_location(replica: &Replica, unit: u32) -> Option<u64> {
    let loc = replica.reservation(unit).map(|(loc, _)| loc).or_else(|| replica.unit(unit).map(|stored| stored.loc));
    // A page is usually close to its units.
    loc.or_else(|| replica.cold_page(unit).map(|page| page.blocks[0]))
}

/// Returns true if the blocks of a unit that cannot be merged now may stay in the journal.
pub(crate) fn may_postpone(journal: &JournalWriter, durability: &Durability, lifecycle: &Lifecycle) -> bool {
    !journal.is_over_half_full() && !lifecycle.is_stopping() && !durability.has_dropped_records()
}

/// Runs merges.
pub(crate) struct Merger<'a> {
    pub merges: &'a mut Merges,
    pub replicas: &'a mut ReplicaTable,
    pub pages: &'a mut Pages,
    pub space: &'a mut FreeSpace,
    pub reader: Reader<'a>,
    /// See [`may_postpone`].
    pub may_postpone: bool,
}

impl Merger<'_> {
    /// Starts as many queued merges as may run. Returns true once all have finished.
    pub fn start_queued(&mut self, fx: &mut Effects) -> bool {
        while self.merges.running < self.merges.depth
            && !self.merges.needs_flush()
            && !self.pages.is_overfull()
            && let Some((chunk, unit)) = self.merges.queue.pop_front()
        {
            self.merges.running += 1;
            self.resume(chunk, unit, fx);
        }
        self.merges.remaining() == 0
    }

    /// Continues a merge that has no job yet, for example because it has waited for its page.
    pub fn resume(&mut self, chunk: ChunkId, unit: u32, fx: &mut Effects) {
        if let Some(replica) = self.replicas.get(chunk).filter(|replica| replica.cold_page(unit).is_some()) {
            return self.pages.wait_for(replica, unit, Waiter::Merge(unit), self.reader.reads, self.reader.disk, fx);
        }
        let Some((job, sources)) = self.plan(chunk, unit) else {
            self.merges.running -= 1;
            return;
        };
        if let Some(pieces) = self.reader.gather(sources, Consumer::Merge { job }, fx) {
            self.on_read(job, pieces, fx);
        }
    }

    /// Continues a merge once its reads have finished.
    pub fn on_read(&mut self, id: u64, pieces: Pieces, fx: &mut Effects) {
        if pieces.contains(&None) {
            let job = &self.merges.jobs[&id];
            let place = (job.chunk, job.unit);
            if self.merges.unreadable.insert(place) {
                // Retry block by block, so that one unreadable block does not fail its neighbours.
                self.merges.queue.push_back(place);
                return self.cancel(id);
            }
            self.merges.unreadable.remove(&place);
            fx.suspect_units.push(place);
            if self.may_postpone {
                return self.cancel(id);
            }
        }
        self.submit_writes(id, pieces, fx);
    }

    fn remove_job(&mut self, id: u64) -> Job {
        self.merges.running -= 1;
        self.merges.jobs.remove(&id).expect(JOB_EXISTS)
    }

    /// Cancels a merge that has not written anything. Its blocks stay in the journal.
    fn cancel(&mut self, id: u64) {
        let job = self.remove_job(id);
        if !job.is_move {
            return;
        }
        if let Some(mut replica) = self.replicas.edit(job.chunk).filter(|replica| replica.is_moved_by(job.unit, id)) {
            replica.end_move(job.unit);
            if job.is_relocation {
                self.merges.to_relocate.insert((job.chunk, job.unit));
            }
            // Keep the space as the unit's reservation, unless a concurrent write has already reserved space for the
            // whole unit.
            if replica.lacks_reservation(job.unit) {
                return replica.set_reservation(job.unit, job.loc, job.len());
            }
        }
        self.space.release(job.loc, job.len());
    }

    /// Submits the writes of a merge. A missing piece is a single block, which is written as zeros.
    fn submit_writes(&mut self, id: u64, pieces: Pieces, fx: &mut Effects) {
        let job = self.merges.jobs.get_mut(&id).expect(JOB_EXISTS);
        let runs = job.runs();
        job.writes_left = runs.len() as u32;
        self.reader.cache.invalidate(job.loc, job.len());
        let mut pieces = pieces.into_iter().map(|piece| piece.unwrap_or_else(|| self.reader.reads.zero_block()));
        let mut rest: Option<Bytes> = None;
        for (rank, count) in runs {
            let (mut data, mut missing) = (Vec::new(), (count * BLOCK) as usize);
            while missing > 0 {
                let mut piece =
                    rest.take().or_else(|| pieces.next()).expect("the pieces cover all blocks of the merge");
                if piece.len() > missing {
                    rest = Some(piece.split_off(missing));
                }
                missing -= piece.len();
                data.push(piece);
            }
            self.reader.disk.write_blocks(
                Pending::Merge { job: id, loc: job.loc },
                job.loc + u64::from(rank),
                data,
                fx,
            );
        }
    }

    /// Handles the completion of one write of merge `id`.
    pub fn on_written(&mut self, id: u64) {
        let job = self.merges.jobs.get_mut(&id).expect(JOB_EXISTS);
        job.writes_left -= 1;
        if job.writes_left > 0 {
            return;
        }
        let job = self.remove_job(id);
        self.merges.unflushed += 1;
        // Invalidate again, because a slow read may have cached the old content during the write.
        self.reader.cache.invalidate(job.loc, job.len());
        self.merges.unreadable.remove(&(job.chunk, job.unit));
        if let Some(mut replica) = self.replicas.edit(job.chunk)
            && let Some(unit) = job.result(id, &replica)
        {
            let old = replica.set_unit(job.unit, unit);
            if job.is_move {
                replica.end_move(job.unit);
                self.space.map_extent(job.loc, job.len());
                old.iter().for_each(|old| self.space.unmap_unit(old, self.reader.cache));
            }
            job.prune_overlay(&mut replica);
            self.pages.on_unit_changed(&replica, job.unit, self.reader.disk);
        } else if job.is_move {
            self.space.quarantine(job.loc, job.len(), self.reader.cache);
        }
    }
}
