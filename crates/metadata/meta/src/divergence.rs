//! Detects divergence of the replicated state. Every metadata server records a digest at the same log indexes, and the
//! leader compares them. A server that differs from the majority exits instead of serving a wrong state.

use crate::context::Context;
use crate::log::{OnApply, RaftLog};
use host::node::Effects;
use meta_state::{Command, messages};
use std::collections::BTreeMap;
use types::{MdsId, Nanos, NodeId};
use wire::Msg;
use wire::integrity::IntegrityMsg;

/// A digest is recorded at every log index that is a multiple of this.
const DIGEST_INDEX_INTERVAL: u64 = 1024;
/// Interval at which the leader also proposes an empty entry to trigger a digest, if anything was committed since the
/// last one.
const DIGEST_TIME_INTERVAL: Nanos = Nanos::from_secs(600);
/// Number of log indexes for which digests are retained.
const DIGESTS_MAX: usize = 32;

/// The recent state digests of all metadata servers.
#[derive(Debug, Default)]
pub(crate) struct Digests {
    /// Each server's digest, by log index.
    by_index: BTreeMap<u64, BTreeMap<MdsId, u64>>,
    /// The highest index for which a divergence without a majority was reported.
    reported_index: u64,
    requested_at: Nanos,
    requested_index: u64,
}

/// The result of comparing the digests at one log index.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Verdict {
    /// All digests received so far are equal.
    Same,
    /// A majority has this digest, and the listed servers have a different one.
    Diverged(u64, Vec<MdsId>),
    /// The digests differ, and none has a majority yet.
    NoMajority,
}

/// Compares the digests at one log index in a Raft group with `members` voters.
fn compare(digests: &BTreeMap<MdsId, u64>, members: usize) -> Verdict {
    let votes = |d: u64| digests.values().filter(|x| **x == d).count();
    let Some(first) = digests.values().next() else { return Verdict::Same };
    if votes(*first) == digests.len() {
        return Verdict::Same;
    }
    match digests.values().find(|d| votes(**d) * 2 > members) {
        Some(right) => {
            Verdict::Diverged(*right, digests.iter().filter(|(_, d)| *d != right).map(|(m, _)| *m).collect())
        }
        None => Verdict::NoMajority,
    }
}

/// Returns true if a digest is recorded after this entry.
fn is_digest_point(index: u64, cmd: &Command) -> bool {
    index.is_multiple_of(DIGEST_INDEX_INTERVAL) || matches!(cmd, Command::Batch(list) if list.is_empty())
}

impl Digests {
    fn record(&mut self, who: MdsId, index: u64, digest: u64) {
        self.by_index.entry(index).or_default().insert(who, digest);
        while self.by_index.len() > DIGESTS_MAX {
            self.by_index.pop_first();
        }
    }

    fn own(&self, me: MdsId, index: u64) -> Option<u64> {
        self.by_index.get(&index)?.get(&me).copied()
    }

    /// Records the digest if entry `index` calls for one, and compares it or sends it to the leader.
    pub fn on_applied(&mut self, cx: &Context, log: &mut RaftLog, index: u64, command: &Command, fx: &mut Effects) {
        if !is_digest_point(index, command) {
            return;
        }
        let digest = cx.state.digest();
        self.record(cx.id, index, digest);
        match cx.other_leader() {
            Some(leader) => {
                fx.send.push((NodeId::Mds(leader), Msg::Integrity(IntegrityMsg::StateDigest { index, digest })))
            }
            None => self.compare_at(cx, log, index, fx),
        }
    }

    /// Handles a peer's digest, or the leader's verdict on this server's.
    pub fn handle(&mut self, cx: &Context, log: &mut RaftLog, from: MdsId, message: IntegrityMsg, fx: &mut Effects) {
        match message {
            IntegrityMsg::StateDigest { index, digest } if cx.is_peer(from) => {
                self.record(from, index, digest);
                self.compare_at(cx, log, index, fx);
            }
            IntegrityMsg::StateDiverged { index, digest }
                if cx.leader_hint == Some(from) && self.own(cx.id, index).is_some_and(|own| own != digest) =>
            {
                exit_diverged(cx, index, fx);
            }
            _ => {}
        }
    }

