//! Serves the requests of lease holders: writes, flushes, reads, read leases and state queries.

mod backlog;
mod flush;
mod linger;
pub(crate) mod read;
mod write;

use crate::replicas::Context;
use crate::work::{FlushJob, VerifyJob};
use backlog::Backlog;
use linger::Linger;
use types::{Nanos, NodeId};

/// The requests that have not been passed to the store yet. Reads never wait, so they have no state here.
#[derive(Default)]
pub(crate) struct Requests {
    backlog: Backlog,
    linger: Linger,
    flushes: Vec<FlushJob>,
    verifications: Vec<VerifyJob>,
}

impl Requests {
    pub fn has_queued_writes(&self) -> bool {
        !self.backlog.is_empty()
    }
    pub fn on_disk_progress(&mut self) {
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
