//! Takes the waiters of a file through the checks and the grant, and adds leases to the replies to namespace operations.

use super::{Leader, MetaServer};
use crate::details;
use crate::freeze::Obstacle;
use crate::grants::{Readiness, check_lease, is_in_foreign_directory};
use crate::leases::{Route, Waiter};
use crate::requests::OpResult;
use host::node::Effects;
use marks::{coverage_point, invariant};
use meta_state::messages;
use types::{Incarnation, OpId};
use types::{InodeId, SessionId};
use wire::LeaseKind;
use wire::file_snapshots::Query;
use wire::hello::Features;
use wire::meta::Grant;
use wire::names::FileKind;
use wire::names::{MetaOp, MetaOutcome};

impl MetaServer {
    /// Replies to a namespace operation, and includes the requested lease if it is available at once.
    pub(super) fn reply_to_op(
        &mut self,
        client: Incarnation,
        id: OpId,
        op: &MetaOp,
        want: LeaseKind,
        mut outcome: OpResult,
        fx: &mut Effects,
    ) {
        if is_in_foreign_directory(&self.cx, id.session, op, &outcome) {
            return details::send_reply(&self.cx, client, id, outcome, fx);
        }
        let is_unreadable = outcome.as_ref().is_ok_and(MetaOutcome::has_stripes)
            && !self.cx.client_supports(client, Features::ERASURE_CODING);
        if is_unreadable || crate::volumes::encryption::is_hidden_query(&self.cx, client, op) {
            outcome = Err(wire::names::MetaError::Unsupported);
        }
        if !op.is_write() {
            outcome = crate::volumes::quarantine::check_operation(&self.cx.state, op).map_or(outcome, Err);
        }
        let mut grant = None;
        if let Ok(MetaOutcome::Attr { attr, .. }) = &outcome
            && want != LeaseKind::None
        {
            match check_lease(&self.cx, &self.leader.sessions, client, id.session, attr.ino, want) {
                Ok(()) => grant = self.request_lease(attr.ino, id.session, want, fx),
                Err(_) if matches!(op, MetaOp::Lookup { .. }) => {}
                Err(error) => outcome = Err(error),
            }
        }
        self.report_damaged_open(id.session, op, want, &outcome);
        self.replies().send(client, id, op, outcome, grant, fx);
    }

    /// Logs an event if the reply lets a session read damaged content.
    fn report_damaged_open(&mut self, session: SessionId, op: &MetaOp, want: LeaseKind, outcome: &OpResult) {
        let state = &self.cx.state;
        let (ino, prefix) = match (op, outcome) {
            (_, Ok(MetaOutcome::Attr { attr, .. })) if want != LeaseKind::None && state.is_damaged(attr.ino) => {
                (attr.ino, "")
            }
            (MetaOp::Snapshots(query), Ok(_)) => match **query {
                Query::Map { snapshot, .. } if state.is_snapshot_damaged(snapshot) => (snapshot.ino, "a snapshot of "),
                _ => return,
            },
            _ => return,
        };
        if self.damaged_opens.note(self.cx.now, session, ino) {
            let content = format!("{prefix}{}", crate::snapshots::label(state, ino));
            let event = messages::damaged_opened(self.leader.sessions.description(session), content);
            self.log.record_event(&self.cx, event);
        }
    }

    /// Handles a lease request. Returns the grant if it is available at once; otherwise the grant is sent later.
    fn request_lease(&mut self, ino: InodeId, session: SessionId, want: LeaseKind, fx: &mut Effects) -> Option<Grant> {
        let MetaServer { cx, servers, leader: Leader { sessions, leases, .. }, .. } = self;
        cx.state.inode(ino).filter(|inode| inode.attr.kind == FileKind::File)?;
        let Route::Lease(want) = leases.route_request(cx, servers, sessions, ino, session, want, fx) else {
            return None;
        };
        if let Some((kind, epoch)) = leases.enqueue(ino, session, want) {
            // The grant was lost, so resend it: a client cannot return a lease that it does not know of. Clients ignore
            // duplicates.
            coverage_point!("lease.granted-again");
            return leases.describe_grant(cx, sessions, ino, session, kind, epoch);
        }
        let mut own = None;
        for grant in self.serve_file(ino, fx) {
            match grant.session == session {
                true => own = Some(grant),
                false => self.send_grant(grant, fx),
            }
        }
        own
    }

    fn send_grant(&self, grant: Grant, fx: &mut Effects) {
        self.leader.sessions.send(grant.session, details::grant_message(&self.cx, grant), fx);
    }

    /// Serves the waiters of every file whose state has changed.
    pub(super) fn serve_woken_files(&mut self, fx: &mut Effects) {
        for ino in self.leader.leases.woken_files(self.budgets.files.left() + 1) {
            if self.budgets.files.is_spent() {
                return self.leader.leases.resume_at(ino);
            }
            self.leader.leases.begin_serving(ino);
            let grants = self.serve_file(ino, fx);
            self.budgets.files.charge(1 + grants.iter().map(|grant| grant.chunks.len()).sum::<usize>());
            grants.into_iter().for_each(|grant| self.send_grant(grant, fx));
            self.leader.leases.remove_if_idle(ino);
        }
    }

