//! Notifies clients that their requests are waiting.
//!
//! A client sees only its own replies. Without a notice, a client queued behind other clients' requests would mistake an
//! overloaded server for a failed one.

use types::{Nanos, NodeId};

/// Time between two notices, and before the first. Clients resend after 250 ms.
const NOTICE_INTERVAL: Nanos = Nanos::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct Notices {
    /// When the next notice is due, or `None` if there is no backlog.
    due: Option<Nanos>,
    /// Clients that have written, or had a read queued, since the backlog began, sorted. A vector keeps its allocation when it is cleared in every turn.
    clients: Vec<NodeId>,
    /// A disk operation has completed since the last notice. A server whose disk hangs must appear unresponsive.
    has_progressed: bool,
}

impl Notices {
    pub fn note_request(&mut self, client: NodeId) {
        if let Err(at) = self.clients.binary_search(&client) {
            self.clients.insert(at, client);
        }
    }
    pub fn note_disk_progress(&mut self) {
        self.has_progressed = true;
    }
    /// The clients to notify now.
    pub fn due(&mut self, now: Nanos, has_backlog: bool) -> Vec<NodeId> {
        if !has_backlog {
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
        let mut notices = Notices::default();
        notices.note_request(client);
        notices.note_disk_progress();
        assert_eq!(notices.due(at(1), true), []);
        assert_eq!(notices.due(at(2), true), [client]);
        assert_eq!(notices.due(at(3), true), [], "the disk hangs");
        notices.note_disk_progress();
        assert_eq!(notices.due(at(4), false), [], "the backlog is over");
    }
}
