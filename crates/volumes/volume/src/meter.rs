//! Measures the requests to each volume as its guest sees them, for the reports to the leader.

use crate::Measured;
use crate::requests::transferred_bytes;
use block::{Handle, Request, Tag};
use std::collections::{BTreeMap, BTreeSet};
use types::{InodeId, Nanos};
use wire::load::{BUCKETS, Work, bucket, bucket_end};
use wire::volume::status::{REPORT_INTERVAL, VolumeLoad};

/// An unanswered request of this age counts in each report with the time that it has waited so far.
const STALLED_AFTER: Nanos = Nanos::from_secs(1);

struct Started {
    ino: InodeId,
    at: Nanos,
    work: Work,
    bytes: u64,
}

/// One volume's requests in the current interval.
struct Interval {
    load: VolumeLoad,
    slowest: u64,
    histogram: Box<[u32; BUCKETS]>,
}

impl Default for Interval {
    fn default() -> Interval {
        Interval { load: VolumeLoad::default(), slowest: 0, histogram: Box::new([0; BUCKETS]) }
    }
}

impl Interval {
    fn add_latency(&mut self, micros: u64) {
        self.load.samples += 1;
        self.load.total_latency += micros;
        self.slowest = self.slowest.max(micros);
        self.histogram[bucket(micros)] += 1;
    }

    fn p99(&self) -> u64 {
        let mut slower = 0;
        let found = self.histogram.iter().rposition(|count| {
            slower += u64::from(*count);
            slower > self.load.samples / 100
        });
        // The last bucket has no upper bound.
        found.filter(|class| class + 1 < BUCKETS).map_or(u64::MAX, bucket_end).min(self.slowest)
    }

    /// Scales the counts to one [`REPORT_INTERVAL`], because a busy process reports late.
    fn finish(self, length: Nanos) -> VolumeLoad {
        let mut load = VolumeLoad { p99_latency: self.p99().max(self.load.stalled), ..self.load };
        let length = u128::from(length.0);
        for count in [&mut load.reads, &mut load.writes, &mut load.read_bytes, &mut load.written_bytes] {
            *count = ((u128::from(*count) * u128::from(REPORT_INTERVAL.0) + length / 2) / length) as u64;
        }
        load
    }
}

#[derive(Default)]
pub struct LoadMeter {
    handles: BTreeMap<Handle, InodeId>,
    unanswered: BTreeMap<Tag, Started>,
    intervals: BTreeMap<InodeId, Interval>,
    /// The volumes that were busy in the last report.
    reported: BTreeSet<InodeId>,
    /// The start of the current interval. `None` while all volumes are idle.
    since: Option<Nanos>,
}

impl LoadMeter {
    /// Only the requests of such handles are measured.
    pub fn on_opened(&mut self, handle: Handle, ino: InodeId) {
        self.handles.insert(handle, ino);
    }

    pub fn on_closed(&mut self, handle: Handle) {
        self.handles.remove(&handle);
    }

    /// Returns the request if it is measured.
    pub fn on_submitted(&mut self, now: Nanos, tag: Tag, handle: Handle, request: &Request) -> Option<Measured> {
        let ino = *self.handles.get(&handle)?;
        let work = match request {
            Request::Extents { .. } => return None,
            Request::Read { .. } => Work::Read,
            Request::Flush => Work::Flush,
            _ => Work::Write,
        };
        self.since.get_or_insert(now);
        let bytes = transferred_bytes(request).unwrap_or(0);
        let replaced = self.unanswered.insert(tag, Started { ino, at: now, work, bytes });
        replaced.is_none().then_some(Measured { work, bytes })
    }

    /// Returns the request and its latency if it is measured.
    pub fn on_completed(&mut self, now: Nanos, tag: Tag, has_succeeded: bool) -> Option<(Measured, Nanos)> {
        let Started { ino, at, work, bytes } = self.unanswered.remove(&tag)?;
        let interval = self.intervals.entry(ino).or_default();
        interval.add_latency(now.since(at).0 / 1000);
        let load = &mut interval.load;
        match work {
            Work::Read if has_succeeded => (load.reads, load.read_bytes) = (load.reads + 1, load.read_bytes + bytes),
            Work::Write if has_succeeded => {
                (load.writes, load.written_bytes) = (load.writes + 1, load.written_bytes + bytes)
            }
            _ => {}
        }
        Some((Measured { work, bytes }, now.since(at)))
    }

