//! Serves the requests of lease holders: writes, flushes, reads, read leases and state queries.

mod backlog;
mod flush;
mod held;
mod linger;
pub(crate) mod read;
mod write;

use crate::replicas::Context;
use crate::work::{FlushJob, VerifyJob};
use backlog::Backlog;
use held::HeldWrites;
use linger::Linger;
use types::{Nanos, NodeId};

/// Shorter than the time after which a client reports the server.
const STUCK_AFTER: Nanos = Nanos::from_millis(750);

/// The requests that have not been passed to the store yet. Reads never wait, so they have no state here.
#[derive(Default)]
pub(crate) struct Requests {
    backlog: Backlog,
    held: HeldWrites,
    linger: Linger,
    flushes: Vec<FlushJob>,
    verifications: Vec<VerifyJob>,
    disk_progress_at: Nanos,
}

impl Requests {
    pub fn has_queued_writes(&self) -> bool {
        !(self.backlog.is_empty() && self.held.is_empty())
    }
    /// Whether writes are queued although the disk has been idle or hanging for some time.
    pub fn is_stuck(&self, now: Nanos) -> bool {
        self.has_queued_writes() && now.since(self.disk_progress_at) >= STUCK_AFTER
    }
    pub fn on_disk_progress(&mut self, now: Nanos) {
        self.disk_progress_at = now;
        self.backlog.note_disk_progress();
    }
    pub fn on_reset(&mut self, node: NodeId) {
        self.backlog.remove_client(node);
    }
    /// Has the store write the records of this turn, unless they can wait for more.
    pub fn end_turn(&mut self, cx: &mut Context) {
        let hold_batch = self.linger.keep_batching(cx.now, cx.store().can_delay_batch());
        cx.storage.end_turn(hold_batch);
    }
    pub fn deadline(&self) -> Nanos {
        self.linger.deadline()
    }
}
