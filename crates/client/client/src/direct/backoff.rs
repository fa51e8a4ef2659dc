//! Suspends the direct reads from a disk while most of them are slow or fail. On a rotating or overloaded disk, the time that they
//! save is negligible, and the server's cache and its fair queue are worth more.

use types::Nanos;

/// Several times a usual queue depth, because one pause of this process delays all reads in flight.
const SAMPLES: u32 = 256;
const PAUSE_MIN: Nanos = Nanos::from_millis(250);
const PAUSE_MAX: Nanos = Nanos::from_secs(60);

#[derive(Default)]
pub(super) struct Backoff {
    reads: u32,
    poor_reads: u32,
    pause: Nanos,
    paused_until: Nanos,
}

impl Backoff {
    pub fn is_paused(&self, now: Nanos) -> bool {
        now < self.paused_until
    }

    pub fn record(&mut self, now: Nanos, is_poor: bool) {
        if self.is_paused(now) {
            return;
        }
        self.reads += 1;
        self.poor_reads += u32::from(is_poor);
        if self.reads == SAMPLES {
            let is_mostly_poor = self.poor_reads > SAMPLES / 4 * 3;
            let pause =
                if is_mostly_poor { (self.pause + self.pause).clamp(PAUSE_MIN, PAUSE_MAX) } else { Nanos::ZERO };
            *self = Backoff { reads: 0, poor_reads: 0, pause, paused_until: now + pause };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs 100,000 reads 5 ms apart, and returns how many were direct.
    fn direct_reads(is_poor: impl Fn(u64) -> bool) -> usize {
        let mut backoff = Backoff::default();
        let is_direct = |n: &u64| {
            backoff.record(Nanos::from_millis(5 * n), is_poor(*n));
            !backoff.is_paused(Nanos::from_millis(5 * n))
        };
        (0..100_000).filter(is_direct).count()
    }

    #[test]
    fn only_a_disk_that_stays_slow_is_left_to_its_server_for_long() {
        assert_eq!(direct_reads(|n| n % 1000 < 128), 100_000);
        assert!((99_500..100_000).contains(&direct_reads(|n| (50_000..51_000).contains(&n))));
        assert!((1000..5000).contains(&direct_reads(|_| true)));
    }
}
