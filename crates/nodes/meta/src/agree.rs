//! Detects divergence of the replicated state. Every metadata server records a digest at the same log indexes, and the
//! leader compares them. A server that differs from the majority exits instead of serving a wrong state.

use crate::MetaServer;
use crate::propose::Then;
use host::node::Effects;
use meta_state::Command;
use std::collections::BTreeMap;
use types::{MdsId, Nanos, NodeId};
use wire::Msg;
use wire::events::Kind;
use wire::integrity::Care;

/// A digest is recorded at every log index that is a multiple of this.
const EVERY: u64 = 1024;
/// Interval at which the leader also proposes an empty entry to trigger a digest, if anything was committed since the
/// last one.
const PERIOD: Nanos = Nanos::from_secs(600);
/// Number of log indexes for which digests are retained.
const KEPT: usize = 32;

/// The recent state digests of all metadata servers.
#[derive(Debug, Default)]
pub(crate) struct Agreement {
    /// Each server's digest, by log index.
    at: BTreeMap<u64, BTreeMap<MdsId, u64>>,
    /// The highest index for which a divergence without a majority was reported.
    told: u64,
    asked: Nanos,
    asked_index: u64,
}

/// The result of comparing the digests at one log index.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    /// All digests received so far are equal.
    Same,
    /// A majority has this digest, and the listed servers have a different one.
    Odd(u64, Vec<MdsId>),
    /// The digests differ, and none has a majority yet.
    Unclear,
}

/// Compares the digests at one log index in a Raft group with `members` voters.
pub(crate) fn judge(digests: &BTreeMap<MdsId, u64>, members: usize) -> Verdict {
    let votes = |d: u64| digests.values().filter(|x| **x == d).count();
    let Some(first) = digests.values().next() else { return Verdict::Same };
    if votes(*first) == digests.len() {
        return Verdict::Same;
    }
    match digests.values().find(|d| votes(**d) * 2 > members) {
        Some(right) => Verdict::Odd(*right, digests.iter().filter(|(_, d)| *d != right).map(|(m, _)| *m).collect()),
        None => Verdict::Unclear,
    }
}

impl Agreement {
    fn note(&mut self, who: MdsId, index: u64, digest: u64) {
        self.at.entry(index).or_default().insert(who, digest);
        while self.at.len() > KEPT {
            self.at.pop_first();
        }
    }
    fn own(&self, me: MdsId, index: u64) -> Option<u64> {
        self.at.get(&index)?.get(&me).copied()
    }
}

/// Returns true if a digest is recorded after this entry.
pub(crate) fn is_place(index: u64, cmd: &Command) -> bool {
    index.is_multiple_of(EVERY) || matches!(cmd, Command::Batch(list) if list.is_empty())
}

