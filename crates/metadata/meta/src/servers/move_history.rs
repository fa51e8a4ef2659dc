//! Remembers the servers between which a chunk has been moved, so that balancing does not move it back.
//!
//! The leader only estimates the size of a replica. One with much old content can be too large to improve the balance, and would
//! otherwise be copied again and again.

use std::collections::{BTreeSet, VecDeque};
use types::{ChunkId, CsId, Nanos};

const RETENTION: Nanos = Nanos::from_secs(6 * 3600);
const ENTRIES_MAX: usize = 1 << 16;

#[derive(Default)]
pub(super) struct MoveHistory {
    visited: BTreeSet<(ChunkId, CsId)>,
    /// Oldest first.
    order: VecDeque<(Nanos, (ChunkId, CsId))>,
}

impl MoveHistory {
    pub fn record(&mut self, now: Nanos, chunk: ChunkId, servers: impl Iterator<Item = CsId>) {
        for cs in servers.filter(|cs| self.visited.insert((chunk, *cs))) {
            self.order.push_back((now, (chunk, cs)));
        }
        self.expire(now);
    }

    pub fn expire(&mut self, now: Nanos) {
        while let Some(&(at, entry)) = self.order.front()
            && (self.order.len() > ENTRIES_MAX || now.since(at) >= RETENTION)
        {
            self.order.pop_front();
            self.visited.remove(&entry);
        }
    }

    pub fn contains(&self, chunk: ChunkId, cs: CsId) -> bool {
        self.visited.contains(&(chunk, cs))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_history_is_bounded_in_time_and_size() {
        let (mut history, cs) = (MoveHistory::default(), CsId(1));
        (0..=ENTRIES_MAX as u64).for_each(|n| history.record(Nanos::ZERO, ChunkId(n), [cs].into_iter()));
        assert!(!history.contains(ChunkId(0), cs) && history.contains(ChunkId(1), cs));
        assert!(!history.contains(ChunkId(1), CsId(2)));
        history.expire(RETENTION);
        assert!(history.visited.is_empty() && history.order.is_empty());
    }
}
