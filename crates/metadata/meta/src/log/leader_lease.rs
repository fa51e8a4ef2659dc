//! The leader lease, during which the leader serves reads without contacting a majority.
//!
//! After hearing from a leader, followers refuse to vote for one election timeout, 500 ms on their clocks. A leader
//! confirmed by a majority is therefore the only leader for part of that time, counted from when it sent the request.
//! Two cases need special handling: a restarted follower has forgotten its last leader
//! ([`crate::limits::STARTUP_VOTE_DELAY`]), and a leadership transfer starts an election immediately.

use crate::limits::LEADER_LEASE;
use std::collections::BTreeMap;
use types::Nanos;

/// The state of the leader lease. It is reset in each term.
#[derive(Debug, Default)]
pub(super) struct LeaderLease {
    until: Nanos,
    /// Read index requests in flight, with the times at which they were sent.
    requests: BTreeMap<u64, Nanos>,
    /// True once a leadership transfer was requested. The target may take over whenever the request reaches it.
    transferred: bool,
}

impl LeaderLease {
    /// Records that a read index request was sent.
    pub fn request_sent(&mut self, number: u64, now: Nanos) {
        self.requests.insert(number, now);
    }
    /// Extends the lease after a majority has confirmed request `number`.
    pub fn confirmed(&mut self, number: u64) {
        if let Some(at) = self.requests.remove(&number) {
            self.until = self.until.max(at + LEADER_LEASE);
        }
    }
    /// Ends the lease for this term because leadership is being transferred.
    pub fn surrender(&mut self) {
        self.transferred = true;
    }
    /// Returns true if no other server can have become leader by `now`.
    pub fn is_valid(&self, now: Nanos) -> bool {
        now < self.until && !self.transferred
    }
    /// Returns true if no other server can have become leader by the past time `then`.
    pub fn covers(&self, then: Nanos, now: Nanos) -> bool {
        self.is_valid(now) || then + LEADER_LEASE <= self.until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_runs_from_the_request_and_ends_on_transfer() {
        let at = |ms: u64| Nanos::from_millis(1_000 + ms);
        let mut r = LeaderLease::default();
        r.request_sent(1, at(0));
        assert!(!r.is_valid(at(1)), "the request is not confirmed yet");
        r.request_sent(2, at(50));
        r.confirmed(2);
        r.confirmed(1);
        r.confirmed(7);
        assert!(r.is_valid(at(49) + LEADER_LEASE) && !r.is_valid(at(50) + LEADER_LEASE));
        r.surrender();
        assert!(!r.is_valid(at(60)));
    }
}
