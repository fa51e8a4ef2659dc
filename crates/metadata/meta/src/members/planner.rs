//! Chooses the next step from the Raft group's membership towards the requested one. Performs no I/O.

use consensus::{MemberChange, Membership};
use std::collections::{BTreeMap, BTreeSet};
use types::MdsId;

/// The inputs for choosing the next membership step.
pub(super) struct MembershipPlanner<'a> {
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
pub(super) enum Step {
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
        let group = self.group;
        let mut voters: BTreeSet<MdsId> = group.voters.iter().copied().filter(|m| self.is_staying(*m)).collect();
        let mut spares: BTreeSet<MdsId> =
            group.learners.iter().copied().filter(|m| self.is_staying(*m) && (self.ready)(*m)).collect();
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
        let group = self.group;
        if !group.outgoing.is_empty() {
            return Step::Change(vec![]); // Finish the joint configuration that a previous leader left behind.
        }
        if let Some((m, _)) = self.requested.iter().find(|(m, leaving)| **leaving && !group.contains(**m)) {
            return Step::Remove(*m);
        }
        let mut voters = self.target_voters();
        let mut changes: Vec<MemberChange> = vec![];
        if group.voters.contains(&self.me) && !self.is_staying(self.me) {
            // A leader does not remove itself; its successor does.
            let next = group.voters.iter().rfind(|m| self.is_staying(**m) && self.is_usable(**m));
            if let Some(next) = next {
                return Step::HandOver(*next);
            }
            voters.insert(self.me);
        }
        for m in self.requested.iter().filter(|(m, leaving)| !**leaving && !group.contains(**m)).map(|(m, _)| *m) {
            changes.push(MemberChange::Learner(m));
        }
        changes.extend(group.learners.iter().filter(|m| !self.is_staying(**m)).map(|m| MemberChange::Remove(*m)));
        let new = |changes: &mut Vec<MemberChange>| {
            changes.extend(voters.iter().filter(|m| !group.voters.contains(m)).map(|m| MemberChange::Voter(*m)));
            let out = group.voters.iter().filter(|m| !voters.contains(m));
            changes.extend(
                out.map(|m| if self.is_staying(*m) { MemberChange::Learner(*m) } else { MemberChange::Remove(*m) }),
            );
        };
        if !voters.is_empty() && self.has_quorum(&voters) {
            new(&mut changes);
        }
        if changes.is_empty() { Step::Idle } else { Step::Change(changes) }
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
            self.with(|planner| planner.step())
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
        assert!(!s.with(|planner| planner.can_leave(MdsId(2))));
        assert!(s.with(|planner| planner.can_leave(MdsId(3))), "the dead server can be removed");
        let s = Fixture { silent: vec![3], ..fixture(&[1, 2, 3], &[], &[1, -2, 3]) };
        assert_eq!(s.step(), Step::Idle);
        assert!(fixture(&[1, 2, 3], &[], &[1, 2, 3]).with(|planner| planner.can_leave(MdsId(2))));
        assert!(!fixture(&[1], &[], &[1]).with(|planner| planner.can_leave(MdsId(1))));
        // With one of four dead, removing a live server still leaves a quorum.
        let s = Fixture { silent: vec![4], ..fixture(&[1, 2, 3, 4], &[], &[1, 2, 3, 4]) };
        assert!(s.with(|planner| planner.can_leave(MdsId(2))), "two of three voters remain");
        let s = Fixture { silent: vec![3, 4], ..fixture(&[1, 2, 3, 4, 5], &[], &[1, 2, 3, 4, 5]) };
        assert!(!s.with(|planner| planner.can_leave(MdsId(2))), "two of four voters are not a quorum");
    }

    #[test]
    fn a_working_voter_stays_until_the_others_have_caught_up() {
        let s = Fixture { behind: vec![4], ..fixture(&[1, 2, 3], &[4], &[1, 2, 3, 4]) };
        assert!(!s.with(|planner| planner.can_leave(MdsId(2))), "its replacement is still empty");
        assert!(s.with(|planner| planner.can_leave(MdsId(4))));
        let s = Fixture { behind: vec![2], silent: vec![3], ..fixture(&[1, 2, 3], &[], &[1, 2, 3]) };
        assert!(!s.with(|planner| planner.can_leave(MdsId(3))), "every commit would wait for server 2");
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
}
