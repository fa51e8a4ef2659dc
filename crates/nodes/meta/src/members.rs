//! Raft membership changes. The leader moves the Raft group towards the membership stored in the state, one step at a
//! time. After each step, the running voters still form a quorum.

use crate::MetaServer;
use crate::limits::{MDS_SWAP_TIMEOUT, MDS_TIMEOUT, TICK};
use crate::propose::OnApply;
use consensus::{MemberChange, Membership};
use host::node::Effects;
use marks::mark;
use meta_state::Command;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use types::{MdsId, Nanos, NodeId};
use wire::Msg;
use wire::integrity::IntegrityMsg;
use wire::names::{MetaError, MetaOp};

/// Maximum lag, in entries, of a learner that is promoted to voter. It catches up before a commit has to wait for it.
const PROMOTION_LAG_MAX: u64 = 256;

/// Maximum lag, in entries, of a server that counts as caught up. A busy follower lags by less.
const CAUGHT_UP_LAG_MAX: u64 = 16_384;

/// The inputs for choosing the next membership step.
pub(crate) struct MembershipPlanner<'a> {
    pub me: MdsId,
    pub group: &'a Membership,
    /// The servers in the replicated state, each with true if it is leaving.
    pub requested: &'a BTreeMap<MdsId, bool>,
    /// Returns true if the server is reachable.
    pub alive: &'a dyn Fn(MdsId) -> bool,
    /// Returns true if the server lacks so much of the log that a commit would have to wait for it.
    pub behind: &'a dyn Fn(MdsId) -> bool,
    /// Returns true if the server has been unreachable for so long that a learner should replace it.
    pub lost: &'a dyn Fn(MdsId) -> bool,
    /// Returns true if the learner has nearly caught up with the leader.
    pub ready: &'a dyn Fn(MdsId) -> bool,
}

/// The leader's next membership step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Step {
    /// No change is needed, or none is possible at the moment.
    Idle,
    /// Apply these role changes.
    Change(Vec<MemberChange>),
    /// Transfer leadership to this server, because the leader itself is leaving.
    HandOver(MdsId),
    /// The server has left the Raft group, so remove it from the state.
    Remove(MdsId),
}

impl MembershipPlanner<'_> {
    fn is_staying(&self, m: MdsId) -> bool {
        self.requested.get(&m).is_some_and(|leaving| !leaving)
    }
    /// Returns the target set of voters. Learners are promoted so that the count becomes odd if possible, because four
    /// voters tolerate no more failures than three but need a larger quorum for each commit.
    fn target_voters(&self) -> BTreeSet<MdsId> {
        let g = self.group;
        let mut voters: BTreeSet<MdsId> = g.voters.iter().copied().filter(|m| self.is_staying(*m)).collect();
        let mut spares: BTreeSet<MdsId> =
            g.learners.iter().copied().filter(|m| self.is_staying(*m) && (self.ready)(*m)).collect();
        let lost: Vec<MdsId> = voters.iter().copied().filter(|m| (self.lost)(*m)).collect();
        for m in lost {
            if let Some(s) = spares.pop_first() {
                voters.remove(&m);
                voters.insert(s);
            }
        }
        if voters.len().is_multiple_of(2) {
            voters.extend(spares.pop_first());
        }
        while spares.len() >= 2 {
            voters.extend(spares.pop_first());
            voters.extend(spares.pop_first());
        }
        voters
    }
    fn is_usable(&self, m: MdsId) -> bool {
        (self.alive)(m) && !(self.behind)(m)
    }
    /// Returns true if the reachable servers that have caught up form a quorum of `voters`.
    fn has_quorum(&self, voters: &BTreeSet<MdsId>) -> bool {
        Membership { voters: voters.iter().copied().collect(), ..Membership::default() }
            .has_quorum(|m| self.is_usable(m))
    }
    /// Chooses the next step.
    pub fn step(&self) -> Step {
        let g = self.group;
        if !g.outgoing.is_empty() {
            return Step::Change(vec![]); // Finish the joint configuration that a previous leader left behind.
        }
        if let Some((m, _)) = self.requested.iter().find(|(m, leaving)| **leaving && !g.contains(**m)) {
            return Step::Remove(*m);
        }
        let mut voters = self.target_voters();
        let mut parts: Vec<MemberChange> = vec![];
        if g.voters.contains(&self.me) && !self.is_staying(self.me) {
            // A leader does not remove itself; its successor does.
            let next = g.voters.iter().rfind(|m| self.is_staying(**m) && self.is_usable(**m));
            if let Some(next) = next {
                return Step::HandOver(*next);
            }
            voters.insert(self.me);
        }
        for m in self.requested.iter().filter(|(m, leaving)| !**leaving && !g.contains(**m)).map(|(m, _)| *m) {
            parts.push(MemberChange::Learner(m));
        }
        parts.extend(g.learners.iter().filter(|m| !self.is_staying(**m)).map(|m| MemberChange::Remove(*m)));
        let new = |parts: &mut Vec<MemberChange>| {
            parts.extend(voters.iter().filter(|m| !g.voters.contains(m)).map(|m| MemberChange::Voter(*m)));
            let out = g.voters.iter().filter(|m| !voters.contains(m));
            parts.extend(
                out.map(|m| if self.is_staying(*m) { MemberChange::Learner(*m) } else { MemberChange::Remove(*m) }),
            );
        };
        if !voters.is_empty() && self.has_quorum(&voters) {
            new(&mut parts);
        }
        if parts.is_empty() { Step::Idle } else { Step::Change(parts) }
    }
    /// Returns true if the running servers would still form a quorum without `who`. A working voter also stays while a
    /// server that may be meant to replace it is catching up.
    pub fn can_leave(&self, who: MdsId) -> bool {
        let is_catching_up = |m: &MdsId| self.is_staying(*m) && (self.alive)(*m) && (self.behind)(*m);
        if self.group.voters.contains(&who) && self.is_usable(who) && self.requested.keys().any(is_catching_up) {
            return false;
        }
        let mut named = self.requested.clone();
        named.insert(who, true);
        let without = MembershipPlanner { requested: &named, ..*self };
        let voters = without.target_voters();
        !voters.is_empty() && without.has_quorum(&voters)
    }
}

