//! Limits how often the leader repeats a large probe, the append with which it looks for the end of a member's log.
//!
//! The library repeats an unanswered probe at each heartbeat response. On a slow link, many heartbeats queue up behind one probe,
//! and their responses overtake its answer, which waits for a flush. Still more heartbeats then queue up behind all the copies.

use raft::eraftpb as pb;
use std::collections::BTreeMap;

/// A probe with fewer bytes of entries delays no heartbeat, so it is repeated at once.
const LARGE_BYTES: usize = 16 << 10;

#[derive(Debug, Default)]
pub(super) struct ProbeLimiter {
    /// The ticks until a large probe may be repeated to each member.
    ticks_left: BTreeMap<u64, u32>,
}

impl ProbeLimiter {
    /// Returns whether this repeated probe is sent. Large ones to the same member are at least `interval` ticks apart.
    pub(super) fn admits(&mut self, probe: &pb::Message, interval: u32) -> bool {
        if probe.entries.iter().map(|entry| entry.data.len()).sum::<usize>() < LARGE_BYTES {
            return true;
        }
        let is_due = !self.ticks_left.contains_key(&probe.to);
        self.ticks_left.entry(probe.to).or_insert(interval);
        is_due
    }

    pub(super) fn tick(&mut self) {
        self.ticks_left.retain(|_, ticks| {
            *ticks = ticks.saturating_sub(1);
            *ticks > 0
        });
    }
}
