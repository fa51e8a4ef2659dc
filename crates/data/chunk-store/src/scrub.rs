//! Online scrubbing and repair of data blocks. Blocks are read from disk, bypassing all caches, and compared with the
//! checksums in the block map.
//!
//! Merges and writes continue during a scrub, so a block counts as corrupt only if its location and checksum are the
//! same after the read as before it. A repair is journaled like any other record. The next merge then relocates the
//! unit, because its old location is no longer trusted.

use crate::Extent;
use crate::error::StoreError;
use crate::leaf::{UNITS_PER_PART, part_of};
use crate::page_loads::MapRequest;
use crate::read::{Purpose, Source};
use crate::store::{ChunkStore, Done, Effects, Ticket};
use crate::superblock::ScrubProgress;
use crate::table::{OverlayContent, Replica};
use bytes::Bytes;
use std::ops::Range;
use types::{BLOCK, BLOCKS_PER_UNIT, ChunkId};

/// A block that is unreadable or does not match its checksum.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct BadBlock {
    /// The block number within the chunk.
    pub block: u32,
    /// The expected CRC32C.
    pub crc: u32,
    /// The read failed, as opposed to returning wrong data.
    pub unreadable: bool,
}

/// A range of consecutive stored units of one chunk, scrubbed together.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UnitRange {
    /// The chunk that the units belong to.
    pub chunk: ChunkId,
    /// Index of the first 64 KiB unit within the chunk.
    pub unit: u32,
    /// The number of units.
    pub units: u32,
    /// The number of data-area blocks in these units.
    pub blocks: u32,
}

/// Where a block was read from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BlockLocation {
    Data(u64),
    /// The unit's page is lost.
    Lost,
    /// Inline block `nth` of record `idx`. `in_memory` is true if the block is also held in memory.
    Journal {
        idx: u64,
        nth: u32,
        in_memory: bool,
    },
}
struct BlockCheck {
    block: u32,
    crc: u32,
    at: BlockLocation,
}
/// A scrub request whose reads are in flight.
pub(crate) struct ScrubRequest {
    ticket: Ticket,
    chunk: ChunkId,
    checks: Vec<BlockCheck>,
    /// For each read, the index of its first entry in `checks`.
    starts: Vec<usize>,
}
impl ScrubRequest {
    pub fn ticket(&self) -> Ticket {
        self.ticket
    }
}

impl ChunkStore {
    /// Returns the next range of at most `max_units` consecutive stored units of one chunk, starting at or after `unit`
    /// of `chunk`. Returns `None` at the end of the store.
    pub fn next_stored(&self, chunk: ChunkId, unit: u32, max_units: u32) -> Option<UnitRange> {
        let mut from = unit;
        for (id, c) in self.replicas.range(chunk..).filter(|(_, c)| c.state.copy != replica::state::TRASHED) {
            let start = if *id == chunk { std::mem::take(&mut from) } else { 0 };
            let next = |u: u32| {
                let stored = c.masks_from(u).next().map(|x| x.0);
                let journaled =
                    c.overlay.range(u.saturating_mul(BLOCKS_PER_UNIT)..).next().map(|x| x.0 / BLOCKS_PER_UNIT);
                stored.into_iter().chain(journaled).min()
            };
            let Some(first) = next(start) else { continue };
            let mut units = 1;
            while units < max_units.max(1) && next(first + units) == Some(first + units) {
                units += 1;
            }
            let blocks = (first..first + units).map(|unit| c.allocated_mask(unit).count_ones()).sum();
            return Some(UnitRange { chunk: *id, unit: first, units, blocks });
        }
        None
    }

    /// Reads `units` units of `chunk` from disk, starting at `unit`, and verifies their checksums. Completes with
    /// [`Done::Scrubbed`].
    ///
    /// With `per_block`, each block is read separately, so that an unreadable block does not fail its neighbours. If a
    /// block is corrupt in the journal but still in memory, a checkpoint is started to rewrite it.
    ///
    /// The map of these units stays in memory until [`Self::retain_maps`] releases it.
    ///
    /// Errors: `NoReplica`, `Stopped`, `Failed`.
    pub fn scrub_units(
        &mut self,
        ticket: Ticket,
        chunk: ChunkId,
        unit: u32,
        units: u32,
        per_block: bool,
        fx: &mut Effects,
    ) -> Result<(), StoreError> {
        self.check_usable()?;
        let replica = self.replicas.get(&chunk).ok_or(StoreError::NoReplica(chunk))?;
        let units = unit..unit.saturating_add(units);
        // A page that is in memory is checked along with its first unit. Reading a cold one checks it.
        let is_first = |n: &u32| replica.units.range(n - n % UNITS_PER_PART..*n).next().is_none();
        let firsts: Vec<u32> = replica.units.range(units.clone()).map(|(n, _)| *n).filter(is_first).collect();
        firsts.into_iter().for_each(|first| self.verify_page((chunk, part_of(first)), fx));
        self.run_map_request(MapRequest { ticket, chunk, units, scrub: Some(per_block) }, fx);
        Ok(())
    }

