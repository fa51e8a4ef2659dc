//! What has to be settled with other sessions before the leader serves a waiter or a query for a file's size.

use super::{Declarations, FileSizes, is_busy};
use crate::context::Context;
use crate::fences::Fences;
use crate::freeze::Obstacle;
use crate::hold::Hold;
use crate::leases::{Conflicts, Leases, Waiter};
use crate::sessions::Sessions;
use crate::takeovers::Takeovers;
use host::node::Effects;
use marks::coverage_point;
use types::InodeId;
use wire::LeaseKind;

/// The result of checking the waiter at the head of a file's queue.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Readiness {
    /// No other session stands in its way.
    Ready,
    /// The waiter has to wait, and so have the waiters behind it.
    Blocked,
    /// The waiter is no longer at the head of the queue.
    Skipped,
}

/// Recalls conflicting leases, and waits for declarations and fences.
pub(crate) struct WaiterChecks<'a> {
    pub cx: &'a Context,
    pub hold: &'a Hold,
    pub sessions: &'a Sessions,
    pub leases: &'a mut Leases,
    pub fences: &'a Fences,
    pub takeovers: &'a Takeovers,
    pub declarations: &'a mut Declarations,
}

impl WaiterChecks<'_> {
    /// Checks a session's request for a lease. `has_new_grants` tells whether grants for the file have yet to be sent.
    pub fn check_lease(&mut self, ino: InodeId, waiter: Waiter, has_new_grants: bool, fx: &mut Effects) -> Readiness {
        let (cx, sessions) = (self.cx, self.sessions);
        if waiter.want == LeaseKind::Write && self.leases.is_in_paused_tree(cx, ino) {
            return Readiness::Blocked;
        }
        let may_upgrade = !is_busy(self.leases, self.takeovers, ino) && self.fences.is_empty();
        match self.leases.resolve_conflicts(cx, sessions, ino, waiter, may_upgrade, has_new_grants, fx) {
            Conflicts::WaiterLeft => return Readiness::Skipped,
            Conflicts::Pending => return Readiness::Blocked,
            Conflicts::None => {}
        }
        if !self.declarations.check(cx, sessions, self.fences) && cx.rules.sessions_notified_before_grants {
            coverage_point!("lease.waits-for-sessions");
            return Readiness::Blocked; // L6. The sweep fences the sessions that do not attach in time.
        }
        if self.fences.has_uncommitted() || self.hold.is_active(cx) { Readiness::Blocked } else { Readiness::Ready }
    }

    pub fn check_layout_change(&mut self, ino: InodeId, fx: &mut Effects) -> Readiness {
        let (cx, sessions) = (self.cx, self.sessions);
        // A fenced session that has not noticed the fence may keep reading for a while. Let other waiters go first
        // meanwhile.
        let may_have_readers = self.fences.values().any(|fence| !fence.committed || fence.may_still_read(cx.now));
        if may_have_readers && cx.rules.layouts_wait_for_readers {
            coverage_point!("layout.reader-left");
            return if self.leases.postpone_layout_change(ino) { Readiness::Skipped } else { Readiness::Blocked };
        }
        let is_ready = self.leases.vacate_for_layout_change(cx, sessions, ino, fx)
            && self.declarations.check(cx, sessions, self.fences);
        if is_ready { Readiness::Ready } else { Readiness::Blocked }
    }

    /// Recalls the leases on a frozen file. Returns what still stands in the way of its change.
    pub fn check_frozen(&mut self, ino: InodeId, fx: &mut Effects) -> Option<Obstacle> {
        let (cx, sessions) = (self.cx, self.sessions);
        if !self.leases.vacate(cx, sessions, ino, fx) {
            Some(Obstacle::UnfinishedWrites)
        } else if !self.declarations.check(cx, sessions, self.fences) || self.fences.has_uncommitted() {
            Some(Obstacle::UndeclaredLeases)
        } else {
            self.hold.is_active(cx).then_some(Obstacle::Restore)
        }
    }

    /// Checks the queries that are waiting for a file's size. Returns `None` while the writer is being asked, and otherwise
    /// whether the size is known.
    pub fn check_size(&mut self, ino: InodeId, fx: &mut Effects) -> Option<bool> {
        self.declarations.check(self.cx, self.sessions, self.fences);
        let WaiterChecks { cx, leases, fences, takeovers, declarations, .. } = self;
        let is_known = FileSizes { cx, leases, fences, takeovers, declarations }.is_known(ino);
        let is_asking = self.leases.query_proxy_end(self.cx, self.sessions, ino, fx)
            || self.leases.recall_writer(self.cx, self.sessions, ino, fx);
        (!is_asking).then_some(is_known)
    }
}
