//! Background jobs and their progress, as shown to operators.

use crate::settings::{PAUSED, Setting};
use serde::{Deserialize, Serialize};

/// A background job.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Job {
    /// Rebuilds replicas that are missing or are on offline servers.
    Replicate,
    /// Moves replicas off servers that are being drained.
    Release,
    /// Moves replicas to their file's tier, or out of a failure domain that they share.
    Relocate,
    /// Moves replicas from fuller servers to emptier ones.
    Balance,
    /// Deletes surplus replicas.
    Trim,
    /// Reads all stored data and verifies its checksums.
    Scrub,
}

impl Job {
    pub const ALL: [Job; 6] = [Job::Replicate, Job::Release, Job::Relocate, Job::Balance, Job::Trim, Job::Scrub];

    /// The name used in commands and output.
    pub fn name(self) -> &'static str {
        ["replicate", "release", "relocate", "balance", "trim", "scrub"][self as usize]
    }
    /// The setting that pauses this job.
    pub fn pause_setting(self) -> &'static Setting {
        &PAUSED[self as usize]
    }
    /// The former name of [`Self::pause_setting`], kept for existing programs.
    #[doc(hidden)]
    pub fn paused(self) -> &'static Setting {
        self.pause_setting()
    }
}

/// The progress of a job.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct JobReport {
    pub job: Job,
    /// An operator has paused the job.
    pub paused: bool,
    /// Replicas left to process; 0 for jobs that do not count replicas.
    pub copies: u64,
    /// Bytes left to process, including holes in sparse files.
    pub bytes: u64,
    /// Remaining replicas for which there is no target server or no running source.
    pub stuck: u64,
    /// Progress in thousandths, since the job started or since the current leader learned of it.
    pub done: u64,
    /// Recent throughput in bytes per second.
    pub rate: u64,
    /// Estimated seconds to completion, or `None` if it is too early to estimate or the job is stalled.
    pub eta: Option<u64>,
}

impl JobReport {
    /// Whether any work remains.
    pub fn is_open(&self) -> bool {
        self.copies > 0 || self.bytes > 0
    }
}
