//! Merges and replacements, in which a replica adopts the content of a takeover's winner.

use crate::pull::{Merge, Phase, Pull, Purpose};
use crate::server::{ChunkServer, Continuation};
use chunk_store::{Extent, StoreError};
use host::node::Effects;
use marks::mark;
use replica::leader_commands::{ConvergeVerdict, ReplaceVerdict, state_after_merge, state_after_replace};
use replica::member::{lost_report, report, union};
use replica::state::TAIL_BYTES_MAX;
use types::{ChunkId, LeaseEpoch, Member, NodeId, ReplicaId, Seq, SessionId, ViewVer};
use wire::{CompletedOp, CsToMds, Msg, RecordRange, ReplicaRequest};

/// A merge command from the leader.
pub(crate) struct Converge {
    pub chunk: ChunkId,
    pub epoch: LeaseEpoch,
    pub copy: ReplicaId,
    pub winner: Member,
    pub last: Seq,
    pub ranges: Vec<RecordRange>,
    /// The shared-writer operations that the winner has applied.
    pub ops: Vec<CompletedOp>,
}
/// A replacement command from the leader.
pub(crate) struct Replace {
    pub chunk: ChunkId,
    pub epoch: LeaseEpoch,
    pub copy: ReplicaId,
    pub supersedes: ReplicaId,
    pub source: Member,
}

/// Builds the request used to fetch data on the leader's behalf. It carries the fence's epoch, which the source has
/// already promised, so the source does not compare `stable`.
fn fetch_request(chunk: ChunkId, replica: ReplicaId, epoch: LeaseEpoch) -> ReplicaRequest {
    ReplicaRequest {
        chunk,
        replica,
        member: true,
        session: SessionId::GROUP,
        epoch,
        ver: ViewVer(0),
        degraded: true, // Does not claim that the view has all its replicas.
        stable: Seq(0),
        flushed: Seq(0),
        stamp: 0,
    }
}

impl ChunkServer {
    /// Whether the replica has no change in flight.
    fn is_settled(&mut self, chunk: ChunkId) -> bool {
        self.volatile_state(chunk).is_none_or(|l| l.is_idle())
    }

