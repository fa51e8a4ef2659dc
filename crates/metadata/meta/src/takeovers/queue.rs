//! The chunks that wait for a takeover.

use crate::chunk_set::ChunkSet;
use std::collections::BTreeSet;
use types::{ChunkId, InodeId};

/// The chunks that wait for a takeover. After a power loss of all chunk servers, these are all chunks of the cluster.
/// Files that clients wait for go first, and take turns.
#[derive(Debug, Default)]
pub(super) struct TakeoverQueue {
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
