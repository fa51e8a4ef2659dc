//! Merging: writes the newest version of each journal-resident block to the data area, in order of disk location.
//!
//! A unit that gains no blocks is overwritten in place, and only with blocks from durable records, so that the journal
//! can repair a torn overwrite. A unit that grows moves to the space reserved when its write was accepted. That is safe
//! at any time, because no committed leaf refers to the new location.
//!
//! An unreadable block does not fail the store. The merge of its unit is postponed until the block has been repaired
//! from another server. If the journal space is needed sooner, the unit is merged with zeros in place of that block.
//! The stored checksum then does not match, so the block is treated like any other corrupt block.

use crate::leaf::{Key, part_of};
use crate::page_loads::Waiter;
use crate::read::Source;
use crate::store::{ChunkStore, Effects, Pending};
use crate::table::{Moving, OverlayContent, Unit};
use bytes::Bytes;
use host::disk::DiskOp;
use types::{BLOCK, BLOCKS_PER_UNIT, ChunkId};

/// An in-progress merge of one unit.
pub(crate) struct Job {
    chunk: ChunkId,
    unit: u32,
    /// The destination: the unit's new location if it moves, otherwise its current one.
    loc: u64,
    /// Length of the extent at `loc`, in blocks.
    len: u32,
    moved: bool,
    /// Blocks taken from the overlay, as (block within the unit, record number, new checksum).
    taken: Vec<(u32, u64, u32)>,
    /// The unit is moving because corruption was found at its old location.
    relocating: bool,
    mask: u16,
    /// The blocks to write, in on-disk order.
    blocks: Vec<u32>,
    crcs: Vec<u32>,
    left: u32,
}

impl Job {
    /// Returns the part of the unit table that the merge changes.
    pub fn key(&self) -> Key {
        (self.chunk, part_of(self.unit))
    }
}

impl ChunkStore {
    /// Continues a merge whose page has been read.
    pub(crate) fn resume_merge(&mut self, chunk: ChunkId, unit: u32, fx: &mut Effects) {
        if !self.start_merge(chunk, unit, self.checkpoint.target, fx) {
            self.checkpoint.merging -= 1;
        }
    }

    /// Starts merging a unit. Records up to `target` must be durable. Returns false if the merge needs no I/O.
    pub(crate) fn start_merge(&mut self, chunk: ChunkId, unit: u32, target: u64, fx: &mut Effects) -> bool {
        if self.replicas.get(&chunk).is_some_and(|c| c.cold_page(unit).is_some()) {
            self.wait_for_page(chunk, unit, Waiter::Merge(unit), fx);
            return true;
        }
        let Some(mut c) = self.replicas.remove(&chunk) else { return false };
        let started = self.plan_merge(&mut c, chunk, unit, target);
        self.replicas.insert(chunk, c);
        match started {
            Some((job, sources)) => {
                self.gather_merge(job, sources, fx);
                true
            }
            None => false,
        }
    }