impl MetaServer {
    /// Records the digest after entry `index` was applied, and compares it or sends it to the leader.
    pub(crate) fn note_digest(&mut self, index: u64, fx: &mut Effects) {
        let (me, digest) = (self.cfg.id, self.state.digest());
        self.agreement.note(me, index, digest);
        match self.leader_hint.filter(|l| *l != me) {
            Some(leader) => fx.send.push((NodeId::Mds(leader), Msg::Care(Care::State { index, digest }))),
            None => self.compare_digests(index, fx),
        }
    }
    /// Handles a digest, metrics or event message from another metadata server.
    pub(crate) fn agreement_message(&mut self, from: MdsId, m: Care, fx: &mut Effects) {
        match m {
            Care::State { index, digest } if self.is_peer(from) => {
                self.agreement.note(from, index, digest);
                self.compare_digests(index, fx);
            }
            Care::Differs { index, digest }
                if self.leader_hint == Some(from)
                    && self.agreement.own(self.cfg.id, index).is_some_and(|own| own != digest) =>
            {
                self.differs(index, fx);
            }
            Care::Vitals(vitals) if self.is_peer(from) => drop(self.vitals.insert(from, vitals)),
            Care::News { text } if self.leader.is_some() && self.is_peer(from) => self.event_line(text),
            _ => {}
        }
    }
    fn differs(&mut self, index: u64, fx: &mut Effects) {
        fx.fatal = Some(format!(
            "metadata server {}: state at log index {index} differs from the majority; exiting. Restart the \
             server to rebuild its state from its snapshot and log. If this error recurs, its directory is \
             corrupt: run the cluster without this server and keep the directory for a bug report",
            self.cfg.id
        ));
    }
    fn compare_digests(&mut self, index: u64, fx: &mut Effects) {
        let me = self.cfg.id;
        if self.leader.is_none() || self.agreement.own(me, index).is_none() {
            return; // The comparison runs once this server has applied the index too.
        }
        let Some(digests) = self.agreement.at.get(&index) else { return };
        match judge(digests, self.consensus.group().voters.len()) {
            Verdict::Same => {}
            Verdict::Odd(digest, odd) => {
                for m in odd {
                    if m == me {
                        return self.differs(index, fx);
                    }
                    self.tell_difference(format!(
                        "CRITICAL: state of metadata server {m} differs from the majority at log index \
                         {index}; that server will exit"
                    ));
                    // Remove the digest so that the divergence is reported only once.
                    if let Some(s) = self.agreement.at.get_mut(&index) {
                        s.remove(&m);
                    }
                    fx.send.push((NodeId::Mds(m), Msg::Care(Care::Differs { index, digest })));
                }
            }
            Verdict::Unclear if self.agreement.told < index => {
                self.agreement.told = index;
                self.tell_difference(format!(
                    "CRITICAL: metadata server states differ at log index {index} and no majority agrees; \
                     stop the cluster and compare the servers' directories"
                ));
            }
            Verdict::Unclear => {}
        }
    }
    fn tell_difference(&mut self, text: String) {
        self.log.push(text.clone());
        self.event(Kind::MdsDiffer, "", text);
    }
    /// Periodically proposes an entry that triggers a digest, if anything was committed since the last one.
    pub(crate) fn ask_for_digests(&mut self) {
        let applied = self.state.position().index;
        if self.now.since(self.agreement.asked) < PERIOD {
            return;
        }
        self.agreement.asked = self.now;
        if applied > self.agreement.asked_index + 1 {
            self.agreement.asked_index = applied;
            self.propose(&Command::Batch(vec![]), Then::Nothing);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn said(v: &[(u32, u64)]) -> BTreeMap<MdsId, u64> {
        v.iter().map(|(m, d)| (MdsId(*m), *d)).collect()
    }

    #[test]
    fn a_majority_of_the_whole_group_decides() {
        assert_eq!(judge(&said(&[]), 3), Verdict::Same);
        assert_eq!(judge(&said(&[(1, 7), (2, 7)]), 3), Verdict::Same);
        assert_eq!(judge(&said(&[(1, 7), (2, 8)]), 3), Verdict::Unclear, "the third digest is needed for a majority");
        assert_eq!(judge(&said(&[(1, 7), (2, 8), (3, 8)]), 3), Verdict::Odd(8, vec![MdsId(1)]));
        assert_eq!(judge(&said(&[(1, 1), (2, 2), (3, 3)]), 3), Verdict::Unclear);
        assert_eq!(judge(&said(&[(1, 7)]), 1), Verdict::Same);
    }

    #[test]
    fn only_the_newest_digests_are_retained() {
        let mut a = Agreement::default();
        for i in 0..100 {
            a.note(MdsId(1), i, i + 1);
        }
        assert_eq!(a.at.len(), KEPT);
        assert_eq!((a.own(MdsId(1), 99), a.own(MdsId(1), 1), a.own(MdsId(2), 99)), (Some(100), None, None));
        assert!(is_place(2048, &Command::LowWater { session: types::SessionId(1) }));
        assert!(
            is_place(5, &Command::Batch(vec![])) && !is_place(5, &Command::LowWater { session: types::SessionId(1) })
        );
    }
}
