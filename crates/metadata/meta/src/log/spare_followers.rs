//! Batches the appends to the followers that a commit does not need.
//!
//! A commit needs only a majority. The other followers get their entries a moment later and several at a time, so they flush once
//! for all of them. If a needed follower is slow or down, a spare one overtakes it and takes its place.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use types::{MdsId, Nanos};
use wire::raft::RaftMessage;

/// The longest time for which an append is held back. It is also what a follower's failure adds to one commit.
const DELAY: Nanos = Nanos::from_millis(4);
/// A batch of this many bytes of entries is sent at once.
const BATCH_BYTES: usize = 64 << 10;
/// A follower that has not answered this many heartbeats is the last choice.
const UNANSWERED_MAX: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct SpareFollowers {
    /// The followers that get each append at once.
    needed: Vec<MdsId>,
    /// The heartbeats to each member since its last message.
    unanswered: BTreeMap<MdsId, u32>,
    held: Vec<(MdsId, RaftMessage)>,
    held_bytes: usize,
    due: Option<Nanos>,
}

impl SpareFollowers {
    /// Chooses the needed followers among the other voters, each given with the last index that it has acknowledged.
    pub fn choose(&mut self, mut followers: Vec<(MdsId, u64)>) {
        let is_silent = |id: &MdsId| self.unanswered.get(id).is_some_and(|count| *count >= UNANSWERED_MAX);
        followers.sort_by_key(|(id, matched)| (is_silent(id), Reverse(*matched), !self.needed.contains(id)));
        self.needed = followers.iter().take(followers.len().div_ceil(2)).map(|(id, _)| *id).collect();
    }

    pub fn on_message_from(&mut self, member: MdsId) {
        self.unanswered.remove(&member);
    }

    /// Passes `message` to `send` now or later. The messages to each member stay in order.
    pub fn submit(&mut self, now: Nanos, to: MdsId, message: RaftMessage, send: &mut impl FnMut(MdsId, RaftMessage)) {
        if message.entries.is_empty() {
            let count = self.unanswered.entry(to).or_default();
            *count = count.saturating_add(1);
        }
        if message.entries.is_empty() || self.needed.contains(&to) {
            if self.held.iter().any(|(member, _)| *member == to) {
                self.send_held(send);
            }
            return send(to, message);
        }
        self.held_bytes += message.entries.iter().map(|entry| entry.data.len()).sum::<usize>();
        self.held.push((to, message));
        self.due.get_or_insert(now + DELAY);
    }

    /// Sends the batch if it is due.
    pub fn poll(&mut self, now: Nanos, send: &mut impl FnMut(MdsId, RaftMessage)) {
        if now >= self.deadline() || self.held_bytes >= BATCH_BYTES {
            self.send_held(send);
        }
    }

    pub fn send_held(&mut self, send: &mut impl FnMut(MdsId, RaftMessage)) {
        self.held.drain(..).for_each(|(to, message)| send(to, message));
        (self.held_bytes, self.due) = (0, None);
    }

    pub fn deadline(&self) -> Nanos {
        self.due.unwrap_or(Nanos::NEVER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::raft::RaftEntry;

    /// Submits an append of `bytes` bytes, or a heartbeat if that is 0. Returns the receiver and index of what is sent.
    fn submit(spares: &mut SpareFollowers, to: u32, index: u64, bytes: usize) -> Vec<(u32, u64)> {
        let entries = (bytes > 0).then(|| RaftEntry { data: vec![0; bytes], ..RaftEntry::default() });
        let message = RaftMessage { index, entries: entries.into_iter().collect(), ..RaftMessage::default() };
        let mut sent = Vec::new();
        let mut send = |to: MdsId, message: RaftMessage| sent.push((to.0, message.index));
        spares.submit(Nanos::ZERO, MdsId(to), message, &mut send);
        spares.poll(Nanos::ZERO, &mut send);
        sent
    }

    fn needed(spares: &mut SpareFollowers, matched: &[u64]) -> Vec<u32> {
        spares.choose((2..).map(MdsId).zip(matched.iter().copied()).collect());
        spares.needed.iter().map(|id| id.0).collect()
    }

    #[test]
    fn the_most_advanced_followers_complete_the_majority_and_a_tie_changes_nothing() {
        let mut spares = SpareFollowers::default();
        assert_eq!(needed(&mut spares, &[5]), [2]);
        assert_eq!(needed(&mut spares, &[5, 6]), [3]);
        assert_eq!(needed(&mut spares, &[6, 6]), [3]);
        assert_eq!(needed(&mut spares, &[6, 6, 7]), [4, 3]);
        assert_eq!(needed(&mut spares, &[9, 1, 1, 8]), [2, 5]);
    }

    #[test]
    fn a_follower_that_ignores_heartbeats_is_not_needed() {
        let mut spares = SpareFollowers::default();
        (0..UNANSWERED_MAX).for_each(|_| drop(submit(&mut spares, 2, 0, 0)));
        assert_eq!(needed(&mut spares, &[6, 5]), [3]);
        spares.on_message_from(MdsId(2));
        assert_eq!(needed(&mut spares, &[6, 5]), [2]);
    }

    #[test]
    fn appends_to_a_spare_follower_wait_for_the_deadline_a_full_batch_or_another_message() {
        let mut spares = SpareFollowers::default();
        needed(&mut spares, &[1, 0]);
        assert_eq!(submit(&mut spares, 3, 1, 100), []);
        assert_eq!(submit(&mut spares, 2, 1, 100), [(2, 1)]);
        assert_eq!(submit(&mut spares, 3, 2, 0), [(3, 1), (3, 2)]);
        assert_eq!(submit(&mut spares, 3, 3, BATCH_BYTES), [(3, 3)]);
        assert_eq!(spares.deadline(), Nanos::NEVER);

        assert_eq!(submit(&mut spares, 3, 4, 100), []);
        let mut sent = Vec::new();
        spares.poll(spares.deadline(), &mut |_, message| sent.push(message.index));
        assert_eq!(sent, [4]);
    }
}
