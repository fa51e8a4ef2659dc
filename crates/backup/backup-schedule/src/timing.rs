//! When a schedule is due, and which host goes first.

use crate::{Definition, Schedule};

/// The head start of the host that ran the schedule last. That host has the target open and its index cached, which saves requests.
const HANDOVER_DELAY: u64 = 10;
/// Longer than the interval at which the hosts poll.
const TURN_DELAY: u64 = 2;
/// After so many hosts have failed, the fault is unlikely to be theirs, and the others wait like them.
const QUICK_ATTEMPTS_MAX: usize = 8;
const FIRST_RETRY_DELAY: u64 = 15;
const RETRY_DELAY_MAX: u64 = 900;
/// A stored time that is further ahead than this is from before the clock was set back.
const CLOCK_TOLERANCE: u64 = 60;

/// Returns a stored time, unless the clock has been set back since. That time would otherwise postpone all backups.
pub(crate) fn credible(time: u64, now: u64) -> Option<u64> {
    (time <= now.saturating_add(CLOCK_TOLERANCE)).then_some(time)
}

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
        let requested = credible(definition.requested, now).unwrap_or(0);
        // Of a regular time and a request that the last run has not met, the earlier one counts.
        let next_after =
            |time: u64| definition.next_period(time).min(if requested > time { requested } else { u64::MAX });
        let needed = runs.complete.and_then(|time| credible(time, now)).map_or(requested, next_after);
        let Some(last) = runs.last.as_ref().filter(|_| runs.failures > 0) else { return Some(needed) };
        let delay = FIRST_RETRY_DELAY.saturating_mul(1 << (runs.failures - 1).min(16)).min(RETRY_DELAY_MAX);
        // One volume that keeps failing must not delay the next backups of the others.
        let retry = |ended: u64| ended.saturating_add(delay).min(next_after(last.started));
        Some(needed.max(credible(last.ended.unwrap_or(last.started), now).map_or(0, retry)))
    }

    /// Returns the time from which a host should try to run the schedule.
    pub fn start_time(&self, host: &str, now: u64) -> Option<u64> {
        let (due, failed_hosts) = (self.due_time(now)?, &self.runs.failed_hosts);
        let Some(last) = &self.runs.last else { return Some(due) };
        // The target may be a directory that only some hosts have, so the hosts take turns until one succeeds.
        Some(match failed_hosts.iter().position(|failed| failed == host) {
            Some(position) => due.saturating_add(TURN_DELAY * (position as u64 + 1)),
            None if failed_hosts.is_empty() && last.host != host => due.saturating_add(HANDOVER_DELAY),
            None if (1..QUICK_ATTEMPTS_MAX).contains(&failed_hosts.len()) => due.min(last.ended.unwrap_or(due)),
            None => due,
        })
    }
}