    /// Starts the reads of a scrub whose units are in memory.
    pub(crate) fn start_scrub(
        &mut self,
        ticket: Ticket,
        chunk: ChunkId,
        units: Range<u32>,
        per_block: bool,
        fx: &mut Effects,
    ) {
        let mut checks = Vec::new();
        if let Some(replica) = self.replicas.get(&chunk) {
            units.for_each(|unit| self.plan_checks(replica, unit, &mut checks));
        }
        let (mut sources, mut starts): (Vec<Source>, Vec<usize>) = (Vec::new(), Vec::new());
        for (i, l) in checks.iter().enumerate() {
            let s = match l.at {
                BlockLocation::Data(loc) => Source::Disk { loc, count: 1 },
                BlockLocation::Lost => Source::Mem(self.zeros.slice(..BLOCK as usize)),
                BlockLocation::Journal { idx, nth, .. } => {
                    let pos = self.journal_pos(idx, nth).expect("`plan_checks` found this journal position");
                    Source::Journal { pos, count: 1 }
                }
            };
            if per_block || !sources.last_mut().is_some_and(|last| self.try_coalesce(last, &s)) {
                sources.push(s);
                starts.push(i);
            }
        }
        self.gather(sources, Purpose::Scrub(ScrubRequest { ticket, chunk, checks, starts }), fx);
    }

    /// Appends a check for each block of `unit` that is on disk.
    fn plan_checks(&self, c: &Replica, unit: u32, out: &mut Vec<BlockCheck>) {
        let u = c.units.get(&unit);
        for b in 0..BLOCKS_PER_UNIT {
            let block = unit * BLOCKS_PER_UNIT + b;
            match (c.overlay.get(&block), u.and_then(|u| u.at(b).map(|loc| (loc, u.crcs[b as usize])))) {
                (Some(o), _) => {
                    if let OverlayContent::Data { crc, nth, mem } = &o.held
                        && o.idx <= self.journaled
                        && self.journal_pos(o.idx, *nth).is_some()
                    {
                        let at = BlockLocation::Journal { idx: o.idx, nth: *nth, in_memory: mem.is_some() };
                        out.push(BlockCheck { block, crc: *crc, at });
                    }
                }
                (None, Some((loc, crc))) if !c.in_flight.contains_key(&unit) => {
                    let at =
                        if u.is_some_and(|u| u.is_lost()) { BlockLocation::Lost } else { BlockLocation::Data(loc) };
                    out.push(BlockCheck { block, crc, at });
                }
                _ => {}
            }
        }
    }

    /// Verifies the blocks of a scrub request once all its reads have finished.
    pub(crate) fn finish_scrub(&mut self, i: ScrubRequest, pieces: Vec<Option<Bytes>>, fx: &mut Effects) {
        let mut bad = Vec::new();
        let mut from_memory = 0;
        let blocks = i.checks.len() as u32;
        for (s, piece) in pieces.iter().enumerate() {
            let end = i.starts.get(s + 1).copied().unwrap_or(i.checks.len());
            for (k, l) in i.checks[i.starts[s]..end].iter().enumerate() {
                let at = k * BLOCK as usize;
                let found = piece.as_ref().and_then(|p| p.get(at..at + BLOCK as usize));
                if found.is_some_and(|f| checksum::crc32c(f) == l.crc) || !self.is_check_current(i.chunk, l) {
                    continue;
                }
                match l.at {
                    BlockLocation::Journal { in_memory: true, .. } => from_memory += 1,
                    _ => bad.push(BadBlock { block: l.block, crc: l.crc, unreadable: found.is_none() }),
                }
            }
        }
        self.checkpoint_wanted |= from_memory > 0;
        bad.sort_unstable();
        fx.done.push((i.ticket, Done::Scrubbed { blocks, bad, from_memory }));
    }
    /// Returns true if the block still has the location and checksum that it had when the check was planned.
    fn is_check_current(&self, chunk: ChunkId, l: &BlockCheck) -> bool {
        let Some(c) = self.replicas.get(&chunk) else { return false };
        let (unit, b) = (l.block / BLOCKS_PER_UNIT, l.block % BLOCKS_PER_UNIT);
        match (l.at, c.overlay.get(&l.block)) {
            (BlockLocation::Journal { idx, .. }, Some(o)) => o.idx == idx,
            (BlockLocation::Lost, None) => c.units.get(&unit).is_some_and(|u| u.is_lost()),
            (BlockLocation::Data(loc), None) => {
                let same = |u: &crate::table::Unit| u.at(b) == Some(loc) && u.crcs[b as usize] == l.crc;
                c.units.get(&unit).is_some_and(same) && !c.in_flight.contains_key(&unit)
            }
            _ => false,
        }
    }

