//! The load of a volume, in rates and seconds.

use wire::volume::status::{REPORT_INTERVAL, VolumeLoad};

/// What a volume's guests have done in a recent interval of five seconds. Counts are per second, and times in seconds.
#[derive(Clone, Copy, PartialEq, Debug, Default, serde::Serialize)]
pub struct Load {
    pub reads: f64,
    pub writes: f64,
    pub read_bytes: f64,
    pub written_bytes: f64,
    /// The mean. It is `None` without requests, as is `p99_latency`.
    pub latency: Option<f64>,
    pub p99_latency: Option<f64>,
    /// The age of the oldest unanswered request, if that is a second or more.
    pub stalled: Option<f64>,
    /// Requests have waited for the volume's rate limits.
    #[serde(rename = "limited")]
    pub is_limited: bool,
}

impl From<VolumeLoad> for Load {
    fn from(load: VolumeLoad) -> Load {
        let rate = |count: u64| count as f64 * 1000.0 / REPORT_INTERVAL.as_millis() as f64;
        let seconds = |micros: u64| micros as f64 / 1e6;
        Load {
            reads: rate(load.reads),
            writes: rate(load.writes),
            read_bytes: rate(load.read_bytes),
            written_bytes: rate(load.written_bytes),
            latency: load.total_latency.checked_div(load.samples).map(seconds),
            p99_latency: (load.samples > 0).then(|| seconds(load.p99_latency)),
            stalled: (load.stalled > 0).then(|| seconds(load.stalled)),
            is_limited: load.is_limited,
        }
    }
}

impl Load {
    pub fn iops(&self) -> f64 {
        self.reads + self.writes
    }

    /// In bytes per second.
    pub fn throughput(&self) -> f64 {
        self.read_bytes + self.written_bytes
    }
}

/// A figure by which volumes can be ranked.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ranking {
    Iops,
    Throughput,
    /// The mean, or the age of a stalled request if that is higher.
    Latency,
}

impl Ranking {
    /// An unknown load ranks below an idle one.
    pub fn of(self, load: Option<Load>) -> f64 {
        load.map_or(-1.0, |load| match self {
            Ranking::Iops => load.iops(),
            Ranking::Throughput => load.throughput(),
            Ranking::Latency => load.latency.unwrap_or(0.0).max(load.stalled.unwrap_or(0.0)),
        })
    }

    /// Puts the highest first, and otherwise keeps the order.
    pub fn sort<T>(self, all: &mut [T], load: impl Fn(&T) -> Option<Load>) {
        all.sort_by(|a, b| self.of(load(b)).total_cmp(&self.of(load(a))));
    }
}
