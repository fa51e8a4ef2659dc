//! Rate limiters. The caller supplies the time.

use crate::Nanos;

/// A token bucket whose tokens are time: a request costs its size divided by the rate.
///
/// An idle bucket saves up `BURST_MS` milliseconds. A request of any cost may start while the bucket is not in debt.
#[derive(Clone, Copy, Debug, Default)]
pub struct TokenBucket<const BURST_MS: u64> {
    /// The time at which the bucket is full again.
    full_at: Nanos,
}

impl<const BURST_MS: u64> TokenBucket<BURST_MS> {
    const BURST: Nanos = Nanos::from_millis(BURST_MS);

    /// Returns the time at which the next request may start, or `None` if it may start now.
    #[inline]
    pub fn blocked_until(&self, now: Nanos) -> Option<Nanos> {
        let ready_at = self.full_at.since(Self::BURST);
        (ready_at > now).then_some(ready_at)
    }

    /// Charges a request.
    #[inline]
    pub fn spend(&mut self, now: Nanos, cost: Nanos) {
        self.full_at = self.full_at.max(now) + cost;
    }

    /// Takes back an earlier charge.
    #[inline]
    pub fn refund(&mut self, cost: Nanos) {
        self.full_at = self.full_at - cost;
    }
}

/// Admits at most `LIMIT` events in a window of `SECONDS`. The first event after the end of a window opens the next.
#[derive(Clone, Copy, Debug, Default)]
pub struct FixedWindow<const LIMIT: u32, const SECONDS: u64> {
    end: Nanos,
    events: u32,
}

impl<const LIMIT: u32, const SECONDS: u64> FixedWindow<LIMIT, SECONDS> {
    /// Counts an event, and returns whether it is within the limit.
    #[inline]
    pub fn admit(&mut self, now: Nanos) -> bool {
        if now >= self.end {
            *self = FixedWindow { end: now + Nanos::from_secs(SECONDS), events: 0 };
        }
        self.events = self.events.saturating_add(1);
        self.events <= LIMIT
    }

    /// If the window has ended and has refused events, returns their number. The next [`Self::admit`] resets it.
    #[inline]
    pub fn refused_in_ended_window(&self, now: Nanos) -> Option<u32> {
        (now >= self.end && self.events > LIMIT).then(|| self.events - LIMIT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_saves_up_only_its_burst() {
        let (mut bucket, now, cost) = (TokenBucket::<100>::default(), Nanos::from_secs(9), Nanos::from_millis(60));
        for _ in 0..2 {
            assert_eq!(bucket.blocked_until(now), None);
            bucket.spend(now, cost);
        }
        assert_eq!(bucket.blocked_until(now), Some(now + Nanos::from_millis(20)));
        bucket.refund(cost);
        assert_eq!(bucket.blocked_until(now), None);
    }

    #[test]
    fn a_window_reports_its_refusals_once_it_has_ended() {
        let (mut window, at) = (FixedWindow::<2, 10>::default(), Nanos::from_secs);
        assert_eq!([5, 6, 7, 14].map(|second| window.admit(at(second))), [true, true, false, false]);
        assert_eq!([14, 15].map(|second| window.refused_in_ended_window(at(second))), [None, Some(2)]);
        assert!(window.admit(at(15)));
        assert_eq!(window.refused_in_ended_window(at(99)), None);
    }
}
