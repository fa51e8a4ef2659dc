//! A set of chunks that can be queried by file, so that the leader need not walk all chunks of a large file.

use marks::invariant;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use types::{ChunkId, InodeId};

/// Returns the range of a file's keys in a collection that is ordered by file and chunk.
pub(crate) fn all_of(ino: InodeId) -> RangeInclusive<(InodeId, ChunkId)> {
    (ino, ChunkId::NONE)..=(ino, ChunkId(u64::MAX))
}

/// A set of chunks, each with its file.
#[derive(Clone, Debug, Default)]
pub(crate) struct ChunkSet {
    files: BTreeMap<ChunkId, InodeId>,
    by_file: BTreeSet<(InodeId, ChunkId)>,
    /// Where [`Self::next_in_turn`] continues.
    cursor: ChunkId,
}

impl ChunkSet {
    pub fn len(&self) -> usize {
        self.files.len()
    }

    pub fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    pub fn contains(&self, chunk: &ChunkId) -> bool {
        self.files.contains_key(chunk)
    }

    pub fn insert(&mut self, ino: InodeId, chunk: ChunkId) {
        self.files.insert(chunk, ino);
        self.by_file.insert((ino, chunk));
        invariant!(self.files.len() == self.by_file.len(), "a chunk belongs to one file: chunk {chunk}, inode {ino}");
    }

    pub fn remove(&mut self, chunk: &ChunkId) {
        if let Some(ino) = self.files.remove(chunk) {
            self.by_file.remove(&(ino, *chunk));
        }
    }

    pub fn of_file(&self, ino: InodeId) -> impl Iterator<Item = ChunkId> {
        self.by_file.range(all_of(ino)).map(|(_, chunk)| *chunk)
    }

    /// Returns each file once, in ascending order.
    pub fn files(&self) -> impl Iterator<Item = InodeId> {
        let after = |ino: &InodeId| {
            self.by_file.range((InodeId(ino.0.checked_add(1)?), ChunkId::NONE)..).next().map(|key| key.0)
        };
        std::iter::successors(self.by_file.first().map(|(ino, _)| *ino), after)
    }

    /// Returns the chunks one after another, and then starts over.
    pub fn next_in_turn(&mut self) -> Option<(InodeId, ChunkId)> {
        let (chunk, ino) = self.files.range(self.cursor..).next().or_else(|| self.files.first_key_value())?;
        self.cursor = ChunkId(chunk.0.wrapping_add(1));
        Some((*ino, *chunk))
    }

    /// Returns the entries, so that they can be freed gradually.
    pub fn into_entries(self) -> impl Iterator<Item = ()> + Send + 'static {
        self.files.into_iter().map(drop).chain(self.by_file.into_iter().map(drop))
    }
}
