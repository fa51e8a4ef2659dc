//! In-memory state of a replica: which records the store has completed, which replies are pending, and which blocks a
//! joining replica already has.

use crate::work::Requester;
use marks::invariant;
use replica::join_history::JoinHistory;
use std::collections::{BTreeMap, VecDeque};
use types::{BLOCK, NodeId, ReplicaId, Seq};

/// A change that has been submitted to the store.
#[derive(Debug)]
struct Pending {
    ticket: u64,
    /// The replica's last record after this change, if the change moves it.
    ends: Option<Seq>,
    durable: bool,
    done: bool,
}

/// What a replica that is being resynced does with a write that names a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum VersionMode {
    /// It lacks the old content, so it adds no version, and fetches it later.
    #[default]
    Skip,
    /// The write waits while the last versions are fetched.
    Hold,
    Keep,
}

/// The blocks that a join need not fetch, because they were written or fetched since it began.
#[derive(Debug, Default)]
pub(crate) struct ResyncProgress {
    words: Vec<u64>,
    /// The start of the join is durable and may be confirmed.
    pub started: bool,
    /// The node that drives the join.
    pub requester: Option<Requester>,
    pub version_mode: VersionMode,
    /// A write has named a snapshot, or a source has had versions.
    pub needs_versions: bool,
    /// The lowest snapshot for which it has skipped a version since the versions were last listed.
    pub first_skipped: Option<u32>,
    /// The newest record whose data a source with versions may have sent.
    pub newest_fetched: Seq,
}
impl ResyncProgress {
    /// Whether block number `block` is present.
    pub fn has(&self, block: u32) -> bool {
        self.words.get(block as usize / 64).is_some_and(|w| w >> (block % 64) & 1 == 1)
    }
    fn insert(&mut self, block: u32) {
        let i = block as usize / 64;
        if i >= self.words.len() {
            self.words.resize(i + 1, 0);
        }
        self.words[i] |= 1 << (block % 64);
    }
    /// Marks a block-aligned byte range as present.
    pub fn insert_range(&mut self, offset: u32, length: u32) {
        for b in offset / BLOCK..(offset + length) / BLOCK {
            self.insert(b);
        }
    }
    /// Whether every block of the byte range is present.
    pub fn has_range(&self, offset: u32, length: u32) -> bool {
        (offset / BLOCK..(offset + length) / BLOCK).all(|b| self.has(b))
    }
}

/// An acknowledgement that has yet to be sent.
#[derive(Clone, Copy, Debug)]
struct PendingAck {
    requester: Requester,
    /// Send it once `held` reaches this record; 0 means immediately.
    due: Seq,
}

/// The in-memory state of one replica.
#[derive(Debug)]
pub(crate) struct VolatileState {
    pub(super) replica: ReplicaId,
    /// Every record up to this one is stored with the durability that it requested.
    pub(super) held: Seq,
    /// Every record up to this one is known to be durable on this server.
    pub(super) durable: Seq,
    queue: VecDeque<Pending>,
    pending_acks: BTreeMap<NodeId, PendingAck>,
    /// Set if this incarnation began the join or replacement that is resyncing the replica.
    pub(super) resync: Option<ResyncProgress>,
    /// Set from the start of a join in this incarnation until the replica is a member.
    pub join: Option<Box<JoinHistory>>,
    /// The last write record was a discard or zeroing.
    pub(super) ends_with_zeroing: bool,
}