    pub(crate) fn converge(&mut self, reply: NodeId, c: Converge, fx: &mut Effects) {
        let Some(ranges) = union(&c.ranges, TAIL_BYTES_MAX) else {
            mark!("merge.foreign-ranges");
            self.log(format!("{}: refused merge under epoch {}: ranges are invalid or too large", c.chunk, c.epoch));
            return self.send_converged(reply, c.chunk, c.copy, c.epoch, false, fx);
        };
        let me = self.cfg.cs;
        match self.replica_context(c.chunk).check_converge(me, c.epoch, c.copy, c.winner, c.last, &ranges) {
            ConvergeVerdict::Ignore => {}
            ConvergeVerdict::Fail => self.send_converged(reply, c.chunk, c.copy, c.epoch, false, fx),
            // The merge may be applied in memory but not yet durable. In that case its completion sends the reply.
            ConvergeVerdict::Done if self.is_settled(c.chunk) => {
                self.send_converged(reply, c.chunk, c.copy, c.epoch, true, fx)
            }
            ConvergeVerdict::Done => {}
            ConvergeVerdict::Keep => {
                let merge = Merge { last: c.last, ranges, ops: c.ops, winner: None };
                let result = self.end_merge(c.chunk, c.epoch, &merge, Vec::new(), reply);
                self.handle_merge_result(reply, c.chunk, c.copy, c.epoch, result, fx);
            }
            ConvergeVerdict::Pull => {
                let running = self.pulls.get(&c.chunk);
                let merge = |p: &Pull| matches!(p.purpose, Purpose::Converge { .. });
                if running.is_some_and(|p| p.epoch == c.epoch && p.to == c.copy && merge(p)) {
                    return;
                }
                let merge = Merge { last: c.last, ranges, ops: c.ops, winner: None };
                let purpose = Purpose::Converge { reply, merge, staged: Vec::new() };
                let req = fetch_request(c.chunk, c.copy, c.epoch);
                self.pulls.insert(c.chunk, Pull::new(&req, vec![c.winner], purpose, Phase::State));
            }
        }
    }
    /// Applies merge pieces as they arrive. Only used when the `merge_in_one_record` rule is off.
    pub(crate) fn merge_early(&mut self, chunk: ChunkId, parts: Vec<Extent>) {
        if !self.cfg.rules.merge_in_one_record
            && let Err(e) = self.patch(chunk, None, parts, false, None, Continuation::Nothing)
        {
            self.handle_store_error(&e);
        }
    }
    /// Writes the staged ranges, `last`, the tail and the epoch as one record, so that a crash cannot leave a partial
    /// merge.
    pub(crate) fn apply_merge(&mut self, chunk: ChunkId, fx: &mut Effects) {
        let Some(p) = self.pulls.remove(&chunk) else { return };
        let Purpose::Converge { reply, merge, mut staged } = p.purpose else { return };
        let winner = match p.sources.first() {
            Some(w) => *w,
            None => return,
        };
        // A newer fence may have arrived while the pieces were being fetched.
        match self.replica_context(chunk).check_converge(self.cfg.cs, p.epoch, p.to, winner, merge.last, &merge.ranges)
        {
            ConvergeVerdict::Pull => {}
            ConvergeVerdict::Ignore => {
                mark!("merge.overtaken");
                return;
            }
            _ => return self.send_converged(reply, chunk, p.to, p.epoch, false, fx),
        }
        staged.sort_by_key(|e| e.offset);
        let result = self.end_merge(chunk, p.epoch, &merge, staged, reply);
        self.handle_merge_result(reply, chunk, p.to, p.epoch, result, fx);
    }
    fn end_merge(
        &mut self,
        chunk: ChunkId,
        epoch: LeaseEpoch,
        merge: &Merge,
        staged: Vec<Extent>,
        reply: NodeId,
    ) -> Result<(), StoreError> {
        let Some(c) = self.store.replica(chunk) else { return Err(StoreError::NoReplica(chunk)) };
        let mut state = state_after_merge(&self.cfg.rules, c, epoch, merge.last, &merge.ranges, &merge.ops);
        // Otherwise the size in a discarded record would take effect when this replica wins a later takeover.
        if let Some(winner) = merge.winner.as_ref().filter(|_| self.cfg.rules.merges_carry_sizes) {
            state.adopt_file_end(winner);
            state.session = winner.session;
        }
        self.patch(chunk, Some(state), staged, true, Some(merge.last), Continuation::Converged { reply, epoch })?;
        if let Some(l) = self.volatile_state(chunk) {
            l.resync = None;
        }
        Ok(())
    }
    fn handle_merge_result(
        &mut self,
        reply: NodeId,
        chunk: ChunkId,
        copy: ReplicaId,
        epoch: LeaseEpoch,
        result: Result<(), StoreError>,
        fx: &mut Effects,
    ) {
        if let Err(e) = result {
            // If the journal is merely full, the leader retries. Any other error fails this attempt.
            if self.handle_store_error(&e).is_some() {
                self.log(format!("{chunk}: merge under epoch {epoch} failed: {e}"));
                self.send_converged(reply, chunk, copy, epoch, false, fx);
            }
        }
    }
    pub(crate) fn send_converged(
        &mut self,
        reply: NodeId,
        chunk: ChunkId,
        replica: ReplicaId,
        epoch: LeaseEpoch,
        ok: bool,
        fx: &mut Effects,
    ) {
        let msg = CsToMds::Converged { cs: self.cfg.cs, chunk, replica, epoch, ok };
        fx.send.push((reply, Msg::CsToMds(msg)));
    }

