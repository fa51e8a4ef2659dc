//! What the user has asked of a schedule.

use crate::{Exclusions, InvalidExclusion};
use serde::{Deserialize, Serialize};
use types::retention::Retention;
use wire::access::{is_valid_pattern, matches};

/// The feature level from which a schedule can have a minimum age. A scheduler of release 0.4 does not run such a schedule.
pub const MINIMUM_AGE_LEVEL: u16 = 18;
/// The same for reading data back.
pub const READ_BACK_LEVEL: u16 = 18;
/// In seconds.
const DEFAULT_MINIMUM_AGE: u64 = 86_400;
const INTERVAL_MAX: u64 = 366 * 86_400;
const PATTERNS_MAX: usize = 64;
/// It keeps a definition below the limit for its record.
const PATH_MAX: usize = 200;
const UNMATCHED_MAX: usize = 5;
/// A lower rate would let a single blob hold up a request to stop for too long.
const RATE_MIN: u64 = 64 << 10;

/// A later field may change which backups are deleted, so a release refuses those that it does not know.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Definition {
    pub target: String,
    /// Seconds between backups.
    pub interval: u64,
    /// Backups are due this many seconds after each multiple of the interval.
    pub offset: u64,
    /// `None` never deletes a backup, and so needs no right to delete.
    #[serde(with = "as_text")]
    pub retention: Option<Retention>,
    /// No backup expires before it is this many seconds old.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub minimum_age: u64,
    /// The percentage of the target's data that each weekly check downloads, in addition to the new data. With 0, it downloads none.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub read_back: u8,
    /// Volume names in which `*` stands for any text, and paths of directories, whose last component may have a `*`.
    pub volumes: Vec<String>,
    /// Patterns of volumes that `volumes` does not select after all, and those of [`Self::exclusions`].
    pub exclude: Vec<String>,
    /// All volumes go into one backup, at one instant.
    #[serde(rename = "together")]
    pub is_together: bool,
    #[serde(rename = "metadata")]
    pub has_metadata: bool,
    /// The most bytes per second that a run reads.
    pub rate: Option<u64>,
    #[serde(rename = "paused")]
    pub is_paused: bool,
    /// When the schedule was added or resumed, or got another target. Its backups are not overdue for the time before.
    pub since: u64,
    /// Backups older than this are due at once.
    pub requested: u64,
    /// When the schedule got its current repository. The results of earlier runs say nothing about that one.
    pub repository_since: u64,
    /// A verification older than this is repeated after the next run.
    pub verify_requested: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InvalidSchedule {
    #[error("a schedule needs an interval from a second to a year")]
    Interval,
    #[error("invalid pattern `{0}`: use letters, digits, `.`, `-` and `_`, with `*` for any text")]
    Pattern(String),
    #[error(
        "invalid directory {0:?}: give a path below `/` of at most {PATH_MAX} bytes, without `.` and `..`, and with `*` only in its last name"
    )]
    Path(String),
    #[error(transparent)]
    Exclusion(InvalidExclusion),
    #[error("volumes and directories cannot be backed up at one instant; use two schedules")]
    Mixed,
    #[error("a schedule can have at most {PATTERNS_MAX} patterns; use `*`, or `pstorage volume set --backup-schedule`")]
    TooManyPatterns,
    #[error("the rate must be at least 64 KiB per second")]
    Rate,
    #[error("the share of the data to read back must be at most 100 percent")]
    ReadBack,
}

fn is_zero<T: Default + PartialEq>(number: &T) -> bool {
    *number == T::default()
}

/// Returns the minimum age that a new schedule gets with this policy.
///
/// A policy of periods keeps only the newest backup of the current period, so one backup of wiped data would delete the last good
/// one. A count without a unit says how many recent backups the user wants.
pub fn default_minimum_age(policy: &Retention) -> u64 {
    // Of backups with the same time, only such a count can keep more than one.
    let has_count = policy.as_count().is_some() || policy.expired(&[0, 0], 0).is_empty();
    if has_count { 0 } else { DEFAULT_MINIMUM_AGE }
}

fn is_path(name: &str) -> bool {
    name.starts_with('/')
}

/// Returns the parent and the last name of a path. A volume has no parent.
fn split(name: &str) -> (Option<&str>, &str) {
    name.rsplit_once('/').map_or((None, name), |(parent, last)| (Some(parent), last))
}

fn is_valid_path(pattern: &str) -> bool {
    pattern.len() <= PATH_MAX
        && !pattern.contains(char::is_control)
        && pattern.split('/').skip(1).all(|name| !matches!(name, "" | "." | ".."))
        && split(pattern).0.is_some_and(|parent| !parent.contains('*'))
}

