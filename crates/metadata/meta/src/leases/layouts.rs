//! Layout changes. A file's layout changes only while it has no lease holders, so the leader queues for the file like a
//! client.
//!
//! Readers compute how many chunk read leases they need from the `min` in their grant, whereas fences and takeovers use
//! the chunk's `min` (L5). The two must be equal, so no earlier holder may still be reading when `min` changes.
//!
//! Changes of inode flags take the same path, because a holder enforces the flags that came with its lease.

use super::Leases;
use super::file::Waiter;
use crate::context::Context;
use crate::log::RaftLog;
use crate::requests::OpRequest;
use crate::sessions::Sessions;
use host::node::Effects;
use marks::coverage_point;
use types::{InodeId, SessionId};
use wire::LeaseKind;
use wire::names::MetaOp;

impl Leases {
    /// Queues a layout change behind the file's other waiters. Client retries are queued only once.
    pub fn queue_layout_change(
        &mut self,
        cx: &Context,
        sessions: &Sessions,
        ino: InodeId,
        request: OpRequest,
        fx: &mut Effects,
    ) {
        self.end_share(cx, sessions, ino, fx);
        let file = self.file(ino);
        if !file.layouts.iter().any(|queued| queued.id() == request.id()) {
            file.layouts.push_back(request);
            file.queue.push_back(Waiter { session: SessionId::GROUP, want: LeaseKind::Write });
        }
    }

    /// Moves the layout change at the head of the queue to its end. Returns true if a session is first now.
    pub fn postpone_layout_change(&mut self, ino: InodeId) -> bool {
        let Some(file) = self.files.get_mut(&ino) else { return false };
        file.queue.rotate_left(1);
        file.queue.front().is_some_and(|waiter| waiter.session != SessionId::GROUP)
    }

    /// Recalls all leases for the layout change at the head of the queue. Returns true once no holder can use the file.
    pub fn vacate_for_layout_change(
        &mut self,
        cx: &Context,
        sessions: &Sessions,
        ino: InodeId,
        fx: &mut Effects,
    ) -> bool {
        let Some(file) = self.files.get_mut(&ino) else { return false };
        let holders: Vec<SessionId> = file.holders.keys().copied().collect();
        if !holders.is_empty() && cx.rules.layouts_wait_for_readers {
            holders.into_iter().for_each(|session| file.recall(cx, sessions, ino, session, fx));
            return false;
        }
        !file.has_unfenced_revocations()
    }

    /// Returns true if the file's next layout change sets its flags.
    pub fn is_setting_flags(&self, ino: InodeId) -> bool {
        self.is(ino, |file| file.layouts.front().is_some_and(|request| matches!(request.op, MetaOp::SetFlags { .. })))
    }

    /// Proposes the layout change at the head of the queue. No lease on the file is granted until it is applied.
    pub fn propose_layout_change(&mut self, cx: &Context, log: &mut RaftLog, ino: InodeId) {
        let Some(file) = self.files.get_mut(&ino) else { return };
        file.queue.pop_front();
        if let Some(request) = file.layouts.pop_front() {
            coverage_point!("layout.changed");
            if log.propose_op(cx, request, None, vec![], Some(ino), vec![]) {
                self.begin_update(ino);
            }
        }
    }
}