    /// Serves a file's queue as far as possible, with recalls, takeovers and grants. Returns the new grants.
    fn serve_file(&mut self, ino: InodeId, fx: &mut Effects) -> Vec<Grant> {
        let mut grants = vec![];
        if self.serve_size_queries(ino, fx) {
            return grants; // The queries run first. Otherwise writers that take turns would starve them.
        }
        let Leader { leases, fences, views, joins, .. } = &mut self.leader;
        if leases.is_unheld(ino) {
            joins.commit_ready(&self.cx, &mut self.log, fences, views, ino);
        }
        while let Some(waiter) = self.leader.leases.first_waiter(ino).filter(|_| !self.leader.leases.is_frozen(ino)) {
            let has_advanced = match waiter.session == SessionId::GROUP {
                true => self.serve_layout_change(ino, fx),
                false => self.serve_waiter(ino, waiter, &mut grants, fx),
            };
            if !has_advanced {
                break;
            }
        }
        if self.leader.leases.has_due_suspects(ino) {
            self.chunk_checks().prepare_grant(ino, None);
        }
        grants
    }

    /// Serves the queries that are waiting for a file's size, by asking the writer or by running them once the size is
    /// known. Returns true in the second case.
    fn serve_size_queries(&mut self, ino: InodeId, fx: &mut Effects) -> bool {
        if !self.leader.leases.has_size_queries(ino) {
            return false;
        }
        self.chunk_checks().park_takeovers(ino);
        let Some(is_known) = self.waiter_checks().check_size(ino, fx) else { return false };
        let has_released = is_known && self.leader.leases.release_size_queries(&mut self.log, ino);
        if !has_released {
            self.leader.takeovers.prioritize(ino);
        }
        has_released
    }

    /// Serves the session at the head of the queue. Returns true if the next waiter may be served.
    fn serve_waiter(&mut self, ino: InodeId, waiter: Waiter, grants: &mut Vec<Grant>, fx: &mut Effects) -> bool {
        match self.waiter_checks().check_lease(ino, waiter, !grants.is_empty(), fx) {
            Readiness::Ready => {
                if self.joins().prepare_grant(ino, waiter.want, fx)
                    || self.chunk_checks().prepare_grant(ino, Some(waiter.want))
                {
                    // A layout change does not wait for a stalled takeover, so it must not queue behind those that do.
                    if self.leader.takeovers.has_blocking_in(ino) {
                        self.leader.leases.put_layout_changes_first(ino);
                    }
                    return false;
                }
                self.check_grant(ino, waiter);
                self.grants().grant(ino, waiter, grants, fx)
            }
            Readiness::Blocked => false,
            Readiness::Skipped => true,
        }
    }

    /// Checks the invariants of a grant that concern other components than the leases.
    fn check_grant(&self, ino: InodeId, waiter: Waiter) {
        let Leader { declarations, fences, takeovers, views, joins, .. } = &self.leader;
        let is_joining = |chunk| self.cx.state.chunk(chunk).is_some_and(|record| record.view.joiner.is_some());
        invariant!(self.cx.is_leader(), "only the leader grants leases");
        invariant!(declarations.is_complete(), "a new leader grants nothing until all leases are declared (L6)");
        invariant!(!fences.has_uncommitted(), "no lease is granted while the block of a session is being committed");
        invariant!(takeovers.all_in(ino).next().is_none(), "no client gets a file during a takeover: inode {ino}");
        invariant!(
            !views.changing_in(ino).any(is_joining),
            "no lease is granted while a join may be committed: inode {ino}"
        );
        invariant!(
            !joins.blocks_grant(&self.cx, ino, waiter.want == LeaseKind::Read),
            "a chunk has one sequencer, so a writer waits for the leader's joins: inode {ino}"
        );
    }

    /// Continues the changes of snapshots. Each waits for its files as a reader would, and also for the other readers.
    pub(super) fn serve_frozen_files(&mut self, fx: &mut Effects) {
        if self.leader.snapshots.is_idle() {
            return;
        }
        for (job, files) in self.snapshots().poll(fx) {
            let obstacle = files.into_iter().fold(None, |first, ino| first.or(self.vacate(ino, fx)));
            self.snapshots().advance(job, obstacle, fx);
        }
        for (job, refusal) in self.trees().poll(fx) {
            self.snapshots().conclude(&job, Err(refusal), fx);
        }
    }

    /// Continues the commits of erasure coding, which wait for their files in the same way.
    pub(super) fn serve_conversions(&mut self, fx: &mut Effects) {
        if self.leader.encoding.has_frozen_files() {
            if self.encoding().poll_early_freeze().is_some_and(|ino| self.vacate(ino, fx).is_none()) {
                self.encoding().on_vacated_early(fx);
            }
            for ino in self.encoding().poll_commits() {
                let obstacle = self.vacate(ino, fx);
                self.encoding().advance_commit(ino, obstacle, fx);
            }
        }
    }

    /// Recalls the leases on a frozen file and settles its chunks. Returns what still stands in the way.
    fn vacate(&mut self, ino: InodeId, fx: &mut Effects) -> Option<Obstacle> {
        self.waiter_checks().check_frozen(ino, fx).or_else(|| {
            let is_waiting = self.chunk_checks().prepare_all_chunks(ino);
            is_waiting.then_some(Obstacle::Takeover)
        })
    }

    /// Serves the layout change at the head of the queue. Returns true if the next waiter may be served.
    fn serve_layout_change(&mut self, ino: InodeId, fx: &mut Effects) -> bool {
        match self.waiter_checks().check_layout_change(ino, fx) {
            Readiness::Ready => !self.chunk_checks().prepare_layout_change(ino) && self.grants().change_layout(ino, fx),
            Readiness::Blocked => false,
            Readiness::Skipped => true,
        }
    }
}