    fn plan_merge(
        &mut self,
        c: &mut crate::table::Replica,
        chunk: ChunkId,
        unit: u32,
        target: u64,
    ) -> Option<(u64, Vec<Source>)> {
        let (mut data, mut zero) = (0u16, 0u16);
        for (b, o) in c.unit_overlay(unit) {
            match o.held {
                OverlayContent::Data { .. } => data |= 1 << b,
                OverlayContent::Zero | OverlayContent::Bad => zero |= 1 << b,
            }
        }
        let old = c.units.get(&unit).copied();
        let base = old.map_or(0, |u| u.mask);
        let rest = (base & !zero) | data;
        let grows = data & !base != 0;
        // A partly zeroed unit moves to a shorter extent, if one is free, to release the space of the zeroed blocks. A
        // unit with corruption at its location also moves.
        let is_lost = old.is_some_and(|u| u.is_lost());
        let relocating = !grows && (self.to_relocate.remove(&(chunk, unit)) || is_lost);
        let shrunk = if !grows && (rest != base || relocating) && rest != 0 {
            self.alloc.allocate(rest.count_ones())
        } else {
            None
        };
        let moved = grows || shrunk.is_some();
        if rest != 0 && is_lost && !moved && self.can_postpone_merge() {
            return None;
        }
        if rest == 0 || (is_lost && !moved) {
            // Only zeros remain, so remove the unit in memory. The checkpoint commits only after the records are
            // durable. A lost unit that cannot move must not hold up a full journal, so its new blocks are lost too.
            self.over.drop_unit(c, unit);
            c.in_flight.remove(&unit);
            self.release_unused_reservation(c, unit);
            if let Some(u) = c.units.remove(&unit) {
                self.unmap_unit(&u);
                c.units.extend((rest != 0).then_some((unit, Unit { mask: rest, ..u })));
                self.mark_unit_changed(c, unit);
            }
            return None;
        }
        let mut job = Job {
            chunk,
            unit,
            loc: 0,
            len: 0,
            moved,
            taken: Vec::new(),
            relocating,
            mask: rest,
            blocks: Vec::new(),
            crcs: Vec::new(),
            left: 0,
        };
        if moved {
            // A reservation can be missing only after recovery on a fragmented disk. The unit may then have to stay in
            // the journal.
            job.len = rest.count_ones();
            let (loc, len) = match (shrunk, c.reserved.remove(&unit)) {
                (None, Some(r)) => r,
                (None, None) => (self.alloc.allocate(job.len)?, job.len),
                (Some(loc), reserved) => {
                    if let Some((l, n)) = reserved {
                        self.alloc.release(l, n);
                    }
                    (loc, job.len)
                }
            };
            assert!(job.len <= len, "the reservation covers all overlay blocks of the unit");
            if job.len < len {
                self.alloc.release(loc + u64::from(job.len), len - job.len);
            }
            job.loc = loc;
            job.blocks = (0..BLOCKS_PER_UNIT).filter(|b| rest >> b & 1 == 1).collect();
        } else {
            let u = old.expect("a unit that does not grow already exists");
            (job.loc, job.len, job.mask) = (u.loc, u.len(), u.mask);
            job.blocks = c.unit_overlay(unit).filter(|(_, o)| o.idx <= target).map(|(b, _)| b).collect();
            self.release_unused_reservation(c, unit);
            if job.blocks.is_empty() {
                return None;
            }
        }
        let mut sources = Vec::new();
        self.collect_sources(c, unit, job.blocks.iter().copied(), &mut sources, &mut job.crcs);
        if self.unreadable_units.contains(&(chunk, unit)) {
            sources = sources.into_iter().flat_map(split_into_blocks).collect();
        }
        for (b, o) in c.unit_overlay(unit) {
            if moved || job.blocks.contains(&b) {
                let crc = if let OverlayContent::Data { crc, .. } = o.held { crc } else { self.zero_crc };
                job.taken.push((b, o.idx, crc));
            }
        }
        let id = self.next_job;
        self.next_job += 1;
        if moved {
            c.moving.insert(unit, Moving { job: id, target: rest });
        }
        self.jobs.insert(id, job);
        Some((id, sources))
    }

    /// Continues a merge once its reads have finished. Pieces that could not be read are `None`.
    pub(crate) fn merge_read(&mut self, id: u64, pieces: Vec<Option<Bytes>>, fx: &mut Effects) {
        if !pieces.contains(&None) {
            return self.submit_merge_writes(id, pieces.into_iter().flatten().collect(), fx);
        }
        let job = &self.jobs[&id];
        let place = (job.chunk, job.unit);
        if self.unreadable_units.insert(place) {
            // Retry block by block, so that one unreadable block does not fail its neighbours.
            self.cancel_merge(id);
            self.checkpoint.requeue(place);
            return;
        }
        self.unreadable_units.remove(&place);
        fx.suspect_units.push(place);
        if self.can_postpone_merge() {
            self.cancel_merge(id);
            return;
        }
        let zeros = self.zeros.slice(..BLOCK as usize);
        self.submit_merge_writes(id, pieces.into_iter().map(|p| p.unwrap_or_else(|| zeros.clone())).collect(), fx);
    }
    fn can_postpone_merge(&self) -> bool {
        let has_space = (self.space.used() + self.journal_reserved) * 2 <= self.space.size;
        has_space && self.stopping.is_none() && self.durable_limit == u64::MAX
    }
    /// Cancels a merge that has not written anything. Its blocks stay in the journal.
    fn cancel_merge(&mut self, id: u64) {
        let job = self.jobs.remove(&id).expect("a merge job exists until its writes complete");
        self.checkpoint.merging -= 1;
        if !job.moved {
            return;
        }
        if let Some(c) = self.replicas.get_mut(&job.chunk)
            && c.moving.get(&job.unit).is_some_and(|m| m.job == id)
        {
            c.moving.remove(&job.unit);
            if job.relocating {
                self.to_relocate.insert((job.chunk, job.unit));
            }
            // Keep the space as the unit's reservation, unless a concurrent write has already reserved space for the
            // whole unit.
            if c.needed_mask(job.unit) != c.base_mask(job.unit) && !c.reserved.contains_key(&job.unit) {
                c.reserved.insert(job.unit, (job.loc, job.len));
                return;
            }
        }
        self.alloc.release(job.loc, job.len);
    }

