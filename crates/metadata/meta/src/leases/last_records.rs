//! The last record of each chunk, where it is known to be on all members. A holder needs it to continue the chunk.

use crate::budget::{Budget, ENTRIES_PER_UNIT};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use types::{ChunkId, InodeId, Seq};

/// The second field is the file's generation.
type Key = (InodeId, u32, ChunkId);

#[derive(Debug, Default)]
pub(super) struct LastRecords {
    entries: BTreeMap<Key, Seq>,
    /// A file with more than a few entries is forgotten by moving on to its next generation.
    generations: BTreeMap<InodeId, u32>,
    /// The earlier generations that still have entries.
    outdated: BTreeSet<(InodeId, u32)>,
}

fn all_of((ino, generation): (InodeId, u32)) -> RangeInclusive<Key> {
    (ino, generation, ChunkId::NONE)..=(ino, generation, ChunkId(u64::MAX))
}

impl LastRecords {
    fn generation(&self, ino: InodeId) -> u32 {
        self.generations.get(&ino).copied().unwrap_or(0)
    }

    pub fn get(&self, ino: InodeId, chunk: ChunkId) -> Option<Seq> {
        self.entries.get(&(ino, self.generation(ino), chunk)).copied()
    }

    pub fn is_known(&self, ino: InodeId, chunk: ChunkId) -> bool {
        self.get(ino, chunk).is_some()
    }

    pub fn insert(&mut self, ino: InodeId, chunk: ChunkId, last: Seq) {
        self.entries.insert((ino, self.generation(ino), chunk), last);
    }

    pub fn remove(&mut self, ino: InodeId, chunk: ChunkId) {
        self.entries.remove(&(ino, self.generation(ino), chunk));
        self.drop_unused_generation(ino);
    }

    pub fn remove_file(&mut self, ino: InodeId) {
        let current = (ino, self.generation(ino));
        if self.remove_some(current, ENTRIES_PER_UNIT) == ENTRIES_PER_UNIT {
            self.generations.insert(ino, current.1 + 1);
            self.outdated.insert(current);
        } else {
            self.drop_unused_generation(ino);
        }
    }

    /// A file needs its generation only while it has entries or outdated generations.
    fn drop_unused_generation(&mut self, ino: InodeId) {
        let is_unused = self.generations.contains_key(&ino)
            && self.entries.range((ino, 0, ChunkId::NONE)..).next().is_none_or(|(key, _)| key.0 != ino)
            && self.outdated.range((ino, 0)..=(ino, u32::MAX)).next().is_none();
        if is_unused {
            self.generations.remove(&ino);
        }
    }

    fn remove_some(&mut self, generation: (InodeId, u32), count: usize) -> usize {
        self.entries.extract_if(all_of(generation), |_, _| true).take(count).count()
    }

    pub fn free_outdated(&mut self, budget: &mut Budget) {
        while let Some(generation @ (ino, _)) = self.outdated.first().copied().filter(|_| !budget.is_spent()) {
            let removed = self.remove_some(generation, budget.left());
            if removed < budget.left() {
                self.outdated.pop_first();
                self.drop_unused_generation(ino);
            }
            budget.charge(removed);
        }
    }

    /// Returns the entries, so that they can be freed gradually.
    pub fn into_entries(self) -> impl Iterator<Item = ()> + Send + 'static {
        self.entries.into_iter().map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::budget::TURN_BUDGET;

    #[test]
    fn a_large_file_is_forgotten_at_once_and_freed_later() {
        let (mut lasts, ino, chunks) = (LastRecords::default(), InodeId(2), 1..3 * TURN_BUDGET as u64);
        chunks.clone().for_each(|chunk| lasts.insert(ino, ChunkId(chunk), Seq(1)));
        lasts.remove_file(ino);
        assert!(!chunks.clone().any(|chunk| lasts.is_known(ino, ChunkId(chunk))));
        lasts.insert(ino, ChunkId(chunks.end - 1), Seq(2));
        (0..3).for_each(|_| lasts.free_outdated(&mut Budget::new(TURN_BUDGET)));
        assert_eq!((lasts.entries.len(), lasts.outdated.len()), (1, 0));
        assert_eq!(lasts.get(ino, ChunkId(chunks.end - 1)), Some(Seq(2)));
        chunks.for_each(|chunk| lasts.insert(ino, ChunkId(chunk), Seq(1)));
        lasts.remove_file(ino);
        (0..3).for_each(|_| lasts.free_outdated(&mut Budget::new(TURN_BUDGET)));
        assert_eq!((lasts.entries.len(), lasts.generations.len()), (0, 0));
    }

    #[test]
    fn a_file_that_was_large_once_leaves_nothing_behind() {
        let ino = InodeId(2);
        let removals: [fn(&mut LastRecords, InodeId); 2] =
            [LastRecords::remove_file, |lasts, ino| lasts.remove(ino, ChunkId(1))];
        for remove in removals {
            let mut lasts = LastRecords::default();
            (1..=2 * ENTRIES_PER_UNIT as u64).for_each(|chunk| lasts.insert(ino, ChunkId(chunk), Seq(1)));
            lasts.remove_file(ino);
            lasts.insert(ino, ChunkId(1), Seq(2));
            lasts.free_outdated(&mut Budget::new(TURN_BUDGET));
            assert_eq!((lasts.get(ino, ChunkId(1)), lasts.outdated.len()), (Some(Seq(2)), 0));
            remove(&mut lasts, ino);
            assert_eq!((lasts.entries.len(), lasts.generations.len()), (0, 0));
        }
    }
}
