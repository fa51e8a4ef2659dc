//! Membership of the Raft group. Changes are made one at a time and replicated through the log like any command. A
//! change that affects several members uses joint consensus (Ongaro, "Consensus: bridging theory and practice", section
//! 4.3).

use crate::convert;
use crate::drive::Consensus;
use crate::effects::Refused;
use crate::open::VOTERS_MAX;
use raft::eraftpb::ConfChangeV2;
use types::MdsId;
use wire::raft::{RaftConf, RaftConfChange};

/// The membership as of the last delivered entry.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Membership {
    /// The voting members, in ascending order.
    pub voters: Vec<MdsId>,
    /// The non-voting members, which only receive the log, in ascending order.
    pub learners: Vec<MdsId>,
    /// The previous voters, whose majority is also required during joint consensus. Empty at other times.
    pub outgoing: Vec<MdsId>,
}

impl Membership {
    pub(crate) fn of(c: &RaftConf) -> Membership {
        let ids = |list: &[u64]| list.iter().map(|i| convert::mds(*i)).collect();
        Membership { voters: ids(&c.voters), learners: ids(&c.learners), outgoing: ids(&c.voters_outgoing) }
    }
    /// Returns the voters of the last completed change. New voters add no fault tolerance before that, because joint
    /// consensus still needs a majority of the previous ones.
    pub fn settled_voters(&self) -> &[MdsId] {
        if self.outgoing.is_empty() { &self.voters } else { &self.outgoing }
    }
    /// Returns true if `id` is a member in any role.
    pub fn contains(&self, id: MdsId) -> bool {
        self.voters.contains(&id) || self.learners.contains(&id) || self.outgoing.contains(&id)
    }
    /// Returns true if the members for which `alive` holds form a quorum.
    pub fn has_quorum(&self, alive: impl Fn(MdsId) -> bool) -> bool {
        let has_majority =
            |list: &[MdsId]| list.is_empty() || 2 * list.iter().filter(|m| alive(**m)).count() > list.len();
        has_majority(&self.voters) && has_majority(&self.outgoing)
    }
}

/// The new role of one member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemberChange {
    /// The server becomes a voter.
    Voter(MdsId),
    /// The server becomes a learner, which receives the log but does not vote.
    Learner(MdsId),
    /// The server is removed.
    Remove(MdsId),
}
impl MemberChange {
    fn on_wire(self) -> (u8, u64) {
        match self {
            MemberChange::Voter(m) => (0, convert::id(m)),
            MemberChange::Remove(m) => (1, convert::id(m)),
            MemberChange::Learner(m) => (2, convert::id(m)),
        }
    }
}

impl Consensus {
    /// Returns the membership as of the last delivered entry.
    pub fn membership(&self) -> Membership {
        Membership::of(self.newest_conf())
    }
    /// Returns the highest index known to be replicated to member `id`. Returns `None` if this member is not the leader
    /// or `id` is not a member.
    pub fn matched(&self, id: MdsId) -> Option<u64> {
        if !self.is_leader() {
            return None;
        }
        self.node.raft.prs().get(convert::id(id)).map(|p| p.matched)
    }
    /// Returns the highest index that is known to be committed.
    pub fn commit_index(&self) -> u64 {
        self.node.raft.raft_log.committed
    }
    /// Returns the last index of the local log.
    pub fn last_index(&self) -> u64 {
        self.node.raft.raft_log.last_index()
    }

    /// Proposes these role changes as one atomic membership change. It has taken effect once [`crate::Out::group`]
    /// reports it.
    ///
    /// Fails if this member is not the leader, another change is in progress, or the result would have no voters or
    /// more than seven.
    pub fn change_membership(&mut self, parts: &[MemberChange]) -> Result<(), Refused> {
        if !self.is_leader() {
            return Err(self.not_leader());
        }
        if self.node.raft.has_pending_conf() || !self.node.raft.commit_to_current_term() {
            return Err(Refused::Busy);
        }
        let conf = self.newest_conf();
        if !conf.voters_outgoing.is_empty() {
            // The leader that began this joint configuration did not get to leave it. Leave it now instead of making
            // the requested change.
            return self.propose_change(&RaftConfChange::default());
        }
        let mut voters = conf.voters.clone();
        for p in parts {
            let (kind, id) = p.on_wire();
            voters.retain(|v| *v != id);
            if kind == 0 {
                voters.push(id);
            }
        }
        if voters.is_empty() || voters.len() > VOTERS_MAX {
            return Err(Refused::Voters { requested: voters.len(), max: VOTERS_MAX });
        }
        let changes = parts.iter().map(|p| p.on_wire()).collect();
        self.propose_change(&RaftConfChange { changes, ..RaftConfChange::default() })
    }
    fn propose_change(&mut self, change: &RaftConfChange) -> Result<(), Refused> {
        let change: ConfChangeV2 = convert::change_to_pb(change).map_err(|_| Refused::Busy)?;
        let result = self.node.propose_conf_change(Vec::new(), change);
        self.pin_election_timeout();
        result.map_err(|_| Refused::Busy)
    }
}
