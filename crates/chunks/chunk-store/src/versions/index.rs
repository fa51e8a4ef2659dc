//! The part of one replica's version index that is in memory. It is read backwards, because a write needs only its end.

use crate::formats::versions::{ENTRIES_PER_BLOCK, IndexBlock, Place, Version};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::ops::Range;
use types::BLOCK;
use wire::versions::{LIVE_BLOCK, SnapshotUsage, TRIMMED_BLOCK};

/// The most blocks of one read.
const READ_MAX: u32 = 64;
/// The memory of an entry in the lookup table.
const LOOKUP_BYTES: usize = 32;

/// The blocks that have a version of `snapshot` or a later one.
struct Preserved {
    snapshot: u32,
    bits: Vec<u64>,
}

impl Preserved {
    fn add(&mut self, entries: &[(Version, Place)]) {
        let is_covered = |version: &Version| version.snapshot >= self.snapshot && version.is_content();
        for Version { block, .. } in entries.iter().map(|(version, _)| *version).filter(is_covered) {
            let word = (block / u64::BITS) as usize;
            if word >= self.bits.len() {
                self.bits.resize(word + 1, 0);
            }
            self.bits[word] |= 1 << (block % u64::BITS);
        }
    }
}

/// The versions of one replica. Snapshot S shows a block's first version from S on, or else its current content.
pub struct VersionIndex {
    /// The numbers of the blocks that precede `blocks`, ascending.
    unread: Vec<u32>,
    blocks: BTreeMap<u32, IndexBlock>,
    preserved: Option<Preserved>,
    /// Only while all blocks are in memory. An entry replaces an earlier one of the same version.
    lookup: Option<BTreeMap<Version, Place>>,
}

impl VersionIndex {
    pub(crate) fn new(stored: Vec<u32>) -> VersionIndex {
        VersionIndex { unread: stored, blocks: BTreeMap::new(), preserved: None, lookup: None }
    }

    /// Returns the adjacent blocks to read next. The reads grow, because a write usually needs only the last block.
    pub(crate) fn next_read(&self) -> Option<Range<u32>> {
        let (end, most) = (self.unread.last()? + 1, (8 * self.blocks.len() as u32).clamp(1, READ_MAX));
        let count = self.unread.iter().rev().zip(1..=most).take_while(|(number, nth)| **number + nth == end).count();
        Some(end - count as u32..end)
    }

    /// Adds the result of [`Self::next_read`]. Returns `None` if it is malformed.
    pub(crate) fn on_read(&mut self, data: &[u8]) -> Option<()> {
        for block in data.chunks(BLOCK as usize).rev() {
            let number = self.unread.pop()?;
            // A block that was zeroed stays allocated if its unit had no space to move to.
            if block.iter().any(|byte| *byte != 0) {
                self.blocks.insert(number, IndexBlock::decode(block)?);
            }
        }
        Some(())
    }

    /// Prepares the queries of the whole index. Returns false if more has to be read.
    pub(crate) fn complete(&mut self) -> bool {
        if self.unread.is_empty() && self.lookup.is_none() {
            let mut lookup = BTreeMap::new();
            lookup.extend(self.blocks.values().flat_map(|block| block.entries.iter().copied()));
            self.lookup = Some(lookup);
        }
        self.is_complete()
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.lookup.is_some()
    }

    /// Prepares [`Self::is_preserved`] for a snapshot. Returns false if more has to be read.
    pub(crate) fn select(&mut self, snapshot: u32) -> bool {
        if self.preserved.as_ref().is_some_and(|preserved| preserved.snapshot == snapshot) {
            return true;
        }
        let has_all = self.blocks.first_key_value().is_some_and(|(_, first)| first.earlier_max < snapshot);
        if !has_all && !self.unread.is_empty() {
            return false;
        }
        let mut preserved = Preserved { snapshot, bits: Vec::new() };
        self.blocks.values().for_each(|block| preserved.add(&block.entries));
        self.preserved = Some(preserved);
        true
    }

    pub(crate) fn is_preserved(&self, block: u32) -> bool {
        let word = self.preserved.as_ref().and_then(|preserved| preserved.bits.get((block / u64::BITS) as usize));
        word.is_some_and(|word| word >> (block % u64::BITS) & 1 == 1)
    }

    /// Returns true only if no block has a version of `snapshot` or a later one. The index must be complete.
    pub(crate) fn is_unchanged_since(&self, snapshot: u32) -> bool {
        let is_change = |(version, _): &(Version, Place)| version.snapshot >= snapshot && version.is_content();
        for block in self.blocks.values().rev() {
            if block.entries.iter().rev().any(is_change) {
                return false;
            } else if block.earlier_max < snapshot {
                break;
            }
        }
        true
    }

