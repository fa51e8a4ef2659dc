//! Passes joins between the leader and the writers of a file, so that a copy survives any number of changes of the lease.
//!
//! A writer drives only the joins of the chunks that it has time for. The leader therefore takes a turn between two leases, which
//! is enough to start a copy, or to commit one that has finished.

use super::{JoinHandler, LeaderJoin};
use host::node::Effects;
use marks::coverage_point;
use meta_state::ChunkRecord;
use replica::sequencer::{SeqOut, Sequencer};
use types::{ChunkId, InodeId, Nanos, SessionId};
use wire::LeaseKind;

/// The least time between two turns of the leader while writers are waiting.
const TURN_INTERVAL: Nanos = Nanos::from_millis(500);
/// The longest that a writer waits for a joining replica to answer the leader.
const TURN_TIMEOUT: Nanos = Nanos::from_millis(100);

impl JoinHandler<'_> {
    /// Whether a join can continue in a file without a writer. The last record is known only after an orderly return of the lease.
    pub(super) fn can_continue(&self, ino: InodeId, chunk: ChunkId) -> bool {
        self.cx.rules.joins_outlive_leases && self.leases.is_last_known(ino, chunk)
    }

    /// Starts to drive the join of a chunk without a writer, under an epoch of the leader.
    pub(super) fn adopt(&mut self, chunk: ChunkId, fx: &mut Effects) {
        let (now, rules) = (self.cx.now, self.cx.rules);
        let Some(ChunkRecord { ino, view, norm, min, .. }) = self.cx.state.chunk(chunk) else { return };
        let Some((member, last)) = view.joiner.zip(self.leases.last_record(ino, chunk)) else { return };
        let epoch = self.leases.mint();
        let mut seq =
            Sequencer::new(rules, chunk, ino, SessionId::GROUP, epoch, norm.into(), min.into(), view, last, now);
        let mut out = SeqOut::default();
        seq.tick(now, &mut out);
        self.joins.supervise(now, ino, chunk, member).adopted_at = Some(now);
        self.joins.driven.insert(chunk, LeaderJoin { ino, seq, member, since: now, ready: false, committing: false });
        self.process_output(chunk, out, fx);
    }

    /// Takes the leader's turn before a grant, and leaves the joins to a writer. Returns true if the grant has to wait.
    pub fn prepare_grant(&mut self, ino: InodeId, want: LeaseKind, fx: &mut Effects) -> bool {
        let (cx, now) = (self.cx, self.cx.now);
        // A writer that waits for a replacement of a full member lets the leader finish that join.
        if !cx.rules.joins_outlive_leases || self.views.full_members.holds_back(ino) {
            return false;
        }
        let of_file = self.joins.supervised.iter().filter(|(_, join)| join.ino == ino);
        let mut must_wait = false;
        for (chunk, known) in Vec::from_iter(of_file.map(|(chunk, join)| (*chunk, *join))) {
            let is_open = cx.state.chunk(chunk).is_some_and(|record| record.view.joiner == Some(known.member));
            if !is_open || self.views.is_changing(chunk) {
                continue;
            }
            let is_due = known.adopted_at.is_none_or(|at| now.since(at) >= TURN_INTERVAL);
            if !self.joins.is_driving(chunk) && is_due && self.can_continue(ino, chunk) {
                coverage_point!("views.join-between-leases");
                self.adopt(chunk, fx);
            }
            must_wait |= want == LeaseKind::Write && !self.release(chunk);
        }
        must_wait
    }

    /// Stops driving a join once its replica has answered. Returns false if that answer is still worth waiting for.
    fn release(&mut self, chunk: ChunkId) -> bool {
        let Some(join) = self.joins.driven.get(&chunk) else { return true };
        if !join.seq.has_join_started() && self.cx.now.since(join.since) < TURN_TIMEOUT {
            return false;
        }
        self.joins.abandon(chunk);
        true
    }
}
