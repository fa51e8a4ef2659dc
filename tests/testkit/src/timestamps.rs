//! Completion times of operations, recorded by a load thread and analyzed by the test.

use anyhow::{Result, anyhow};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// The state that a load thread shares with its test: completion times and a stop flag.
#[derive(Default)]
pub struct Timestamps {
    stop: AtomicBool,
    completions: Mutex<Vec<Instant>>,
}

impl Timestamps {
    /// Asks the load to stop.
    pub fn request_stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }
    /// Returns whether the load has been asked to stop.
    pub fn is_stop_requested(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }
    /// Records that an operation has just completed.
    pub fn record(&self) -> Result<()> {
        self.list()?.push(Instant::now());
        Ok(())
    }
    /// Returns the number of completed operations.
    pub fn count(&self) -> Result<usize> {
        Ok(self.list()?.len())
    }
    /// Returns the first completion after `at`.
    pub fn first_after(&self, at: Instant) -> Result<Option<Instant>> {
        let list = self.list()?;
        Ok(list.get(list.partition_point(|t| *t <= at)).copied())
    }
    /// Returns the longest gap between completions that overlaps `from..to`, using only the completions up to `at`.
    pub fn longest_gap(&self, from: Instant, to: Instant, at: Instant) -> Result<Duration> {
        let list = self.list()?;
        let known = list.partition_point(|t| *t <= at);
        Ok(longest(&list[..known], from, to, at))
    }
    fn list(&self) -> Result<MutexGuard<'_, Vec<Instant>>> {
        self.completions.lock().map_err(|_| anyhow!("the load thread panicked"))
    }
}

/// Returns the longest gap between consecutive times in the sorted slice `at` that overlaps `from..to`. The last gap
/// extends to `now`.
fn longest(at: &[Instant], from: Instant, to: Instant, now: Instant) -> Duration {
    // The first overlapping gap starts at the last completion before the interval.
    let first = at.partition_point(|t| *t <= from).saturating_sub(1);
    let mut longest = Duration::ZERO;
    for (i, t) in at.iter().enumerate().skip(first) {
        if *t > to {
            break;
        }
        let next = at.get(i + 1).copied().unwrap_or(now);
        longest = longest.max(next.saturating_duration_since(*t));
    }
    longest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_gap_overlapping_an_interval() {
        let t0 = Instant::now();
        let t = |ms: u64| t0 + Duration::from_millis(ms);
        let at: Vec<Instant> = [0, 10, 20, 120, 130, 600, 610].map(t).to_vec();
        let ms = |from, to, now| longest(&at, t(from), t(to), t(now)).as_millis();
        assert_eq!(ms(0, 25, 700), 100, "a gap that starts in the interval counts in full");
        assert_eq!(ms(50, 125, 700), 100, "a gap that starts before the interval counts in full");
        assert_eq!(ms(0, 9, 700), 10);
        assert_eq!(ms(125, 200, 700), 470);
        assert_eq!(ms(605, 2000, 3000), 2390, "the last gap extends to now");
        assert_eq!(longest(&[], t(0), t(1), t(2)), Duration::ZERO);
        let times = Timestamps { completions: Mutex::new(at.clone()), ..Timestamps::default() };
        assert_eq!(times.first_after(t(20)).unwrap(), Some(t(120)));
        assert_eq!(times.first_after(t(610)).unwrap(), None);
    }
}
