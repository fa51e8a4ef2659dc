//! The results of a schedule's runs. Only the holder of the schedule's lock changes them.

use serde::{Deserialize, Serialize};
use std::fmt;

/// These limits keep the record below `SCHEDULE_RECORD_MAX`, even if every character has to be escaped.
const FAILURES_MAX: usize = 4;
const CAUSE_BYTES_MAX: usize = 512;
const NAME_BYTES_MAX: usize = 200;
const FAILED_HOSTS_MAX: usize = 32;
const DAY: u64 = 86_400;
const VERIFY_INTERVAL: u64 = 7 * DAY;
const PRUNE_INTERVAL: u64 = DAY;
/// How soon a verification or a prune that has failed is repeated.
const MAINTENANCE_RETRY: u64 = 3600;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Runs {
    /// Everything that the schedule selects has a backup from this time or later.
    pub complete: Option<u64>,
    /// The run in progress, or else the last one.
    pub last: Option<Attempt>,
    /// The runs in a row that have not succeeded. One in progress counts, because its host may crash.
    pub failures: u32,
    /// Why the last run that has ended has failed. It lists only the first few volumes.
    pub failed: Vec<Failure>,
    /// The length that `failed` would have without its limit.
    pub failed_count: u32,
    /// The hosts that could not use the target since the last run that could, with the latest attempt last.
    pub failed_hosts: Vec<String>,
    /// See [`crate::Definition::unmatched`].
    pub unmatched: Vec<String>,
    pub maintenance: Maintenance,
    /// A restore of the metadata has paused the schedule while it had this [`crate::Definition::since`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held_since: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Attempt {
    pub host: String,
    pub started: u64,
    /// `None` while it runs, and after a crash.
    pub ended: Option<u64>,
    pub progress: Option<Progress>,
    pub totals: Totals,
}

/// What a run is doing.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    /// Such as `backing up vm1`.
    pub activity: String,
    /// In bytes.
    pub done: u64,
    pub total: u64,
    /// The seconds since it has last advanced.
    pub stalled: u64,
    /// What it has reported since then, such as a request that it repeats.
    pub note: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Totals {
    /// The volumes and directories that the schedule selects.
    pub volumes: u32,
    /// The backups that the run has created.
    pub created: u32,
    /// The backups that the run has deleted.
    pub expired: u32,
    pub read: u64,
    pub uploaded: u64,
    /// To the target, without those of [`Maintenance`].
    pub requests: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Failure {
    /// A volume, or the path of a directory. `None` if it concerns the whole run.
    pub volume: Option<String>,
    pub cause: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.volume {
            Some(path) if path.starts_with('/') => write!(f, "directory `{path}`: {}", self.cause),
            Some(volume) => write!(f, "volume `{volume}`: {}", self.cause),
            None => f.write_str(&self.cause),
        }
    }
}

/// The work that follows the backups.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Maintenance {
    /// When the target was last checked for missing data, with or without success.
    pub verified: u64,
    /// What that check has found.
    pub damage: Option<String>,
    /// When pruning was last attempted.
    pub pruned: u64,
    /// Backups have been deleted since pruning last succeeded.
    pub needs_prune: bool,
    /// Why expired backups could not be deleted.
    pub delete_error: Option<String>,
    /// Why the space of deleted backups could not be freed.
    pub prune_error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub read_back: Option<ReadBack>,
}

/// The state of a schedule that reads its target's data back.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ReadBack {
    /// When the latest share was chosen.
    pub started: u64,
    /// Some of it has not been read yet.
    #[serde(rename = "unfinished")]
    pub is_unfinished: bool,
    /// At the last check, the newest backups of all that the schedule selects had been read completely at this time or later.
    pub proved: Option<u64>,
    /// The number of volumes and directories whose newest backups had not been read completely.
    pub unproved: u32,
}

impl ReadBack {
    /// `proofs` has an entry for the newest backup of each volume and directory.
    pub fn finish(&mut self, is_unfinished: bool, proofs: &[Option<u64>]) {
        self.is_unfinished = is_unfinished;
        self.proved = proofs.iter().copied().min().flatten();
        self.unproved = proofs.iter().filter(|proof| proof.is_none()).count() as u32;
    }
}

/// How a run has ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// Everything has a backup from this time or later.
    Complete(u64),
    /// It has given way to a command or a shutdown, and the rest is due at once.
    Stopped,
    /// The other volumes have been backed up.
    Failed(Vec<Failure>),
    /// Nothing has been backed up. Another host may be able to reach the target.
    Unusable(String),
}

fn shorten(mut cause: String) -> String {
    cause.truncate(cause.floor_char_boundary(CAUSE_BYTES_MAX));
    cause
}

impl Runs {
    pub fn start(&mut self, host: &str, now: u64) {
        // One interruption is routine. A process that keeps crashing cannot record that itself.
        if let Some(last) = self.last.as_ref().filter(|last| last.ended.is_none() && self.failures >= 2) {
            let cause = format!(
                "its scheduler has ended in the middle of a run again, on {}; see its log, and check that host's memory",
                last.host
            );
            self.set_failed(vec![Failure { volume: None, cause }]);
        }
        let totals = Totals { volumes: self.last.as_ref().map_or(0, |last| last.totals.volumes), ..Totals::default() };
        self.last = Some(Attempt { host: host.into(), started: now, totals, ..Attempt::default() });
        self.failures = self.failures.saturating_add(1);
        self.held_since = None;
    }

