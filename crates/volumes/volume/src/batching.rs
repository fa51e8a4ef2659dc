//! Decides whether a gateway pauses before its next iteration, so that small writes travel in batches.
//!
//! Most of the CPU time of a small write goes into wake-ups, system calls and cache misses, which a batch shares in the gateway, in
//! the chunk servers and in the guest. Without a pause, each request wakes all of them separately. A pause pays only while the
//! queue is deep and the CPUs are the bottleneck. It is a fraction of the present latency, which bounds the loss in other cases.

use types::{Nanos, UNIT};
use wire::load::Work;

/// Fewer writes in flight would not form a batch.
const DEPTH_MIN: usize = 8;
/// A pause lasts the average latency of a write divided by this.
const LATENCY_DIVISOR: u64 = 6;
/// A shorter sleep costs more than it saves, and a longer one would delay a read that arrives meanwhile too much.
const PAUSE_MIN: Nanos = Nanos(50_000);
const PAUSE_MAX: Nanos = Nanos(500_000);
/// How long the result of a look at the host's run queues counts.
const CPU_CHECK_INTERVAL: Nanos = Nanos::from_millis(10);
/// After a read, a flush or a large write, there is no pause for this long. Their guest probably waits for them.
const HOLD_OFF: Nanos = Nanos::from_millis(20);

/// A request that the [`crate::LoadMeter`] measures.
#[derive(Clone, Copy, Debug)]
pub struct Measured {
    pub work: Work,
    pub bytes: u64,
}

impl Measured {
    fn is_small_write(self) -> bool {
        self.work == Work::Write && self.bytes < u64::from(UNIT)
    }
}

#[derive(Debug, Default)]
pub struct Batching {
    small_writes: usize,
    other_requests: usize,
    /// A moving average over the small writes.
    latency: Nanos,
    held_off_until: Nanos,
    has_spare_cpu: bool,
    cpu_check_due: Nanos,
}

impl Batching {
    pub fn on_submitted(&mut self, request: Measured) {
        if request.is_small_write() {
            self.small_writes += 1;
        } else {
            self.other_requests += 1;
        }
    }

    pub fn on_completed(&mut self, now: Nanos, request: Measured, latency: Nanos) {
        if request.is_small_write() {
            self.small_writes = self.small_writes.saturating_sub(1);
            self.latency = Nanos((7 * self.latency.0 + latency.0) / 8);
        } else {
            self.other_requests = self.other_requests.saturating_sub(1);
            self.held_off_until = now + HOLD_OFF;
        }
    }

    /// Returns how long to pause after the submitted requests have been sent.
    pub fn pause(&mut self, now: Nanos, has_spare_cpu: impl FnOnce() -> bool) -> Option<Nanos> {
        let pause = Nanos(self.latency.0 / LATENCY_DIVISOR).min(PAUSE_MAX);
        if self.small_writes < DEPTH_MIN || self.other_requests > 0 || now < self.held_off_until || pause < PAUSE_MIN {
            return None;
        }
        if now >= self.cpu_check_due {
            self.has_spare_cpu = has_spare_cpu();
            self.cpu_check_due = now + CPU_CHECK_INTERVAL;
        }
        (!self.has_spare_cpu).then_some(pause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WRITE: Measured = Measured { work: Work::Write, bytes: 4096 };
    const NOW: Nanos = Nanos::from_secs(1);

    /// Returns the state after many writes of this latency, with `depth` of them still in flight.
    fn busy(depth: usize, latency: Nanos) -> Batching {
        let mut batching = Batching::default();
        (0..depth + 200).for_each(|_| batching.on_submitted(WRITE));
        (0..200).for_each(|_| batching.on_completed(NOW, WRITE, latency));
        batching
    }

    #[test]
    fn a_deep_queue_on_busy_cpus_pauses_for_a_bounded_part_of_its_latency() {
        let latency = Nanos::from_millis(1);
        let pause = busy(32, latency).pause(NOW, || false).unwrap();
        assert!(pause >= PAUSE_MIN && pause.0 <= latency.0 / LATENCY_DIVISOR, "{pause:?}");
        assert_eq!(busy(32, Nanos::from_secs(1)).pause(NOW, || false), Some(PAUSE_MAX));
    }

    #[test]
    fn shallow_queues_fast_writes_and_idle_cpus_get_no_pause() {
        let latency = Nanos::from_millis(1);
        assert_eq!(busy(DEPTH_MIN - 1, latency).pause(NOW, || false), None);
        assert_eq!(busy(32, PAUSE_MIN).pause(NOW, || false), None);
        assert_eq!(busy(32, latency).pause(NOW, || true), None);
    }

    #[test]
    fn other_requests_end_the_pauses_for_a_while() {
        for (work, bytes) in [(Work::Read, 4096), (Work::Flush, 0), (Work::Write, 1 << 20)] {
            let (mut batching, request) = (busy(32, Nanos::from_millis(1)), Measured { work, bytes });
            batching.on_submitted(request);
            assert_eq!(batching.pause(NOW, || false), None);
            batching.on_completed(NOW, request, Nanos::from_millis(1));
            assert_eq!(batching.pause(NOW, || false), None);
            assert!(batching.pause(NOW + HOLD_OFF, || false).is_some());
        }
    }
}
