//! When a schedule is due, and which host goes first.

use crate::{Definition, Schedule};
use turns::{LastAttempt, Turns};

pub(crate) const TURNS: Turns = Turns {
    // The host that ran the schedule last has the target open and its index cached, which saves requests.
    head_start: 10,
    turn_delay: 2,
    // The target may be a directory that only some hosts have.
    quick_attempts: 8,
    first_retry_delay: 15,
    retry_delay_max: 900,
    clock_tolerance: 60,
};

impl Definition {
    /// Returns the last regular time for a backup that is not after `time`.
    fn period_start(&self, time: u64) -> u64 {
        time.checked_sub(self.offset)
            .and_then(|shifted| shifted.checked_rem(self.interval))
            .map_or(0, |rest| time - rest)
    }

    fn next_period(&self, time: u64) -> u64 {
        self.period_start(time).saturating_add(self.interval)
    }

    /// A run that starts now backs up everything whose newest backup is older than this.
    pub fn cutoff(&self, now: u64) -> u64 {
        self.period_start(now).max(Some(self.requested).filter(|time| *time <= now).unwrap_or(0))
    }
}

impl Schedule {
    /// Returns the time from which a run is needed, which may have passed. A paused schedule has none.
    pub fn due_time(&self, now: u64) -> Option<u64> {
        let Schedule { definition, runs, .. } = self;
        if definition.is_paused {
            return None;
        }
        let requested = TURNS.credible(definition.requested, now).unwrap_or(0);
        // Of a regular time and a request that the last run has not met, the earlier one counts.
        let next_after =
            |time: u64| definition.next_period(time).min(if requested > time { requested } else { u64::MAX });
        let needed = runs.complete.and_then(|time| TURNS.credible(time, now)).map_or(requested, next_after);
        let Some(last) = runs.last.as_ref().filter(|_| runs.failures > 0) else { return Some(needed) };
        let failed = last.ended.unwrap_or(last.started);
        // One volume that keeps failing must not delay the next backups of the others.
        Some(needed.max(TURNS.retry_time(runs.failures, failed, next_after(last.started), now)))
    }

    /// Returns the time from which a host should try to run the schedule.
    pub fn start_time(&self, host: &str, now: u64) -> Option<u64> {
        let due = self.due_time(now)?;
        let Some(last) = &self.runs.last else { return Some(due) };
        let last = LastAttempt { host: &last.host, ended: last.ended, failed_hosts: &self.runs.failed_hosts };
        Some(TURNS.start_time(host, due, last))
    }
}
