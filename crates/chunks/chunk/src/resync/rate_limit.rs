//! Limits the bandwidth of joins to the rate that the leader allows while clients are active.

use types::Nanos;
use types::rate_limit::TokenBucket;

/// Largest piece in bytes while a limit is set. It is small because a client request may have to wait behind one.
const LIMITED_PIECE_MAX: u32 = 128 << 10;
/// Unused budget accumulates for this many milliseconds, to make up for the event loop's timer inaccuracy.
const BURST_MS: u64 = 2;

/// A limit on the bytes requested. The default is unlimited.
#[derive(Default, Debug)]
pub(crate) struct RateLimit {
    /// Bytes per second.
    rate: Option<u64>,
    bucket: TokenBucket<BURST_MS>,
}

impl RateLimit {
    pub fn set(&mut self, rate: Option<u64>) {
        self.rate = rate;
    }
    /// Returns the time until which nothing may be requested, or `None` if a request may be sent now.
    pub fn blocked_until(&self, now: Nanos) -> Option<Nanos> {
        self.rate.and(self.bucket.blocked_until(now))
    }
    /// Caps `bytes` to the size of one request.
    pub fn cap_request_size(&self, bytes: u32) -> u32 {
        if self.rate.is_some() { bytes.min(LIMITED_PIECE_MAX) } else { bytes }
    }
    pub fn spend(&mut self, now: Nanos, bytes: u64) {
        if let Some(rate) = self.rate {
            self.bucket.spend(now, Nanos(bytes * 1_000_000_000 / rate.max(1)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_is_enforced_and_idle_time_does_not_accumulate() {
        let mut a = RateLimit::default();
        a.set(Some(64 << 20));
        let mut requested = 0;
        for now in (60_000..61_000).map(Nanos::from_millis) {
            while a.blocked_until(now).is_none() {
                let piece = u64::from(a.cap_request_size(1 << 20));
                a.spend(now, piece);
                requested += piece;
            }
        }
        assert_eq!(requested >> 20, 64);
        a.set(None);
        assert_eq!((a.blocked_until(Nanos::ZERO), a.cap_request_size(1 << 20)), (None, 1 << 20));
    }
}
