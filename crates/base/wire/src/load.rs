//! I/O load and latency statistics over the last few seconds. They are piggybacked on messages that are sent anyway.

use serde::{Deserialize, Serialize};
use types::Nanos;

/// The number of seconds that the totals cover, once the process has run that long.
pub const WINDOW_SECS: u64 = 20;
/// The number of most recent seconds used to measure current latency.
pub const RECENT_SECS: u64 = 3;
const SLOTS: usize = WINDOW_SECS as usize + 1;
const SECOND: u64 = 1_000_000_000;
/// The 99th percentile is not reported for fewer operations than this.
const MIN_P99_SAMPLES: u32 = 50;
/// The number of latency histogram buckets: eight per power of two, up to about a minute.
pub const BUCKETS: usize = 192;

/// Returns the histogram bucket for a latency in microseconds.
pub fn bucket(took: u64) -> usize {
    let shift = (took | 8).ilog2() - 3;
    (shift as usize * 8 + (took >> shift) as usize).min(BUCKETS - 1)
}
/// Returns the exclusive upper bound of a bucket, in microseconds.
pub fn bucket_end(class: usize) -> u64 {
    let shift = (class / 8).saturating_sub(1);
    ((class - shift * 8) as u64 + 1) << shift
}

/// The kind of an I/O operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Work {
    Read,
    Write,
    Flush,
}

/// I/O totals over a window of completed seconds. Times are in microseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Load {
    /// The length of the window in seconds; 0 if there is no data yet.
    pub seconds: u64,
    /// Completed reads.
    pub reads: u64,
    pub read_bytes: u64,
    /// Completed writes.
    pub writes: u64,
    pub write_bytes: u64,
    /// Completed flushes.
    pub flushes: u64,
    /// The sum of the latencies of all operations.
    pub waited: u64,
    /// The highest latency.
    pub slowest: u64,
    /// The time during which at least one operation was in flight; 0 where this is not measured.
    pub busy: u64,
    /// The mean latency over the last [`RECENT_SECS`] seconds; 0 if there were no operations.
    pub recent: u64,
    /// The 99th percentile latency over the last [`RECENT_SECS`] seconds, for reads and writes (index 0) and for
    /// flushes (index 1). It may be up to an eighth too high, and is 0 if there were too few samples.
    pub p99: [u64; 2],
}

impl Load {
    /// Converts a total over this window to a rate per second.
    pub fn rate(&self, sum: u64) -> f64 {
        sum as f64 / self.seconds.max(1) as f64
    }
    /// The mean latency in microseconds.
    pub fn average(&self) -> u64 {
        self.waited / (self.reads + self.writes + self.flushes).max(1)
    }
    /// Combines two loads. The result covers the longer of the two windows.
    pub fn and(self, o: Load) -> Load {
        Load {
            seconds: self.seconds.max(o.seconds),
            reads: self.reads + o.reads,
            read_bytes: self.read_bytes + o.read_bytes,
            writes: self.writes + o.writes,
            write_bytes: self.write_bytes + o.write_bytes,
            flushes: self.flushes + o.flushes,
            waited: self.waited + o.waited,
            slowest: self.slowest.max(o.slowest),
            busy: self.busy + o.busy,
            recent: self.recent.max(o.recent),
            p99: [0, 1].map(|i| self.p99[i].max(o.p99[i])),
        }
    }
}

/// Reads that another process has made from a disk. Times are in microseconds, and mean the same as in [`Load`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ReadTotals {
    pub reads: u32,
    pub bytes: u32,
    pub waited: u32,
    pub slowest: u32,
    pub busy: u32,
}

/// Totals of one kind of operation since its meter was created. They are not sent to peers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Lifetime {
    pub bytes: u64,
    /// The sum of the latencies, in microseconds.
    pub waited: u64,
    /// Operations by latency; see [`Self::bucket_end`]. The last bucket has no upper bound.
    pub buckets: [u64; 20],
}

impl Lifetime {
    const FIRST_BUCKET_LOG2: u32 = 6;