    /// Submits the writes of a merge once all its blocks are in memory.
    fn submit_merge_writes(&mut self, id: u64, pieces: Vec<Bytes>, fx: &mut Effects) {
        let job = self.jobs.get_mut(&id).expect("a merge job exists until its writes complete");
        let mut runs: Vec<(u32, u32)> = Vec::new();
        for (i, b) in job.blocks.iter().enumerate() {
            let rank = if job.moved { i as u32 } else { (job.mask & ((1 << b) - 1)).count_ones() };
            match runs.last_mut() {
                Some(r) if r.0 + r.1 == rank => r.1 += 1,
                _ => runs.push((rank, 1)),
            }
        }
        job.left = runs.len() as u32;
        let (loc, len) = (job.loc, job.len);
        self.cache.invalidate(loc, len);
        let (seg, _) = self.geo.locate(loc);
        let mut pieces = pieces.into_iter();
        let mut rest: Option<Bytes> = None;
        for (rank, n) in runs {
            let mut want = (n * BLOCK) as usize;
            let mut data = Vec::new();
            while want > 0 {
                let mut p = rest.take().or_else(|| pieces.next()).expect("the pieces cover all blocks of the merge");
                if p.len() > want {
                    rest = Some(p.split_off(want));
                }
                want -= p.len();
                data.push(p);
            }
            let (_, offset) = self.geo.locate(loc + u64::from(rank));
            let op = DiskOp::Write { file: self.files.segs[seg], offset, data };
            self.submit(Pending::Merge { job: id, seg }, op, fx);
        }
    }

    /// Handles the completion of one write of merge `id`.
    pub(crate) fn merge_written(&mut self, id: u64, seg: usize) {
        self.merged_segs.insert(seg);
        let job = self.jobs.get_mut(&id).expect("a merge job exists until its writes complete");
        job.left -= 1;
        if job.left > 0 {
            return;
        }
        let job = self.jobs.remove(&id).expect("the job was found above");
        self.checkpoint.merging -= 1;
        // Invalidate again, because a slow read may have cached the old content during the write.
        self.cache.invalidate(job.loc, job.len);
        self.unreadable_units.remove(&(job.chunk, job.unit));
        let mut found = self.replicas.remove(&job.chunk);
        let current = found.as_ref().is_some_and(|c| match job.moved {
            true => c.moving.get(&job.unit).is_some_and(|m| m.job == id),
            // The location cannot have been reallocated while the checkpoint is running.
            false => c.units.get(&job.unit).is_some_and(|u| u.loc == job.loc),
        });
        match found.as_mut().filter(|_| current) {
            Some(c) => {
                if job.moved {
                    c.moving.remove(&job.unit);
                    let mut u = Unit { loc: job.loc, mask: job.mask, crcs: [0; BLOCKS_PER_UNIT as usize] };
                    for (b, crc) in job.blocks.iter().zip(&job.crcs) {
                        u.crcs[*b as usize] = *crc;
                    }
                    self.map_extent(job.loc, job.len);
                    if let Some(old) = c.units.insert(job.unit, u) {
                        self.unmap_unit(&old);
                    }
                } else if let Some(u) = c.units.get_mut(&job.unit) {
                    for (b, _, crc) in &job.taken {
                        u.crcs[*b as usize] = *crc;
                    }
                }
                for (b, idx, _) in &job.taken {
                    let block = job.unit * BLOCKS_PER_UNIT + b;
                    if c.overlay.get(&block).is_some_and(|o| o.idx == *idx) {
                        self.over.drop(c, block);
                    }
                }
                // Zero entries are redundant for blocks that are no longer allocated.
                let mask = c.base_mask(job.unit);
                let idle: Vec<u32> = c
                    .unit_overlay(job.unit)
                    .filter(|(b, o)| matches!(o.held, OverlayContent::Zero) && mask >> b & 1 == 0)
                    .map(|(b, _)| job.unit * BLOCKS_PER_UNIT + b)
                    .collect();
                for b in idle {
                    self.over.drop(c, b);
                }
                self.mark_unit_changed(c, job.unit);
            }
            None if job.moved => self.quarantine_extent(job.loc, job.len),
            None => {}
        }
        if let Some(c) = found {
            self.replicas.insert(job.chunk, c);
        }
    }
}

/// Splits a disk or journal source into one source per block.
fn split_into_blocks(s: Source) -> Vec<Source> {
    match s {
        Source::Disk { loc, count } => (0..count).map(|i| Source::Disk { loc: loc + u64::from(i), count: 1 }).collect(),
        Source::Journal { pos, count } => {
            let at = |i: u32| pos + u64::from(i) * u64::from(BLOCK);
            (0..count).map(|i| Source::Journal { pos: at(i), count: 1 }).collect()
        }
        other => vec![other],
    }
}