    /// Keeps only what writes need, unless the index is complete.
    pub(crate) fn shrink(&mut self) {
        while !self.is_complete() && self.blocks.len() > 1 {
            self.unread.extend(self.blocks.pop_first().map(|(number, _)| number));
        }
    }

    pub(crate) fn blocks(&self) -> &BTreeMap<u32, IndexBlock> {
        &self.blocks
    }

    pub(crate) fn extend_last_block(&mut self, entries: &[(Version, Place)]) {
        let last = &mut self.blocks.values_mut().next_back().expect("the edit has found a last block").entries;
        last.reserve_exact(ENTRIES_PER_BLOCK - last.len());
        last.extend_from_slice(entries);
    }

    /// Applies a change that the store has accepted. A block without entries is removed.
    pub(crate) fn apply(&mut self, blocks: Vec<(u32, IndexBlock)>, added: &[(Version, Place)], removed: &[Version]) {
        for (number, block) in blocks {
            match block.entries.is_empty() {
                true => self.blocks.remove(&number),
                false => self.blocks.insert(number, block),
            };
        }
        self.preserved.take_if(|_| !removed.is_empty());
        self.preserved.iter_mut().for_each(|preserved| preserved.add(added));
        if let Some(lookup) = &mut self.lookup {
            lookup.extend(added.iter().copied());
            removed.iter().for_each(|version| _ = lookup.remove(version));
        }
    }

    pub(crate) fn memory(&self) -> usize {
        let bits = self.preserved.as_ref().map_or(0, |preserved| 8 * preserved.bits.capacity());
        let lookup = self.lookup.as_ref().map_or(0, |lookup| LOOKUP_BYTES * lookup.len());
        size_of::<Self>() + 4 * self.unread.capacity() + self.blocks.len() * BLOCK as usize + bits + lookup
    }

    fn entries(&self) -> impl Iterator<Item = (Version, Place)> {
        self.lookup.iter().flatten().map(|(version, place)| (*version, *place))
    }

    /// Returns the place of exactly this version.
    pub(crate) fn place(&self, version: Version) -> Option<Place> {
        self.lookup.as_ref()?.get(&version).copied()
    }

    /// Returns what the snapshot shows of the block, or `None` if that is the current content.
    pub(crate) fn resolve(&self, wanted: Version) -> Option<Place> {
        let (found, place) = self.lookup.as_ref()?.range(wanted..).next()?;
        (found.block == wanted.block).then_some(*place)
    }

    /// Returns each version with the lowest snapshot id that shows it. The highest is its own.
    fn spans(&self) -> impl Iterator<Item = (u32, Version, Place)> {
        self.entries().filter(|(version, _)| version.is_content()).scan(
            None::<Version>,
            |previous, (version, place)| {
                let earlier = previous.replace(version).filter(|earlier| earlier.block == version.block);
                Some((earlier.map_or(0, |earlier| earlier.snapshot + 1), version, place))
            },
        )
    }

    /// Whether the replica has the content of exactly this version.
    pub fn contains(&self, version: Version) -> bool {
        self.place(version).is_some_and(|place| place != Place::Lost)
    }

    /// Returns all versions in ascending order.
    pub fn versions(&self) -> impl Iterator<Item = Version> {
        self.entries().map(|(version, _)| version)
    }

    /// Like [`Self::versions`], for those above `after`.
    pub fn versions_after(&self, after: Version) -> impl Iterator<Item = Version> {
        self.lookup
            .iter()
            .flat_map(move |lookup| lookup.range((Excluded(after), Unbounded)))
            .map(|(version, _)| *version)
    }

    /// Returns the versions whose content was corrupt when it was overwritten. Another replica may have it.
    pub fn lost(&self) -> impl Iterator<Item = Version> {
        self.entries().filter(|(_, place)| *place == Place::Lost).map(|(version, _)| version)
    }

    /// Returns the versions whose content is in one of these blocks of the replica.
    pub fn stored_in(&self, blocks: &BTreeSet<u32>) -> impl Iterator<Item = Version> {
        self.entries()
            .filter(|(_, place)| matches!(place, Place::Block(block) if blocks.contains(block)))
            .map(|entry| entry.0)
    }

    /// Returns the blocks of the version area that entries or the index occupy.
    pub(crate) fn used_blocks(&self) -> BTreeSet<u32> {
        let places = self.blocks.values().flat_map(|block| &block.entries).map(|(_, place)| *place);
        let data = places.filter_map(|place| if let Place::Block(block) = place { Some(block) } else { None });
        data.chain(self.blocks.keys().copied()).collect()
    }

