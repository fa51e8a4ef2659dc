//! The invariants of a [`Sequencer`].

use super::Sequencer;
use crate::state::{TAIL_BYTES_MAX, TAIL_MAX};
use marks::invariant;
use types::{Member, Seq};

impl Sequencer {
    /// Runs after each change. Its cost does not depend on the number of records.
    pub(super) fn check_invariants(&self) {
        if cfg!(debug_assertions) {
            self.check_positions();
            self.check_peers();
            self.check_join();
        }
    }

    fn check_positions(&self) {
        let Sequencer { chunk, done, flushed, announced, .. } = *self;
        let issued = self.issued();
        invariant!(done <= issued, "only issued records are acknowledged: chunk {chunk}, {done} > {issued}");
        invariant!(flushed <= done, "only acknowledged records count as durable: chunk {chunk}, {flushed} > {done}");
        invariant!(announced <= done, "only acknowledged records are announced as stable: chunk {chunk}");
        invariant!(
            issued.0 - done.0 <= TAIL_MAX as u64 && self.outstanding_bytes <= 2 * TAIL_BYTES_MAX,
            "the records in flight fit into a replica's tail: chunk {chunk}"
        );
        invariant!(!self.is_idle() || self.outstanding_bytes == 0, "an idle sequencer has no bytes in flight");

        let first = self.records.first_key_value().map_or(self.next, |(seq, _)| *seq);
        let newest = self.records.last_key_value().map_or(issued, |(seq, _)| *seq);
        invariant!(
            newest == issued && first.0 + self.records.len() as u64 == self.next.0,
            "the retained records are consecutive, and end with the newest: chunk {chunk}"
        );
        invariant!(first <= done.next(), "a record is retained until it is acknowledged: chunk {chunk}");
    }

    fn check_peers(&self) {
        let chunk = self.chunk;
        let expected = || self.view.members.iter().copied().chain(self.joiner());
        let is_peer = |member: Member| self.peers.get(&member.cs).is_some_and(|peer| peer.member == member);
        invariant!(
            expected().count() == self.peers.len() && expected().all(is_peer),
            "records go to exactly the members and the joining replica, each on its own server: chunk {chunk}, {:?}",
            self.view
        );
        for peer in self.peers.values() {
            invariant!(
                peer.flushed <= peer.last && peer.last <= peer.sent && peer.last <= self.issued(),
                "a replica flushes only what it has, and has only what was issued and sent: chunk {chunk}, {peer:?}"
            );
        }
    }

    fn check_join(&self) {
        let Some(join) = &self.join else { return };
        invariant!(join.started || !join.copied, "a join starts before its data is copied: {join:?}");
        invariant!(join.base <= self.issued(), "a join starts at an issued record: {join:?}");
        invariant!(
            join.barrier.is_none_or(|barrier| join.copied && (join.base..self.next).contains(&barrier)),
            "the barrier of a join is set after the copy, at an issued record from its base on: {join:?}"
        );
        invariant!(
            !join.commit_requested || join.barrier.is_some(),
            "the commit of a join is requested only after its barrier is set: {join:?}"
        );
    }

    /// Visits every record, so only the timer calls it.
    pub(super) fn check_outstanding_bytes(&self) {
        let lengths = || self.records.range(self.done.next()..).map(|(_, record)| u64::from(record.msg.header.length));
        invariant!(
            self.outstanding_bytes == lengths().sum::<u64>(),
            "the bytes in flight are those of the unacknowledged records: chunk {}",
            self.chunk
        );
    }

    /// Runs before record `seq` is acknowledged.
    pub(super) fn check_acknowledgement(&self, seq: Seq) {
        let chunk = self.chunk;
        invariant!(
            self.view.members.iter().all(|member| self.has_confirmed(*member, seq)),
            "every member has every acknowledged write (I1): chunk {chunk}, record {seq}"
        );
        invariant!(
            self.view.members.len() >= self.min.max(1),
            "at least `min` replicas acknowledge a write (I2): chunk {chunk}, {:?}",
            self.view
        );
        invariant!(
            self.join.as_ref().is_none_or(|join| !join.commit_requested || self.has_confirmed(join.member, seq)),
            "a replica whose commit has been requested has every acknowledged write (I1): chunk {chunk}, record {seq}"
        );
    }

    fn has_confirmed(&self, member: Member, seq: Seq) -> bool {
        self.peers.get(&member.cs).is_some_and(|peer| peer.last >= seq)
    }
}
