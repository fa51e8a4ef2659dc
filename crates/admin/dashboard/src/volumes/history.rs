//! The load of each volume over the last day. Times are in seconds. Idle volumes take no space, and the finished intervals take
//! at most 33 MiB.

use manage::volumes::{InodeId, Load};
use overview::volume_status::most_notable;
use serde_json::{Value, json};
use std::collections::{BTreeMap, VecDeque};

const HOUR: u64 = 3600;
pub const RANGE_MAX: u64 = 24 * HOUR;
/// The most volumes in one finished interval.
const VOLUMES_MAX: usize = 2048;
/// The most volumes in the current interval.
const CANDIDATES_MAX: usize = 16_384;
const SERIES: [&str; 6] = ["reads", "writes", "read_bytes", "written_bytes", "latency", "p99_latency"];

/// A value for each of [`SERIES`]. NaN means unknown, and is null in JSON.
type Point = [f32; SERIES.len()];

fn point(load: Option<Load>) -> Point {
    let values = load
        .map(|l| [Some(l.reads), Some(l.writes), Some(l.read_bytes), Some(l.written_bytes), l.latency, l.p99_latency]);
    values.unwrap_or_default().map(|value| value.map_or(f32::NAN, |value| value as f32))
}

/// One volume's samples in the current interval.
#[derive(Default)]
struct Sum {
    rates: [f64; 4],
    /// Each mean latency is weighted with its requests.
    latency: f64,
    weight: f64,
    highest_p99: f64,
    unknown_samples: u32,
}

impl Sum {
    fn add(&mut self, load: Option<Load>) {
        self.unknown_samples += u32::from(load.is_none());
        let load = load.unwrap_or_default();
        let rates = [load.reads, load.writes, load.read_bytes, load.written_bytes];
        self.rates.iter_mut().zip(rates).for_each(|(sum, rate)| *sum += rate);
        if let Some((latency, p99)) = load.latency.zip(load.p99_latency) {
            // A stalled volume completes no request.
            let weight = load.iops().max(1.0);
            self.latency += latency * weight;
            self.weight += weight;
            self.highest_p99 = self.highest_p99.max(p99);
        }
    }

    /// The volume was idle in those of the `samples` that have not listed it.
    fn mean(&self, samples: u32) -> Option<Load> {
        let known = samples.checked_sub(self.unknown_samples).filter(|known| *known > 0)?;
        let [reads, writes, read_bytes, written_bytes] = self.rates.map(|sum| sum / f64::from(known));
        let (latency, p99_latency) =
            (self.weight > 0.0).then(|| (self.latency / self.weight, self.highest_p99)).unzip();
        Some(Load { reads, writes, read_bytes, written_bytes, latency, p99_latency, ..Load::default() })
    }
}

#[derive(Default)]
struct Current {
    /// That of the last sample.
    time: u64,
    samples: u32,
    sums: BTreeMap<InodeId, Sum>,
}

struct Finished {
    time: u64,
    /// Sorted by inode.
    points: Box<[(InodeId, Point)]>,
    /// The volumes without a point were idle. Otherwise their load is unknown.
    is_complete: bool,
}

impl Current {
    fn point(&self, ino: InodeId) -> Point {
        let absent = (self.sums.len() < CANDIDATES_MAX).then(Load::default);
        point(self.sums.get(&ino).map_or(absent, |sum| sum.mean(self.samples)))
    }

    fn finish(self) -> Finished {
        let means = self.sums.iter().map(|(ino, sum)| (*ino, sum.mean(self.samples))).collect();
        let mut kept = most_notable(means, VOLUMES_MAX, |(_, load): &(InodeId, Option<Load>)| *load);
        kept.sort_by_key(|(ino, _)| *ino);
        let points = kept.iter().map(|(ino, load)| (*ino, point(*load))).collect();
        Finished { time: self.time, points, is_complete: self.sums.len() <= VOLUMES_MAX }
    }
}

impl Finished {
    fn point(&self, ino: InodeId) -> Point {
        let found = self.points.binary_search_by_key(&ino, |(ino, _)| *ino);
        found.map_or_else(|_| point(self.is_complete.then(Load::default)), |index| self.points[index].1)
    }
}

/// The last `RANGE` seconds, in intervals of `STEP`.
#[derive(Default)]
struct Intervals<const STEP: u64, const RANGE: u64> {
    finished: VecDeque<Finished>,
    current: Option<Current>,
}

