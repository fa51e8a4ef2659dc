//! The chunks whose takeover cannot finish with the servers that run now, and when each is tried again. They hold no running
//! takeover, because a few dozen of them would otherwise keep all intact chunks from their turn.

use crate::chunk_set::ChunkSet;
use std::collections::BTreeSet;
use types::{ChunkId, CsId, InodeId, Nanos};

/// The most chunks that one sweep releases.
const RELEASED_PER_SWEEP: usize = 1024;
/// Free space or the removal of a server can end a stall too, so a few chunks are tried in each of these intervals.
const PROBE_INTERVAL: Nanos = Nanos::from_secs(1);
const PROBES: usize = 4;

#[derive(Debug, Default)]
pub(super) struct Stalled {
    chunks: ChunkSet,
    /// Those whose members that have replied may lack flushed writes.
    need_silent_members: BTreeSet<ChunkId>,
    /// The servers that were not dead at the last sweep.
    alive: BTreeSet<CsId>,
    /// How many chunks are to be released.
    due: usize,
    next_probe: Nanos,
}

impl Stalled {
    pub fn chunks(&self) -> &ChunkSet {
        &self.chunks
    }

    pub fn needs_silent_members(&self, chunk: ChunkId) -> bool {
        self.need_silent_members.contains(&chunk)
    }

    pub fn into_entries(self) -> impl Iterator<Item = ()> + Send + 'static {
        self.chunks.into_entries().chain(self.need_silent_members.into_iter().map(drop))
    }

    pub fn insert(&mut self, ino: InodeId, chunk: ChunkId, needs_silent_members: bool) {
        self.chunks.insert(ino, chunk);
        self.need_silent_members.extend(needs_silent_members.then_some(chunk));
    }

    pub fn remove(&mut self, chunk: ChunkId) {
        self.chunks.remove(&chunk);
        self.need_silent_members.remove(&chunk);
    }

    /// Each takeover that finishes releases two more chunks, so the retries speed up while they succeed.
    pub fn on_takeover_finished(&mut self) {
        self.due += 2;
    }

    /// Removes and returns the chunks that are tried again now. All of them are due once a server has returned.
    pub fn release(&mut self, now: Nanos, alive: BTreeSet<CsId>) -> Vec<(InodeId, ChunkId)> {
        if !alive.is_subset(&self.alive) {
            self.due = self.chunks.len();
        } else if now >= self.next_probe {
            (self.due, self.next_probe) = (self.due + PROBES, now + PROBE_INTERVAL);
        }
        (self.alive, self.due) = (alive, self.due.min(self.chunks.len()));
        let count = self.due.min(RELEASED_PER_SWEEP);
        self.due -= count;
        let next = |_| self.chunks.next_in_turn().inspect(|(_, chunk)| self.remove(*chunk));
        (0..count).filter_map(next).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_are_probed_in_turn_until_a_server_returns() {
        let (mut stalled, now) = (Stalled::default(), Nanos::from_secs(9));
        let alive = |count| (0..count).map(CsId).collect();
        assert_eq!(stalled.release(now, alive(2)), []);
        (1..=2000).for_each(|chunk| stalled.insert(InodeId(1), ChunkId(chunk), chunk == 1));
        assert!(stalled.needs_silent_members(ChunkId(1)) && !stalled.needs_silent_members(ChunkId(2)));
        assert_eq!([(); 2].map(|()| stalled.release(now, alive(1)).len()), [PROBES, 0]);
        stalled.on_takeover_finished();
        assert_eq!(stalled.release(now, alive(1)), [5, 6].map(|chunk| (InodeId(1), ChunkId(chunk))));
        assert_eq!([(); 3].map(|()| stalled.release(now, alive(2)).len()), [1024, 970, 0]);
        assert!(!stalled.needs_silent_members(ChunkId(1)));
    }
}