    pub fn set_progress(&mut self, progress: Option<Progress>, totals: Totals) {
        if let Some(attempt) = &mut self.last {
            attempt.progress = progress.map(|progress| Progress {
                activity: shorten(progress.activity),
                note: progress.note.map(shorten),
                ..progress
            });
            attempt.totals = totals;
        }
    }

    /// Drops what only holds for a repository that the schedule has had before `since`.
    pub fn forget_before(&mut self, since: u64) {
        self.complete.take_if(|time| *time < since);
        if self.maintenance.verified.max(self.maintenance.pruned) < since && self.complete.is_none() {
            self.maintenance =
                Maintenance { delete_error: self.maintenance.delete_error.take(), ..Maintenance::default() };
        }
    }

    pub fn finish(&mut self, outcome: Outcome, now: u64) {
        let Some(attempt) = &mut self.last else { return };
        (attempt.ended, attempt.progress) = (Some(now), None);
        match outcome {
            Outcome::Stopped => self.failures = self.failures.saturating_sub(1),
            Outcome::Complete(time) => {
                (self.complete, self.failures) = (Some(time), 0);
                self.failed_hosts.clear();
                self.set_failed(Vec::new());
            }
            Outcome::Failed(all) => {
                self.failed_hosts.clear();
                self.set_failed(all);
            }
            Outcome::Unusable(cause) => {
                self.failed_hosts.retain(|host| *host != attempt.host);
                self.failed_hosts.push(attempt.host.clone());
                self.failed_hosts.drain(..self.failed_hosts.len().saturating_sub(FAILED_HOSTS_MAX));
                self.set_failed(vec![Failure { volume: None, cause }]);
            }
        }
    }

    fn set_failed(&mut self, all: Vec<Failure>) {
        self.failed_count = all.len().try_into().unwrap_or(u32::MAX);
        let first = all.into_iter().take(FAILURES_MAX);
        let shorten_name =
            |name: String| name[..name.floor_char_boundary(NAME_BYTES_MAX)].replace(char::is_control, "?");
        self.failed = first
            .map(|Failure { volume, cause }| Failure { volume: volume.map(shorten_name), cause: shorten(cause) })
            .collect();
    }
}

/// A time in the future is from a clock that has been set back since.
fn has_passed(interval: u64, since: u64, now: u64) -> bool {
    now.checked_sub(since).is_none_or(|age| age >= interval)
}

impl Maintenance {
    /// Damage is checked for more often, so that the warning ends soon after a repair.
    pub fn is_verify_due(&self, requested: u64, now: u64) -> bool {
        (self.verified + 1..=now).contains(&requested)
            || has_passed(if self.damage.is_some() { MAINTENANCE_RETRY } else { VERIFY_INTERVAL }, self.verified, now)
    }

    fn is_share_due(&self, now: u64) -> bool {
        self.read_back.is_none_or(|state| has_passed(VERIFY_INTERVAL, state.started, now))
    }

    /// Whether a schedule that reads `percent` of the data back each week needs a verification for that.
    pub fn is_read_back_due(&self, percent: u8, now: u64) -> bool {
        let is_unfinished = self.read_back.is_some_and(|state| state.is_unfinished);
        percent > 0 && (self.is_share_due(now) || is_unfinished && has_passed(MAINTENANCE_RETRY, self.verified, now))
    }

    /// Returns the percentage of the data to read, if the schedule reads any. The further verifications within a week get 0, and
    /// thus read only the new data and what is left of the share.
    pub fn start_verifying(&mut self, percent: u8, now: u64) -> Option<u8> {
        self.verified = now;
        if percent == 0 {
            self.read_back = None;
            return None;
        }
        if !self.is_share_due(now) {
            return Some(0);
        }
        self.read_back = Some(ReadBack { started: now, is_unfinished: true, ..self.read_back.unwrap_or_default() });
        Some(percent)
    }

    /// Pruning reads the list of blobs of every backup, so it does not follow each deletion.
    pub fn is_prune_due(&self, is_target_full: bool, now: u64) -> bool {
        let interval = if self.prune_error.is_some() { MAINTENANCE_RETRY } else { PRUNE_INTERVAL };
        // A backup that has filled the target has left packs that no backup uses.
        is_target_full || self.needs_prune && has_passed(interval, self.pruned, now)
    }

    /// The cause of a failed prune has probably gone if the backups work again, or if the user has asked for a run since.
    pub fn is_prune_worth_retrying(&self, has_recovered: bool, requested: u64) -> bool {
        self.prune_error.is_some() && (has_recovered || requested > self.pruned)
    }

    pub fn on_deleted(&mut self, result: Result<u32, String>) {
        // A deletion that has failed may have removed some.
        self.needs_prune |= result != Ok(0);
        self.delete_error = result.err().map(shorten);
    }

    pub fn on_verified(&mut self, damage: Option<String>, now: u64) {
        (self.verified, self.damage) = (now, damage.map(shorten));
    }

    pub fn on_pruned(&mut self, result: Result<(), String>, now: u64) {
        (self.pruned, self.needs_prune) = (now, result.is_err());
        self.prune_error = result.err().map(shorten);
    }
}
