//! The measurements behind the charts: every sample of the last hour, and means over five minutes for 30 days.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::collections::VecDeque;

const VERSION: u32 = 1;

// Times are in seconds.
pub const SAMPLE_INTERVAL: u64 = 5;
const HOUR: u64 = 3600;
const DAY: u64 = 24 * HOUR;
const COARSE_INTERVAL: u64 = 300;
const RETENTION: u64 = 30 * DAY;
/// The lengths of time that can be requested.
pub const RANGES: std::ops::RangeInclusive<u64> = 60..=RETENTION;
/// The most points in a response.
const POINTS_MAX: u64 = 240;
const TREND_WINDOW: u64 = 7 * DAY;
/// A daily rate or a forecast from less than this would mostly show the current job.
const TREND_SPAN_MIN: u64 = 6 * HOUR;

/// What the cluster reports at one moment. `None` means unknown.
#[derive(Clone, Copy, Default)]
pub struct Measurement {
    /// Reads and writes per second.
    pub operations: [f64; 2],
    /// Bytes read and written per second.
    pub bytes: [f64; 2],
    /// In seconds, like `p99_latency`.
    pub latency: Option<f64>,
    pub p99_latency: Option<f64>,
    /// Used and total bytes for file data.
    pub space: Option<(u64, u64)>,
}

const SERIES: [&str; 8] = ["reads", "writes", "read_bytes", "written_bytes", "latency", "p99_latency", "used", "total"];
const USED: usize = 6;
const TOTAL: usize = 7;

/// Seconds since the Unix epoch, and a value for each of [`SERIES`].
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Sample(u64, [Option<f64>; SERIES.len()]);

#[derive(Default, Serialize, Deserialize)]
pub struct History {
    version: u32,
    recent: VecDeque<Sample>,
    coarse: VecDeque<Sample>,
}

/// Averages the samples of each interval. Its time is that of its last sample.
fn means(samples: &[Sample], interval: u64) -> impl Iterator<Item = Sample> {
    samples.chunk_by(move |a, b| a.0 / interval == b.0 / interval).map(|group| {
        let mean = |series: usize| {
            let known: Vec<f64> = group.iter().filter_map(|sample| sample.1[series]).collect();
            (!known.is_empty()).then(|| known.iter().sum::<f64>() / known.len() as f64)
        };
        Sample(group[group.len() - 1].0, std::array::from_fn(mean))
    })
}

impl History {
    pub fn decode(bytes: &[u8]) -> Option<History> {
        serde_json::from_slice(bytes).ok().filter(|history: &History| history.version == VERSION)
    }

    pub fn encode(&self) -> Vec<u8> {
        json!({ "version": VERSION, "recent": self.recent, "coarse": self.coarse }).to_string().into()
    }

    /// Returns whether a coarse interval has been completed.
    pub fn record(&mut self, now: u64, m: Measurement) -> bool {
        // A host may boot with a date that is years off, which must not erase days of history. Old samples therefore expire by
        // their number.
        if self.coarse.len() as u64 > DAY / COARSE_INTERVAL && self.coarse.front().is_some_and(|oldest| now < oldest.0)
        {
            return false;
        }
        self.coarse.drain(..self.coarse.len().saturating_sub((RETENTION / COARSE_INTERVAL) as usize));
        // The clock may have been set back.
        self.recent.retain(|sample| sample.0 < now);
        self.coarse.retain(|sample| sample.0 < now);
        let completed = self.open_interval().filter(|mean| mean.0 / COARSE_INTERVAL != now / COARSE_INTERVAL);
        self.coarse.extend(completed);
        self.recent.retain(|sample| now - sample.0 <= HOUR);
        let ([reads, writes], [read, written]) = (m.operations.map(Some), m.bytes.map(Some));
        let (used, total) = m.space.map(|(used, total)| (used as f64, total as f64)).unzip();
        self.recent.push_back(Sample(now, [reads, writes, read, written, m.latency, m.p99_latency, used, total]));
        completed.is_some()
    }

    /// The mean of the samples that are not in `coarse` yet.
    fn open_interval(&self) -> Option<Sample> {
        let is_new = |sample: &Sample| self.coarse.back().is_none_or(|last| last.0 < sample.0);
        means(&self.recent.iter().copied().filter(is_new).collect::<Vec<_>>(), COARSE_INTERVAL).last()
    }

    fn coarse_since(&self, start: u64) -> Vec<Sample> {
        self.coarse.iter().copied().chain(self.open_interval()).filter(|sample| sample.0 >= start).collect()
    }

