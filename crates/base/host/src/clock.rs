//! The process clock. All timing uses CLOCK_BOOTTIME, which keeps running while the host is suspended.

use rustix::time::{ClockId, clock_gettime};
use std::time::{SystemTime, UNIX_EPOCH};
use types::Nanos;

/// Nanoseconds since the host booted. Monotonic, and comparable only within one boot of one host.
pub fn now() -> Nanos {
    let t = clock_gettime(ClockId::Boottime);
    Nanos(t.tv_sec as u64 * 1_000_000_000 + t.tv_nsec as u64)
}

/// The wall clock (nanoseconds since 1970) minus [`now`]. It changes when the wall clock is set.
pub fn wall_base() -> i64 {
    let sample = || {
        let before = now();
        let wall = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_nanos() as i64);
        let after = now();
        (after.since(before), wall.saturating_sub_unsigned(after.0))
    };
    // The thread may be preempted between two readings, so use the fastest of three samples.
    sample().min(sample()).min(sample()).1
}

/// CPU time this thread has used so far, in nanoseconds; for statistics.
pub fn thread_cpu() -> Nanos {
    let t = clock_gettime(ClockId::ThreadCPUTime);
    Nanos(t.tv_sec as u64 * 1_000_000_000 + t.tv_nsec as u64)
}

/// CPU time all threads of this process have used so far, in nanoseconds; for statistics.
pub fn process_cpu() -> Nanos {
    let t = clock_gettime(ClockId::ProcessCPUTime);
    Nanos(t.tv_sec as u64 * 1_000_000_000 + t.tv_nsec as u64)
}

#[cfg(test)]
mod tests {
    #[test]
    fn advances_with_real_time() {
        let a = super::now();
        std::thread::sleep(std::time::Duration::from_millis(5));
        let b = super::now();
        assert!(b.since(a).as_millis() >= 5 && b.since(a).as_millis() < 5_000);
    }
}
