//! The journal-resident blocks, and an index over those of all replicas.

use super::record_counts::RecordCounts;
use super::{Replica, ReplicaTable};
use crate::formats::leaf::{Key, units_of};
use bytes::Bytes;
use std::collections::{BTreeSet, VecDeque};
use types::{BLOCK, BLOCKS_PER_UNIT, ChunkId};

/// The content of a journal-resident block.
#[derive(Clone, Debug)]
pub(crate) enum OverlayContent {
    /// A data block: its checksum, its index among the record's inline blocks, and its bytes while they are in memory.
    Data { crc: u32, nth: u32, mem: Option<Bytes> },
    /// A data block of which the journal has an earlier content and the deltas since then, so it must stay in memory.
    Changed { crc: u32, mem: Bytes, base: DeltaBase },
    /// Zeros that hide a block of the data area.
    Zero,
    /// Recovery found the block's payload corrupt.
    Bad,
}

/// The block in the journal to which deltas apply: its record, its index among that record's inline blocks, and its checksum.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DeltaBase {
    pub record: u64,
    pub nth: u32,
    pub crc: u32,
}

/// An overlay block and the number of the record that wrote it.
#[derive(Clone, Debug)]
pub(crate) struct OverlayEntry {
    pub record: u64,
    pub content: OverlayContent,
}

impl OverlayEntry {
    fn is_resident(&self) -> bool {
        matches!(self.content, OverlayContent::Data { mem: Some(_), .. })
    }

    fn is_changed(&self) -> bool {
        matches!(self.content, OverlayContent::Changed { .. })
    }

    /// Returns the whole block in the journal that this one is, or derives from.
    pub fn base(&self) -> Option<DeltaBase> {
        match self.content {
            OverlayContent::Data { crc, nth, .. } => Some(DeltaBase { record: self.record, nth, crc }),
            OverlayContent::Changed { base, .. } => Some(base),
            OverlayContent::Zero | OverlayContent::Bad => None,
        }
    }

    /// Returns the oldest record that a replay needs for this block.
    fn oldest_record(&self) -> u64 {
        self.base().map_or(self.record, |base| base.record)
    }

    /// Returns the checksum of a data block.
    pub fn crc(&self) -> Option<u32> {
        match self.content {
            OverlayContent::Data { crc, .. } | OverlayContent::Changed { crc, .. } => Some(crc),
            OverlayContent::Zero | OverlayContent::Bad => None,
        }
    }

    /// Returns the content of a data block that is in memory.
    pub fn in_memory(&self) -> Option<&Bytes> {
        match &self.content {
            OverlayContent::Data { mem, .. } => mem.as_ref(),
            OverlayContent::Changed { mem, .. } => Some(mem),
            OverlayContent::Zero | OverlayContent::Bad => None,
        }
    }
}

#[derive(Default)]
pub(super) struct OverlayIndex {
    /// The number of overlay blocks per record. The journal must retain the records from the oldest of these on.
    counts: RecordCounts,
    blocks: u64,
    /// The replicas that have overlay entries.
    chunks: BTreeSet<ChunkId>,
    /// Blocks whose data is in memory, as (chunk, block, record), in the order in which they were accepted. Some have been
    /// merged or overwritten since, and `resident_count` excludes those.
    resident: VecDeque<(ChunkId, u32, u64)>,
    resident_count: usize,
    resident_max: usize,
    /// The blocks with deltas. They count against `resident_max` too.
    changed_count: usize,
}

impl OverlayIndex {
    pub fn new(memory_bytes: usize) -> OverlayIndex {
        OverlayIndex { resident_max: memory_bytes / BLOCK as usize, ..OverlayIndex::default() }
    }

    /// Inserts or replaces the overlay entry of `block`.
    pub fn put(&mut self, replica: &mut Replica, block: u32, entry: OverlayEntry) {
        self.counts.add(entry.oldest_record());
        self.blocks += 1;
        self.changed_count += usize::from(entry.is_changed());
        if entry.is_resident() {
            self.resident_count += 1;
            self.resident.push_back((replica.chunk(), block, entry.record));
        }
        if replica.overlay.is_empty() {
            self.chunks.insert(replica.chunk());
        }
        if let Some(old) = replica.overlay.insert(block, entry) {
            self.uncount(&old);
        }
    }

