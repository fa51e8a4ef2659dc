//! Merging: writes the newest version of each journal-resident block to the data area, in order of disk location.
//!
//! A unit that gains no blocks is overwritten in place, and only with blocks from durable records, so that the journal
//! can repair a torn overwrite. A unit that grows moves to the space reserved when its write was accepted. That is safe
//! at any time, because no committed leaf refers to the new location. From format 4, only the new blocks of such a unit go
//! there, until its entry has no space for more locations.
//!
//! An unreadable block does not fail the store. The merge of its unit is postponed until the block has been repaired
//! from another server. If the journal space is needed sooner, the unit is merged with zeros in place of that block.
//! The stored checksum then does not match, so the block is treated like any other corrupt block.

mod job;
mod packing;
mod plan;

use crate::disk::Pending;
use crate::durability::Durability;
use crate::formats::leaf::{Key, part_of};
use crate::journal_writer::JournalWriter;
use crate::lifecycle::Lifecycle;
use crate::pages::{Pages, PartUser, Waiter};
use crate::reads::{Consumer, Pieces, Reader, Source};
use crate::replicas::{Replica, ReplicaTable};
use crate::request::Effects;
use crate::space::FreeSpace;
use job::{Destination, Job, UnitMerge};
use packing::Packing;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use types::{BLOCKS_PER_UNIT, ChunkId};

const JOB_EXISTS: &str = "a merge job exists until its writes complete";

/// Merged data is flushed after this many units for each concurrent merge. A disk's cache would otherwise absorb the whole
/// checkpoint, and every flush would wait until it has written that back.
const UNITS_PER_FLUSH: usize = 32;

#[derive(Default)]
pub(crate) struct Merges {
    /// How many units are merged concurrently, on average.
    depth: usize,
    /// The records up to this number are durable.
    durable: u64,
    queue: VecDeque<(ChunkId, u32)>,
    /// The units that are in jobs or wait for a page, and their share of `depth`.
    running: usize,
    load: usize,
    /// The units that were written since the last flush began.
    unflushed: usize,
    jobs: BTreeMap<u64, Job>,
    next_job: u64,
    packing: Packing,
    /// Units whose location is no longer trusted. Their next merge moves them.
    to_relocate: BTreeSet<(ChunkId, u32)>,
    /// The blocks of each unit that the running checkpoint writes. A crash before its commit may undo that.
    uncommitted: BTreeMap<(ChunkId, u32), u16>,
}

impl Merges {
    pub fn new(depth: usize) -> Merges {
        Merges { depth: depth.max(1), ..Merges::default() }
    }

    pub fn set_depth(&mut self, depth: usize) {
        self.depth = depth.max(1);
    }

    pub fn depth(&self) -> usize {
        self.depth
    }

    /// Returns the mask of the blocks of a unit that the running checkpoint has merged, or is merging.
    pub fn uncommitted_mask(&self, chunk: ChunkId, unit: u32) -> u16 {
        self.uncommitted.get(&(chunk, unit)).copied().unwrap_or(0)
    }

    pub fn on_commit(&mut self) {
        self.uncommitted.clear();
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
        self.jobs.values().flat_map(|job| &job.units).any(|merge| (merge.chunk, part_of(merge.unit)) == key)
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
        // Merges start in groups, which share one system call and one notification of the disk.
        let (depth, margin) = (self.merges.depth, self.merges.depth / 4);
        let may_start = self.merges.load <= depth - margin;
        while may_start
            && self.merges.load < depth + margin
            && !self.merges.needs_flush()
            && !self.pages.is_overfull()
            && !self.merges.queue.is_empty()
        {
            // The queue is in the order of the reservations, so the units that get new extents can share their writes.
            let mut job = Job::default();
            while let Some(place) = self.merges.queue.pop_front()
                && self.add_unit(&mut job, place, fx)
                && self.reader.disk.has_indirect_format()
                && !job.is_full()
            {}
            self.start(job, fx);
        }
        if self.merges.remaining() == 0 {
            std::mem::take(&mut self.merges.packing).finish(self.space, self.reader.cache);
        }
        self.merges.remaining() == 0
    }

    /// Continues a merge that has waited for its page.
    pub fn resume(&mut self, chunk: ChunkId, unit: u32, fx: &mut Effects) {
        let mut job = Job::default();
        self.merges.load -= 1;
        self.merges.running -= 1;
        self.add_unit(&mut job, (chunk, unit), fx);
        self.start(job, fx);
    }

    /// Adds the merge of a unit to the next job, unless it must wait for its page or needs no I/O. Returns true if the unit gets
    /// a new extent.
    fn add_unit(&mut self, job: &mut Job, (chunk, unit): (ChunkId, u32), fx: &mut Effects) -> bool {
        if let Some(replica) = self.replicas.get(chunk).filter(|replica| replica.cold_page(unit).is_some()) {
            self.merges.load += 1;
            self.merges.running += 1;
            self.pages.wait_for(replica, unit, Waiter::Merge(unit), self.reader.reads, self.reader.disk, fx);
            return false;
        }
        let Some(merge) = self.plan(self.merges.next_job, chunk, unit, &mut job.sources) else { return false };
        let has_new_extent = merge.new_extent().is_some();
        job.units.push(merge);
        has_new_extent
    }

