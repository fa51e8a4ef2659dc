//! Online scrubbing and repair of data blocks. Blocks are read from disk, bypassing all caches, and compared with the
//! checksums in the block map.
//!
//! Merges and writes continue during a scrub, so a block counts as corrupt only if its location and checksum are the
//! same after the read as before it. A repair is journaled like any other record. The next merge then relocates the
//! unit, because its old location is no longer trusted.

use super::Scrubs;
use crate::checkpoint::Checkpoints;
use crate::formats::record::BLOCKS_MAX;
use crate::formats::unit::Unit;
use crate::reads::{Consumer, Pieces, Reader, Source};
use crate::replicas::{Replica, ReplicaTable};
use crate::request::{BadBlock, Done, Effects, Extent, Ticket};
use bytes::Bytes;
use std::ops::Range;
use types::{BLOCK, BLOCKS_PER_UNIT, ChunkId};

/// Where a block was read from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BlockLocation {
    Data(u64),
    /// The unit's page is lost.
    Lost,
    /// In the payload of `record`. `in_memory` is true if the block is also held in memory.
    Journal {
        record: u64,
        in_memory: bool,
    },
}

struct BlockCheck {
    block: u32,
    crc: u32,
    at: BlockLocation,
}

impl BlockCheck {
    /// Returns true if the block still has the location and checksum that it had when the check was planned.
    fn is_current(&self, replica: &Replica) -> bool {
        let (unit, b) = (self.block / BLOCKS_PER_UNIT, self.block % BLOCKS_PER_UNIT);
        match (self.at, replica.overlay_entry(self.block)) {
            (BlockLocation::Journal { record, .. }, Some(entry)) => entry.record == record,
            (BlockLocation::Lost, None) => replica.unit(unit).is_some_and(Unit::is_lost),
            (BlockLocation::Data(loc), None) => {
                let is_same = |stored: &Unit| stored.at(b) == Some(loc) && stored.crcs[b as usize] == self.crc;
                replica.unit(unit).is_some_and(is_same) && replica.data_in_flight(unit).is_none()
            }
            _ => false,
        }
    }
}

/// A scrub request whose reads are in flight.
pub(super) struct Check {
    ticket: Ticket,
    chunk: ChunkId,
    blocks: Vec<BlockCheck>,
    /// For each read, the index of its first entry in `blocks`.
    starts: Vec<usize>,
}

pub(crate) struct BlockScrub<'a> {
    pub scrubs: &'a mut Scrubs,
    pub checkpoints: &'a mut Checkpoints,
    pub replicas: &'a ReplicaTable,
    pub reader: Reader<'a>,
}

impl BlockScrub<'_> {
    /// Starts the reads of a scrub whose units are in memory.
    pub fn start(&mut self, ticket: Ticket, chunk: ChunkId, units: Range<u32>, per_block: bool, fx: &mut Effects) {
        let (mut check, mut sources) = (Check { ticket, chunk, blocks: Vec::new(), starts: Vec::new() }, Vec::new());
        if let Some(replica) = self.replicas.get(chunk) {
            let blocks = units.flat_map(|unit| unit * BLOCKS_PER_UNIT..(unit + 1) * BLOCKS_PER_UNIT);
            for (block, source) in blocks.filter_map(|block| self.plan(replica, block)) {
                if per_block || !self.reader.locator().try_coalesce(&mut sources, &source) {
                    sources.push(source);
                    check.starts.push(check.blocks.len());
                }
                check.blocks.push(block);
            }
        }
        let gather = self.reader.reads.next_gather();
        self.scrubs.block_checks.insert(gather, check);
        if let Some(pieces) = self.reader.gather(sources, Consumer::BlockScrub(ticket), fx) {
            self.finish(gather, pieces, fx);
        }
    }

    /// Returns the check of a block and its source, unless the block is not on disk.
    fn plan(&self, replica: &Replica, block: u32) -> Option<(BlockCheck, Source)> {
        if let Some(entry) = replica.overlay_entry(block) {
            // Deltas are in the heads of batches, which the metadata scrub checks.
            let (journal, base) = (self.reader.journal, entry.base()?);
            let pos = journal.position_of(base.record, base.nth).filter(|_| base.record <= journal.journaled())?;
            let at = BlockLocation::Journal { record: entry.record, in_memory: entry.in_memory().is_some() };
            return Some((BlockCheck { block, crc: base.crc, at }, Source::Journal { pos, count: 1 }));
        }
        let (unit, b) = (block / BLOCKS_PER_UNIT, block % BLOCKS_PER_UNIT);
        let stored = replica.unit(unit).filter(|_| replica.data_in_flight(unit).is_none())?;
        let (at, source) = match stored.at(b)? {
            _ if stored.is_lost() => (BlockLocation::Lost, Source::Mem(self.reader.reads.zero_block())),
            loc if self.reader.reads.is_uncopied(loc) => return None,
            loc => (BlockLocation::Data(loc), Source::Disk { loc, count: 1 }),
        };
        Some((BlockCheck { block, crc: stored.crcs[b as usize], at }, source))
    }

    /// Verifies the blocks of a scrub request once all its reads have finished.
    pub fn finish(&mut self, gather: u64, pieces: Pieces, fx: &mut Effects) {
        let Some(Check { ticket, chunk, blocks, starts }) = self.scrubs.block_checks.remove(&gather) else { return };
        let (replica, mut bad, mut from_memory) = (self.replicas.get(chunk), Vec::new(), 0);
        for (nth, piece) in pieces.iter().enumerate() {
            let end = starts.get(nth + 1).copied().unwrap_or(blocks.len());
            for (check, at) in blocks[starts[nth]..end].iter().zip((0..).step_by(BLOCK as usize)) {
                let found = piece.as_ref().and_then(|piece| piece.get(at..at + BLOCK as usize));
                let is_intact = found.is_some_and(|data| checksum::crc32c(data) == check.crc);
                if is_intact || !replica.is_some_and(|replica| check.is_current(replica)) {
                    continue;
                }
                match check.at {
                    BlockLocation::Journal { in_memory: true, .. } => from_memory += 1,
                    _ => bad.push(BadBlock { block: check.block, crc: check.crc, unreadable: found.is_none() }),
                }
            }
        }
        if from_memory > 0 {
            self.checkpoints.request();
        }
        bad.sort_unstable();
        fx.done.push((ticket, Done::Scrubbed { blocks: blocks.len() as u32, bad, from_memory }));
    }
}

/// Returns an extent for each of the current `blocks` whose data matches the stored checksum.
pub(crate) fn repair_extents(replica: &Replica, blocks: &[(u32, Bytes)]) -> Vec<Extent> {
    let extent = |(block, data): &(u32, Bytes)| {
        let crc =
            replica.stored_crc(*block).filter(|crc| data.len() == BLOCK as usize && *crc == checksum::crc32c(data))?;
        Some(Extent {
            offset: block.checked_mul(BLOCK).filter(|_| *block < BLOCKS_MAX)?,
            length: BLOCK,
            crcs: vec![crc],
            payload: Some(data.clone()),
        })
    };
    blocks.iter().filter_map(extent).collect()
}
