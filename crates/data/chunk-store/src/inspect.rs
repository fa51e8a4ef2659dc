//! Online scrubbing and repair of data blocks. Blocks are read from disk, bypassing all caches, and compared with the
//! checksums in memory.
//!
//! Merges and writes continue during a scrub, so a block counts as corrupt only if its location and checksum are the
//! same after the read as before it. A repair is journaled like any other record. The next merge then relocates the
//! unit, because its old location is no longer trusted.

use crate::Extent;
use crate::error::StoreError;
use crate::read::{Purpose, Source};
use crate::store::{ChunkStore, Done, Effects, Ticket};
use crate::superblock::ScrubMark;
use crate::table::{Copy, Held};
use bytes::Bytes;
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
pub struct Stretch {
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
enum At {
    Data(u32),
    /// Inline block `nth` of record `idx`. `in_memory` is true if the block is also held in memory.
    Journal {
        idx: u64,
        nth: u32,
        kept: bool,
    },
}
struct Look {
    block: u32,
    crc: u32,
    at: At,
}
/// A scrub request whose reads are in flight.
pub(crate) struct Inspection {
    ticket: Ticket,
    chunk: ChunkId,
    looks: Vec<Look>,
    /// For each read, the index of its first entry in `checks`.
    starts: Vec<usize>,
}
impl Inspection {
    pub fn ticket(&self) -> Ticket {
        self.ticket
    }
}

impl ChunkStore {
    /// Returns the next range of at most `max_units` consecutive stored units of one chunk, starting at or after `unit`
    /// of `chunk`. Returns `None` at the end of the store.
    pub fn next_stored(&self, chunk: ChunkId, unit: u32, max_units: u32) -> Option<Stretch> {
        let mut from = unit;
        for (id, c) in self.copies.range(chunk..).filter(|(_, c)| c.state.copy != replica::copy::TRASHED) {
            let start = if *id == chunk { std::mem::take(&mut from) } else { 0 };
            let next = |u: u32| {
                let a = c.units.range(u..).next().map(|x| x.0);
                let b = c.overlay.range(u.saturating_mul(BLOCKS_PER_UNIT)..).next().map(|x| x.0 / BLOCKS_PER_UNIT);
                match (a, b) {
                    (Some(a), Some(b)) => Some((*a).min(b)),
                    (a, b) => a.copied().or(b),
                }
            };
            let Some(first) = next(start) else { continue };
            let mut units = 1;
            while units < max_units.max(1) && next(first + units) == Some(first + units) {
                units += 1;
            }
            let blocks = c.units.range(first..first + units).map(|(_, u)| u.len()).sum();
            return Some(Stretch { chunk: *id, unit: first, units, blocks });
        }
        None
    }

    /// Reads `units` units of `chunk` from disk, starting at `unit`, and verifies their checksums. Completes with
    /// [`Done::Scrubbed`].
    ///
    /// With `per_block`, each block is read separately, so that an unreadable block does not fail its neighbours. If a
    /// block is corrupt in the journal but still in memory, a checkpoint is started to rewrite it.
    ///
    /// Errors: `NoReplica`, `Stopped`, `Failed`.
    pub fn examine(
        &mut self,
        ticket: Ticket,
        chunk: ChunkId,
        unit: u32,
        units: u32,
        per_block: bool,
        fx: &mut Effects,
    ) -> Result<(), StoreError> {
        self.usable()?;
        let replica = self.copies.get(&chunk).ok_or(StoreError::NoCopy(chunk))?;
        let mut checks = Vec::new();
        for u in unit..unit.saturating_add(units) {
            self.looks(replica, u, &mut checks);
        }
        let (mut sources, mut starts): (Vec<Source>, Vec<usize>) = (Vec::new(), Vec::new());
        for (i, l) in checks.iter().enumerate() {
            let s = match l.at {
                At::Data(loc) => Source::Disk { loc, count: 1 },
                At::Journal { idx, nth, .. } => {
                    let pos = self.journal_pos(idx, nth).expect("`plan_checks` found this journal position");
                    Source::Journal { pos, count: 1 }
                }
            };
            if per_block || !sources.last_mut().is_some_and(|last| self.joins(last, &s)) {
                sources.push(s);
                starts.push(i);
            }
        }
        self.gather(sources, Purpose::Inspect(Inspection { ticket, chunk, looks: checks, starts }), fx);
        Ok(())
    }

