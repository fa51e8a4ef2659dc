//! Serves the requests of lease holders: writes, flushes, reads, read leases and state queries.

mod fair_queue;
mod flush;
mod linger;
mod notices;
pub(crate) mod read;
mod read_queue;
mod write;
mod write_queues;

use crate::bounds::PendingWork;
use crate::replicas::{Context, Replicas};
use crate::work::{FlushJob, VerifyJob};
use chunk_store::ChunkStore;
use linger::Linger;
use notices::Notices;
use read_queue::ReadQueue;
use types::{Nanos, NodeId};
use wire::{DataCtl, Msg};
use write_queues::WriteQueues;

/// A disk with an operation this old is hanging, not overloaded.
const DISK_HANG_THRESHOLD: Nanos = Nanos::from_secs(5);
/// With this many bytes accepted but not completed, the server counts as backlogged even if nothing is queued.
const IN_PROGRESS_MIN: u64 = 8 << 20;
/// Shorter than the time after which a client reports the server.
const STUCK_AFTER: Nanos = Nanos::from_millis(750);

/// Returns what counts against [`crate::Bounds::writes`].
pub(crate) fn bytes_in_store(store: &ChunkStore, replicas: &Replicas) -> u64 {
    replicas.total_bytes_in_flight() + store.unwritten_version_bytes()
}

/// The requests that have not been passed to the store yet.
#[derive(Default)]
pub(crate) struct Requests {
    writes: WriteQueues,
    reads: ReadQueue,
    notices: Notices,
    linger: Linger,
    flushes: Vec<FlushJob>,
    /// The number of replicas that the unanswered flush requests name.
    flush_parts: usize,
    verifications: Vec<VerifyJob>,
    disk_progress_at: Nanos,
}

impl Requests {
    pub fn has_queued(&self) -> bool {
        !(self.writes.is_empty() && self.reads.is_empty())
    }
    /// Returns the figures for the queues, and zero for the others.
    pub fn pending_work(&self) -> PendingWork {
        let (old_content, queued_writes) = (self.writes.old_content_bytes(), self.writes.queued_bytes());
        PendingWork { old_content, queued_writes, ..PendingWork::default() }
    }
    /// Whether writes are queued although the disk has been idle or hanging for some time.
    pub fn is_stuck(&self, now: Nanos) -> bool {
        !self.writes.is_empty() && now.since(self.disk_progress_at) >= STUCK_AFTER
    }
    pub fn on_disk_progress(&mut self, now: Nanos) {
        self.disk_progress_at = now;
        self.notices.note_disk_progress();
    }
    pub fn on_reset(&mut self, node: NodeId) {
        self.notices.remove_client(node);
        self.reads.take_flow(node);
    }
    /// Tells the clients if their requests are waiting.
    pub fn send_notices(&mut self, cx: &mut Context) {
        // Reads can complete while the journal's device hangs. In that case the server must appear unresponsive.
        if cx.cfg.rules.backlogs_are_reported && cx.storage.stalled_for(cx.now) < DISK_HANG_THRESHOLD {
            let has_backlog = self.has_queued()
                || cx.store().is_throttling()
                || bytes_in_store(cx.store(), cx.replicas) >= IN_PROGRESS_MIN;
            for client in self.notices.due(cx.now, has_backlog) {
                cx.send(client, Msg::Data(DataCtl::Backlogged));
            }
        }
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
