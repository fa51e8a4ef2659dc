//! The speed of scrubbing.

use types::Nanos;

/// Scrub periods and rate limits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Pace {
    /// All stored data is read at least once per period.
    pub period: Nanos,
    /// All replicas are compared with the other members once in this time.
    pub compare_period: Nanos,
    /// Minimum rate of a background scrub in bytes/s. A small store is therefore scrubbed more often than `period`.
    pub min_rate: u64,
    /// Maximum rate of a background scrub in bytes/s.
    pub max_rate: u64,
    /// Rate of a manual scrub while clients are active, in bytes/s.
    pub manual_busy_rate: u64,
    /// Rate of a manual scrub while no client is active, in bytes/s.
    pub manual_idle_rate: u64,
    /// Pause between two background scrubs.
    pub pass_interval: Nanos,
}
impl Default for Pace {
    fn default() -> Pace {
        Pace {
            period: Nanos::from_secs(30 * 86_400),
            compare_period: Nanos::from_secs(86_400),
            min_rate: 64 << 10,
            max_rate: 32 << 20,
            manual_busy_rate: 16 << 20,
            manual_idle_rate: 512 << 20,
            pass_interval: Nanos::from_secs(3600),
        }
    }
}

impl Pace {
    /// Returns the scrub rate in bytes per second.
    pub fn speed(&self, live: u64, manual: bool, busy: bool) -> u64 {
        match (manual, busy) {
            (true, true) => self.manual_busy_rate,
            (true, false) => self.manual_idle_rate,
            _ => (live.saturating_mul(2) / (self.period.0 / 1_000_000_000).max(1))
                .clamp(self.min_rate, self.max_rate.max(1)),
        }
    }
    /// Returns how long `bytes` take at that rate.
    pub fn pause(&self, bytes: u64, live: u64, manual: bool, busy: bool) -> Nanos {
        Nanos(bytes.saturating_mul(1_000_000_000) / self.speed(live, manual, busy).max(1))
    }
}