    /// When the next report is due.
    pub fn deadline(&self) -> Nanos {
        self.since.map_or(Nanos::NEVER, |since| since + REPORT_INTERVAL)
    }

    /// Returns the busy volumes and those that have just become idle, if a report is due. The caller fills in `is_limited`.
    pub fn take_report(&mut self, now: Nanos) -> Vec<(InodeId, VolumeLoad)> {
        let Some(since) = self.since.filter(|_| now >= self.deadline()) else { return Vec::new() };
        let mut intervals = std::mem::take(&mut self.intervals);
        for request in self.unanswered.values().filter(|request| now.since(request.at) >= STALLED_AFTER) {
            let (interval, age) = (intervals.entry(request.ino).or_default(), now.since(request.at).0 / 1000);
            interval.add_latency(age);
            interval.load.stalled = interval.load.stalled.max(age);
        }
        let earlier = std::mem::replace(&mut self.reported, intervals.keys().copied().collect());
        self.since = (!(self.reported.is_empty() && self.unanswered.is_empty())).then_some(now);
        let busy = intervals.into_iter().map(|(ino, interval)| (ino, interval.finish(now.since(since))));
        busy.chain(earlier.difference(&self.reported).map(|ino| (*ino, VolumeLoad::default()))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::rng::Rng;

    const HANDLE: Handle = Handle(1);
    const VOLUME: InodeId = InodeId(7);
    const READ: Request = Request::Read { offset: 0, length: 512 };

    fn meter() -> LoadMeter {
        let mut meter = LoadMeter::default();
        meter.on_opened(HANDLE, VOLUME);
        meter.on_opened(Handle(2), InodeId(8));
        meter
    }

    #[test]
    fn reports_agree_with_the_exact_figures() {
        for seed in 0..50 {
            let (mut rng, mut meter) = (Rng::new(seed), meter());
            let count = 1 + rng.below(2000);
            let mut latencies = Vec::from_iter((0..count).map(|_| rng.below(4_000_000) >> rng.below(16)));
            latencies.sort_unstable();
            (0..count).for_each(|tag| _ = meter.on_submitted(Nanos::ZERO, tag, HANDLE, &READ));
            (0..).zip(&latencies).for_each(|(tag, micros)| _ = meter.on_completed(Nanos(micros * 1000), tag, true));
            let [(VOLUME, load)] = meter.take_report(REPORT_INTERVAL)[..] else { panic!("seed {seed}") };
            assert_eq!((load.reads, load.read_bytes, load.total_latency), (count, count * 512, latencies.iter().sum()));
            let exact = latencies[(count - 1 - count / 100) as usize];
            assert!((exact..=exact + exact / 8 + 1).contains(&load.p99_latency), "seed {seed}");
        }
    }

    #[test]
    fn one_hanging_request_shows_until_it_ends() {
        let (mut meter, at) = (meter(), Nanos::from_secs);
        (0..=1000).for_each(|tag| _ = meter.on_submitted(at(0), tag, HANDLE, &READ));
        (1..=1000).for_each(|tag| _ = meter.on_completed(at(0), tag, true));
        assert_eq!(meter.take_report(at(4)), []);
        // This report is late by a whole interval.
        let (_, load) = meter.take_report(at(10))[0];
        assert_eq!((load.reads, load.stalled, load.p99_latency), (500, 10_000_000, 10_000_000));
        let (_, load) = meter.take_report(at(15))[0];
        assert_eq!((load.reads, load.samples, load.total_latency), (0, 1, 15_000_000));
        meter.on_completed(at(100), 0, false);
        let (_, load) = meter.take_report(at(100))[0];
        assert_eq!((load.reads, load.stalled, load.p99_latency), (0, 0, 100_000_000));
        assert_eq!(meter.take_report(at(105)), [(VOLUME, VolumeLoad::default())]);
        assert_eq!(meter.deadline(), Nanos::NEVER);
    }
}
