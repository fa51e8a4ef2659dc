//! Scrub pacing: fast enough to cover the disk in each period, while yielding to client requests. Does no I/O.

use crate::pace::Pace;
use types::Nanos;

/// Clients count as active for this long after their last request.
const CLIENT_ACTIVE_WINDOW: Nanos = Nanos::from_millis(50);

/// Schedules the next scrub read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Scheduler {
    /// The earliest time for the read.
    next: Nanos,
    /// The read starts by this time even if clients are active.
    latest: Nanos,
    served: Nanos,
}
impl Scheduler {
    pub fn new(now: Nanos) -> Scheduler {
        Scheduler { next: now + CLIENT_ACTIVE_WINDOW, latest: now + CLIENT_ACTIVE_WINDOW, served: Nanos::ZERO }
    }
    /// Records a client request.
    pub fn note_client_request(&mut self, now: Nanos) {
        self.served = now;
    }
    pub fn is_busy(&self, now: Nanos) -> bool {
        self.served != Nanos::ZERO && now.since(self.served) < CLIENT_ACTIVE_WINDOW
    }
    /// Whether the next read is due.
    pub fn is_due(&self, now: Nanos) -> bool {
        now >= self.latest || now >= self.next && !self.is_busy(now)
    }
    /// When [`Self::is_due`] should be checked next.
    pub fn deadline(&self, now: Nanos) -> Nanos {
        let quiet = if self.is_busy(now) { self.served + CLIENT_ACTIVE_WINDOW } else { now };
        self.next.max(quiet).min(self.latest)
    }
    /// Schedules the next read after `bytes` of `live` total bytes were checked. `manual` selects the manual scrub
    /// rate.
    pub fn schedule_next(&mut self, now: Nanos, pace: &Pace, bytes: u64, live: u64, manual: bool) {
        let pause = pace.pause(bytes, live, manual, self.is_busy(now));
        self.next = now + pause;
        // Up to half of the time may be spent yielding to clients, because the rate is twice what the period requires.
        self.latest = self.next + if manual { Nanos::ZERO } else { pause };
    }
    /// Postpones the next read until `at`.
    pub fn postpone_until(&mut self, at: Nanos) {
        (self.next, self.latest) = (at, at);
    }
    /// Makes the next read due immediately.
    pub fn make_due(&mut self, now: Nanos) {
        (self.next, self.latest) = (now, now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_disk_is_covered_in_one_period_under_constant_client_load() {
        let pace = Pace::default();
        let (live, piece) = (1u64 << 40, 256u64 << 10);
        let mut now = Nanos::from_secs(100);
        let mut c = Scheduler::new(now);
        let began = now;
        // Sample a thousandth of the disk, which must take at most a thousandth of the period.
        for _ in 0..live / 1000 / piece {
            c.note_client_request(now);
            while !c.is_due(now) {
                now = c.deadline(now).max(now + Nanos::from_millis(1));
                c.note_client_request(now);
            }
            c.schedule_next(now, &pace, piece, live, false);
        }
        let spent = now.since(began);
        assert!(spent <= Nanos(pace.period.0 / 1000), "{spent:?}");
        assert!(spent >= Nanos(pace.period.0 / 4000), "the scrub is faster than necessary: {spent:?}");
    }

    #[test]
    fn clients_have_priority_and_a_manual_scrub_is_fast() {
        let pace = Pace::default();
        let now = Nanos::from_secs(1);
        let mut c = Scheduler::new(now);
        c.schedule_next(now, &pace, 64 << 10, 0, false);
        let due = now + Nanos::from_secs(1);
        c.note_client_request(due);
        assert!(!c.is_due(due), "a client is active");
        assert_eq!(c.deadline(due), due + CLIENT_ACTIVE_WINDOW);
        assert!(c.is_due(due + CLIENT_ACTIVE_WINDOW));
        c.note_client_request(due + CLIENT_ACTIVE_WINDOW);
        assert!(c.is_due(due + Nanos::from_secs(1)), "clients cannot delay the scrub indefinitely");
        assert_eq!(pace.speed(u64::MAX, false, false), pace.max_rate);
        assert_eq!(pace.speed(0, false, false), pace.min_rate);
        assert!(pace.speed(0, true, false) > pace.speed(0, true, true));
        c.schedule_next(due, &pace, 1 << 20, 0, true);
        assert!(c.deadline(due) <= due + Nanos::from_millis(80));
        c.make_due(due);
        assert!(c.is_due(due));
    }
}
