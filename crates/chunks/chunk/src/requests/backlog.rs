//! Backpressure for writes: queues those for which the journal has no space yet, and notifies their clients.
//!
//! A client sees only its own replies. Without a notice, a client queued behind other clients' writes would mistake an
//! overloaded server for a failed one.

use std::collections::VecDeque;
use types::{Nanos, NodeId};
use wire::WriteMsg;

/// Maximum number of queued bytes. Further writes are dropped, and their clients resend them.
const QUEUE_MAX: u64 = 64 << 20;
/// Time between two notices, and before the first. Clients resend after 250 ms.
const NOTICE_INTERVAL: Nanos = Nanos::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct Backlog {
    queue: VecDeque<(NodeId, WriteMsg)>,
    bytes: u64,
    /// When the next notice is due, or `None` if there is no backlog.
    due: Option<Nanos>,
    /// Clients that have written since the backlog began, sorted. A vector keeps its allocation when it is cleared in every turn.
    clients: Vec<NodeId>,
    /// A disk operation has completed since the last notice. A server whose disk hangs must appear unresponsive.
    has_progressed: bool,
}

impl Backlog {
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }
    /// Records a write from `client`, whether queued or not.
    pub fn note_write(&mut self, client: NodeId) {
        if let Err(at) = self.clients.binary_search(&client) {
            self.clients.insert(at, client);
        }
    }
    pub fn note_disk_progress(&mut self) {
        self.has_progressed = true;
    }
    pub fn push_back(&mut self, client: NodeId, write: WriteMsg) {
        if self.bytes + write.payload.len() as u64 <= QUEUE_MAX {
            self.bytes += write.payload.len() as u64;
            self.queue.push_back((client, write));
        }
    }
    /// Requeues a write that was dequeued but still does not fit.
    pub fn push_front(&mut self, client: NodeId, write: WriteMsg) {
        self.bytes += write.payload.len() as u64;
        self.queue.push_front((client, write));
    }
    pub fn pop_front(&mut self) -> Option<(NodeId, WriteMsg)> {
        self.queue.pop_front().inspect(|(_, write)| self.bytes -= write.payload.len() as u64)
    }
    /// The clients to notify now. If the store `is_behind` with the writes that it has accepted, there is a backlog even if
    /// nothing is queued.
    pub fn notices(&mut self, now: Nanos, is_behind: bool) -> Vec<NodeId> {
        if self.is_empty() && !is_behind {
            self.due = None;
            self.clients.clear();
            return Vec::new();
        }
        if now < *self.due.get_or_insert(now + NOTICE_INTERVAL) || !std::mem::take(&mut self.has_progressed) {
            return Vec::new();
        }
        self.due = Some(now + NOTICE_INTERVAL);
        self.clients.clone()
    }
    /// Removes a client whose connection has closed.
    pub fn remove_client(&mut self, client: NodeId) {
        self.clients.retain(|c| *c != client);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notices_need_a_lasting_backlog_and_a_working_disk() {
        let client = NodeId::Client(types::Incarnation(1));
        let at = |intervals: u64| Nanos(NOTICE_INTERVAL.0 * intervals);
        let mut backlog = Backlog::default();
        backlog.note_write(client);
        backlog.note_disk_progress();
        assert_eq!(backlog.notices(at(1), true), []);
        assert_eq!(backlog.notices(at(2), true), [client]);
        assert_eq!(backlog.notices(at(3), true), [], "the disk hangs");
        backlog.note_disk_progress();
        assert_eq!(backlog.notices(at(4), false), [], "the backlog is over");
    }
}