    /// Appends a check for each block of `unit` that is on disk.
    fn looks(&self, c: &Copy, unit: u32, out: &mut Vec<Look>) {
        let u = c.units.get(&unit);
        for b in 0..BLOCKS_PER_UNIT {
            let block = unit * BLOCKS_PER_UNIT + b;
            match (c.overlay.get(&block), u.and_then(|u| u.at(b).map(|loc| (loc, u.crcs[b as usize])))) {
                (Some(o), _) => {
                    if let Held::Data { crc, nth, mem } = &o.held
                        && o.idx <= self.journaled
                        && self.journal_pos(o.idx, *nth).is_some()
                    {
                        let at = At::Journal { idx: o.idx, nth: *nth, kept: mem.is_some() };
                        out.push(Look { block, crc: *crc, at });
                    }
                }
                (None, Some((loc, crc))) if !c.flying.contains_key(&unit) => {
                    out.push(Look { block, crc, at: At::Data(loc) });
                }
                _ => {}
            }
        }
    }

    /// Verifies the blocks of a scrub request once all its reads have finished.
    pub(crate) fn inspected(&mut self, i: Inspection, pieces: Vec<Option<Bytes>>, fx: &mut Effects) {
        let mut bad = Vec::new();
        let mut from_memory = 0;
        let blocks = i.looks.len() as u32;
        for (s, piece) in pieces.iter().enumerate() {
            let end = i.starts.get(s + 1).copied().unwrap_or(i.looks.len());
            for (k, l) in i.looks[i.starts[s]..end].iter().enumerate() {
                let at = k * BLOCK as usize;
                let found = piece.as_ref().and_then(|p| p.get(at..at + BLOCK as usize));
                if found.is_some_and(|f| checksum::crc32c(f) == l.crc) || !self.stands(i.chunk, l) {
                    continue;
                }
                match l.at {
                    At::Journal { kept: true, .. } => from_memory += 1,
                    _ => bad.push(BadBlock { block: l.block, crc: l.crc, unreadable: found.is_none() }),
                }
            }
        }
        self.checkpoint_wanted |= from_memory > 0;
        bad.sort_unstable();
        fx.done.push((i.ticket, Done::Inspected { blocks, bad, from_memory }));
    }
    /// Returns true if the block still has the location and checksum that it had when the check was planned.
    fn stands(&self, chunk: ChunkId, l: &Look) -> bool {
        let Some(c) = self.copies.get(&chunk) else { return false };
        let (unit, b) = (l.block / BLOCKS_PER_UNIT, l.block % BLOCKS_PER_UNIT);
        match (l.at, c.overlay.get(&l.block)) {
            (At::Journal { idx, .. }, Some(o)) => o.idx == idx,
            (At::Data(loc), None) => {
                let same = |u: &crate::table::Unit| u.at(b) == Some(loc) && u.crcs[b as usize] == l.crc;
                c.units.get(&unit).is_some_and(same) && !c.flying.contains_key(&unit)
            }
            _ => false,
        }
    }

    /// Returns the expected checksum of `block` of `chunk`, or `None` if no data is stored there.
    pub fn stored_crc(&self, chunk: ChunkId, block: u32) -> Option<u32> {
        let c = self.copies.get(&chunk)?;
        match c.overlay.get(&block).map(|o| &o.held) {
            Some(Held::Data { crc, .. }) => Some(*crc),
            Some(Held::Zero | Held::Bad) => None,
            None => {
                let (unit, b) = (block / BLOCKS_PER_UNIT, block % BLOCKS_PER_UNIT);
                c.units.get(&unit).filter(|u| u.mask >> b & 1 == 1).map(|u| u.crcs[b as usize])
            }
        }
    }

    /// Returns (block, checksum) for every block of `chunk` that is not all zeros, in ascending order.
    pub fn blocks(&self, chunk: ChunkId) -> Vec<(u32, u32)> {
        let mut out = Vec::new();
        let Some(c) = self.copies.get(&chunk) else { return out };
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
                if let Held::Data { crc, .. } = &o.held {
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
    pub fn mend(
        &mut self,
        ticket: Ticket,
        chunk: ChunkId,
        blocks: &[(u32, Bytes)],
        relocate: bool,
        fx: &mut Effects,
    ) -> Result<usize, StoreError> {
        self.usable()?;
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
            self.moved_away.extend(units.into_iter().map(|u| (chunk, u)));
        }
        Ok(n)
    }

    /// Returns the scrub progress, as loaded at startup or last set by [`Self::set_scrub_progress`].
    pub fn scrub_mark(&self) -> ScrubMark {
        self.scrub
    }
    /// Records the scrub progress. The next checkpoint makes it durable; losing it only causes some blocks to be
    /// scrubbed again.
    pub fn mark_scrub(&mut self, mark: ScrubMark) {
        self.scrub = mark;
    }
    /// Returns true if all accepted block changes have been merged and checkpointed.
    pub fn settled(&self) -> bool {
        self.over.blocks() == 0 && self.checkpoint.idle() && self.dirty_parts.is_empty()
    }
}