    /// Returns the last `range` seconds, which is one of [`RANGES`]. Times without a sample have no point.
    pub fn to_json(&self, now: u64, range: u64) -> Value {
        let start = now.saturating_sub(range);
        let (samples, interval) = match range {
            ..=HOUR => (self.recent.iter().copied().filter(|sample| sample.0 >= start).collect(), SAMPLE_INTERVAL),
            _ => (self.coarse_since(start), COARSE_INTERVAL),
        };
        let step = range.div_ceil(POINTS_MAX).next_multiple_of(interval);
        let point = |Sample(time, values)| {
            let values = SERIES.into_iter().zip(values).map(|(name, value)| (name.to_owned(), json!(value)));
            values.chain([("time".into(), json!(time))]).collect::<Map<_, _>>()
        };
        let points: Vec<_> = means(&samples, step).map(point).collect();
        json!({ "start": start, "end": now, "step": step, "points": points, "trend": self.trend(now) })
    }

    /// Fits a line to the used space.
    fn trend(&self, now: u64) -> Option<Value> {
        let mut samples = self.coarse_since(now.saturating_sub(TREND_WINDOW));
        samples.retain(|sample| sample.1[USED].is_some());
        let (first, last) = (samples.first()?, samples.last()?);
        if (samples.len() as u64) < TREND_SPAN_MIN / COARSE_INTERVAL {
            return None;
        }
        let points = || samples.iter().filter_map(|s| Some(((s.0 as f64 - first.0 as f64) / DAY as f64, s.1[USED]?)));
        let count = samples.len() as f64;
        let (day, used) = points().fold((0.0, 0.0), |(days, bytes), (x, y)| (days + x / count, bytes + y / count));
        let covariance: f64 = points().map(|(x, y)| (x - day) * (y - used)).sum();
        let per_day = (covariance / points().map(|(x, _)| (x - day).powi(2)).sum::<f64>()).round();
        let days_until_full = (per_day > 0.0).then_some((last.1[TOTAL]? - last.1[USED]?) / per_day);
        Some(
            json!({ "seconds": last.0.saturating_sub(first.0), "bytes_per_day": per_day, "days_until_full": days_until_full }),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: u64 = 1000 * DAY;

    /// The used space grows by one byte per second.
    fn record(history: &mut History, seconds: std::ops::Range<u64>) {
        for second in seconds.step_by(60) {
            let space = Some((second, 11 * DAY));
            history.record(START + second, Measurement { operations: [4.0, 0.0], space, ..Measurement::default() });
        }
    }

    #[test]
    fn a_trend_needs_hours_of_measurements() {
        let mut history = History::default();
        record(&mut history, 0..HOUR);
        assert_eq!(history.trend(START + HOUR), None);
        record(&mut history, HOUR..DAY);
        let trend = History::decode(&history.encode()).unwrap().trend(START + DAY).unwrap();
        assert_eq!(
            (trend["bytes_per_day"].as_f64(), trend["days_until_full"].as_f64().map(f64::round)),
            (Some(86_400.0), Some(10.0))
        );
    }

    #[test]
    fn the_trend_has_the_released_keys() {
        let mut history = History::default();
        record(&mut history, 0..DAY);
        let trend = &history.to_json(START + DAY, HOUR)["trend"];
        for key in ["seconds", "bytes_per_day", "days_until_full"] {
            assert!(trend[key].is_number(), "{key} in {trend}");
        }
    }

    #[test]
    fn outages_and_unknown_values_stay_gaps() {
        let mut history = History::default();
        record(&mut history, 0..HOUR);
        record(&mut history, 5 * HOUR..6 * HOUR);
        let json = history.to_json(START + 6 * HOUR, 6 * HOUR);
        let points = json["points"].as_array().unwrap();
        assert_eq!((points.len(), &json["step"]), (24, &json!(COARSE_INTERVAL)));
        assert!(points.iter().all(|point| point["reads"] == 4.0 && point["latency"].is_null()));
    }

    #[test]
    fn a_wrong_date_does_not_erase_the_history() {
        let mut history = History::default();
        record(&mut history, 0..DAY + HOUR);
        for now in [0, 10 * START, START + DAY + HOUR] {
            history.record(now, Measurement::default());
        }
        assert!(history.trend(START + DAY + HOUR).is_some());
    }

    #[test]
    fn a_clock_that_is_set_back_keeps_the_samples_in_order() {
        let mut history = History::default();
        record(&mut history, 0..2 * HOUR);
        record(&mut history, 600..1200);
        assert!(history.coarse_since(0).is_sorted_by(|a, b| a.0 < b.0) && history.recent.len() == 10);
    }
}