/// Returns true if the command may change the set of metadata servers.
pub(crate) fn changes_members(cmd: &Command) -> bool {
    match cmd {
        Command::Init { .. } | Command::MdsLeft { .. } | Command::SetMdsAddress { .. } => true,
        Command::Op { op, .. } => matches!(op, MetaOp::NewMds { .. } | MetaOp::RmMds { .. }),
        Command::Batch(list) => list.iter().any(changes_members),
        _ => false,
    }
}

/// Derives the address for clients and chunk servers from a peer address. It uses the next port.
pub(crate) fn client_address(addr: &str) -> String {
    match addr.parse::<SocketAddr>() {
        Ok(a) => SocketAddr::new(a.ip(), a.port().wrapping_add(1)).to_string(),
        Err(_) => addr.to_owned(),
    }
}

impl MetaServer {
    /// Returns all metadata servers with their client-facing addresses.
    pub(crate) fn peers(&self) -> Vec<(MdsId, String)> {
        let address = |m, stored: &str| client_address(self.addresses.announced(m).unwrap_or(stored));
        let named: Vec<(MdsId, String)> = self.state.members().map(|(m, r)| (m, address(m, &r.addr))).collect();
        if named.is_empty() { self.cfg.peers.clone() } else { named }
    }
    /// Returns the voters other than this server.
    pub fn other_voters(&self) -> Vec<MdsId> {
        let Membership { mut voters, outgoing, .. } = self.consensus.membership();
        voters.extend(outgoing);
        voters.retain(|m| *m != self.cfg.id);
        voters
    }
    /// Finishes a password change, which invalidates the old keys. The leader calls this once every host has a new key
    /// or the grace period has expired.
    pub fn finish_password_change(&mut self) {
        if let Some(t) = self.state.trust() {
            let time = self.wall_time();
            self.propose(&Command::KeysRenewed { since: t.password_since, time }, OnApply::Nothing);
        }
    }
    /// Returns true if the server is in the replicated state or the startup configuration.
    pub(crate) fn is_peer(&self, m: MdsId) -> bool {
        self.state.member(m).is_some() || self.cfg.peers.iter().any(|p| p.0 == m)
    }
    fn with_membership<T>(&self, f: impl FnOnce(&MembershipPlanner<'_>) -> T) -> T {
        let (now, me) = (self.now, self.cfg.id);
        let since = self.leader.as_ref().map_or(now, |l| l.since);
        let group = self.consensus.membership();
        let named = self.state.members().map(|(m, r)| (m, r.leaving)).collect();
        // For a server that this leader has never heard from, the swap timeout runs from the start of the term.
        let heard = |m: MdsId| self.peers_last_seen.get(&m).copied().unwrap_or(Nanos::ZERO);
        let last = self.consensus.last_index();
        f(&MembershipPlanner {
            me,
            group: &group,
            requested: &named,
            alive: &|m| m == me || now.since(heard(m)) < MDS_TIMEOUT && heard(m) != Nanos::ZERO,
            behind: &|m| {
                let is_close = self.consensus.matched(m).is_some_and(|i| i > 0 && i + CAUGHT_UP_LAG_MAX >= last);
                m != me && (!is_close || self.consensus.needs_snapshot(m))
            },
            lost: &|m| m != me && now.since(heard(m).max(since)) >= MDS_SWAP_TIMEOUT,
            ready: &|m| {
                now.since(heard(m)) < MDS_TIMEOUT
                    && self.consensus.matched(m).is_some_and(|i| i > 0 && i + PROMOTION_LAG_MAX >= last)
            },
        })
    }

    /// Rejects the removal of a metadata server if it would lose the quorum, which only the leader can determine.
    pub(crate) fn check_member_removal(&self, op: &MetaOp) -> Option<MetaError> {
        let MetaOp::RmMds { mds } = op else { return None };
        let known = self.state.member(*mds).is_some();
        (known && self.cfg.rules.quorum_is_kept && !self.with_membership(|k| k.can_leave(*mds)))
            .then_some(MetaError::Quorum)
    }

    /// Moves the Raft group one step towards the requested membership.
    pub(crate) fn sweep_members(&mut self) {
        if self.now < self.next_members || self.state.members().next().is_none() {
            return;
        }
        self.next_members = self.now + Nanos(4 * TICK.0);
        match self.with_membership(|k| k.step()) {
            Step::Idle => {}
            Step::Change(parts) => {
                mark!("members.change");
                if self.consensus.change_membership(&parts).is_ok() && !parts.is_empty() {
                    self.log.push(format!("changing metadata cluster membership: {}", describe(&parts)));
                }
            }
            Step::HandOver(to) => {
                mark!("members.hand-over");
                self.transfer_leadership(to);
            }
            Step::Remove(mds) => {
                let time = self.wall_time();
                self.propose(&Command::MdsLeft { mds, time }, OnApply::Nothing);
            }
        }
    }
    /// Handles a change of the Raft configuration: exits if this server was removed, and reports the new voters.
    pub(crate) fn on_group_changed(&mut self, group: &Membership, fx: &mut Effects) {
        // Removal is permanent, because ids are never reused.
        let me = self.cfg.id;
        let out = self.was_member && !group.contains(me);
        self.was_member |= group.contains(me);
        if out {
            fx.fatal = Some(removed_message(me));
        }
        let list = |v: &[MdsId]| v.iter().map(|m| m.to_string()).collect::<Vec<_>>().join(", ");
        let event = match group.learners.is_empty() {
            true => meta_state::messages::voters_changed(list(&group.voters)),
            false => meta_state::messages::members_changed(list(&group.voters), list(&group.learners)),
        };
        if !group.outgoing.is_empty() {
            return; // Report only after the joint configuration has ended.
        }
        self.log.push(event.text());
        if self.leader.is_some() {
            self.propose_event(event);
        }
    }
    /// Publishes changed peer addresses to the event loop and to clients.
    pub(crate) fn publish_addresses(&mut self, fx: &mut Effects) {
        if !std::mem::take(&mut self.members_dirty) {
            return;
        }
        for (m, member) in self.state.members().filter(|(m, _)| *m != self.cfg.id) {
            let silence = self.now.since(self.peers_last_seen.get(&m).copied().unwrap_or(self.started));
            fx.address
                .extend(self.addresses.next_dial(m, &member.addr, silence).map(|address| (NodeId::Mds(m), address)));
        }
        let peers = self.peers();
        if std::mem::replace(&mut self.published_addresses, peers) != self.published_addresses {
            // Notify clients at once, because they may need the addresses to find the next leader.
            self.notify_clients(fx);
        }
    }
    /// Returns true if the sender was removed from the Raft group, so that its messages must be ignored. Also notifies
    /// it, because it would otherwise keep requesting votes.
    pub(crate) fn reject_if_removed(&self, m: MdsId, fx: &mut Effects) -> bool {
        let out = self.state.has_member_left(m) && !self.consensus.membership().contains(m);
        if out {
            mark!("members.notified-of-removal");
            fx.send.push((NodeId::Mds(m), Msg::Integrity(IntegrityMsg::Removed)));
        }
        out
    }
    /// Handles a peer's notification that this server was removed.
    pub(crate) fn handle_removed(&mut self, by: MdsId, fx: &mut Effects) {
        if self.is_peer(by) {
            fx.fatal = Some(removed_message(self.cfg.id));
        }
    }
}

fn removed_message(me: MdsId) -> String {
    format!(
        "metadata server {me} has left the group of metadata servers permanently. Its directory is no \
         longer needed; run `make-mds` to create a new server"
    )
}

fn describe(parts: &[MemberChange]) -> String {
    let one = |p: &MemberChange| match p {
        MemberChange::Voter(m) => format!("{m} becomes a voter"),
        MemberChange::Learner(m) => format!("{m} becomes a learner"),
        MemberChange::Remove(m) => format!("{m} is removed"),
    };
    parts.iter().map(one).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A test membership by server id. In `named`, a negative id is a server that is leaving.
    struct Fixture {
        voters: Vec<u32>,
        learners: Vec<u32>,
        named: Vec<i64>,
        silent: Vec<u32>,
        lost: Vec<u32>,
        behind: Vec<u32>,
    }
    fn fixture(voters: &[u32], learners: &[u32], named: &[i64]) -> Fixture {
        let (silent, lost, behind) = (vec![], vec![], vec![]);
        Fixture { voters: voters.to_vec(), learners: learners.to_vec(), named: named.to_vec(), silent, lost, behind }
    }
    impl Fixture {
        fn with<T>(&self, f: impl FnOnce(&MembershipPlanner<'_>) -> T) -> T {
            let ids = |v: &[u32]| v.iter().map(|i| MdsId(*i)).collect();
            let group = Membership { voters: ids(&self.voters), learners: ids(&self.learners), outgoing: vec![] };
            let named =
                self.named.iter().map(|i| (MdsId(u32::try_from(i.abs()).unwrap()), *i < 0)).collect::<BTreeMap<_, _>>();
            f(&MembershipPlanner {
                me: MdsId(1),
                group: &group,
                requested: &named,
                alive: &|m| !self.silent.contains(&m.0),
                behind: &|m| self.behind.contains(&m.0),
                lost: &|m| self.lost.contains(&m.0),
                ready: &|m| !self.silent.contains(&m.0) && !self.behind.contains(&m.0),
            })
        }
        fn step(&self) -> Step {
            self.with(|k| k.step())
        }
    }
    fn voter(m: u32) -> MemberChange {
        MemberChange::Voter(MdsId(m))
    }
    fn learner(m: u32) -> MemberChange {
        MemberChange::Learner(MdsId(m))
    }
    fn gone(m: u32) -> MemberChange {
        MemberChange::Remove(MdsId(m))
    }

    #[test]
    fn one_becomes_three_and_never_two() {
        assert_eq!(fixture(&[1], &[], &[1, 2]).step(), Step::Change(vec![learner(2)]));
        assert_eq!(fixture(&[1], &[2], &[1, 2]).step(), Step::Idle, "two voters are no better than one");
        assert_eq!(fixture(&[1], &[2], &[1, 2, 3]).step(), Step::Change(vec![learner(3)]));
        let late = Fixture { behind: vec![3], ..fixture(&[1], &[2, 3], &[1, 2, 3]) };
        assert_eq!(late.step(), Step::Idle, "a learner is promoted only after it has caught up");
        assert_eq!(fixture(&[1], &[2, 3], &[1, 2, 3]).step(), Step::Change(vec![voter(2), voter(3)]));
        assert_eq!(fixture(&[1, 2, 3], &[], &[1, 2, 3]).step(), Step::Idle);
    }

    #[test]
    fn one_that_never_runs_changes_nothing() {
        let s = Fixture { silent: vec![4], ..fixture(&[1, 2, 3], &[4], &[1, 2, 3, 4]) };
        assert_eq!(s.step(), Step::Idle);
        let s = Fixture { silent: vec![5], ..fixture(&[1, 2, 3], &[4, 5], &[1, 2, 3, 4, 5]) };
        assert_eq!(s.step(), Step::Idle);
        assert_eq!(fixture(&[1, 2, 3], &[4, 5], &[1, 2, 3, 4, 5]).step(), Step::Change(vec![voter(4), voter(5)]));
    }

    #[test]
    fn two_of_five_die_and_are_replaced() {
        let s = Fixture { silent: vec![4, 5], ..fixture(&[1, 2, 3, 4, 5], &[6, 7], &[1, 2, 3, -4, -5, 6, 7]) };
        assert_eq!(s.step(), Step::Change(vec![voter(6), voter(7), gone(4), gone(5)]));
        // Without any operator request, a learner replaces a voter that has been down for long, and that voter becomes
        // a learner.
        let s = Fixture { silent: vec![5], lost: vec![5], ..fixture(&[1, 2, 3, 4, 5], &[6], &[1, 2, 3, 4, 5, 6]) };
        assert_eq!(s.step(), Step::Change(vec![voter(6), learner(5)]));
        assert_eq!(fixture(&[1, 2, 3], &[], &[1, 2, 3, -4]).step(), Step::Remove(MdsId(4)));
    }

    #[test]
    fn no_step_loses_the_quorum() {
        // Two of three are running. Removing either would lose the quorum.
        let s = Fixture { silent: vec![3], ..fixture(&[1, 2, 3], &[], &[1, 2, 3]) };
        assert!(!s.with(|k| k.can_leave(MdsId(2))));
        assert!(s.with(|k| k.can_leave(MdsId(3))), "the dead server can be removed");
        let s = Fixture { silent: vec![3], ..fixture(&[1, 2, 3], &[], &[1, -2, 3]) };
        assert_eq!(s.step(), Step::Idle);
        assert!(fixture(&[1, 2, 3], &[], &[1, 2, 3]).with(|k| k.can_leave(MdsId(2))));
        assert!(!fixture(&[1], &[], &[1]).with(|k| k.can_leave(MdsId(1))));
        // With one of four dead, removing a live server still leaves a quorum.
        let s = Fixture { silent: vec![4], ..fixture(&[1, 2, 3, 4], &[], &[1, 2, 3, 4]) };
        assert!(s.with(|k| k.can_leave(MdsId(2))), "two of three voters remain");
        let s = Fixture { silent: vec![3, 4], ..fixture(&[1, 2, 3, 4, 5], &[], &[1, 2, 3, 4, 5]) };
        assert!(!s.with(|k| k.can_leave(MdsId(2))), "two of four voters are not a quorum");
    }

    #[test]
    fn a_working_voter_stays_until_the_others_have_caught_up() {
        let s = Fixture { behind: vec![4], ..fixture(&[1, 2, 3], &[4], &[1, 2, 3, 4]) };
        assert!(!s.with(|k| k.can_leave(MdsId(2))), "its replacement is still empty");
        assert!(s.with(|k| k.can_leave(MdsId(4))));
        let s = Fixture { behind: vec![2], silent: vec![3], ..fixture(&[1, 2, 3], &[], &[1, 2, 3]) };
        assert!(!s.with(|k| k.can_leave(MdsId(3))), "every commit would wait for server 2");
    }

    #[test]
    fn a_leader_hands_over_before_it_leaves() {
        assert_eq!(fixture(&[1, 2, 3], &[], &[-1, 2, 3]).step(), Step::HandOver(MdsId(3)));
        let s = Fixture { silent: vec![3], ..fixture(&[1, 2, 3], &[], &[-1, 2, 3]) };
        assert_eq!(s.step(), Step::HandOver(MdsId(2)));
        // The only voter is leaving, so its successor must become a voter first.
        assert_eq!(fixture(&[1], &[2], &[-1, 2]).step(), Step::Change(vec![voter(2)]));
        assert_eq!(fixture(&[1, 2], &[], &[-1, 2]).step(), Step::HandOver(MdsId(2)));
        assert_eq!(fixture(&[1, 2, 3, 4, 5], &[], &[1, 2, 3, -4, -5]).step(), Step::Change(vec![gone(4), gone(5)]));
        assert_eq!(fixture(&[1, 2, 3, 4, 5], &[], &[1, 2, 3, 4, -5]).step(), Step::Change(vec![gone(5)]));
    }

    #[test]
    fn clients_use_the_next_port() {
        assert_eq!(client_address("10.0.0.1:2510"), "10.0.0.1:2511");
        assert_eq!(client_address("[::1]:2510"), "[::1]:2511");
        assert_eq!(client_address("mds1"), "mds1");
    }
}