impl<const STEP: u64, const RANGE: u64> Intervals<STEP, RANGE> {
    fn record(&mut self, now: u64, loads: &[(InodeId, Option<Load>)]) {
        self.finished.extend(self.current.take_if(|current| current.time / STEP != now / STEP).map(Current::finish));
        // The clock may have been set back.
        self.finished.retain(|old| old.time / STEP < now / STEP && now - old.time < RANGE);
        let current = self.current.get_or_insert_default();
        (current.time, current.samples) = (now, current.samples + 1);
        for (ino, load) in loads {
            if current.sums.len() < CANDIDATES_MAX || current.sums.contains_key(ino) {
                current.sums.entry(*ino).or_default().add(*load);
            }
        }
    }

    fn to_json(&self, ino: InodeId, now: u64, range: u64) -> Value {
        let start = now.saturating_sub(range);
        let finished = self.finished.iter().map(|interval| (interval.time, interval.point(ino)));
        let all = finished.chain(self.current.iter().map(|current| (current.time, current.point(ino))));
        let points = all.filter(|(time, _)| *time >= start).map(|(time, point)| {
            Value::from_iter(SERIES.into_iter().zip(point.map(Value::from)).chain([("time", time.into())]))
        });
        json!({ "start": start, "end": now, "step": STEP, "points": Value::from_iter(points) })
    }
}

#[derive(Default)]
pub struct History {
    recent: Intervals<15, HOUR>,
    coarse: Intervals<300, RANGE_MAX>,
}

impl History {
    /// `loads` has the busy volumes, and those whose load is unknown.
    pub fn record(&mut self, now: u64, loads: &[(InodeId, Option<Load>)]) {
        self.recent.record(now, loads);
        self.coarse.record(now, loads);
    }

    /// Returns the last `range` seconds. Times without a sample have no point.
    pub fn to_json(&self, ino: InodeId, now: u64, range: u64) -> Value {
        if range <= HOUR { self.recent.to_json(ino, now, range) } else { self.coarse.to_json(ino, now, range) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reads(ino: u64, reads: f64) -> (InodeId, Option<Load>) {
        (InodeId(ino), Some(Load { reads, latency: Some(reads), p99_latency: Some(reads), ..Load::default() }))
    }

    fn series(history: &History, ino: u64, range: u64, name: &str) -> Vec<Option<f64>> {
        let json = history.to_json(InodeId(ino), range, range);
        json["points"].as_array().unwrap().iter().map(|point| point[name].as_f64()).collect()
    }

    #[test]
    fn idle_times_are_zero_and_unknown_times_are_null() {
        let mut history = History::default();
        history.record(0, &[reads(1, 3.0)]);
        history.record(5, &[reads(1, 9.0)]);
        history.record(10, &[]);
        history.record(15, &[(InodeId(1), None)]);
        history.record(90, &[]);
        assert_eq!(series(&history, 1, HOUR, "reads"), [Some(4.0), None, Some(0.0)]);
        assert_eq!(series(&history, 1, HOUR, "latency"), [Some(7.5), None, None]);
        assert_eq!(series(&history, 1, RANGE_MAX, "reads"), [Some(3.0)]);
        assert_eq!(series(&history, 2, HOUR, "reads"), [Some(0.0); 3]);
        history.record(20, &[]);
        assert_eq!(series(&history, 1, HOUR, "time"), [Some(10.0), Some(20.0)], "the clock was set back");
    }

    #[test]
    fn memory_is_bounded_and_omitted_volumes_do_not_look_idle() {
        let mut history = History::default();
        history.record(0, &Vec::from_iter((1..=3000).map(|n| reads(n, n as f64))));
        history.record(15, &[]);
        assert_eq!(history.recent.finished[0].points.len(), VOLUMES_MAX);
        assert_eq!([1, 3000].map(|ino| series(&history, ino, HOUR, "reads")[0]), [None, Some(3000.0)]);
        (30..2 * RANGE_MAX).step_by(15).for_each(|now| history.record(now, &[]));
        let intervals = history.recent.finished.len() + history.coarse.finished.len();
        assert!(intervals * VOLUMES_MAX * size_of::<(InodeId, Point)>() <= 33 << 20);
    }
}
