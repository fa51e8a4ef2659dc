//! Serves the waiters of files. A lease is granted once the holders, fences, joins and takeovers that affect its file
//! are out of the way: [`WaiterChecks`] and then [`ChunkChecks`] must pass before [`GrantHandler`] issues it.
//! See `docs/internals/protocols/sessions-and-leases.md`.

mod chunk_checks;
mod replies;
mod sizes;
mod waiters;

pub(crate) use chunk_checks::ChunkChecks;
pub(crate) use replies::{ReplyHandler, check_lease, is_in_foreign_directory};
pub(crate) use sizes::FileSizes;
pub(crate) use waiters::{Readiness, WaiterChecks};

use crate::attr_caches::AttrCaches;
use crate::context::Context;
use crate::fences::Fences;
use crate::leases::{Leases, ReclaimStep, Waiter};
use crate::log::{OnApply, RaftLog};
use crate::sessions::Sessions;
use crate::takeovers::Takeovers;
use host::node::Effects;
use meta_state::Command;
use types::{InodeId, SessionId};
use wire::LeaseKind;
use wire::file_snapshots::Change;
use wire::meta::Grant;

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

    /// Returns the result of the last [`Self::check`].
    pub fn is_complete(&self) -> bool {
        self.is_complete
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

/// Issues a lease or a layout change for which all checks have passed.
pub(crate) struct GrantHandler<'a> {
    pub cx: &'a Context,
    pub log: &'a mut RaftLog,
    pub sessions: &'a Sessions,
    pub attr_caches: &'a mut AttrCaches,
    pub leases: &'a mut Leases,
}

impl GrantHandler<'_> {
    /// Adds a grant for the session at the head of the queue, if possible. Returns true if the next waiter may be
    /// served.
    pub fn grant(&mut self, ino: InodeId, waiter: Waiter, grants: &mut Vec<Grant>, fx: &mut Effects) -> bool {
        let (cx, sessions, Waiter { session, want }) = (self.cx, self.sessions, waiter);
        match self.leases.serve_revoked_writer(cx, self.log, sessions, ino, session) {
            ReclaimStep::Reclaim => return true,
            ReclaimStep::RaiseMinEpoch(_) | ReclaimStep::Wait => return false,
            ReclaimStep::Proceed => {}
        }
        if want == LeaseKind::Write && self.preserve_content(ino) {
            return false;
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

    /// Proposes a native snapshot of the file if a directory's snapshot still shows its current content. Returns true then.
    fn preserve_content(&mut self, ino: InodeId) -> bool {
        let cx = self.cx;
        let is_due = cx.rules.content_preserved_before_writes && !cx.state.unpreserved_ids(ino).is_empty();
        let command = || Command::ChangeSnapshots { change: Change::Preserve { ino }, time: cx.wall_time() };
        if is_due && self.log.propose(cx, &command(), OnApply::Preserved(ino)) {
            self.leases.begin_update(ino);
        }
        is_due
    }

    /// Proposes the layout change at the head of the queue, if possible. Returns true if the next waiter may be served.
    pub fn change_layout(&mut self, ino: InodeId, fx: &mut Effects) -> bool {
        let (cx, sessions) = (self.cx, self.sessions);
        let is_ready = !self.leases.is_setting_flags(ino)
            || self.leases.invalidate_attr_caches(cx, sessions, self.attr_caches, ino, SessionId::GROUP, fx);
        if is_ready {
            self.leases.propose_layout_change(cx, self.log, ino);
        }
        is_ready
    }
}

/// Returns true if the file has an unapplied update, or a takeover that is running or scheduled to restart.
fn is_busy(leases: &Leases, takeovers: &Takeovers, ino: InodeId) -> bool {
    leases.has_pending_update(ino) || takeovers.started_in(ino).next().is_some()
}
