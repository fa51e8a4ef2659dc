//! Ends the grace period of an NFS share that does not return. A new leader restarts the wait, so no clocks are compared.

use crate::context::Context;
use crate::log::{OnApply, RaftLog};
use meta_state::Command;
use std::collections::BTreeMap;
use types::Nanos;
use wire::file_shares::GRACE_TIMEOUT;

/// An expiry that has had no effect after this time is proposed again.
const COMMIT_TIMEOUT: Nanos = Nanos::from_secs(5);

#[derive(Default)]
pub(crate) struct GraceTimers {
    /// For each share in a grace period, the number of that period and its end.
    deadlines: BTreeMap<String, (u64, Nanos)>,
}

impl GraceTimers {
    pub fn sweep(&mut self, cx: &Context, log: &mut RaftLog) {
        for (share, period) in self.take_due(cx.state.grace_periods(), cx.now) {
            log.propose(cx, &Command::ExpireGrace { share, period, time: cx.wall_time() }, OnApply::Nothing);
        }
    }

    fn take_due<'a>(&mut self, active: impl Iterator<Item = (&'a str, u64)>, now: Nanos) -> Vec<(String, u64)> {
        let (mut known, mut due) = (std::mem::take(&mut self.deadlines), Vec::new());
        for (share, period) in active {
            let timer = known.remove(share).filter(|(timed, _)| *timed == period);
            let mut deadline = timer.map_or(now + GRACE_TIMEOUT, |(_, deadline)| deadline);
            if deadline <= now {
                due.push((share.to_owned(), period));
                deadline = now + COMMIT_TIMEOUT;
            }
            self.deadlines.insert(share.into(), (period, deadline));
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_period_gets_the_full_time_and_its_expiry_is_repeated() {
        let mut timers = GraceTimers::default();
        let mut due = |active: &[(&str, u64)], s| timers.take_due(active.iter().copied(), Nanos::from_secs(s));
        assert_eq!(due(&[("a", 1), ("b", 1)], 0), []);
        assert_eq!(due(&[("a", 1), ("b", 2)], 119), []);
        assert_eq!(due(&[("a", 1), ("b", 2)], 120), [("a".into(), 1)]);
        assert_eq!(due(&[("a", 1), ("b", 2)], 124), []);
        assert_eq!(due(&[("a", 1), ("b", 2)], 125), [("a".into(), 1)]);
        assert_eq!(due(&[("b", 2)], 238), []);
        assert_eq!(due(&[("a", 1), ("b", 2)], 239), [("b".into(), 2)]);
    }
}
