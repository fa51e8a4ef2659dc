//! The health and the load of a volume.

use manage::volumes::{Health, Load};
use schemars::JsonSchema;
use serde::Serialize;

/// A `degraded` volume has fewer replicas or shards than wanted. A `read-only` one can be read, but writes wait. An `unavailable`
/// one has data that cannot be read now, and a `damaged` one has lost data. An interrupted command leaves an `incomplete` one.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum VolumeHealth {
    Healthy,
    Degraded,
    ReadOnly,
    Unavailable,
    Damaged,
    Incomplete,
    Unknown,
}

impl From<Health> for VolumeHealth {
    fn from(health: Health) -> VolumeHealth {
        match health {
            Health::Healthy => Self::Healthy,
            Health::Degraded => Self::Degraded,
            Health::ReadOnly => Self::ReadOnly,
            Health::Unavailable => Self::Unavailable,
            Health::Damaged => Self::Damaged,
            Health::Incomplete => Self::Incomplete,
            Health::Unknown => Self::Unknown,
        }
    }
}

/// What the volume's guests have done in a recent interval of five seconds. Counts are per second, and times in seconds.
#[derive(Serialize, JsonSchema)]
pub struct VolumeLoad {
    reads: f64,
    writes: f64,
    read_bytes: f64,
    written_bytes: f64,
    /// The mean. It is null without requests, as is `p99_latency`.
    latency: Option<f64>,
    p99_latency: Option<f64>,
    /// The age of the oldest unanswered request, if that is a second or more.
    stalled: Option<f64>,
    /// Requests have waited for the volume's rate limits.
    limited: bool,
}

impl From<Load> for VolumeLoad {
    fn from(load: Load) -> VolumeLoad {
        let Load { reads, writes, read_bytes, written_bytes, latency, p99_latency, stalled, is_limited } = load;
        VolumeLoad { reads, writes, read_bytes, written_bytes, latency, p99_latency, stalled, limited: is_limited }
    }
}