    fn versions_in(&self, blocks: Range<u32>) -> impl Iterator<Item = (Version, Place)> {
        let [start, end] = [blocks.start, blocks.end.max(blocks.start)].map(|block| Version { block, snapshot: 0 });
        self.lookup.iter().flat_map(move |lookup| lookup.range(start..end)).map(|(version, place)| (*version, *place))
    }

    /// Returns those of `blocks` that may differ between the first and the second snapshot, in ascending order. An end of
    /// [`u32::MAX`] stands for the current content.
    pub fn changed(&self, snapshots: Range<u32>, blocks: Range<u32>) -> Vec<u32> {
        let all = self.versions_in(blocks).map(|(version, _)| version);
        let between = all.filter(|version| snapshots.contains(&version.snapshot) && version.is_content());
        let mut blocks: Vec<u32> = between.map(|version| version.block).collect();
        blocks.dedup();
        blocks
    }

    /// Returns those of `blocks` for which the snapshot shows a version, in ascending order, and whether that is zeros.
    pub fn shown(&self, snapshot: u32, blocks: Range<u32>) -> Vec<(u32, bool)> {
        let later =
            self.versions_in(blocks).filter(|(version, _)| version.snapshot >= snapshot && version.is_content());
        let mut shown: Vec<_> = later.map(|(version, place)| (version.block, place == Place::Zeros)).collect();
        shown.dedup_by_key(|(block, _)| *block);
        shown
    }

    fn ids_of(&self, block: u32) -> impl Iterator<Item = u32> {
        self.versions_in(block..block + 1).map(|(version, _)| version.snapshot)
    }

    /// The highest id that a trim has covered, or 0.
    fn trimmed(&self) -> u32 {
        self.ids_of(TRIMMED_BLOCK).last().unwrap_or(0)
    }

    /// Whether a trim has found the snapshot deleted. The replica may no longer have its content.
    pub fn is_deleted(&self, snapshot: u32) -> bool {
        snapshot <= self.trimmed() && self.place(Version { block: LIVE_BLOCK, snapshot }).is_none()
    }

    /// Returns the entries to add for a trim, in an order in which no prefix makes a live snapshot seem deleted.
    pub(crate) fn trim_records(&self, live: &[u32], highest: u32) -> Vec<Version> {
        let new = self.trimmed() + 1..=highest;
        let live = live.iter().filter(|id| new.contains(id)).map(|id| Version { block: LIVE_BLOCK, snapshot: *id });
        let end = (!new.is_empty()).then_some(Version { block: TRIMMED_BLOCK, snapshot: highest });
        live.chain(end).filter(|version| self.place(*version).is_none()).collect()
    }

    /// Returns the records of earlier trims that this one outdates.
    pub fn outdated_records(&self, live: &[u32], highest: u32) -> impl Iterator<Item = Version> {
        let trimmed = self.trimmed();
        let all = self.versions_in(TRIMMED_BLOCK..LIVE_BLOCK + 1).map(|(version, _)| version);
        all.filter(move |Version { block, snapshot }| match *block {
            TRIMMED_BLOCK => *snapshot < trimmed,
            _ => *snapshot <= highest && live.binary_search(snapshot).is_err(),
        })
    }

    /// Returns the versions that none of the ascending ids in `live` shows. Those of snapshots after `highest` are needed,
    /// because the caller does not know them.
    pub fn unneeded(&self, live: &[u32], highest: u32) -> impl Iterator<Item = Version> {
        let is_unneeded = move |(first, version, _): &(u32, Version, Place)| {
            version.snapshot <= highest && readers(live, *first, *version).is_empty()
        };
        self.spans().filter(is_unneeded).map(|(_, version, _)| version)
    }

    /// Returns the usage of each of the ascending ids in `live`.
    pub fn usage(&self, live: &[u32]) -> Vec<SnapshotUsage> {
        let mut usage = vec![SnapshotUsage::default(); live.len()];
        for (first, version, _) in self.spans().filter(|(.., place)| matches!(place, Place::Block(_))) {
            if let [older @ .., newest] = &mut usage[readers(live, first, version)] {
                newest.overwritten += u64::from(BLOCK);
                newest.exclusive += if older.is_empty() { u64::from(BLOCK) } else { 0 };
            }
        }
        usage
    }
}

/// Returns the positions in `live` of the snapshots from `first` up to that of `version`.
fn readers(live: &[u32], first: u32, version: Version) -> Range<usize> {
    live.partition_point(|id| *id < first)..live.partition_point(|id| *id <= version.snapshot)
}