    /// Returns the exclusive upper bound of a bucket, in microseconds. It doubles from 64 µs to 17 s.
    pub fn bucket_end(index: usize) -> u64 {
        1 << Self::FIRST_BUCKET_LOG2 << index
    }
    fn record(&mut self, count: u64, bytes: u64, took: u64) {
        let index = (u64::BITS - (took >> Self::FIRST_BUCKET_LOG2).leading_zeros()) as usize;
        self.buckets[index.min(self.buckets.len() - 1)] += count;
        self.bytes += bytes;
        self.waited += count * took;
    }
}

/// Collects I/O statistics in a ring of one-second slots.
#[derive(Clone, Debug)]
pub struct Meter {
    slots: [Load; SLOTS],
    /// Latency histograms for the most recent seconds, split by operation kind as in [`Load::p99`].
    histograms: Box<[[[u32; BUCKETS]; 2]; RECENT_SECS as usize + 1]>,
    lifetime: Box<[Lifetime; 3]>,
    /// The current second. `first` is the second in which the meter was created.
    second: u64,
    first: u64,
}

impl Meter {
    /// Creates a meter that starts measuring at `now`.
    pub fn new(now: Nanos) -> Meter {
        let second = now.0 / SECOND;
        let (histograms, lifetime) = (Box::new([[[0; _]; _]; _]), Box::default());
        Meter { slots: [Load::default(); SLOTS], histograms, lifetime, second, first: second }
    }
    fn slot(&mut self, now: Nanos) -> &mut Load {
        let second = now.0 / SECOND;
        if second > self.second {
            let past = (second - self.second).min(SLOTS as u64);
            for s in second + 1 - past..=second {
                self.slots[s as usize % SLOTS] = Load::default();
                self.histograms[(s % (RECENT_SECS + 1)) as usize] = [[0; _]; _];
            }
            self.second = second;
        }
        &mut self.slots[self.second as usize % SLOTS]
    }
    /// Records a completed operation and its latency.
    pub fn record(&mut self, now: Nanos, what: Work, bytes: u64, took: Nanos) {
        let took = took.0 / 1000;
        self.lifetime[what as usize].record(1, bytes, took);
        let s = self.slot(now);
        match what {
            Work::Read => (s.reads, s.read_bytes) = (s.reads + 1, s.read_bytes + bytes),
            Work::Write => (s.writes, s.write_bytes) = (s.writes + 1, s.write_bytes + bytes),
            Work::Flush => s.flushes += 1,
        }
        s.waited += took;
        s.slowest = s.slowest.max(took);
        self.histograms[(self.second % (RECENT_SECS + 1)) as usize][usize::from(what == Work::Flush)][bucket(took)] +=
            1;
    }
    /// Records reads of another process. They count with their mean latency in [`Self::lifetime`], and not in [`Load::p99`].
    pub fn record_reads(&mut self, now: Nanos, totals: ReadTotals) {
        let ReadTotals { reads, bytes, waited, slowest, busy } = totals;
        let [reads, bytes, waited, slowest, busy] = [reads, bytes, waited, slowest, busy].map(u64::from);
        self.lifetime[Work::Read as usize].record(reads, bytes, waited / reads.max(1));
        let slot = self.slot(now);
        *slot = slot.and(Load { reads, read_bytes: bytes, waited, slowest, busy, ..Load::default() });
    }
    /// Returns the totals of all operations of one kind.
    pub fn lifetime(&self, what: Work) -> Lifetime {
        self.lifetime[what as usize]
    }
    /// Records `time` during which at least one operation was in flight.
    pub fn record_busy(&mut self, now: Nanos, time: Nanos) {
        self.slot(now).busy += time.0 / 1000;
    }
    /// Returns the totals over the completed seconds of the window.
    pub fn load(&mut self, now: Nanos) -> Load {
        self.slot(now);
        let begun = self.first.max(self.second.saturating_sub(WINDOW_SECS));
        let sum =
            |from: u64| (from..self.second).fold(Load::default(), |sum, s| sum.and(self.slots[s as usize % SLOTS]));
        let recent = sum(begun.max(self.second.saturating_sub(RECENT_SECS))).average();
        Load { seconds: self.second - begun, recent, p99: [0, 1].map(|kind| self.p99(kind)), ..sum(begun) }
    }
    fn p99(&self, kind: usize) -> u64 {
        let seconds = || self.second.saturating_sub(RECENT_SECS)..self.second;
        let count = |class: usize| {
            seconds().map(|s| self.histograms[(s % (RECENT_SECS + 1)) as usize][kind][class]).sum::<u32>()
        };
        let all: u32 = (0..BUCKETS).map(count).sum();
        let mut slower = 0;
        let reached = |class: &usize| {
            slower += count(*class);
            slower > all / 100
        };
        if all < MIN_P99_SAMPLES { 0 } else { (0..BUCKETS).rev().find(reached).map_or(0, bucket_end) }
    }
}

