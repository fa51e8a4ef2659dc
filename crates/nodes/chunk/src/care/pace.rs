//! Scrub pacing: fast enough to cover the disk in each period, while yielding to client requests. Does no I/O.

use types::Nanos;

/// Scrub periods and rate limits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Pace {
    /// All stored data is read at least once per period.
    pub period: Nanos,
    /// All replicas are compared with the other members once in this time.
    pub compare: Nanos,
    /// Minimum rate of a background scrub in bytes/s. A small store is therefore scrubbed more often than `period`.
    pub least: u64,
    /// Maximum rate of a background scrub in bytes/s.
    pub most: u64,
    /// Rate of a manual scrub while clients are active, in bytes/s.
    pub asked_busy: u64,
    /// Rate of a manual scrub while no client is active, in bytes/s.
    pub asked_idle: u64,
    /// Pause between two background scrubs.
    pub rest: Nanos,
}
impl Default for Pace {
    fn default() -> Pace {
        Pace {
            period: Nanos::from_secs(30 * 86_400),
            compare: Nanos::from_secs(86_400),
            least: 64 << 10,
            most: 32 << 20,
            asked_busy: 16 << 20,
            asked_idle: 512 << 20,
            rest: Nanos::from_secs(3600),
        }
    }
}

/// Clients count as active for this long after their last request.
const SERVED: Nanos = Nanos::from_millis(50);

/// Schedules the next scrub read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Clock {
    /// The earliest time for the read.
    next: Nanos,
    /// The read starts by this time even if clients are active.
    latest: Nanos,
    served: Nanos,
}
impl Clock {
    pub fn new(now: Nanos) -> Clock {
        Clock { next: now + SERVED, latest: now + SERVED, served: Nanos::ZERO }
    }
    /// Records a client request.
    pub fn serve(&mut self, now: Nanos) {
        self.served = now;
    }
    pub fn busy(&self, now: Nanos) -> bool {
        self.served != Nanos::ZERO && now.since(self.served) < SERVED
    }
    /// Whether the next read is due.
    pub fn due(&self, now: Nanos) -> bool {
        now >= self.latest || now >= self.next && !self.busy(now)
    }
    /// When [`Self::is_due`] should be checked next.
    pub fn deadline(&self, now: Nanos) -> Nanos {
        let quiet = if self.busy(now) { self.served + SERVED } else { now };
        self.next.max(quiet).min(self.latest)
    }
    /// Schedules the next read after `bytes` of `live` total bytes were checked. `manual` selects the manual scrub
    /// rate.
    pub fn spent(&mut self, now: Nanos, pace: &Pace, bytes: u64, live: u64, manual: bool) {
        let pause = pace.pause(bytes, live, manual, self.busy(now));
        self.next = now + pause;
        // Up to half of the time may be spent yielding to clients, because the rate is twice what the period requires.
        self.latest = self.next + if manual { Nanos::ZERO } else { pause };
    }
    /// Postpones the next read until `at`.
    pub fn rest(&mut self, at: Nanos) {
        (self.next, self.latest) = (at, at);
    }
    /// Makes the next read due immediately.
    pub fn hurry(&mut self, now: Nanos) {
        (self.next, self.latest) = (now, now);
    }
}
impl Pace {
    /// Returns the scrub rate in bytes per second.
    pub fn speed(&self, live: u64, manual: bool, busy: bool) -> u64 {
        match (manual, busy) {
            (true, true) => self.asked_busy,
            (true, false) => self.asked_idle,
            _ => (live.saturating_mul(2) / (self.period.0 / 1_000_000_000).max(1)).clamp(self.least, self.most.max(1)),
        }
    }
    /// Returns how long `bytes` take at that rate.
    pub fn pause(&self, bytes: u64, live: u64, manual: bool, busy: bool) -> Nanos {
        Nanos(bytes.saturating_mul(1_000_000_000) / self.speed(live, manual, busy).max(1))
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
        let mut c = Clock::new(now);
        let began = now;
        // Sample a thousandth of the disk, which must take at most a thousandth of the period.
        for _ in 0..live / 1000 / piece {
            c.serve(now);
            while !c.due(now) {
                now = c.deadline(now).max(now + Nanos::from_millis(1));
                c.serve(now);
            }
            c.spent(now, &pace, piece, live, false);
        }
        let spent = now.since(began);
        assert!(spent <= Nanos(pace.period.0 / 1000), "{spent:?}");
        assert!(spent >= Nanos(pace.period.0 / 4000), "the scrub is faster than necessary: {spent:?}");
    }

    #[test]
    fn clients_have_priority_and_a_manual_scrub_is_fast() {
        let pace = Pace::default();
        let now = Nanos::from_secs(1);
        let mut c = Clock::new(now);
        c.spent(now, &pace, 64 << 10, 0, false);
        let due = now + Nanos::from_secs(1);
        c.serve(due);
        assert!(!c.due(due), "a client is active");
        assert_eq!(c.deadline(due), due + SERVED);
        assert!(c.due(due + SERVED));
        c.serve(due + SERVED);
        assert!(c.due(due + Nanos::from_secs(1)), "clients cannot delay the scrub indefinitely");
        assert_eq!(pace.speed(u64::MAX, false, false), pace.most);
        assert_eq!(pace.speed(0, false, false), pace.least);
        assert!(pace.speed(0, true, false) > pace.speed(0, true, true));
        c.spent(due, &pace, 1 << 20, 0, true);
        assert!(c.deadline(due) <= due + Nanos::from_millis(80));
        c.hurry(due);
        assert!(c.due(due));
    }
}
