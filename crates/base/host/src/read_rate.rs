//! Decides whether a disk gets so many reads that submitting them is worth a thread of its own.

use types::Nanos;

const WINDOW: Nanos = Nanos::from_millis(10);
/// At 30,000 reads per second, the kernel's part of them takes about a quarter of a CPU.
const READS_MIN: u32 = 300;
/// With fewer reads in flight, handing them to another thread only adds latency.
const DEPTH_MIN: usize = 8;

#[derive(Default)]
pub(crate) struct ReadRate {
    window_end: Nanos,
    reads: u32,
    was_high: bool,
}

impl ReadRate {
    /// Counts a read that finds `depth` operations in flight, and returns true if the thread should submit it.
    pub fn on_read(&mut self, now: Nanos, depth: usize) -> bool {
        if now >= self.window_end {
            self.was_high = self.reads >= READS_MIN && now < self.window_end + WINDOW;
            (self.window_end, self.reads) = (now + WINDOW, 0);
        }
        self.reads += u32::from(depth >= DEPTH_MIN);
        self.was_high
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_sustained_high_rate_with_a_deep_queue_uses_the_thread() {
        let (mut rate, mut now) = (ReadRate::default(), Nanos::from_secs(1));
        let mut run = |interval_us: u64, depth, count| {
            (0..count).fold(false, |_, _| {
                now = now + Nanos(interval_us * 1000);
                rate.on_read(now, depth)
            })
        };
        assert!(!run(100, 32, 1000) && !run(10, 1, 5000));
        assert!(run(10, 32, 5000));
        assert!(!run(50_000, 32, 1), "a pause ends it");
    }
}
