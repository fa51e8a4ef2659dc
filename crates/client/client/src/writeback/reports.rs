//! Tells the leader about the content that was lost, so that the cluster logs an event.

use crate::session::{CALL_RETRY_INTERVAL, Session};
use host::node::Effects;
use types::{InodeId, Nanos};
use wire::directories::{DirectoryMsg, LostContent};
use wire::hello::Features;

/// How long a loss waits for others to share its report.
const REPORT_DELAY: Nanos = Nanos::from_millis(200);
/// The losses within this time after a report share the next one.
const REPORT_INTERVAL: Nanos = Nanos::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Reports {
    unsent: Option<LostContent>,
    /// The report that is repeated until it is confirmed, if necessary in the next session.
    in_flight: Option<LostContent>,
    /// The number of that report.
    number: u64,
    send_at: Nanos,
}

impl Reports {
    pub fn add(&mut self, ino: InodeId, is_out_of_space: bool, now: Nanos) {
        if self.deadline() == Nanos::NEVER {
            self.send_at = self.send_at.max(now + REPORT_DELAY);
        }
        self.unsent.get_or_insert(LostContent { files: 0, ino, is_out_of_space }).files += 1;
    }
    /// When [`Self::send_due`] must be called next.
    pub fn deadline(&self) -> Nanos {
        if self.unsent.or(self.in_flight).is_some() { self.send_at } else { Nanos::NEVER }
    }
    /// Returns true if the leader has confirmed everything, and otherwise has the rest sent without delay.
    pub fn ensure_confirmed(&mut self) -> bool {
        if self.in_flight.is_none() {
            self.send_at = Nanos::ZERO;
        }
        self.deadline() == Nanos::NEVER
    }
    /// The session must be attached.
    pub fn send_due(&mut self, session: &mut Session, now: Nanos, fx: &mut Effects) {
        if now < self.deadline() {
            return;
        }
        if self.in_flight.is_none() {
            (self.in_flight, self.number) = (self.unsent.take(), self.number + 1);
        }
        self.in_flight = self.in_flight.filter(|_| session.leader_supports(Features::LOST_CONTENT));
        if let Some(content) = self.in_flight {
            self.send_at = now + CALL_RETRY_INTERVAL;
            let message = DirectoryMsg::Lost { session: session.id(), number: self.number, content };
            session.send_message(message.into(), now, fx);
        }
    }
    pub fn on_confirmed(&mut self, number: u64, now: Nanos) {
        if number == self.number && self.in_flight.take().is_some() {
            self.send_at = now + REPORT_INTERVAL;
        }
    }
}