    /// Removes the overlay entry of `block`.
    pub fn remove(&mut self, replica: &mut Replica, block: u32) {
        if let Some(old) = replica.overlay.remove(&block) {
            self.uncount(&old);
            if replica.overlay.is_empty() {
                self.chunks.remove(&replica.chunk());
            }
        }
    }

    fn uncount(&mut self, entry: &OverlayEntry) {
        let record = entry.oldest_record();
        self.changed_count -= usize::from(entry.is_changed());
        self.resident_count -= usize::from(entry.is_resident());
        self.blocks -= 1;
        self.counts.remove(record);
    }
}

impl ReplicaTable {
    /// Returns the oldest record that still has a journal-resident block.
    pub fn oldest_overlay_record(&self) -> Option<u64> {
        self.overlay.counts.oldest()
    }

    /// Returns the content of a block if the next record may store a delta from it. It must derive from a record after `since`.
    pub fn content_for_delta(&self, chunk: ChunkId, block: u32, since: u64) -> Option<&Bytes> {
        let entry = self.get(chunk)?.overlay_entry(block).filter(|entry| entry.oldest_record() > since)?;
        entry.in_memory().filter(|_| entry.is_changed() || self.overlay.changed_count < self.overlay.resident_max / 2)
    }

    /// Returns the number of journal-resident blocks.
    pub fn overlay_blocks(&self) -> u64 {
        self.overlay.blocks
    }

    /// Returns the units that have journal-resident blocks.
    pub fn overlay_units(&self) -> impl Iterator<Item = (ChunkId, u32)> {
        self.overlay.chunks.iter().filter_map(|chunk| self.get(*chunk)).flat_map(|replica| {
            let mut previous = None;
            let units = replica.overlay.keys().map(|block| block / BLOCKS_PER_UNIT);
            units.filter(move |unit| previous.replace(*unit) != Some(*unit)).map(|unit| (replica.chunk(), unit))
        })
    }

    pub fn has_overlay_in(&self, (chunk, part): Key) -> bool {
        let units = units_of(part);
        let blocks = units.start * BLOCKS_PER_UNIT..units.end * BLOCKS_PER_UNIT;
        self.get(chunk).is_some_and(|replica| replica.overlay.range(blocks).next().is_some())
    }

    /// Returns the blocks that recovery found corrupt in the journal.
    pub fn bad_overlay_blocks(&self) -> Vec<(ChunkId, u32)> {
        let entries = self.iter().flat_map(|replica| replica.overlay.iter().map(|entry| (replica.chunk(), entry)));
        let bad = entries.filter(|(_, (_, entry))| matches!(entry.content, OverlayContent::Bad));
        bad.map(|(chunk, (block, _))| (chunk, *block)).collect()
    }

    pub fn resize_overlay(&mut self, bytes: usize) {
        self.overlay.resident_max = bytes / BLOCK as usize;
    }

    /// Evicts the oldest journal-resident blocks from memory until they are within the limit. Only the blocks of records up to
    /// `journaled` are evicted, because they can be read back.
    pub fn trim_overlay(&mut self, journaled: u64) {
        let oldest = self.oldest_overlay_record().unwrap_or(u64::MAX);
        while self.overlay.resident.front().is_some_and(|(_, _, record)| *record < oldest) {
            self.overlay.resident.pop_front();
        }
        while self.overlay.resident_count + self.overlay.changed_count > self.overlay.resident_max
            && let Some(&(chunk, block, record)) = self.overlay.resident.front()
            && record <= journaled
        {
            self.overlay.resident.pop_front();
            if let Some(entry) = self.replicas.get_mut(&chunk).and_then(|replica| replica.overlay.get_mut(&block))
                && entry.record == record
                && let OverlayContent::Data { mem, .. } = &mut entry.content
            {
                self.overlay.resident_count -= usize::from(mem.take().is_some());
            }
        }
    }
}