/// As in a shell, a `*` does not match a leading dot. That leaves out the cluster's own directories and unfinished restores.
fn is_match(pattern: &str, name: &str) -> bool {
    let ((parent, pattern), (own_parent, name)) = (split(pattern), split(name));
    parent == own_parent && matches(pattern, name) && (pattern.starts_with('.') || !name.starts_with('.'))
}

impl Definition {
    pub fn check(&self) -> Result<(), InvalidSchedule> {
        let patterns = || self.volumes.iter().chain(&self.exclude);
        if !(1..=INTERVAL_MAX).contains(&self.interval) || self.offset >= self.interval {
            Err(InvalidSchedule::Interval)
        } else if let Some(pattern) = patterns().find(|pattern| !is_path(pattern) && !is_valid_pattern(pattern)) {
            Err(InvalidSchedule::Pattern(pattern.clone()))
        } else if let Some(path) = patterns().find(|pattern| self.is_about_members(pattern) && !is_valid_path(pattern))
        {
            Err(InvalidSchedule::Path(path.clone()))
        } else if let Err(error) = self.exclusions() {
            Err(InvalidSchedule::Exclusion(error))
        } else if self.is_together && (1..self.volumes.len()).contains(&self.directories().count()) {
            Err(InvalidSchedule::Mixed)
        } else if patterns().count() > PATTERNS_MAX {
            Err(InvalidSchedule::TooManyPatterns)
        } else if self.rate.is_some_and(|rate| rate < RATE_MIN) {
            Err(InvalidSchedule::Rate)
        } else if self.read_back > 100 {
            Err(InvalidSchedule::ReadBack)
        } else {
            Ok(())
        }
    }

    /// Whether a path selects or deselects whole directories, because it has the parent of one of the patterns for them.
    fn is_about_members(&self, path: &str) -> bool {
        self.directories().any(|other| split(other).0 == split(path).0)
    }

    /// Returns what the backups leave out within their directories.
    pub fn exclusions(&self) -> Result<Exclusions, InvalidExclusion> {
        Exclusions::new(&Vec::from_iter(self.excluded_paths()), &Vec::from_iter(self.directories()))
    }

    /// Returns the patterns that leave out files within the selected directories.
    pub fn excluded_paths(&self) -> impl Iterator<Item = &str> {
        self.exclude.iter().map(String::as_str).filter(|path| is_path(path) && !self.is_about_members(path))
    }

    /// Returns the patterns for directories.
    pub fn directories(&self) -> impl Iterator<Item = &str> {
        self.volumes.iter().map(String::as_str).filter(|pattern| is_path(pattern))
    }

    /// Whether the patterns select a volume, or the directory with this path. Either can also name the schedule itself.
    pub fn selects(&self, name: &str) -> bool {
        let is_in = |patterns: &[String]| patterns.iter().any(|pattern| is_match(pattern, name));
        // The temporary files among the volumes start with a dot.
        !name.starts_with('.') && is_in(&self.volumes) && !is_in(&self.exclude)
    }

    /// Whether a run that has started under `self` may go on under `other`.
    pub fn is_same_work(&self, other: &Definition) -> bool {
        *self == Definition { requested: self.requested, verify_requested: self.verify_requested, ..other.clone() }
    }

    /// Whether both definitions delete the same backups.
    pub fn has_same_retention(&self, other: &Definition) -> bool {
        self.target == other.target
            && self.retention == other.retention
            && self.minimum_age == other.minimum_age
            && self.volumes == other.volumes
            && self.exclude == other.exclude
            && self.has_metadata == other.has_metadata
    }

    /// Returns the patterns that match none of these names.
    pub fn unused_patterns(&self, selected: &[&str]) -> Vec<&str> {
        let patterns = self.volumes.iter().map(String::as_str);
        patterns.filter(|pattern| !selected.iter().any(|name| is_match(pattern, name))).collect()
    }

    /// Returns the patterns that suggest a gap in the backups: the plain names of volumes that do not exist, or all patterns if the
    /// schedule selects nothing.
    pub fn unmatched(&self, selected: &[&str]) -> Vec<String> {
        let is_missing = |pattern: &&String| {
            !pattern.contains('*') && self.selects(pattern) && !selected.contains(&pattern.as_str())
        };
        self.volumes
            .iter()
            .filter(|pattern| selected.is_empty() || is_missing(pattern))
            .take(UNMATCHED_MAX)
            .cloned()
            .collect()
    }
}

mod as_text {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};
    use types::retention::Retention;

    pub fn serialize<S: Serializer>(retention: &Option<Retention>, serializer: S) -> Result<S::Ok, S::Error> {
        retention.map(|policy| policy.to_string()).serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Retention>, D::Error> {
        Option::<String>::deserialize(deserializer)?.map(|text| text.parse().map_err(D::Error::custom)).transpose()
    }
}
