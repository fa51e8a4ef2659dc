//! The part of a takeover that decides what a power loss of the members that have replied means for the others. See
//! `docs/internals/protocols/power-loss.md`.

use super::{Action, Phase, Servers, Takeover};
use crate::tails;
use alloc::vec;
use alloc::vec::Vec;
use types::{CsId, Member, SessionId};
use wire::ReplicaReport;

/// Why a chunk waits although `min` members have every flushed write.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Wait {
    /// The unresponsive servers, which may hold unflushed writes. In ascending order.
    pub servers: Vec<CsId>,
    /// The sessions that may have sent those writes. `NONE` stands for unknown ones.
    pub writers: Vec<SessionId>,
}

impl Takeover {
    /// Returns the unclean replicas that have every flushed write, each with the sessions whose unflushed writes it may lack.
    fn with_flushed_writes(&self) -> impl Iterator<Item = (CsId, &ReplicaReport, &Vec<SessionId>)> {
        let complete = self.unclean.iter().filter(|(_, report)| !report.corrupt && !report.joining);
        complete.filter_map(|(cs, report)| Some((*cs, report, self.lost_writers.get(cs)?)))
    }

    /// Whether the unclean replica on `cs` was not being written when it lost power. A store that was restored from the snapshot
    /// of a running server would claim the same, so the claim has to agree with the replies of `min` members.
    pub(super) fn has_lost_nothing(&self, cs: CsId) -> bool {
        let complete = || self.with_flushed_writes().map(|(_, report, _)| report).chain(self.clean.values());
        let claim = self.with_flushed_writes().find(|(other, _, writers)| *other == cs && writers.is_empty());
        claim.is_some_and(|(_, report, _)| {
            complete().count() >= self.min && report.last >= tails::common_prefix(complete())
        })
    }

    /// Whether the takeover has stopped with no clean member, because those that have replied may lack flushed writes.
    pub fn needs_silent_members(&self) -> bool {
        self.phase == Phase::Fence && self.needs_silent_members
    }

    /// Called if no member is clean. Returns `None` if the takeover may go on without the `silent` members.
    pub(super) fn wait_for_silent(&mut self, silent: &[Member], servers: &dyn Servers) -> Option<Vec<Action>> {
        if silent.is_empty() || !self.rules.all_reply_before_reset {
            return None;
        }
        let is_complete = |cs| self.with_flushed_writes().any(|(other, ..)| other == cs);
        if self.with_flushed_writes().count() < self.min || !self.survivor().is_some_and(is_complete) {
            return Some(vec![]);
        }
        self.needs_silent_members = false;
        if !silent.iter().all(|member| servers.is_dead(member.cs)) {
            return Some(vec![]);
        }
        if self.unclean.keys().any(|cs| self.has_lost_nothing(*cs)) {
            return Some(self.restart("timed out marking a replica as clean"));
        }
        // A write that all of them lack is on each list. An empty one here contradicts the other replies.
        let lists = self.with_flushed_writes().map(|(.., writers)| writers).filter(|writers| !writers.is_empty());
        let shortest = lists.min_by_key(|writers| (writers.contains(&SessionId::NONE), writers.len()));
        let writers = shortest.cloned().unwrap_or_else(|| vec![SessionId::NONE]);
        let mut wait = Wait { servers: silent.iter().map(|member| member.cs).collect(), writers };
        wait.servers.sort_unstable();
        if servers.may_give_up(&wait) {
            return None;
        }
        self.enter(Phase::Over);
        Some(vec![Action::Wait(wait)])
    }
}
