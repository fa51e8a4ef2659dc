//! When operations ended, noted by one thread and looked at by another.

use anyhow::{Result, anyhow};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// What a load shares with its story.
#[derive(Default)]
pub struct Times {
    stop: AtomicBool,
    ended: Mutex<Vec<Instant>>,
}

impl Times {
    /// It is to end.
    pub fn enough(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }
    /// Is it?
    pub fn is_enough(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }
    /// An operation has just ended.
    pub fn ended(&self) -> Result<()> {
        self.list()?.push(Instant::now());
        Ok(())
    }
    /// How many did.
    pub fn count(&self) -> Result<usize> {
        Ok(self.list()?.len())
    }
    /// The first end behind that moment.
    pub fn first_after(&self, at: Instant) -> Result<Option<Instant>> {
        let list = self.list()?;
        Ok(list.get(list.partition_point(|t| *t <= at)).copied())
    }
    /// The longest time between two ends that touches the stretch from `from` to `to`, as far as it was known `at` that time.
    pub fn longest(&self, from: Instant, to: Instant, at: Instant) -> Result<Duration> {
        let list = self.list()?;
        let known = list.partition_point(|t| *t <= at);
        Ok(longest(&list[..known], from, to, at))
    }
    fn list(&self) -> Result<MutexGuard<'_, Vec<Instant>>> {
        self.ended.lock().map_err(|_| anyhow!("the thread that notes times panicked"))
    }
}

/// The longest time between two neighbours of `at` (ascending) that touches the stretch from `from` to `to`. What has
/// not ended counts until `now`.
fn longest(at: &[Instant], from: Instant, to: Instant, now: Instant) -> Duration {
    // The one before the stretch begins its first wait.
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
    fn the_longest_wait_that_touches_the_stretch() {
        let t0 = Instant::now();
        let t = |ms: u64| t0 + Duration::from_millis(ms);
        let at: Vec<Instant> = [0, 10, 20, 120, 130, 600, 610].map(t).to_vec();
        let ms = |from, to, now| longest(&at, t(from), t(to), t(now)).as_millis();
        assert_eq!(ms(0, 25, 700), 100, "a wait that begins within counts to its end");
        assert_eq!(ms(50, 125, 700), 100, "a wait under way counts from its beginning");
        assert_eq!(ms(0, 9, 700), 10);
        assert_eq!(ms(125, 200, 700), 470);
        assert_eq!(ms(605, 2000, 3000), 2390, "what never ends counts until now");
        assert_eq!(longest(&[], t(0), t(1), t(2)), Duration::ZERO);
        let times = Times { ended: Mutex::new(at.clone()), ..Times::default() };
        assert_eq!(times.first_after(t(20)).unwrap(), Some(t(120)));
        assert_eq!(times.first_after(t(610)).unwrap(), None);
    }
}
