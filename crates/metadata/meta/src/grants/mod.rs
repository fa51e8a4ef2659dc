//! Serves the waiters of files. A lease is granted once the holders, fences, joins and takeovers that affect its file
//! are out of the way. See `docs/internals/protocols/sessions-and-leases.md`.

mod chunk_checks;
mod replies;
mod sizes;

pub(crate) use sizes::FileSizes;

use crate::attr_caches::AttrCaches;
use crate::budget::Budget;
use crate::context::Context;
use crate::details;
use crate::fences::Fences;
use crate::hold::Hold;
use crate::joins::Joins;
use crate::leases::{Conflicts, Leases, ReclaimStep, Route, Waiter};
use crate::log::RaftLog;
use crate::servers::ChunkServers;
use crate::sessions::Sessions;
use crate::takeovers::Takeovers;
use crate::views::Views;
use host::node::Effects;
use marks::coverage_point;
use types::{InodeId, SessionId};
use wire::LeaseKind;
use wire::meta::Grant;
use wire::names::FileKind;

/// Tracks whether the sessions of earlier terms have declared their leases to this leader (L6).
#[derive(Default)]
pub(crate) struct Declarations {
    /// True once every session has either declared its leases or been fenced.
    is_complete: bool,
    /// Sessions of earlier terms that may have done neither.
    missing: Vec<SessionId>,
}

impl Declarations {
    pub fn new(cx: &Context) -> Declarations {
        Declarations { is_complete: false, missing: cx.state.sessions().map(|(session, _)| session).collect() }
    }

    /// Returns true if every session from an earlier term has declared its leases or is being fenced. The attach
    /// timeout alone is not enough: if no request was waiting, an absent session was not fenced and may still hold
    /// leases.
    pub fn check(&mut self, cx: &Context, sessions: &Sessions, fences: &Fences) -> bool {
        while let Some(session) = self.missing.last() {
            if cx.state.session(*session).is_some_and(|row| fences.is_absent(sessions, *session, &row)) {
                return false;
            }
            self.missing.pop();
        }
        self.is_complete = self.is_complete || fences.absent_sessions(cx, sessions).next().is_none();
        self.is_complete
    }
}

/// Serves lease requests, and starts whatever has to finish before a grant.
pub(crate) struct GrantHandler<'a> {
    pub cx: &'a Context,
    pub log: &'a mut RaftLog,
    pub hold: &'a Hold,
    pub servers: &'a ChunkServers,
    pub sessions: &'a Sessions,
    pub attr_caches: &'a mut AttrCaches,
    pub leases: &'a mut Leases,
    pub fences: &'a Fences,
    pub views: &'a mut Views,
    pub joins: &'a mut Joins,
    pub takeovers: &'a mut Takeovers,
    pub declarations: &'a mut Declarations,
    pub budget: &'a mut Budget,
}

