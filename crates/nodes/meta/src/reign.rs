//! The leader lease, during which the leader serves reads without contacting a majority.
//!
//! After hearing from a leader, followers refuse to vote for one election timeout, 500 ms on their clocks. A leader
//! confirmed by a majority is therefore the only leader for part of that time, counted from when it sent the request.
//! Two cases need special handling: a restarted follower has forgotten its last leader
//! ([`crate::limits::STARTUP_VOTE_DELAY`]), and a leadership transfer starts an election immediately.

use crate::limits::REIGN;
use std::collections::BTreeMap;
use types::Nanos;

/// The state of the leader lease. It is reset in each term.
#[derive(Debug, Default)]
pub(crate) struct Reign {
    until: Nanos,
    /// Read index requests in flight, with the times at which they were sent.
    asked: BTreeMap<u64, Nanos>,
    /// True once a leadership transfer was requested. The target may take over whenever the request reaches it.
    given_away: bool,
}

impl Reign {
    /// Records that a read index request was sent.
    pub fn asks(&mut self, number: u64, now: Nanos) {
        self.asked.insert(number, now);
    }
    /// Extends the lease after a majority has confirmed request `number`.
    pub fn confirmed(&mut self, number: u64) {
        if let Some(at) = self.asked.remove(&number) {
            self.until = self.until.max(at + REIGN);
        }
    }
    /// Ends the lease for this term because leadership is being transferred.
    pub fn gives_away(&mut self) {
        self.given_away = true;
    }
    /// Returns true if no other server can have become leader by `now`.
    pub fn is_certain(&self, now: Nanos) -> bool {
        now < self.until && !self.given_away
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_runs_from_the_request_and_ends_on_transfer() {
        let at = |ms: u64| Nanos::from_millis(1_000 + ms);
        let mut r = Reign::default();
        r.asks(1, at(0));
        assert!(!r.is_certain(at(1)), "the request is not confirmed yet");
        r.asks(2, at(50));
        r.confirmed(2);
        r.confirmed(1);
        r.confirmed(7);
        assert!(r.is_certain(at(49) + REIGN) && !r.is_certain(at(50) + REIGN));
        r.gives_away();
        assert!(!r.is_certain(at(60)));
    }
}
