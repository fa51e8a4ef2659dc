//! Tracks takeovers and resyncs that are retried without success. Retries are routine, so a chunk is
//! reported only after several failures over some time. This affects reporting only.

use std::collections::BTreeMap;
use types::{ChunkId, Member, Nanos};

/// Number of consecutive failures after which a task is reported.
const FAILURE_THRESHOLD: u32 = 3;
/// Minimum age of the first attempt before a failing task is reported.
const GRACE: Nanos = Nanos::from_secs(15);
/// A takeover that runs for this long is reported even if it has never failed.
const TAKEOVER_OVERDUE: Nanos = Nanos::from_secs(120);
/// A resync that is not retried within this time is considered abandoned.
const RESYNC_ABANDONED: Nanos = Nanos::from_secs(15);

/// Consecutive attempts on one chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Streak {
    pub since: Nanos,
    pub failures: u32,
    /// Why the last attempt failed, if that is known.
    pub cause: Option<&'static str>,
}

impl Streak {
    fn new(now: Nanos) -> Streak {
        Streak { since: now, failures: 0, cause: None }
    }
    fn keeps_failing(&self, now: Nanos) -> bool {
        self.failures >= FAILURE_THRESHOLD && now.since(self.since) >= GRACE
    }
}

struct Resync {
    streak: Streak,
    /// A successful resync changes the members, so an attempt that finds the same members follows a failure.
    members: Vec<Member>,
    last_active: Nanos,
}

/// The failure streaks in the current term.
#[derive(Default)]
pub(super) struct Failures {
    takeovers: BTreeMap<ChunkId, Streak>,
    resyncs: BTreeMap<ChunkId, Resync>,
}

impl Failures {
    /// The takeover of `chunk` has failed for the `failures`th time.
    pub fn takeover_failed(&mut self, now: Nanos, chunk: ChunkId, failures: u32, cause: &'static str) {
        let since = self.takeovers.get(&chunk).filter(|s| s.failures < failures).map_or(now, |s| s.since);
        self.takeovers.insert(chunk, Streak { since, failures, cause: Some(cause) });
    }

    /// A new replica of `chunk` is about to be copied. `cause` has ended the previous attempt.
    pub fn resync_started(&mut self, now: Nanos, chunk: ChunkId, members: Vec<Member>, cause: Option<&'static str>) {
        let previous = self.resyncs.get(&chunk).filter(|c| c.members == members);
        let streak =
            previous.map_or(Streak::new(now), |c| Streak { failures: c.streak.failures + 1, cause, ..c.streak });
        self.resyncs.insert(chunk, Resync { streak, members, last_active: now });
    }

    /// Keeps the streaks of the `unfinished` takeovers and drops the others.
    pub fn retain_takeovers(&mut self, now: Nanos, unfinished: impl Iterator<Item = ChunkId>) {
        self.takeovers = unfinished.map(|c| (c, self.takeovers.get(&c).copied().unwrap_or(Streak::new(now)))).collect();
    }

    /// Drops the resyncs that succeeded or were abandoned. `inspect` returns the members of a chunk and whether
    /// it has a joining replica.
    pub fn retain_resyncs(&mut self, now: Nanos, inspect: impl Fn(ChunkId) -> Option<(Vec<Member>, bool)>) {
        self.resyncs.retain(|chunk, resync| {
            let Some((members, active)) = inspect(*chunk) else { return false };
            if active {
                resync.last_active = now;
            }
            members == resync.members && now.since(resync.last_active) < RESYNC_ABANDONED
        });
    }

    pub fn failing_takeovers(&self, now: Nanos) -> impl Iterator<Item = (ChunkId, Streak)> {
        let all = self.takeovers.iter().map(|(chunk, streak)| (*chunk, *streak));
        all.filter(move |(_, s)| s.keeps_failing(now) || now.since(s.since) >= TAKEOVER_OVERDUE)
    }

    pub fn failing_resyncs(&self, now: Nanos) -> impl Iterator<Item = (ChunkId, Streak)> {
        self.resyncs.iter().map(|(chunk, resync)| (*chunk, resync.streak)).filter(move |(_, s)| s.keeps_failing(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{CsId, ReplicaId};

    const CHUNK: ChunkId = ChunkId(7);

    #[test]
    fn a_takeover_is_reported_while_it_keeps_failing_or_hangs() {
        let (mut f, at) = (Failures::default(), Nanos::from_secs);
        (1..=5).for_each(|n| f.takeover_failed(at(1), CHUNK, n, "a merge failed"));
        f.retain_takeovers(at(2), [CHUNK, ChunkId(8)].into_iter());
        assert_eq!([2, 20, 130].map(|s| f.failing_takeovers(at(s)).count()), [0, 1, 2]);
        f.retain_takeovers(at(131), [].into_iter());
        assert_eq!(f.failing_takeovers(at(131)).count(), 0);
    }

    #[test]
    fn a_failing_resync_has_the_cause_of_its_latest_failure() {
        let mut f = Failures::default();
        for (second, cause) in [(0, None), (5, Some("full")), (10, None), (15, Some("takeover"))] {
            f.resync_started(Nanos::from_secs(second), CHUNK, Vec::new(), cause);
        }
        let causes = Vec::from_iter(f.failing_resyncs(Nanos::from_secs(20)).map(|(_, streak)| streak.cause));
        assert_eq!(causes, [Some("takeover")]);
    }

    #[test]
    fn a_resync_is_reported_until_it_succeeds_or_is_abandoned() {
        let at = Nanos::from_secs;
        let members = |n: u32| (0..n).map(|i| Member::new(CsId(1025 + i), ReplicaId(i + 1))).collect::<Vec<_>>();
        for (second, now_has, active, reported) in
            [(40, 2, true, 1), (40, 2, false, 1), (60, 2, false, 0), (31, 3, false, 0)]
        {
            let mut f = Failures::default();
            (0..4).for_each(|n| f.resync_started(at(10 * n), CHUNK, members(2), None));
            f.retain_resyncs(at(second), |_| Some((members(now_has), active)));
            assert_eq!(f.failing_resyncs(at(second)).count(), reported, "at {second} s with {now_has} members");
        }
    }
}
