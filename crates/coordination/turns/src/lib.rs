//! Decides which host goes first with work that any host can do, and when a failure is retried. It performs no I/O.
//!
//! A lock keeps two hosts from doing the same work, so safety never depends on these rules. All times and delays are in seconds.
#![forbid(unsafe_code)]

/// The delays of one kind of work. Those between hosts must exceed the interval at which the hosts poll.
#[derive(Clone, Copy, Debug)]
pub struct Turns {
    /// The lead of the host that did the work last, unless some host has failed.
    pub head_start: u64,
    /// How long each host that has failed waits after the host before it.
    pub turn_delay: u64,
    /// While fewer hosts have failed, the others try at once. After that, the fault is unlikely to be the hosts' own.
    pub quick_attempts: usize,
    /// It doubles with each further failure.
    pub first_retry_delay: u64,
    pub retry_delay_max: u64,
    /// A stored time that is further ahead than this is from before the clock was set back.
    pub clock_tolerance: u64,
}

/// The latest attempt at some work.
#[derive(Clone, Copy, Debug)]
pub struct LastAttempt<'a> {
    pub host: &'a str,
    /// `None` while it runs, and after a crash.
    pub ended: Option<u64>,
    /// The hosts whose failures may have had a local cause, with the latest last.
    pub failed_hosts: &'a [String],
}

impl Turns {
    /// Returns a stored time, unless the clock has been set back since. That time would otherwise postpone all work.
    pub fn credible(&self, time: u64, now: u64) -> Option<u64> {
        (time <= now.saturating_add(self.clock_tolerance)).then_some(time)
    }

    /// Returns when to retry after so many `failures` in a row, of which the last was at the time `failed`. A retry never comes
    /// later than the next `regular` run.
    pub fn retry_time(&self, failures: u32, failed: u64, regular: u64, now: u64) -> u64 {
        let doublings = failures.saturating_sub(1).min(16);
        let delay = self.first_retry_delay.saturating_mul(1 << doublings).min(self.retry_delay_max);
        self.credible(failed, now).map_or(0, |failed| failed.saturating_add(delay).min(regular))
    }

    /// Returns the time from which `host` should try work that is `due` at some time.
    pub fn start_time(&self, host: &str, due: u64, last: LastAttempt<'_>) -> u64 {
        let failed_hosts = last.failed_hosts;
        // A host that has failed goes last, because it may be the only one that cannot do the work.
        match failed_hosts.iter().position(|failed| failed == host) {
            Some(position) => due.saturating_add(self.turn_delay.saturating_mul(position as u64 + 1)),
            None if failed_hosts.is_empty() && last.host != host => due.saturating_add(self.head_start),
            None if (1..self.quick_attempts).contains(&failed_hosts.len()) => due.min(last.ended.unwrap_or(due)),
            None => due,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TURNS: Turns = Turns {
        head_start: 10,
        turn_delay: 2,
        quick_attempts: 2,
        first_retry_delay: 15,
        retry_delay_max: 100,
        clock_tolerance: 60,
    };

    #[test]
    fn the_last_host_goes_first_and_hosts_that_have_failed_go_last() {
        let start_times = |failed_hosts: &[String]| {
            let last = LastAttempt { host: "a", ended: Some(900), failed_hosts };
            ["a", "b", "c"].map(|host| TURNS.start_time(host, 1000, last))
        };
        assert_eq!(start_times(&[]), [1000, 1010, 1010]);
        assert_eq!(start_times(&["a".into()]), [1002, 900, 900]);
        assert_eq!(start_times(&["b".into(), "a".into()]), [1004, 1002, 1000]);
    }

    #[test]
    fn retries_slow_down_but_never_delay_a_regular_run() {
        let times = [1, 2, 3, 4, u32::MAX].map(|failures| TURNS.retry_time(failures, 1000, u64::MAX, 1000));
        assert_eq!(times, [1015, 1030, 1060, 1100, 1100]);
        assert_eq!(TURNS.retry_time(4, 1000, 1020, 1000), 1020);
    }

    #[test]
    fn a_time_from_before_the_clock_was_set_back_postpones_nothing() {
        assert_eq!([940, 939].map(|now| TURNS.credible(1000, now)), [Some(1000), None]);
        assert_eq!([940, 939].map(|now| TURNS.retry_time(1, 1000, u64::MAX, now)), [1015, 0]);
    }
}
