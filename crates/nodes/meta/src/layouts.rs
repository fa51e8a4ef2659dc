//! Layout changes. A file's layout changes only while it has no lease holders, so the leader queues for the file like a
//! client.
//!
//! Readers compute how many chunk read leases they need from the `min` in their grant, whereas fences and takeovers use
//! the chunk's `min` (L5). The two must be equal, so no earlier holder may still be reading when `min` changes.
//!
//! Changes of inode flags take the same path, because a holder enforces the flags that came with its lease.

use crate::MetaServer;
use crate::leader::Waiter;
use crate::lease::recall;
use crate::propose::PendingRead;
use host::node::Effects;
use marks::mark;
use types::{InodeId, SessionId};
use wire::LeaseKind;
use wire::names::{FileKind, MetaOp};

impl MetaServer {
    /// Returns the regular file whose layout the operation changes. Returns `None` for a retry, which is served from
    /// the reply cache.
    pub(crate) fn layout_target(&self, r: &PendingRead) -> Option<InodeId> {
        let (MetaOp::SetLayout { ino, .. } | MetaOp::SetFlags { ino, .. }) = r.op else { return None };
        let file = self.state.inode(ino).is_some_and(|i| i.attr.kind == FileKind::File);
        (file && !self.state.has_cached_reply(r.id())).then_some(ino)
    }
    /// Queues a layout change behind the file's other waiters. Client retries are queued only once.
    pub(crate) fn queue_layout_change(&mut self, ino: InodeId, r: PendingRead, fx: &mut Effects) {
        self.end_share(ino, fx);
        let Some(l) = &mut self.leader else { return };
        let f = l.file(ino);
        if !f.layouts.iter().any(|x| x.id() == r.id()) {
            f.layouts.push_back(r);
            f.queue.push_back(Waiter { session: SessionId::GROUP, want: LeaseKind::Write });
        }
    }
    /// Handles a layout change at the head of the queue. Returns true if the next waiter may be served.
    pub(crate) fn serve_layout_change(&mut self, ino: InodeId, fx: &mut Effects) -> bool {
        let now = self.now;
        let Some(l) = &mut self.leader else { return false };
        // A fenced session that has not noticed the fence may keep reading for a while. Let other waiters go first
        // meanwhile.
        let reads_on = l.fences.values().any(|x| !x.committed || x.may_still_read(now));
        let Some(f) = l.files.get_mut(&ino) else { return false };
        if reads_on && self.cfg.rules.layouts_wait_for_readers {
            mark!("layout.reader-left");
            f.queue.rotate_left(1);
            return f.queue.front().is_some_and(|w| w.session != SessionId::GROUP);
        }
        let holders: Vec<SessionId> = f.holders.keys().copied().collect();
        if !holders.is_empty() && self.cfg.rules.layouts_wait_for_readers {
            recall(f, &holders, now, ino, fx, &l.attached);
            return false;
        }
        let sets_flags = f.layouts.front().is_some_and(|r| matches!(r.op, MetaOp::SetFlags { .. }));
        if f.revoked.iter().any(|d| !d.fenced_all)
            || !self.check_all_declared()
            || crate::grant_checks::prepare_grant(self, ino, Some(LeaseKind::Write))
            || (sets_flags && !self.invalidate_attr_caches(ino, SessionId::GROUP, LeaseKind::Write, fx))
        {
            return false;
        }
        let Some(f) = self.leader.as_mut().and_then(|l| l.files.get_mut(&ino)) else { return false };
        f.queue.pop_front();
        if let Some(r) = f.layouts.pop_front() {
            mark!("layout.changed");
            // No lease on the file is granted until the change is applied.
            self.propose_op(r, None, vec![], Some(ino), vec![]);
        }
        true
    }
}