    /// Returns the expected checksum of `block` of `chunk`, or `None` if no data is stored there. Its part of the map must be
    /// in memory; see [`Self::load_map`].
    pub fn stored_crc(&self, chunk: ChunkId, block: u32) -> Option<u32> {
        let c = self.replicas.get(&chunk)?;
        match c.overlay.get(&block).map(|o| &o.held) {
            Some(OverlayContent::Data { crc, .. }) => Some(*crc),
            Some(OverlayContent::Zero | OverlayContent::Bad) => None,
            None => {
                let (unit, b) = (block / BLOCKS_PER_UNIT, block % BLOCKS_PER_UNIT);
                c.units.get(&unit).filter(|u| u.mask >> b & 1 == 1).map(|u| u.crcs[b as usize])
            }
        }
    }

    /// Returns (block, checksum) for every block of `chunk` that is not all zeros, in ascending order. Its map must be
    /// in memory; see [`Self::load_map`].
    pub fn blocks(&self, chunk: ChunkId) -> Vec<(u32, u32)> {
        let mut out = Vec::new();
        let Some(c) = self.replicas.get(&chunk) else { return out };
        let mut over = c.overlay.iter().peekable();
        let mut push = |block: u32, crc: u32| {
            if crc != self.zero_crc {
                out.push((block, crc));
            }
        };
        let mut covered = |end: u32, push: &mut dyn FnMut(u32, u32), mask: &mut u16| {
            while let Some((b, o)) = over.next_if(|(b, _)| **b < end) {
                if end - *b <= BLOCKS_PER_UNIT {
                    *mask &= !(1 << (b % BLOCKS_PER_UNIT));
                }
                if let OverlayContent::Data { crc, .. } = &o.held {
                    push(*b, *crc);
                }
            }
        };
        for (n, u) in &c.units {
            covered(n * BLOCKS_PER_UNIT, &mut push, &mut 0);
            let mut mask = u.mask;
            covered((n + 1) * BLOCKS_PER_UNIT, &mut push, &mut mask);
            for b in (0..BLOCKS_PER_UNIT).filter(|b| mask >> b & 1 == 1) {
                push(n * BLOCKS_PER_UNIT + b, u.crcs[b as usize]);
            }
        }
        covered(u32::MAX, &mut push, &mut 0);
        out.sort_unstable();
        out
    }

    /// Repairs `blocks`, given as (block, data) in ascending order. A block is written only if its data matches the
    /// stored checksum, so a concurrent write is never undone. With `relocate`, the next merge moves the affected units
    /// to a new location.
    ///
    /// Returns the number of blocks written. If that is 0, `ticket` never completes. Otherwise completion and errors
    /// are as for [`Self::patch`].
    pub fn repair(
        &mut self,
        ticket: Ticket,
        chunk: ChunkId,
        blocks: &[(u32, Bytes)],
        relocate: bool,
        fx: &mut Effects,
    ) -> Result<usize, StoreError> {
        self.check_usable()?;
        let fits = |(block, data): &&(u32, Bytes)| {
            data.len() == BLOCK as usize && self.stored_crc(chunk, *block) == Some(checksum::crc32c(data))
        };
        let extents: Vec<Extent> = blocks
            .iter()
            .filter(fits)
            .map(|(block, data)| Extent {
                offset: block * BLOCK,
                length: BLOCK,
                crcs: vec![checksum::crc32c(data)],
                payload: Some(data.clone()),
            })
            .collect();
        let n = extents.len();
        if n == 0 {
            return Ok(0);
        }
        let units: Vec<u32> = extents.iter().map(|e| e.offset / types::UNIT).collect();
        self.patch(ticket, chunk, None, extents, false, fx)?;
        if relocate {
            self.to_relocate.extend(units.into_iter().map(|u| (chunk, u)));
        }
        Ok(n)
    }

    /// Returns the scrub progress, as loaded at startup or last set by [`Self::set_scrub_progress`].
    pub fn scrub_progress(&self) -> ScrubProgress {
        self.scrub
    }
    /// Records the scrub progress. The next checkpoint makes it durable; losing it only causes some blocks to be
    /// scrubbed again.
    pub fn set_scrub_progress(&mut self, mark: ScrubProgress) {
        self.scrub = mark;
    }
    /// Returns true if all accepted block changes have been merged and checkpointed.
    pub fn is_checkpointed(&self) -> bool {
        self.over.blocks() == 0 && self.checkpoint.is_idle() && self.dirty_parts.is_empty()
    }
}
