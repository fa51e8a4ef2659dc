//! Writers that cannot finish their writes, because a chunk lacks servers.
//!
//! Such a writer cannot return its lease. It keeps the lease while other clients wait, because its writes would fail if one of them
//! got the file. Only the leader's own work takes the lease, and the writer then gets it back.
//!
//! A write proxy whose share has ended loses the lease. No write fails then, because the shared writers repeat their operations.

use super::Leases;
use super::file::FileLease;
use crate::context::Context;
use types::{InodeId, Nanos, SessionId};

/// Several times the interval at which a holder repeats its reports.
const REPORT_LIFETIME: Nanos = Nanos::from_secs(2);
/// A writer that only reads a blocked chunk returns its lease within this time.
pub(super) const BLOCKED_RECALL_TIMEOUT: Nanos = Nanos::from_secs(1);

impl FileLease {
    pub fn is_blocked(&self, now: Nanos) -> bool {
        now < self.blocked_until
    }

    /// Whether takeovers or a change of the layout wait for the holders.
    pub fn is_wanted_by_leader(&self) -> bool {
        !self.suspects.is_empty() || !self.layouts.is_empty()
    }
}

impl Leases {
    /// The sessions in the queue wait for a blocked chunk, and that may be waiting for a layout change behind them.
    pub fn put_layout_changes_first(&mut self, ino: InodeId) {
        if let Some(file) = self.files.get_mut(&ino).filter(|file| !file.layouts.is_empty()) {
            file.queue.make_contiguous().sort_by_key(|waiter| waiter.session != SessionId::GROUP);
        }
    }

    /// Records that a holder has reported a chunk for which nothing can be done at present.
    pub fn note_blocked(&mut self, cx: &Context, ino: InodeId, session: SessionId) {
        let is_writer = self.writer(ino).is_some_and(|(writer, _)| writer == session);
        if let Some(file) =
            self.files.get_mut(&ino).filter(|_| is_writer && cx.rules.stalled_chunks_block_only_themselves)
        {
            file.blocked_until = cx.now + REPORT_LIFETIME;
        }
    }
}
