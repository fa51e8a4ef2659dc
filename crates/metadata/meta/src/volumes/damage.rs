//! Decides when the use of damaged content is worth an event. The leader does this, so that it covers every kind of client.

use super::EventBudget;
use std::collections::BTreeMap;
use types::{InodeId, Nanos, SessionId};

/// A client asks for a lease or a map again and again while it uses a file.
const REPEAT_INTERVAL: Nanos = Nanos::from_secs(3600);
const REMEMBERED_MAX: usize = 4096;

#[derive(Default)]
pub(crate) struct DamagedOpens {
    reported: BTreeMap<(SessionId, InodeId), Nanos>,
    budget: EventBudget,
}

impl DamagedOpens {
    /// Notes that a session uses a damaged file, and returns true if that has to be logged.
    pub fn note(&mut self, now: Nanos, session: SessionId, ino: InodeId) -> bool {
        let is_known = self.reported.get(&(session, ino)).is_some_and(|at| now.since(*at) < REPEAT_INTERVAL);
        if is_known || !self.budget.admit(now) {
            return false;
        }
        if self.reported.len() >= REMEMBERED_MAX {
            self.reported.clear();
        }
        self.reported.insert((session, ino), now);
        true
    }
}
