//! When a mirror is due, and whether it is healthy. All times are in seconds.

use crate::{Mirror, Role};
use serde::{Deserialize, Serialize};
use turns::{LastAttempt, Turns};

const TURNS: Turns = Turns {
    head_start: 3,
    turn_delay: 3,
    // An attempt names only its own host, so two hosts that cannot reach the peer would alternate without a pause.
    quick_attempts: 0,
    first_retry_delay: 10,
    retry_delay_max: 10,
    clock_tolerance: 1,
};
/// The time that a transfer may take at least, even with a shorter interval.
const ALLOWANCE_MIN: u64 = 30;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Progress {
    pub volume: String,
    /// The offset that the stream has reached.
    pub done: u64,
    pub total: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Failure {
    pub cause: String,
    #[serde(rename = "conflict")]
    pub is_conflict: bool,
    /// The event log has it.
    #[serde(rename = "reported")]
    pub is_reported: bool,
}

/// The sender's current or last attempt. Safety does not depend on it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Attempt {
    pub host: String,
    pub started: u64,
    pub ended: Option<u64>,
    /// The bytes of its streams, after compression.
    pub sent: u64,
    pub progress: Option<Progress>,
    /// Of the last attempt that has ended.
    pub failure: Option<Failure>,
    /// The next attempt does not wait for the interval. After a forced promotion, it finds out whether both clusters are primary.
    #[serde(rename = "due")]
    pub is_due: bool,
    /// In a copy: a transfer has lacked space here, and none has been completed since.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub no_space: Option<Failure>,
    /// In a copy: a promotion has begun, and neither it nor a later transfer or failback has been completed.
    #[serde(rename = "promoting", skip_serializing_if = "std::ops::Not::not")]
    pub is_promoting: bool,
    /// In a copy: why a guest could not use the last complete point as it uses the primary's volumes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub defect: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Health {
    Ok,
    /// The first transfer is not complete.
    Initial,
    /// After a failback, no transfer is complete yet.
    Waiting,
    Switching,
    Paused,
    Failing,
    Overdue,
    /// An operator has to choose the primary.
    Conflict,
}

/// A mirror at one time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Status {
    pub name: String,
    pub mirror: Mirror,
    pub attempt: Attempt,
    /// A responding session holds its lock.
    pub is_running: bool,
    pub is_held: bool,
    /// A volume of the copy that has lost data, or cannot be read. Only a listing for the user has it.
    pub faulty_volume: Option<String>,
    pub now: u64,
}

impl Status {
    /// The age of the newest complete copy.
    pub fn lag(&self) -> Option<u64> {
        self.mirror.complete.map(|point| self.now.saturating_sub(point.time))
    }

    pub fn failure(&self) -> Option<&Failure> {
        if self.mirror.role == Role::Copy { self.attempt.no_space.as_ref() } else { self.attempt.failure.as_ref() }
    }

    fn is_promoting(&self) -> bool {
        self.mirror.role == Role::Copy && self.attempt.is_promoting
    }

    /// Whether a promotion has stopped, perhaps in the middle of its rollback. Nothing repeats it.
    pub fn has_interrupted_promotion(&self) -> bool {
        self.is_promoting() && !self.is_running
    }

    pub fn defect(&self) -> Option<&str> {
        self.attempt.defect.as_deref().filter(|_| self.mirror.role == Role::Copy)
    }

    pub fn is_failing(&self) -> bool {
        self.failure().is_some()
            || self.defect().is_some()
            || self.has_interrupted_promotion()
            || self.faulty_volume.is_some()
    }

    /// Whether a whole interval has been missed. A first transfer may take any time while it is running.
    pub fn is_overdue(&self) -> bool {
        let interval = self.mirror.settings.interval;
        let waited =
            (!self.is_running || self.failure().is_some()).then(|| self.now.saturating_sub(self.mirror.created));
        self.lag().or(waited).is_some_and(|age| age > interval.saturating_add(interval.max(ALLOWANCE_MIN)))
    }

    pub fn health(&self) -> Health {
        match self.mirror.role {
            _ if self.is_held || self.failure().is_some_and(|failure| failure.is_conflict) => Health::Conflict,
            Role::Primary if self.mirror.is_paused => Health::Paused,
            _ if self.is_overdue() => Health::Overdue,
            _ if self.is_failing() => Health::Failing,
            _ if self.is_promoting() => Health::Switching,
            Role::Changing | Role::HandingOver(_) => Health::Switching,
            _ if self.mirror.generation.is_none() || self.mirror.undo.is_some() => Health::Waiting,
            _ if self.mirror.complete.is_none() => Health::Initial,
            Role::Primary | Role::Copy => Health::Ok,
        }
    }

    /// Returns since when a host should have run the mirror, if it is due.
    pub fn due_since(&self, host: &str) -> Option<u64> {
        let Status { mirror, attempt, .. } = self;
        let interval = mirror.settings.interval;
        let due = match (mirror.role, attempt.ended.filter(|_| attempt.failure.is_some())) {
            _ if self.is_held => return None,
            (Role::Copy, _) => return None,
            (Role::Primary, _) if mirror.is_paused => return None,
            (_, Some(failed)) => TURNS.retry_time(1, failed, failed.saturating_add(interval), self.now),
            (Role::Primary, None) if !mirror.joining.is_empty() => {
                attempt.ended.and_then(|time| TURNS.credible(time, self.now)).unwrap_or(0)
            }
            (Role::Primary, None) if mirror.pending.is_none() && !attempt.is_due => {
                let complete = mirror.complete.and_then(|point| TURNS.credible(point.time, self.now));
                complete.map_or(0, |time| time.saturating_add(interval))
            }
            _ => 0,
        };
        let failed_host = attempt.failure.is_some().then(|| attempt.host.clone());
        let last = LastAttempt { host: &attempt.host, ended: attempt.ended, failed_hosts: failed_host.as_slice() };
        Some(TURNS.start_time(host, due, last)).filter(|time| *time <= self.now)
    }
}