    fn compare_at(&mut self, cx: &Context, log: &mut RaftLog, index: u64, fx: &mut Effects) {
        let me = cx.id;
        if !cx.is_leader() || self.own(me, index).is_none() {
            return; // The comparison runs once this server has applied the index too.
        }
        let Some(digests) = self.by_index.get(&index) else { return };
        match compare(digests, log.raft().membership().voters.len()) {
            Verdict::Same => {}
            Verdict::Diverged(digest, diverged) => {
                for server in diverged {
                    if server == me {
                        return exit_diverged(cx, index, fx);
                    }
                    log.record_event(cx, messages::mds_diverged(server, index));
                    // Remove the digest so that the divergence is reported only once.
                    if let Some(digests) = self.by_index.get_mut(&index) {
                        digests.remove(&server);
                    }
                    fx.send.push((NodeId::Mds(server), Msg::Integrity(IntegrityMsg::StateDiverged { index, digest })));
                }
            }
            Verdict::NoMajority if self.reported_index < index => {
                self.reported_index = index;
                log.record_event(cx, messages::states_diverged(index));
            }
            Verdict::NoMajority => {}
        }
    }

    /// Periodically proposes an entry that triggers a digest, if anything was committed since the last one.
    pub fn sweep(&mut self, cx: &Context, log: &mut RaftLog) {
        let applied = cx.state.position().index;
        if cx.now.since(self.requested_at) < DIGEST_TIME_INTERVAL {
            return;
        }
        self.requested_at = cx.now;
        if applied > self.requested_index + 1 {
            self.requested_index = applied;
            log.propose(cx, &Command::Batch(vec![]), OnApply::Nothing);
        }
    }
}

fn exit_diverged(cx: &Context, index: u64, fx: &mut Effects) {
    fx.fatal = Some(format!(
        "metadata server {}: state at log index {index} differs from the majority; exiting. Restart the \
             server to rebuild its state from its snapshot and log. If this error recurs, its directory is \
             corrupt: run the cluster without this server and keep the directory for a bug report",
        cx.id
    ));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digests(v: &[(u32, u64)]) -> BTreeMap<MdsId, u64> {
        v.iter().map(|(m, d)| (MdsId(*m), *d)).collect()
    }

    #[test]
    fn a_majority_of_the_whole_group_decides() {
        assert_eq!(compare(&digests(&[]), 3), Verdict::Same);
        assert_eq!(compare(&digests(&[(1, 7), (2, 7)]), 3), Verdict::Same);
        assert_eq!(
            compare(&digests(&[(1, 7), (2, 8)]), 3),
            Verdict::NoMajority,
            "the third digest is needed for a majority"
        );
        assert_eq!(compare(&digests(&[(1, 7), (2, 8), (3, 8)]), 3), Verdict::Diverged(8, vec![MdsId(1)]));
        assert_eq!(compare(&digests(&[(1, 1), (2, 2), (3, 3)]), 3), Verdict::NoMajority);
        assert_eq!(compare(&digests(&[(1, 7)]), 1), Verdict::Same);
    }

    #[test]
    fn only_the_newest_digests_are_retained() {
        let mut a = Digests::default();
        for i in 0..100 {
            a.record(MdsId(1), i, i + 1);
        }
        assert_eq!(a.by_index.len(), DIGESTS_MAX);
        assert_eq!((a.own(MdsId(1), 99), a.own(MdsId(1), 1), a.own(MdsId(2), 99)), (Some(100), None, None));
        assert!(is_digest_point(2048, &Command::LowWater { session: types::SessionId(1) }));
        assert!(
            is_digest_point(5, &Command::Batch(vec![]))
                && !is_digest_point(5, &Command::LowWater { session: types::SessionId(1) })
        );
    }
}