impl GrantHandler<'_> {
    /// Handles a lease request. Returns the grant if it is available at once; otherwise the grant is sent later.
    fn request_lease(&mut self, ino: InodeId, session: SessionId, want: LeaseKind, fx: &mut Effects) -> Option<Grant> {
        self.cx.state.inode(ino).filter(|inode| inode.attr.kind == FileKind::File)?;
        let Route::Lease(want) =
            self.leases.route_request(self.cx, self.servers, self.sessions, ino, session, want, fx)
        else {
            return None;
        };
        if let Some((kind, epoch)) = self.leases.enqueue(ino, session, want) {
            // The grant was lost, so resend it: a client cannot return a lease that it does not know of. Clients ignore
            // duplicates.
            coverage_point!("lease.granted-again");
            return self.leases.describe_grant(self.cx, self.sessions, ino, session, kind, epoch);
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
        self.sessions.send(grant.session, details::grant_message(self.cx, grant), fx);
    }

    /// Serves the waiters of every file whose state has changed.
    pub fn serve_woken_files(&mut self, fx: &mut Effects) {
        for ino in self.leases.woken_files(self.budget.left() + 1) {
            if self.budget.is_spent() {
                return self.leases.resume_at(ino);
            }
            self.leases.begin_serving(ino);
            let grants = self.serve_file(ino, fx);
            self.budget.charge(1 + grants.iter().map(|grant| grant.chunks.len()).sum::<usize>());
            grants.into_iter().for_each(|grant| self.send_grant(grant, fx));
            self.leases.remove_if_idle(ino);
        }
    }

    /// Serves a file's queue as far as possible, with recalls, takeovers and grants. Returns the new grants.
    fn serve_file(&mut self, ino: InodeId, fx: &mut Effects) -> Vec<Grant> {
        let mut grants = vec![];
        if self.serve_size_queries(ino, fx) {
            return grants; // The queries run first. Otherwise writers that take turns would starve them.
        }
        if self.leases.is_unheld(ino) {
            self.joins.commit_ready(self.cx, self.log, self.fences, self.views, ino);
        }
        while let Some(waiter) = self.leases.first_waiter(ino) {
            let has_advanced = match waiter.session == SessionId::GROUP {
                true => self.serve_layout_change(ino, fx),
                false => self.serve_waiter(ino, waiter, &mut grants, fx),
            };
            if !has_advanced {
                break;
            }
        }
        if self.leases.has_due_suspects(ino) {
            self.prepare_grant(ino, None);
        }
        grants
    }

    /// Serves the queries that are waiting for a file's size, by asking the writer or by running them once the size is
    /// known. Returns true in the second case.
    fn serve_size_queries(&mut self, ino: InodeId, fx: &mut Effects) -> bool {
        if !self.leases.has_size_queries(ino) {
            return false;
        }
        self.declarations.check(self.cx, self.sessions, self.fences);
        let is_known = self.sizes().is_known(ino);
        if self.leases.query_proxy_end(self.cx, self.sessions, ino, fx)
            || self.leases.recall_writer(self.cx, self.sessions, ino, fx)
        {
            return false;
        }
        let has_released = is_known && self.leases.release_size_queries(self.log, ino);
        if !has_released {
            self.takeovers.prioritize(ino);
        }
        has_released
    }

    /// Adds a grant for the session at the head of the queue, if possible. Returns true if the next waiter may be
    /// served.
    fn serve_waiter(&mut self, ino: InodeId, waiter: Waiter, grants: &mut Vec<Grant>, fx: &mut Effects) -> bool {
        let (cx, sessions, Waiter { session, want }) = (self.cx, self.sessions, waiter);
        let may_upgrade = !self.is_busy(ino) && self.fences.is_empty();
        match self.leases.resolve_conflicts(cx, sessions, ino, waiter, may_upgrade, !grants.is_empty(), fx) {
            Conflicts::WaiterLeft => return true,
            Conflicts::Pending => return false,
            Conflicts::None => {}
        }
        if !self.declarations.check(cx, sessions, self.fences) && cx.rules.sessions_notified_before_grants {
            coverage_point!("lease.waits-for-sessions");
            return false; // L6. The sweep fences the sessions that do not attach in time.
        }
        if self.fences.has_uncommitted() || self.hold.is_active(cx) || self.prepare_grant(ino, Some(want)) {
            return false;
        }
        match self.leases.serve_revoked_writer(cx, self.log, sessions, ino, session) {
            ReclaimStep::Reclaim => return true,
            ReclaimStep::RaiseMinEpoch(_) | ReclaimStep::Wait => return false,
            ReclaimStep::Proceed => {}
        }
        if want == LeaseKind::Write
            && !self.leases.invalidate_attr_caches(cx, sessions, self.attr_caches, ino, session, fx)
        {
            return false;
        }
        let epoch = self.leases.grant(cx, sessions, ino, waiter);
        grants.extend(self.leases.describe_grant(cx, sessions, ino, session, want, epoch));
        true
    }

    /// Handles a layout change at the head of the queue. Returns true if the next waiter may be served.
    fn serve_layout_change(&mut self, ino: InodeId, fx: &mut Effects) -> bool {
        let (cx, sessions) = (self.cx, self.sessions);
        // A fenced session that has not noticed the fence may keep reading for a while. Let other waiters go first
        // meanwhile.
        let may_have_readers = self.fences.values().any(|fence| !fence.committed || fence.may_still_read(cx.now));
        if may_have_readers && cx.rules.layouts_wait_for_readers {
            coverage_point!("layout.reader-left");
            return self.leases.postpone_layout_change(ino);
        }
        let is_ready = self.leases.vacate_for_layout_change(cx, sessions, ino, fx)
            && self.declarations.check(cx, sessions, self.fences)
            && !self.prepare_grant(ino, Some(LeaseKind::Write))
            && (!self.leases.is_setting_flags(ino)
                || self.leases.invalidate_attr_caches(cx, sessions, self.attr_caches, ino, SessionId::GROUP, fx));
        if is_ready {
            self.leases.propose_layout_change(cx, self.log, ino);
        }
        is_ready
    }

    /// Returns true if the file has an unapplied update, or a takeover that is running or scheduled to restart.
    fn is_busy(&self, ino: InodeId) -> bool {
        self.leases.has_pending_update(ino) || self.takeovers.started_in(ino).next().is_some()
    }

    pub fn sizes(&self) -> FileSizes<'_> {
        let GrantHandler { cx, leases, fences, takeovers, declarations, .. } = self;
        FileSizes { cx, leases, fences, takeovers, declarations }
    }
}
