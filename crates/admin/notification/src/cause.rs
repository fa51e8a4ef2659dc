//! What a dashboard sees in the cluster's status.

use crate::bounded;
use serde::{Deserialize, Serialize};
use types::MdsId;

/// With these limits, a full journal fits into an extended attribute.
const SUBJECT_BYTES_MAX: usize = 200;
const TEXT_BYTES_MAX: usize = 700;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    #[default]
    Warning,
    Critical,
}

impl Level {
    pub fn name(self) -> &'static str {
        match self {
            Level::Warning => "warning",
            Level::Critical => "critical",
        }
    }
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct CauseId {
    /// The code of a warning in `status`.
    pub code: String,
    /// A server, host, schedule or the like. It is empty for the cluster as a whole.
    pub subject: String,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Cause {
    #[serde(flatten)]
    pub id: CauseId,
    pub level: Level,
    pub message: String,
    pub advice: Option<String>,
}

impl Cause {
    pub fn new(code: &str, subject: &str, level: Level, message: &str, advice: Option<&str>) -> Cause {
        let id = CauseId { code: code.into(), subject: bounded(subject, SUBJECT_BYTES_MAX) };
        let bytes = if advice.is_some() { TEXT_BYTES_MAX / 2 } else { TEXT_BYTES_MAX };
        Cause { id, level, message: bounded(message, bytes), advice: advice.map(|advice| bounded(advice, bytes)) }
    }
}

#[derive(Clone, Debug)]
pub struct Finding {
    pub cause: Cause,
    /// Another finding explains this one. It is not announced then, but neither does it count as resolved.
    pub is_consequence: bool,
}

#[derive(Clone, Debug)]
pub enum Status {
    Known {
        findings: Vec<Finding>,
        /// Whether the leader has answered every query. Otherwise a missing finding proves nothing.
        is_complete: bool,
        /// The metadata server on the dashboard's host.
        own_server: Option<MdsId>,
    },
    /// The dashboard reaches no leader.
    Outage { cause: Cause, responding: Vec<MdsId> },
}
