//! Decides when freed memory is returned to the system.
//!
//! The decision rests on the resident size. Asking the allocator walks all its free lists, which would be half of an idle
//! server's CPU usage.

use super::TRIM_THRESHOLD;
use std::time::Duration;
use types::Nanos;

/// The time between two polls of an idle process, and the least between two trims below the peak.
const INTERVAL: Duration = Duration::from_secs(1);
/// A busy process can allocate hundreds of MiB in a second. Its freed memory is of no use for that if it is in another
/// thread's heap, or in pieces that are too small.
const BUSY_INTERVAL: Duration = Duration::from_millis(50);
/// The time between two trims of a process that does not grow.
const STEADY_INTERVAL: Duration = Duration::from_secs(30);
/// A process that uses less of a CPU retains no freed memory.
const IDLE_PERCENT: u32 = 2;
const BUSY_PERCENT: u32 = 10;

#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Trim {
    /// Keeps what the next iterations of an event loop will reuse.
    Excess,
    All,
}

#[derive(Default)]
pub(super) struct TrimSchedule {
    retains_nothing: bool,
    /// The smallest resident size since the last trim.
    baseline: usize,
    /// The largest resident size after a trim, which is what the process has needed.
    peak: usize,
    since_trim: Duration,
    /// The remaining time of frequent polls. It bridges the pauses between bursts.
    busy_for: Duration,
}

impl TrimSchedule {
    pub fn new(retains_nothing: bool) -> TrimSchedule {
        TrimSchedule { retains_nothing, ..TrimSchedule::default() }
    }

    /// The time until the next poll.
    pub fn interval(&self) -> Duration {
        if self.busy_for.is_zero() { INTERVAL } else { BUSY_INTERVAL }
    }

    /// `cpu` is the time that the process has used since the last poll.
    pub fn poll(&mut self, resident: usize, cpu: Nanos) -> Option<Trim> {
        if self.retains_nothing {
            return Some(Trim::All);
        }
        let elapsed = self.interval();
        let uses = |percent: u32| Duration::from_nanos(cpu.0) >= elapsed * percent / 100;
        let is_idle = self.busy_for.is_zero() && !uses(IDLE_PERCENT);
        self.busy_for = if uses(BUSY_PERCENT) { INTERVAL } else { self.busy_for.saturating_sub(elapsed) };
        self.since_trim += elapsed;
        self.baseline = self.baseline.min(resident);
        if self.since_trim >= STEADY_INTERVAL {
            return Some(if is_idle { Trim::All } else { Trim::Excess });
        }
        let limit = if self.since_trim >= INTERVAL { self.baseline } else { self.peak };
        (resident >= limit + TRIM_THRESHOLD as usize).then_some(Trim::Excess)
    }

    pub fn on_trimmed(&mut self, resident: usize) {
        (self.baseline, self.peak, self.since_trim) = (resident, self.peak.max(resident), Duration::ZERO);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Polls until a trim is due, which leaves `needed` MiB. Returns the time that has passed, and the trim.
    fn next_trim(schedule: &mut TrimSchedule, percent: u64, resident: usize, needed: usize) -> (Duration, Trim) {
        let mut elapsed = Duration::ZERO;
        loop {
            let interval = schedule.interval();
            elapsed += interval;
            if let Some(trim) = schedule.poll(resident << 20, Nanos(interval.as_nanos() as u64 * percent / 100)) {
                schedule.on_trimmed(needed << 20);
                return (elapsed, trim);
            }
        }
    }

    #[test]
    fn a_busy_process_is_trimmed_at_once_only_beyond_what_it_has_needed() {
        let schedule = &mut TrimSchedule::new(false);
        assert_eq!(next_trim(schedule, 100, 200, 200), (INTERVAL, Trim::Excess));
        assert_eq!(next_trim(schedule, 100, 220, 50), (BUSY_INTERVAL, Trim::Excess));
        assert_eq!(next_trim(schedule, 100, 200, 50), (INTERVAL, Trim::Excess));
        assert_eq!(next_trim(schedule, 100, 60, 50), (STEADY_INTERVAL, Trim::Excess));
    }

    #[test]
    fn an_idle_process_is_polled_rarely_and_returns_everything() {
        let schedule = &mut TrimSchedule::new(false);
        next_trim(schedule, 100, 200, 200);
        assert_eq!(next_trim(schedule, 1, 200, 10), (STEADY_INTERVAL, Trim::All));
        assert_eq!(schedule.interval(), INTERVAL);
    }
}
