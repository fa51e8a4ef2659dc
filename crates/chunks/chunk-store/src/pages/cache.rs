//! Chooses which pages of the block map leave memory, by CLOCK.

use crate::formats::leaf::{Key, part_of};
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::ops::Range;
use types::ChunkId;

/// The memory that a full page takes, with the overhead of its B-tree.
const PAGE_MEMORY: usize = 8 << 10;

pub(super) struct PageCache {
    limit: usize,
    /// The parts that have units in memory, except small tables, and whether each was used since the hand passed it.
    resident: BTreeMap<Key, bool>,
    hand: Key,
}

impl PageCache {
    pub fn new(bytes: usize) -> PageCache {
        PageCache { limit: bytes / PAGE_MEMORY, resident: BTreeMap::new(), hand: (ChunkId::NONE, 0) }
    }

    pub fn resize(&mut self, bytes: usize) {
        self.limit = bytes / PAGE_MEMORY;
    }

    pub fn len(&self) -> usize {
        self.resident.len()
    }

    /// Returns the number of pages over the limit.
    pub fn excess(&self) -> usize {
        self.resident.len().saturating_sub(self.limit)
    }

    pub fn is_unused(&self, key: Key) -> bool {
        self.resident.get(&key) == Some(&false)
    }

    pub fn insert(&mut self, key: Key, is_used: bool) {
        *self.resident.entry(key).or_default() |= is_used;
    }

    pub fn touch(&mut self, chunk: ChunkId, units: Range<u32>) {
        if self.resident.len() * 2 > self.limit {
            let keys = (chunk, part_of(units.start))..=(chunk, part_of(units.end - 1));
            self.resident.range_mut(keys).for_each(|(_, is_used)| *is_used = true);
        }
    }

    pub fn remove(&mut self, key: Key) {
        self.resident.remove(&key);
    }

    pub fn remove_chunk(&mut self, chunk: ChunkId) {
        self.resident.extract_if((chunk, 0)..=(chunk, u16::MAX), |_, _| true).for_each(drop);
    }

    /// Moves the hand to the next page, and returns that page unless it was used since the last pass.
    pub fn advance_hand(&mut self) -> Option<Key> {
        let next = self.resident.range((Excluded(self.hand), Unbounded)).next().or(self.resident.first_key_value());
        self.hand = *next?.0;
        let was_used = self.resident.insert(self.hand, false)?;
        (!was_used).then_some(self.hand)
    }
}
