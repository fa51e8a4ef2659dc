//! The files on which no lease is granted, because the way they are stored is about to change. Only a `Freeze` adds and
//! removes them.

use super::Leases;
use crate::context::Context;
use crate::sessions::Sessions;
use host::node::Effects;
use types::InodeId;

impl Leases {
    /// Stops the grants on a file. The caller recalls its leases.
    pub fn freeze(&mut self, cx: &Context, sessions: &Sessions, ino: InodeId, fx: &mut Effects) {
        self.frozen.insert(ino, None);
        self.end_share(cx, sessions, ino, fx);
    }

    pub fn thaw(&mut self, ino: InodeId) {
        self.frozen.remove(&ino);
        self.wake(ino);
    }

    pub fn is_frozen(&self, ino: InodeId) -> bool {
        self.frozen.contains_key(&ino)
    }

    /// Whether the last writer has lost its lease and is asking for another, as it does if it has buffered writes.
    pub fn is_revoked_writer_waiting(&self, ino: InodeId) -> bool {
        self.is(ino, |file| {
            file.last_writer.is_some_and(|writer| file.queue.iter().any(|waiter| waiter.session == writer.session))
        })
    }

    /// Recalls all leases on a frozen file. Returns true once no holder can use it.
    pub fn vacate(&mut self, cx: &Context, sessions: &Sessions, ino: InodeId, fx: &mut Effects) -> bool {
        if self.is_unheld(ino) || !cx.rules.snapshots_wait_for_holders {
            return true;
        }
        let Some(file) = self.files.get_mut(&ino) else { return true };
        let holders = Vec::from_iter(file.holders.keys().copied());
        holders.iter().for_each(|session| file.recall(cx, sessions, ino, *session, fx));
        let is_vacant = holders.is_empty() && !file.has_unfenced_revocations();
        if !is_vacant {
            // A holder may write chunks that the scan has passed.
            self.set_fence_scan(ino, None);
        }
        is_vacant
    }
}
