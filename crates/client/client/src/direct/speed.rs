//! Decides whether a disk is fast enough for direct reads. On a rotating or overloaded disk, the time that they save is
//! negligible, and the server's cache and its fair queue are worth more.

use types::Nanos;

const SLOW_READ: Nanos = Nanos::from_millis(2);
/// Several times a usual queue depth, because one pause of this process delays all reads in flight.
const SAMPLES: u32 = 256;
/// The pause is this many times as long as the slow reads have taken, so that trying again costs little.
const PAUSE_FACTOR: u64 = 20;
const PAUSE_MAX: Nanos = Nanos::from_secs(600);

#[derive(Default)]
pub(super) struct DiskSpeed {
    reads: u32,
    slow_reads: u32,
    first_at: Nanos,
    paused_until: Nanos,
}

impl DiskSpeed {
    pub fn is_fast(&self, now: Nanos) -> bool {
        now >= self.paused_until
    }

    pub fn record(&mut self, now: Nanos, latency: Nanos) {
        let is_slow = latency >= SLOW_READ;
        if !self.is_fast(now) || (self.reads == 0 && !is_slow) {
            return;
        } else if self.reads == 0 {
            self.first_at = now;
        }
        self.reads += 1;
        self.slow_reads += u32::from(is_slow);
        if self.reads == SAMPLES {
            if self.slow_reads > SAMPLES / 4 * 3 {
                self.paused_until = now + Nanos(now.since(self.first_at).0.saturating_mul(PAUSE_FACTOR)).min(PAUSE_MAX);
            }
            (self.reads, self.slow_reads) = (0, 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs 100,000 reads one after the other, and returns how many were direct.
    fn direct_reads(micros: impl Fn(u32) -> u64) -> usize {
        let (mut speed, mut now) = (DiskSpeed::default(), Nanos::ZERO);
        let is_direct = |n: &u32| {
            let (is_direct, latency) = (speed.is_fast(now), Nanos(1000 * micros(*n)));
            now = now + latency;
            speed.record(now, latency);
            is_direct
        };
        (0..100_000).filter(is_direct).count()
    }

    #[test]
    fn only_a_disk_that_stays_slow_is_left_to_its_server() {
        assert_eq!(direct_reads(|n| if n % 1000 < 128 { 25_000 } else { 100 }), 100_000);
        assert!((4000..6000).contains(&direct_reads(|_| 8000)));
    }
}
