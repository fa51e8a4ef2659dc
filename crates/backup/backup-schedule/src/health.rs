//! Whether a schedule's backups are on time, and why not.

use crate::timing::TURNS;
use crate::{Attempt, Failure, Schedule};

/// A run of a schedule with a short interval may take at least this long.
const GRACE_MIN: u64 = 30;
/// Some host should have started a run so long after it was due.
const START_TIMEOUT: u64 = 120;
/// A run that has not advanced for so long is reported, although it has not given up.
const STALL_TIMEOUT: u64 = 120;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Health<'a> {
    Ok,
    Paused,
    /// The backups are still recent enough.
    Failing(Cause<'a>),
    /// A whole interval has passed without a complete run.
    Overdue(Cause<'a>),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cause<'a> {
    /// The first few failures, and the number of all.
    Failed(&'a [Failure], u32),
    /// The run is waiting for its target or the cluster.
    Stalled(&'a Attempt),
    /// The run has not ended yet.
    Slow(&'a Attempt),
    /// The run has ended without a result, and no host has continued it yet.
    Interrupted(&'a Attempt),
    /// No host has started a run that is due.
    NotStarted,
    /// See [`Schedule::is_held`].
    Held,
}

impl Schedule {
    /// Returns the time after which the backups are overdue.
    pub fn deadline(&self, now: u64) -> u64 {
        let known = self.runs.complete.into_iter().chain([self.definition.since]);
        let newest = known.filter_map(|time| TURNS.credible(time, now)).max().unwrap_or(now);
        let interval = self.definition.interval;
        newest.saturating_add(interval).saturating_add(interval.max(GRACE_MIN))
    }

    /// Whether a restore of the metadata has paused the schedule, and the user has not resumed it yet.
    pub fn is_held(&self) -> bool {
        self.definition.is_paused && self.runs.held_since == Some(self.definition.since)
    }

    pub fn health(&self, now: u64) -> Health<'_> {
        // The user has not asked for this pause, and may not know of it.
        if self.is_held() && now > self.deadline(now) {
            return Health::Overdue(Cause::Held);
        }
        let Some(due) = self.due_time(now) else { return Health::Paused };
        let due = due.max(TURNS.credible(self.definition.since, now).unwrap_or(0));
        // A run that takes longer than the interval is due again before it ends.
        let idle_since = self.runs.last.as_ref().and_then(|attempt| attempt.ended).unwrap_or(0).max(due);
        let is_abandoned = !self.is_running && now > idle_since.saturating_add(START_TIMEOUT);
        let is_waiting = |attempt: &Attempt| {
            attempt.ended.is_none()
                && attempt.progress.as_ref().is_some_and(|progress| progress.stalled >= STALL_TIMEOUT)
        };
        let cause = match &self.runs.last {
            Some(attempt) if self.is_running && is_waiting(attempt) => Cause::Stalled(attempt),
            _ if !self.runs.failed.is_empty() && !is_abandoned => {
                Cause::Failed(&self.runs.failed, self.runs.failed_count)
            }
            Some(attempt) if self.is_running => Cause::Slow(attempt),
            Some(attempt) if attempt.ended.is_none() => Cause::Interrupted(attempt),
            Some(attempt) if !is_abandoned && now <= idle_since.saturating_add(GRACE_MIN) => Cause::Slow(attempt),
            _ => Cause::NotStarted,
        };
        if now > self.deadline(now) {
            Health::Overdue(cause)
        } else if is_abandoned || matches!(cause, Cause::Failed(..) | Cause::Stalled(_)) {
            Health::Failing(cause)
        } else {
            Health::Ok
        }
    }
}