/// Resource usage reported by a metadata server.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ResourceUsage {
    /// Uptime in seconds.
    pub up: u64,
    /// CPU usage in thousandths of one CPU.
    pub cpu: u64,
    /// Memory usage in bytes.
    pub memory: u64,
    /// Log entries applied per second.
    pub commits: u64,
    /// The load on the server's disk.
    pub disk: Load,
}

/// The former name of [`ResourceUsage`], kept for existing programs.
#[doc(hidden)]
pub use self::ResourceUsage as Vitals;

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Nanos = Nanos::from_millis(1);

    #[test]
    fn totals_cover_the_last_completed_seconds() {
        let at = |ms: u64| Nanos::from_millis(5_500 + ms);
        let mut m = Meter::new(at(0));
        assert_eq!(m.load(at(0)), Load::default());
        m.record(at(100), Work::Write, 4096, MS);
        assert_eq!(m.load(at(400)).writes, 0, "the current second must not be counted");
        m.record(at(600), Work::Read, 10, Nanos::from_millis(3));
        m.record(at(700), Work::Flush, 0, MS);
        let l = m.load(at(2_000));
        assert_eq!((l.seconds, l.writes, l.write_bytes, l.reads, l.read_bytes, l.flushes), (2, 1, 4096, 1, 10, 1));
        assert_eq!((l.slowest, l.average(), l.recent, l.rate(l.write_bytes)), (3000, 5000 / 3, 5000 / 3, 2048.0));
        assert_eq!(m.load(at(4_400)).recent, 2000, "the mean of the read and the flush");
        // The first second leaves the window after 20 s, and after a long idle period the window is empty.
        assert_eq!((m.load(at(20_400)).writes, m.load(at(20_600)).writes), (1, 0));
        assert_eq!(m.load(at(21_400)).reads, 1);
        assert_eq!(m.load(at(90_000)), Load { seconds: WINDOW_SECS, ..Load::default() });
    }

    #[test]
    fn p99_covers_only_the_recent_seconds() {
        for took in [0, 7, 8, 15, 16, 17, 1000, 123_456, 50_000_000] {
            assert!((took + 1..=took + took / 8 + 1).contains(&bucket_end(bucket(took))), "{took}");
        }
        let mut m = Meter::new(Nanos::ZERO);
        (1..=1000).for_each(|us| m.record(MS, Work::Read, 1, Nanos(if us > 990 { SECOND } else { us * 1000 })));
        m.record(MS, Work::Flush, 0, MS);
        assert_eq!(m.load(Nanos::from_secs(3)).p99, [1024, 0]);
        assert_eq!(m.load(Nanos::from_secs(4)).p99, [0, 0]);
    }

    #[test]
    fn lifetime_totals_outlast_the_window() {
        let mut m = Meter::new(Nanos::ZERO);
        for (second, micros) in [(1, 63), (50, 64), (99, 100_000_000)] {
            m.record(Nanos::from_secs(second), Work::Write, 10, Nanos(micros * 1000));
        }
        let Lifetime { bytes, waited, buckets } = m.lifetime(Work::Write);
        assert_eq!((bytes, waited, buckets[0], buckets[1], buckets[19]), (30, 100_000_127, 1, 1, 1));
        assert_eq!((Lifetime::bucket_end(0), m.lifetime(Work::Read)), (64, Lifetime::default()));
    }

    #[test]
    fn every_second_counts_once() {
        let mut m = Meter::new(Nanos::ZERO);
        for ms in 0..100_000 {
            m.record(Nanos::from_millis(ms), Work::Write, 1, Nanos::ZERO);
            let l = m.load(Nanos::from_millis(ms));
            assert_eq!((l.seconds, l.writes), ((ms / 1000).min(WINDOW_SECS), (ms / 1000).min(WINDOW_SECS) * 1000));
        }
    }
}