impl VolatileState {
    pub(super) fn new(replica: ReplicaId, held: Seq, durable: Seq) -> VolatileState {
        let (queue, pending_acks) = Default::default();
        VolatileState {
            replica,
            held,
            durable,
            queue,
            pending_acks,
            resync: None,
            join: None,
            ends_with_zeroing: false,
        }
    }
    /// Records that a change was submitted to the store.
    pub(super) fn submitted(&mut self, ticket: u64, ends: Option<Seq>, durable: bool) {
        invariant!(self.queue.back().is_none_or(|newest| newest.ticket < ticket), "changes are queued in ticket order");
        self.queue.push_back(Pending { ticket, ends, durable, done: false });
    }
    /// Whether no change is in flight.
    pub fn is_idle(&self) -> bool {
        self.queue.is_empty()
    }
    /// Records that the change `ticket` has completed. Returns whether `held` moved.
    pub(super) fn finished(&mut self, ticket: u64) -> bool {
        if let Some(p) = self.queue.iter_mut().find(|p| p.ticket == ticket) {
            p.done = true;
        }
        self.advance()
    }
    /// Records the completion of a flush that covers all changes below `ticket` and began when the replica ended at
    /// `last`.
    pub(super) fn flushed(&mut self, ticket: u64, last: Seq) -> bool {
        for p in self.queue.iter_mut().filter(|p| p.ticket < ticket) {
            p.done = true;
            p.durable = true;
        }
        let moved = self.advance();
        self.durable = self.durable.max(last).min(self.held);
        moved
    }
    /// Advances `held` up to the first incomplete change, because acknowledgements are cumulative.
    fn advance(&mut self) -> bool {
        let before = self.held;
        while self.queue.front().is_some_and(|p| p.done) {
            let Some(p) = self.queue.pop_front() else { break };
            if let Some(s) = p.ends {
                if p.durable && self.durable.next() == s {
                    self.durable = s;
                }
                self.held = s;
                self.durable = self.durable.min(s);
            }
        }
        invariant!(self.durable <= self.held, "only stored records count as durable: {self:?}");
        self.held != before
    }
    /// Schedules an acknowledgement to `requester` for when `held` reaches `due`.
    pub(super) fn schedule_ack(&mut self, requester: Requester, due: Seq) {
        let o = self.pending_acks.entry(requester.node).or_insert(PendingAck { requester, due });
        o.requester = requester;
        o.due = o.due.min(due);
    }
    /// Returns the requesters whose acknowledgement is due. If more records are in flight, their next one is scheduled.
    pub(super) fn take_due_acks(&mut self) -> Vec<Requester> {
        let held = self.held;
        let due: Vec<Requester> = self.pending_acks.values().filter(|a| a.due <= held).map(|a| a.requester).collect();
        self.pending_acks.retain(|_, ack| ack.due > held);
        if !self.is_idle() {
            due.iter().for_each(|requester| self.schedule_ack(*requester, held.next()));
        }
        due
    }

    pub fn replica(&self) -> ReplicaId {
        self.replica
    }
    pub fn held(&self) -> Seq {
        self.held
    }
    /// Records that everything up to `last` was flushed by a replacement.
    pub fn set_durable(&mut self, last: Seq) {
        self.durable = last.min(self.held);
    }
    pub fn start_resync(&mut self) {
        self.resync = Some(ResyncProgress::default());
    }
    pub fn end_resync(&mut self) -> Option<ResyncProgress> {
        self.resync.take()
    }
    pub fn resync(&self) -> Option<&ResyncProgress> {
        self.resync.as_ref()
    }
    pub fn resync_mut(&mut self) -> Option<&mut ResyncProgress> {
        self.resync.as_mut()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn held_stops_at_the_first_incomplete_change() {
        let mut l = VolatileState::new(ReplicaId(1), Seq(0), Seq(0));
        l.submitted(1, None, false);
        for s in 1..=4 {
            l.submitted(s + 1, Some(Seq(s)), s % 2 == 1);
        }
        assert!(!l.finished(3));
        assert!(!l.finished(2));
        assert_eq!(l.held, Seq(0));
        assert!(l.finished(1));
        assert_eq!((l.held, l.durable), (Seq(2), Seq(1)), "record 2 did not request durability");
        l.finished(5);
        assert_eq!(l.held, Seq(2));
        l.finished(4);
        assert_eq!((l.held, l.durable), (Seq(4), Seq(1)), "3 is durable, but 2 before it may not be");
        assert!(l.is_idle());
    }

    #[test]
    fn a_flush_makes_all_before_it_held_and_durable() {
        let mut l = VolatileState::new(ReplicaId(1), Seq(0), Seq(0));
        l.submitted(1, Some(Seq(1)), false);
        l.submitted(2, Some(Seq(2)), false);
        l.submitted(4, Some(Seq(3)), false);
        assert!(l.flushed(3, Seq(2)));
        assert_eq!((l.held, l.durable), (Seq(2), Seq(2)));
    }

    #[test]
    fn a_merge_may_move_the_last_record_back() {
        let mut l = VolatileState::new(ReplicaId(1), Seq(9), Seq(8));
        l.submitted(1, Some(Seq(7)), true);
        l.finished(1);
        assert_eq!((l.held, l.durable), (Seq(7), Seq(7)));
    }

    #[test]
    fn present_blocks() {
        let mut f = ResyncProgress::default();
        f.insert_range(BLOCK * 63, BLOCK * 3);
        assert!(f.has(63) && f.has(64) && f.has(65) && !f.has(62) && !f.has(66) && !f.has(1 << 18));
        assert!(f.has_range(BLOCK * 63, BLOCK * 3) && !f.has_range(BLOCK * 62, BLOCK * 2));
    }
}
