//! A first-in, first-out queue of distinct chunks with a fast membership test. After a power loss of all chunk servers it
//! holds every chunk of the cluster.

use std::collections::{BTreeSet, VecDeque};
use types::ChunkId;

#[derive(Debug, Default)]
pub(crate) struct ChunkQueue {
    /// May still have chunks that were removed.
    order: VecDeque<ChunkId>,
    queued: BTreeSet<ChunkId>,
}

impl ChunkQueue {
    pub fn len(&self) -> usize {
        self.queued.len()
    }
    pub fn contains(&self, chunk: &ChunkId) -> bool {
        self.queued.contains(chunk)
    }
    /// Appends a chunk, unless it is queued already.
    pub fn push_back(&mut self, chunk: ChunkId) {
        self.order.extend(self.queued.insert(chunk).then_some(chunk));
    }
    pub fn pop_front(&mut self) -> Option<ChunkId> {
        std::iter::from_fn(|| self.order.pop_front()).find(|chunk| self.queued.remove(chunk))
    }
    pub fn remove(&mut self, chunk: &ChunkId) {
        self.queued.remove(chunk);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_leave_once_and_in_order() {
        let mut queue = ChunkQueue::default();
        [3, 1, 3, 2].into_iter().for_each(|id| queue.push_back(ChunkId(id)));
        queue.remove(&ChunkId(1));
        assert!(queue.len() == 2 && queue.contains(&ChunkId(2)) && !queue.contains(&ChunkId(1)));
        assert_eq!(std::iter::from_fn(|| queue.pop_front()).collect::<Vec<_>>(), [ChunkId(3), ChunkId(2)]);
    }
}
