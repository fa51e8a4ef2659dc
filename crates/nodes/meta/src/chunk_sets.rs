//! Collections of chunks that can be queried by file, so that the leader need not walk all chunks of a large file.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use types::{ChunkId, InodeId, Seq};

fn all_of(ino: InodeId) -> RangeInclusive<(InodeId, ChunkId)> {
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
    }
    pub fn remove(&mut self, chunk: &ChunkId) {
        if let Some(ino) = self.files.remove(chunk) {
            self.by_file.remove(&(ino, *chunk));
        }
    }
    pub fn of_file(&self, ino: InodeId) -> impl Iterator<Item = ChunkId> {
        self.by_file.range(all_of(ino)).map(|(_, chunk)| *chunk)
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

/// The chunks that wait for a takeover. After a power loss of all chunk servers, these are all chunks of the cluster.
/// Files that clients wait for go first, and take turns.
#[derive(Debug, Default)]
pub(crate) struct TakeoverQueue {
    pub chunks: ChunkSet,
    awaited: BTreeSet<InodeId>,
    last_served: InodeId,
}

impl TakeoverQueue {
    /// Gives priority to the file's chunks. Returns true if it has any in the queue.
    pub fn prioritize(&mut self, ino: InodeId) -> bool {
        let has_chunks = self.chunks.of_file(ino).next().is_some();
        self.awaited.extend(has_chunks.then_some(ino));
        has_chunks
    }
    pub fn pop(&mut self) -> Option<ChunkId> {
        let (_, chunk) = self.next_awaited().or_else(|| self.chunks.next_in_turn())?;
        self.chunks.remove(&chunk);
        Some(chunk)
    }
    fn next_awaited(&mut self) -> Option<(InodeId, ChunkId)> {
        loop {
            let after = InodeId(self.last_served.0.wrapping_add(1));
            self.last_served = *self.awaited.range(after..).next().or_else(|| self.awaited.first())?;
            match self.chunks.of_file(self.last_served).next() {
                Some(chunk) => return Some((self.last_served, chunk)),
                None => self.awaited.remove(&self.last_served),
            };
        }
    }
}

/// The last record of each chunk, where it is known to be on all members.
#[derive(Debug, Default)]
pub(crate) struct LastRecords(BTreeMap<(InodeId, ChunkId), Seq>);

impl LastRecords {
    pub fn get(&self, ino: InodeId, chunk: ChunkId) -> Option<Seq> {
        self.0.get(&(ino, chunk)).copied()
    }
    pub fn is_known(&self, ino: InodeId, chunk: ChunkId) -> bool {
        self.0.contains_key(&(ino, chunk))
    }
    pub fn insert(&mut self, ino: InodeId, chunk: ChunkId, last: Seq) {
        self.0.insert((ino, chunk), last);
    }
    pub fn remove(&mut self, ino: InodeId, chunk: ChunkId) {
        self.0.remove(&(ino, chunk));
    }
    pub fn remove_file(&mut self, ino: InodeId) {
        self.0.extract_if(all_of(ino), |_, _| true).for_each(drop);
    }
    /// Returns the entries, so that they can be freed gradually.
    pub fn into_entries(self) -> impl Iterator<Item = ()> + Send + 'static {
        self.0.into_iter().map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn awaited_files_take_turns_ahead_of_the_others() {
        let mut queue = TakeoverQueue::default();
        for (ino, chunk) in [(1, 1), (1, 2), (2, 3), (2, 4), (3, 5), (2, 3)] {
            queue.chunks.insert(InodeId(ino), ChunkId(chunk));
        }
        assert_eq!([2, 3, 4].map(|ino| queue.prioritize(InodeId(ino))), [true, true, false]);
        queue.chunks.remove(&ChunkId(1));
        assert_eq!(std::iter::from_fn(|| queue.pop()).map(|chunk| chunk.0).collect::<Vec<_>>(), [3, 5, 4, 2]);
    }
}