    pub(crate) fn replace(&mut self, reply: NodeId, r: Replace, fx: &mut Effects) {
        let running = |p: &Pull| p.to == r.copy && p.epoch == r.epoch && matches!(p.purpose, Purpose::Replace { .. });
        if self.pulls.get(&r.chunk).is_some_and(running) {
            return;
        }
        let me = self.cfg.cs;
        let verdict = self.replica_context(r.chunk).check_replace(r.chunk, me, r.epoch, r.copy, r.supersedes, r.source);
        let result = match verdict {
            ReplaceVerdict::Ignore => Ok(()),
            ReplaceVerdict::Fail => return self.send_replaced(reply, r.chunk, r.copy, r.epoch, false, fx),
            ReplaceVerdict::Done => {
                if self.is_settled(r.chunk) {
                    self.send_replaced(reply, r.chunk, r.copy, r.epoch, true, fx);
                }
                Ok(())
            }
            ReplaceVerdict::Adopt(state) => {
                let then = Continuation::Replaced { reply, epoch: r.epoch };
                self.pulls.remove(&r.chunk);
                self.patch(r.chunk, Some(state), Vec::new(), true, None, then)
            }
            ReplaceVerdict::Copy(fresh) => {
                let result = self.install_new_replica(fresh, Continuation::ReplaceBegun);
                if result.is_ok() {
                    let purpose = Purpose::Replace { reply, state: None };
                    let req = fetch_request(r.chunk, r.copy, r.epoch);
                    self.pulls.insert(r.chunk, Pull::new(&req, vec![r.source], purpose, Phase::Begin));
                }
                result
            }
        };
        if let Err(e) = result
            && self.handle_store_error(&e).is_some()
        {
            self.log(format!("{}: replacement under epoch {} failed: {e}", r.chunk, r.epoch));
            self.send_replaced(reply, r.chunk, r.copy, r.epoch, false, fx);
        }
    }
    pub(crate) fn replace_begun(&mut self, chunk: ChunkId, copy: ReplicaId) {
        if let Some(p) = self.pulls.get_mut(&chunk).filter(|p| p.to == copy && p.phase == Phase::Begin) {
            p.enter(Phase::State);
        }
    }
    /// Completes a replacement whose data has been fetched and flushed, by adopting the source's state.
    pub(crate) fn complete_replacement(&mut self, chunk: ChunkId) -> Result<(), StoreError> {
        let Some(p) = self.pulls.get(&chunk) else { return Ok(()) };
        let (to, epoch) = (p.to, p.epoch);
        let Purpose::Replace { reply, state: Some(source) } = &p.purpose else { return Ok(()) };
        let (reply, state) = (*reply, state_after_replace(to, epoch, source));
        let last = state.last;
        self.patch(chunk, Some(state), Vec::new(), true, Some(last), Continuation::Replaced { reply, epoch })
    }
    pub(crate) fn replace_done(&mut self, chunk: ChunkId, reply: NodeId, epoch: LeaseEpoch, fx: &mut Effects) {
        let fetched = self.pulls.remove(&chunk).is_some();
        let Some(last) = self.store.replica(chunk).map(|c| c.last) else { return };
        let Some(l) = self.volatile_state(chunk) else { return };
        l.resync = None;
        if fetched {
            l.durable = last.min(l.held); // All of it was flushed before the new state was written.
        }
        let copy = l.copy;
        self.send_replaced(reply, chunk, copy, epoch, true, fx);
    }
    pub(crate) fn send_replaced(
        &mut self,
        reply: NodeId,
        chunk: ChunkId,
        copy: ReplicaId,
        epoch: LeaseEpoch,
        ok: bool,
        fx: &mut Effects,
    ) {
        let here = self.store.replica(chunk).filter(|c| c.copy == copy);
        let report = here.map(report).unwrap_or_else(|| lost_report(chunk, copy));
        let msg = CsToMds::Replaced { cs: self.cfg.cs, epoch, ok, report };
        fx.send.push((reply, Msg::CsToMds(msg)));
    }
}
