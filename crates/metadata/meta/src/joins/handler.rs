//! Advances joins on replies, committed view changes and timeouts.

use super::Joins;
use crate::context::Context;
use crate::fences::Fences;
use crate::leases::Leases;
use crate::limits::{JOIN_IDLE_TIMEOUT, JOIN_TIMEOUT};
use crate::log::RaftLog;
use crate::servers::{ChunkServers, would_stall};
use crate::sessions::Sessions;
use crate::views::{Interruption, Views};
use host::node::Effects;
use marks::{coverage_point, invariant};
use meta_state::{Outcome, ViewChange, ViewResult};
use replica::sequencer::SeqOut;
use types::{ChunkId, CsId, Nanos, NodeId, View};
use wire::meta::ViewRequest;
use wire::{DataCtl, LeaseKind, Refusal};

/// Works on the joins, and on the views and leases that they affect.
pub(crate) struct JoinHandler<'a> {
    pub cx: &'a Context,
    pub log: &'a mut RaftLog,
    pub servers: &'a ChunkServers,
    pub sessions: &'a Sessions,
    pub leases: &'a mut Leases,
    pub fences: &'a Fences,
    pub views: &'a mut Views,
    pub joins: &'a mut Joins,
}

impl JoinHandler<'_> {
    /// Handles the outcome of a view change requested by a holder or by the leader.
    pub fn on_view_changed(&mut self, chunk: ChunkId, outcome: Outcome, fx: &mut Effects) {
        let now = self.cx.now;
        let rules = self.cx.rules;
        self.views.end_change(chunk);
        let Outcome::View(result) = outcome else { return };
        let view: View = match result {
            ViewResult::Ok(view) => view,
            ViewResult::Gone => {
                self.joins.driven.remove(&chunk);
                return;
            }
            ViewResult::Stale(_) | ViewResult::BelowMin(_) | ViewResult::Refused(..) => {
                coverage_point!("views.change-refused");
                // The join continues if the view has not changed.
                let current = self.cx.state.chunk(chunk).map(|r| (r.view.ver, r.view.joiner));
                match self.joins.driven.get_mut(&chunk) {
                    Some(join) if current == Some((join.seq.ver(), Some(join.member))) => join.committing = false,
                    _ => _ = self.joins.driven.remove(&chunk),
                }
                return self.leases.announce_view(self.cx, self.sessions, chunk, fx);
            }
        };
        let Some(record) = self.cx.state.chunk(chunk) else { return };
        let ino = record.ino;
        let written = self.leases.writer(ino).is_some();
        match (self.joins.driven.contains_key(&chunk), view.joiner) {
            (true, None) => {
                self.joins.driven.remove(&chunk); // The join was committed or cancelled.
                self.leases.wake(ino);
            }
            (false, Some(member)) => {
                self.joins.supervise(now, ino, chunk, member);
                if !written {
                    self.adopt(chunk, fx);
                }
            }
            _ => {}
        }
        self.leases.announce_view(self.cx, self.sessions, chunk, fx);
        if view.joiner.is_none() && rules.suspicions_end {
            // An inventory that was taken during the join lists the new member as unusable.
            self.leases.recheck_unusable_members(self.cx, self.servers, chunk);
        }
    }

    /// Handles a chunk server's reply in a join that the leader drives.
    pub fn handle_message(&mut self, cs: CsId, message: DataCtl, fx: &mut Effects) {
        let now = self.cx.now;
        let mut out = SeqOut::default();
        let reply = match message {
            DataCtl::JoinState { ans: reply, copied, .. } => {
                let Some(join) = self.joins.driven.get_mut(&reply.chunk) else { return };
                if copied {
                    join.since = now;
                }
                let was_started = join.seq.has_join_started();
                join.seq.on_join_state(cs, &reply, copied, now, &mut out);
                if !was_started && self.leases.first_waiter(join.ino).is_some() {
                    self.leases.wake(join.ino);
                }
                reply
            }
            DataCtl::Ack(reply) => {
                let Some(join) = self.joins.driven.get_mut(&reply.chunk) else { return };
                join.seq.on_reply(cs, &reply, now, &mut out);
                reply
            }
            _ => return,
        };
        let is_cancelled = out.view_changes.iter().any(|request| matches!(request, ViewRequest::Cancel(_)));
        match reply.refusal.filter(|_| is_cancelled) {
            Some(refusal) => self.cancel(reply.chunk, Interruption::Refused(refusal)),
            None => self.process_output(reply.chunk, out, fx),
        }
    }

    fn cancel(&mut self, chunk: ChunkId, cause: Interruption) {
        self.joins.cancel(self.cx, self.log, self.views, chunk, cause);
    }

    pub(super) fn process_output(&mut self, chunk: ChunkId, out: SeqOut, fx: &mut Effects) {
        fx.send.extend(out.send.into_iter().map(|(cs, message)| (NodeId::Cs(cs), message)));
        let Some(join) = self.joins.driven.get_mut(&chunk) else { return };
        if out.fenced {
            return self.cancel(chunk, Interruption::Refused(Refusal::Fenced));
        }
        for request in out.view_changes {
            match request {
                ViewRequest::Add(member) if member == join.member => {
                    coverage_point!("views.group-join-done");
                    let ino = join.ino;
                    // The sequencer repeats the request if it has to wait.
                    if !self.fences.may_grow(self.cx, chunk) {
                        return;
                    }
                    // Readers must return their leases before the view grows. The join also waits until every revoked
                    // holder has acknowledged the revocation, because it could otherwise read from a member that no
                    // later fence has to reach.
                    if self.cx.rules.readers_leave_before_join {
                        if self.leases.has_revocations(ino) {
                            return;
                        }
                        if self.leases.has_holders(ino) {
                            coverage_point!("views.readers-leave-first");
                            join.ready = true;
                            return self.leases.recall_all(self.cx, ino);
                        }
                    }
                    invariant!(
                        self.leases.is_unheld(ino),
                        "readers leave before the leader adds a member (L5): chunk {chunk}"
                    );
                    return self.joins.commit(self.cx, self.log, self.views, chunk);
                }
                ViewRequest::Cancel(_) => return self.cancel(chunk, Interruption::Cancelled),
                _ => {}
            }
        }
    }

    /// Advances the joins that the leader drives, and checks the others for timeouts.
    pub fn sweep(&mut self, is_taking_over: impl Fn(ChunkId) -> bool, are_leases_declared: bool, fx: &mut Effects) {
        let now = self.cx.now;
        let mut outs = vec![];
        let mut cancel = vec![];
        for (chunk, join) in &mut self.joins.driven {
            let cause = match self.cx.state.chunk(*chunk) {
                // Without sources, the server would spend its whole recovery rate on retries.
                None => Some(Interruption::Deleted),
                Some(_) => find_obstacle(self.cx, self.servers, join.member.cs, join.since),
            };
            if let Some(cause) = cause {
                cancel.push((*chunk, cause));
                continue;
            }
            let mut out = SeqOut::default();
            join.seq.tick(now, &mut out);
            outs.push((*chunk, out));
        }
        for (chunk, cause) in cancel {
            self.cancel(chunk, cause);
        }
        for (chunk, out) in outs {
            self.process_output(chunk, out, fx);
        }
        self.supervise(is_taking_over, are_leases_declared, fx);
    }

    /// Adopts or cancels joins that have no driver, and resends the view to lease holders that may have missed their join.
    fn supervise(&mut self, is_taking_over: impl Fn(ChunkId) -> bool, are_leases_declared: bool, fx: &mut Effects) {
        let now = self.cx.now;
        let joining: Vec<ChunkId> = self.cx.state.joining().collect();
        self.joins.supervised.retain(|chunk, _| joining.binary_search(chunk).is_ok());
        let mut cancel = vec![];
        let mut resend = vec![];
        let mut recall = vec![];
        let mut adopt = vec![];
        let mut unknown = vec![];
        for chunk in joining {
            if self.joins.driven.contains_key(&chunk) || self.views.is_changing(chunk) || is_taking_over(chunk) {
                continue;
            }
            let Some(record) = self.cx.state.chunk(chunk) else { continue };
            let Some(joiner) = record.view.joiner else { continue };
            let written = self.leases.writer(record.ino).is_some();
            let began = self.joins.supervise(now, record.ino, chunk, joiner).began;
            let obstacle = find_obstacle(self.cx, self.servers, joiner.cs, began);
            let is_stranded = !written && !self.can_continue(record.ino, chunk);
            if let Some(cause) = obstacle.or(is_stranded.then_some(Interruption::LastRecordUnknown)) {
                cancel.push((chunk, record.view.ver, joiner, cause));
                let lost = cause == Interruption::ServerUnavailable;
                // A writer that has yet to declare its lease knows the last record.
                let has_no_writer = are_leases_declared && !written;
                if has_no_writer && !lost && !self.leases.is_last_known(record.ino, chunk) {
                    unknown.push(chunk);
                }
            } else if !written {
                let has_next_writer = self.leases.waiters(record.ino).any(|waiter| waiter.want == LeaseKind::Write);
                adopt.extend((!has_next_writer).then_some(chunk));
            } else if now.since(began) >= JOIN_IDLE_TIMEOUT {
                coverage_point!("views.join-of-idle-holder");
                recall.push(record.ino); // The holder is not using this chunk, so the leader will drive the next join.
            } else if now.since(began).as_millis() % 1000 < 60 && now != began {
                resend.push(chunk);
            }
        }
        for chunk in adopt {
            self.adopt(chunk, fx);
        }
        // Writers that never use the chunk would let every later join end in the same way. A takeover finds its last record.
        for chunk in unknown.into_iter().filter(|chunk| !would_stall(self.cx, self.servers, *chunk, &[])) {
            self.leases.mark_suspect_in_background(self.cx, chunk);
        }
        for chunk in resend {
            self.leases.announce_view(self.cx, self.sessions, chunk, fx);
        }
        for ino in recall {
            self.leases.recall_all(self.cx, ino);
        }
        for (chunk, ver, joiner, cause) in cancel {
            self.views.interruptions.record(now, chunk, cause);
            self.views.propose_change(self.cx, self.log, chunk, ver, ViewChange::JoinCancel(joiner));
        }
    }
}

/// Returns why a join on the server `cs`, which last made progress at `since`, cannot finish.
fn find_obstacle(cx: &Context, servers: &ChunkServers, cs: CsId, since: Nanos) -> Option<Interruption> {
    // A partial replica on a full server would only hold space that guests need.
    if servers.is_dead(cx, cs) || servers.is_leaving(cs) || servers.is_out_of_space(cs) {
        return Some(Interruption::ServerUnavailable);
    }
    (cx.now.since(since) >= JOIN_TIMEOUT).then_some(Interruption::TimedOut)
}
