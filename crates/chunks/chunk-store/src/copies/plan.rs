//! Decides which old blocks can stay where they are for now, and gives them their places in the version area.

use super::{Copies, OpenUnit};
use crate::formats::indirect::{BlockCopy, CopySource, Handover, Indirect};
use crate::formats::unit::ZERO_CRC;
use crate::formats::versions::DATA_AREA;
use crate::journal_writer::JournalWriter;
use crate::merge::Merges;
use crate::replicas::{OverlayContent, Replica};
use crate::space::FreeSpace;
use types::{BLOCKS_PER_UNIT, ChunkId};

/// An old block that is on the disk, and stays intact there until the next checkpoint.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deferred {
    block: u32,
    crc: u32,
    source: CopySource,
}

/// The places of one write's old blocks.
#[derive(Default)]
pub(crate) struct Placement {
    pub indirect: Indirect,
    /// The block of the version area for each old block.
    pub places: Vec<u32>,
    /// The unit at which the next search for empty ones starts.
    pub empty_from: u32,
}

impl Placement {
    /// Returns the units that it has allocated. They must be released if the write is rejected.
    pub fn allocated(&self) -> Vec<u64> {
        let firsts = self.indirect.copies.iter().filter(|copy| copy.block.is_multiple_of(BLOCKS_PER_UNIT));
        firsts.map(|copy| copy.loc).collect()
    }
}

/// Finds the blocks that a replay would find in the same place and with the same content.
#[derive(Clone, Copy)]
pub(crate) struct Sources<'a> {
    pub copies: &'a Copies,
    pub merges: &'a Merges,
    pub journal: &'a JournalWriter,
    pub replica: &'a Replica,
    /// The records up to this number are durable.
    pub durable: u64,
}

impl Sources<'_> {
    /// Returns `None` if the write must read the block. That includes any that may be zeros, which take no space as a version.
    pub fn defer(&self, block: u32) -> Option<Deferred> {
        let (unit, b, rules) = (block / BLOCKS_PER_UNIT, block % BLOCKS_PER_UNIT, self.copies.rules);
        let (crc, source) = if let Some(entry) = self.replica.overlay_entry(block) {
            let OverlayContent::Data { crc, nth, .. } = entry.content else { return None };
            let pos = self.journal.position_of(entry.record, nth).filter(|_| entry.record <= self.durable)?;
            (crc, CopySource::Journal(pos))
        } else {
            let stored = self.replica.unit(unit).filter(|stored| !stored.is_lost())?;
            let redirect = self.copies.redirected.get(&(self.chunk(), unit));
            let is_unflushed = rules.sources_are_durable && redirect.is_some_and(|record| *record > self.durable);
            let is_uncommitted =
                rules.sources_are_committed && self.merges.uncommitted_mask(self.chunk(), unit) >> b & 1 == 1;
            if is_unflushed || is_uncommitted || self.replica.data_in_flight(unit).is_some() {
                return None;
            }
            (stored.crcs[b as usize], CopySource::Data(stored.at(b)?))
        };
        (crc != ZERO_CRC).then_some(Deferred { block, crc, source })
    }

    fn chunk(&self) -> ChunkId {
        self.replica.chunk()
    }

    /// Places the ascending old blocks of a write. `empty_from` is the unit at which the search for empty ones starts. Returns
    /// `None` if the version area or the store has too few empty units, and only then advances it.
    pub fn place(&self, blocks: &[Deferred], empty_from: &mut u32, space: &mut FreeSpace) -> Option<Placement> {
        let (mut placement, mut next) = (Placement::default(), *empty_from);
        let is_complete = self.fill(&mut placement, blocks, &mut next, space).is_some();
        placement.empty_from = next;
        if !is_complete {
            *empty_from = next;
            placement.allocated().into_iter().for_each(|loc| space.release(loc, BLOCKS_PER_UNIT));
        }
        is_complete.then_some(placement)
    }

    fn fill(
        &self,
        out: &mut Placement,
        blocks: &[Deferred],
        empty_from: &mut u32,
        space: &mut FreeSpace,
    ) -> Option<()> {
        // The copies of a record are ascending.
        let mut open = self.open_unit();
        *empty_from = open.map_or(*empty_from, |open| (open.unit + 1).max(*empty_from));
        for unit in blocks.chunk_by(|a, b| a.block / BLOCKS_PER_UNIT == b.block / BLOCKS_PER_UNIT) {
            if let Ok(all) = <&[Deferred; BLOCKS_PER_UNIT as usize]>::try_from(unit)
                && all.iter().all(|old| matches!(old.source, CopySource::Data(_)))
                && let CopySource::Data(loc) = all[0].source
            {
                let (from, to) = (all[0].block / BLOCKS_PER_UNIT, self.take_empty_unit(empty_from)?);
                out.indirect.handovers.push(Handover { from, to, loc, crcs: all.map(|old| old.crc) });
                out.places.extend(to * BLOCKS_PER_UNIT..(to + 1) * BLOCKS_PER_UNIT);
                continue;
            }
            for &Deferred { crc, source, .. } in unit {
                let OpenUnit { unit, loc, len } = match open.filter(|open| open.len < BLOCKS_PER_UNIT) {
                    Some(open) => open,
                    None => OpenUnit {
                        unit: self.take_empty_unit(empty_from)?,
                        loc: space.allocate(BLOCKS_PER_UNIT)?,
                        len: 0,
                    },
                };
                let block = unit * BLOCKS_PER_UNIT + len;
                out.indirect.copies.push(BlockCopy { block, loc: loc + u64::from(len), crc, source });
                out.places.push(block);
                open = Some(OpenUnit { unit, loc, len: len + 1 });
            }
        }
        Some(())
    }

    /// Returns the replica's open unit, unless it has been changed, merged or evicted since its last copy.
    fn open_unit(&self) -> Option<OpenUnit> {
        let open = *self.copies.open.get(&self.chunk())?;
        let stored = self.replica.unit(open.unit)?;
        let is_unchanged = (stored.loc, stored.mask) == (open.loc, (1 << open.len) - 1)
            && !self.replica.has_unmerged_changes(open.unit)
            && self.merges.uncommitted_mask(self.chunk(), open.unit) == 0;
        is_unchanged.then_some(open)
    }

    fn take_empty_unit(&self, from: &mut u32) -> Option<u32> {
        let is_empty =
            |unit: &u32| self.replica.allocated_mask(*unit) == 0 && !self.replica.has_unmerged_changes(*unit);
        let end = DATA_AREA.end / BLOCKS_PER_UNIT;
        let found = (*from..end).find(is_empty);
        *from = found.map_or(end, |unit| unit + 1);
        found
    }
}