    fn start(&mut self, mut job: Job, fx: &mut Effects) {
        if job.units.is_empty() {
            return;
        }
        job.compute_weight();
        let (id, sources) = (self.merges.next_job, job.sources.clone());
        self.merges.next_job += 1;
        self.merges.load += job.weight;
        self.merges.running += job.units.len();
        self.merges.jobs.insert(id, job);
        self.read(id, sources, fx);
    }

    fn read(&mut self, id: u64, sources: Vec<Source>, fx: &mut Effects) {
        if let Some(pieces) = self.reader.gather(sources, Consumer::Merge { job: id }, fx) {
            self.on_read(id, pieces, fx);
        }
    }

    /// Continues a job once its reads have finished.
    pub fn on_read(&mut self, id: u64, pieces: Pieces, fx: &mut Effects) {
        let job = self.merges.jobs.get_mut(&id).expect(JOB_EXISTS);
        let sources = std::mem::take(&mut job.sources);
        if pieces.contains(&None) {
            if !sources.is_empty() {
                // Retry block by block, so that one unreadable block does not fail its neighbours.
                return self.read(id, sources.into_iter().flat_map(Source::into_blocks).collect(), fx);
            }
            fx.suspect_units.extend(job.units.iter().map(UnitMerge::place));
            // A scattered unit needs a whole reservation again.
            let scattered = job.units.iter().filter(|merge| matches!(merge.destination, Destination::Scatter { .. }));
            let needed = scattered.count() as u64 * u64::from(BLOCKS_PER_UNIT);
            if self.may_postpone && self.space.has_blocks_in_units(needed) {
                return self.cancel(id);
            }
        }
        self.submit_writes(id, pieces, fx);
    }

    fn remove_job(&mut self, id: u64) -> Job {
        let job = self.merges.jobs.remove(&id).expect(JOB_EXISTS);
        self.merges.load -= job.weight;
        self.merges.running -= job.units.len();
        job
    }

    /// Cancels a job that has not written anything. Its blocks stay in the journal.
    fn cancel(&mut self, id: u64) {
        for merge in self.remove_job(id).units {
            let Some((loc, len)) = merge.new_extent() else { continue };
            if let Some(mut replica) = self.replicas.edit(merge.chunk).filter(|replica| merge.is_current(id, replica)) {
                replica.end_move(merge.unit);
                if matches!(merge.destination, Destination::Move { is_relocation: true, .. }) {
                    self.merges.to_relocate.insert(merge.place());
                }
                // The unit gets its reservation back, unless a concurrent write has already reserved space for all of it.
                let whole = merge.result.mask.count_ones();
                if replica.lacks_reservation(merge.unit) && len == whole {
                    replica.set_reservation(merge.unit, loc, len);
                    continue;
                } else if replica.lacks_reservation(merge.unit) {
                    replica.set_reservation(
                        merge.unit,
                        self.space.allocate(whole).expect("a unit is free for it"),
                        whole,
                    );
                }
            }
            self.space.release(loc, len);
        }
    }

    /// Submits the writes of a job. A missing piece is a single block, which is written as zeros.
    fn submit_writes(&mut self, id: u64, pieces: Pieces, fx: &mut Effects) {
        let job = self.merges.jobs.get_mut(&id).expect(JOB_EXISTS);
        let writes =
            job.writes(pieces.into_iter().map(|piece| piece.unwrap_or_else(|| self.reader.reads.zero_block())));
        job.writes_left = writes.len() as u32;
        for (loc, len, data) in writes {
            self.reader.cache.invalidate(loc, len);
            self.reader.disk.write_blocks(Pending::Merge { job: id, loc }, loc, data, fx);
        }
    }

    /// Handles the completion of one write of the job `id`.
    pub fn on_written(&mut self, id: u64) {
        let job = self.merges.jobs.get_mut(&id).expect(JOB_EXISTS);
        job.writes_left -= 1;
        if job.writes_left == 0 {
            let job = self.remove_job(id);
            self.merges.unflushed += job.weight.max((job.blocks() / BLOCKS_PER_UNIT) as usize);
            job.units.into_iter().for_each(|merge| self.finish(id, merge));
        }
    }

    fn finish(&mut self, id: u64, merge: UnitMerge) {
        // Invalidate again, because a slow read may have cached the old content during the write.
        merge.result.extents().for_each(|(loc, len)| self.reader.cache.invalidate(loc, len));
        let Some(mut replica) = self.replicas.edit(merge.chunk).filter(|replica| merge.is_current(id, replica)) else {
            return merge
                .new_extent()
                .into_iter()
                .for_each(|(loc, len)| self.space.quarantine(loc, len, self.reader.cache));
        };
        let old = replica.set_unit(merge.unit, merge.result.clone());
        if let Some((loc, len)) = merge.new_extent() {
            replica.end_move(merge.unit);
            self.space.map_extent(loc, len);
        }
        if let (Destination::Move { .. }, Some(old)) = (merge.destination, old) {
            self.space.unmap_unit(&old, self.reader.cache);
        }
        merge.prune_overlay(&mut replica);
        self.pages.on_unit_changed(&replica, merge.unit, self.reader.disk);
    }
}
