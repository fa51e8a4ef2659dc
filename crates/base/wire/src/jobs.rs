//! What a cluster does in the background, as people see it.

use crate::settings::{PAUSED, Setting};
use serde::{Deserialize, Serialize};

/// A background job.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Job {
    /// Copies are made that chunks lack, or that stand on servers that are offline.
    Replicate,
    /// Copies leave servers that are released.
    Release,
    /// Copies go to their tier, or out of a failure domain that they share.
    Relocate,
    /// Copies go from fuller servers to emptier ones.
    Balance,
    /// Copies beyond those that are wanted go.
    Trim,
    /// Everything that is stored is read and compared with its checksums.
    Scrub,
}

impl Job {
    /// All of them.
    pub const ALL: [Job; 6] = [Job::Replicate, Job::Release, Job::Relocate, Job::Balance, Job::Trim, Job::Scrub];

    /// As people call it.
    pub fn name(self) -> &'static str {
        ["replicate", "release", "relocate", "balance", "trim", "scrub"][self as usize]
    }
    /// The setting that makes it rest.
    pub fn paused(self) -> &'static Setting {
        &PAUSED[self as usize]
    }
}

/// How far a job is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct JobReport {
    /// Which.
    pub job: Job,
    /// People have paused it.
    pub paused: bool,
    /// Copies that are left to do; 0 where they are not counted.
    pub copies: u64,
    /// Bytes that are left to do. Holes of files count.
    pub bytes: u64,
    /// Of the copies, those for which no server has a place, or of which no member runs.
    pub stuck: u64,
    /// Thousandths that are done since it began, or since this leader knows of it.
    pub done: u64,
    /// Bytes a second, lately.
    pub rate: u64,
    /// Seconds that the rest takes at this pace; None = too early to tell, or it does not move.
    pub eta: Option<u64>,
}

impl JobReport {
    /// Is there anything left to do?
    pub fn is_open(&self) -> bool {
        self.copies > 0 || self.bytes > 0
    }
}
