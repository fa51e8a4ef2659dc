//! Detects when the wall clock is set. Nodes derive timestamps from the boot clock plus an offset. NTP slews both
//! clocks equally, so the offset changes only when the wall clock is stepped.

use types::Nanos;

/// Time between checks.
const CHECK_INTERVAL: Nanos = Nanos::from_millis(200);
/// Smaller changes, in nanoseconds, are measurement noise. Reporting them could make timestamps go backwards.
const MIN_STEP: u64 = 10_000_000;

/// The offset that the node was last given.
#[derive(Default)]
pub(crate) struct WallClock {
    base: Option<i64>,
    next_check: Nanos,
}

impl WallClock {
    /// Returns the offset on the first call and whenever it has changed.
    pub fn poll_change(&mut self, now: Nanos) -> Option<i64> {
        if now < self.next_check {
            return None;
        }
        self.next_check = now + CHECK_INTERVAL;
        let base = host::clock::wall_base();
        self.base.is_none_or(|old| old.abs_diff(base) >= MIN_STEP).then(|| *self.base.insert(base))
    }
}
