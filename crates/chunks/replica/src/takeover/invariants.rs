//! The order of a takeover's phases, and the invariants that hold when it enters each.

use super::replacement::Target;
use super::{Phase, Takeover};
use crate::tails;
use alloc::collections::BTreeSet;
use marks::invariant;
use types::{CsId, Member};

impl Phase {
    fn may_precede(&self, next: &Phase) -> bool {
        use Phase::*;
        match self {
            Fence => matches!(next, AllocatingIds { .. } | Committing | Converge { .. } | Over),
            AllocatingIds { .. } => matches!(next, Replacing { committed: false, .. } | Over),
            Replacing { committed: false, .. } => matches!(next, Committing | Over),
            Committing => matches!(next, Replacing { committed: true, .. } | Converge { .. } | Over),
            Replacing { committed: true, .. } => matches!(next, Converge { .. } | Over),
            Converge { .. } => matches!(next, Over),
            Over => false,
        }
    }
}

impl Takeover {
    /// Every change of the phase goes through here.
    pub(super) fn enter(&mut self, next: Phase) {
        if cfg!(debug_assertions) {
            self.check_transition(&next);
        }
        self.phase = next;
    }

    fn check_transition(&self, next: &Phase) {
        let Takeover { chunk, phase, .. } = self;
        invariant!(phase.may_precede(next), "a takeover's phases are in order: chunk {chunk}, {phase:?} to {next:?}");
        if *phase == Phase::Fence {
            self.check_replies();
        }
        match next {
            Phase::AllocatingIds { targets, all_unclean } => self.check_targets(targets, *all_unclean),
            Phase::Converge { .. } => self.check_participants(),
            Phase::Fence | Phase::Replacing { .. } | Phase::Committing | Phase::Over => {}
        }
    }

    fn check_replies(&self) {
        let chunk = self.chunk;
        for (cs, report) in &self.clean {
            invariant!(!self.unclean.contains_key(cs), "a replica is either clean or unclean: chunk {chunk} on {cs}");
            invariant!(!report.unclean, "an unclean replica cannot win a takeover (L4): chunk {chunk} on {cs}");
        }
        invariant!(
            self.clean.keys().chain(self.unclean.keys()).all(|cs| self.view.on(*cs).is_some()),
            "only the replies of members count: chunk {chunk}"
        );
    }

    fn check_targets(&self, targets: &[Target], all_unclean: bool) {
        let chunk = self.chunk;
        invariant!(all_unclean == self.clean.is_empty(), "an unclean replica is promoted only if none is clean");
        invariant!(
            !targets.is_empty() && are_distinct(targets.iter().map(|target| target.cs)),
            "each new replica has its own server: chunk {chunk}, {targets:?}"
        );
        for Target { cs, .. } in targets {
            invariant!(
                self.view.on(*cs).is_none() || self.unclean.contains_key(cs),
                "a takeover overwrites only members that it knows to be unclean: chunk {chunk} on {cs}"
            );
        }
    }

    /// Checks the replicas that are merged, or that the takeover finds equal.
    fn check_participants(&self) {
        let Takeover { chunk, view, .. } = self;
        invariant!(self.clean.len() >= self.min, "a takeover needs `min` clean members (I2): chunk {chunk}");
        invariant!(
            self.clean.iter().all(|(cs, report)| view.has(Member::new(*cs, report.replica))),
            "only members of the committed view are merged: chunk {chunk}, {view:?}"
        );
        invariant!(
            self.unclean.is_empty() && view.joiner.is_none(),
            "unclean and joining replicas leave the view before the merge: chunk {chunk}, {view:?}"
        );
        invariant!(
            self.winner().last >= tails::common_prefix(self.clean.values()),
            "the winner has every acknowledged write (I1): chunk {chunk}"
        );
    }

    /// Runs before a view without `drop` and with `add` is proposed.
    pub(super) fn check_change(&self, drop: &[Member], add: &[Member]) {
        let Takeover { chunk, view, .. } = self;
        let members = || view.members.iter().filter(|member| !drop.contains(member)).chain(add);
        let is_clean = |member: &Member| self.clean.get(&member.cs).is_some_and(|r| r.replica == member.replica());
        invariant!(members().count() >= self.min, "a view has at least `min` members (I2): chunk {chunk}");
        invariant!(are_distinct(members().map(|member| member.cs)), "each member has its own server: chunk {chunk}");
        invariant!(
            drop.iter().all(|member| view.has(*member) && !is_clean(member)),
            "a takeover drops only members that are not known to be clean: chunk {chunk}, {drop:?}"
        );
        invariant!(members().any(is_clean), "a new view has a clean member: chunk {chunk}");
    }

    /// Runs before the takeover reports its result.
    pub(super) fn check_result(&self) {
        if !cfg!(debug_assertions) {
            return;
        }
        self.check_participants();
        let chunk = self.chunk;
        if let Phase::Converge { waiting, .. } = &self.phase {
            invariant!(waiting.is_empty(), "a merge ends when every participant has applied it: chunk {chunk}");
            return;
        }
        let winner = self.winner();
        invariant!(
            self.clean.values().all(|report| (report.written, report.last) == (winner.written, winner.last)),
            "members at different positions are merged (I3): chunk {chunk}"
        );
        invariant!(
            self.clean.len() == self.view.members.len(),
            "a merge outranks an unresponsive member that stays in the view: chunk {chunk}"
        );
    }
}

fn are_distinct(mut servers: impl Iterator<Item = CsId>) -> bool {
    let mut seen = BTreeSet::new();
    servers.all(|cs| seen.insert(cs))
}
