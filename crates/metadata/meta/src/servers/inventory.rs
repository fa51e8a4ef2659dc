//! The servers' inventories: which replicas are unusable, and which are no longer needed.

use super::ChunkServers;
use crate::budget::Budget;
use crate::context::Context;
use crate::hold::Hold;
use crate::log::RaftLog;
use host::node::Effects;
use marks::coverage_point;
use types::{ChunkId, CsId, Member, ReplicaId};

/// Whether a replica is in its chunk's view, or may still be of use.
pub(super) fn is_wanted(cx: &Context, cs: CsId, chunk: ChunkId, replica: ReplicaId) -> bool {
    cx.state.chunk(chunk).is_some_and(|record| {
        let view = &record.view;
        let counted = view.members.iter().chain(&view.joiner).any(|m| m.cs == cs && m.replica() == replica);
        // An uncommitted replacement that overwrote a member may hold the only remaining data. A former member is a useful
        // resync base while the chunk is degraded.
        let is_useful =
            view.on(cs).is_some_and(|m| replica > m.replica()) || record.is_degraded() && view.on(cs).is_none();
        counted || is_useful || record.is_from_earlier_era(replica)
    })
}

impl ChunkServers {
    /// Records the unusable replicas that one part of an inventory lists.
    pub fn record_inventory(&mut self, cs: CsId, part: u32, is_last: bool, unusable: Vec<ChunkId>) {
        let term = &mut self.term;
        if part == 0 {
            term.unusable.extract_if((cs, ChunkId::NONE)..=(cs, ChunkId(u64::MAX)), |_| true).for_each(drop);
            term.inventoried.remove(&cs);
        }
        term.unusable.extend(unusable.into_iter().map(|chunk| (cs, chunk)));
        term.inventoried.extend(is_last.then_some(cs));
    }

    /// Returns true if the server has sent a complete inventory in this term.
    pub fn has_inventory(&self, cs: CsId) -> bool {
        self.term.inventoried.contains(&cs)
    }

    /// Returns true if the replica was unclean or resyncing when its server last reported on it.
    pub fn is_unusable(&self, cs: CsId, chunk: ChunkId) -> bool {
        self.term.unusable.contains(&(cs, chunk))
    }

    /// Returns true if the member's replica is not known to be clean and complete.
    pub fn is_unverified(&self, chunk: ChunkId, member: &Member) -> bool {
        !self.has_inventory(member.cs) || self.is_unusable(member.cs, chunk)
    }

    /// Returns the unusable replicas from this one on, ordered by server and chunk.
    pub fn unusable_from(&self, cs: CsId, chunk: ChunkId) -> impl Iterator<Item = (CsId, ChunkId)> {
        self.term.unusable.range((cs, chunk)..).copied()
    }

    pub fn mark_unusable(&mut self, cs: CsId, chunk: ChunkId) {
        self.term.unusable.insert((cs, chunk));
    }

    /// Forgets that a replica was unusable, after it was cleaned or replaced.
    pub fn clear_unusable(&mut self, cs: CsId, chunk: ChunkId) {
        self.term.unusable.remove(&(cs, chunk));
    }

    /// Forgets the unusable replicas of a chunk that no longer exists.
    pub fn forget_chunk(&mut self, chunk: ChunkId) {
        self.servers.keys().for_each(|cs| _ = self.term.unusable.remove(&(*cs, chunk)));
    }

    /// Deletes the replicas in a server's inventory that are no longer needed. `is_busy` tells whether a chunk's view
    /// may be about to change.
    pub fn reconcile(
        &mut self,
        cx: &Context,
        log: &mut RaftLog,
        hold: &mut Hold,
        budget: &mut Budget,
        (cs, replicas): (CsId, &[(ChunkId, ReplicaId)]),
        is_busy: impl Fn(ChunkId) -> bool,
        fx: &mut Effects,
    ) {
        let mut unwanted = Vec::new();
        for (chunk, replica) in replicas {
            if cx.state.replica_on(cs, *chunk) == Some(*replica) && !cx.state.lost_chunks().contains(chunk) {
                continue;
            }
            budget.charge(2);
            if !cx.state.may_have_allocated(*chunk, *replica) {
                coverage_point!("delete.unknown-here");
                hold.check_replica(cx, log, cs, *chunk, *replica);
                continue;
            }
            if cx.state.lost_chunks().contains(chunk) {
                self.check_returned(cx, log, cs, *chunk, *replica);
                continue;
            }
            if !is_wanted(cx, cs, *chunk, *replica) && !is_busy(*chunk) {
                unwanted.push((*chunk, *replica));
            } else if cx.state.chunk(*chunk).is_none_or(|record| record.is_from_earlier_era(*replica)) {
                continue;
            }
            if !hold.is_active(cx) {
                self.watch_replica(cx, cs, *chunk, *replica);
            }
        }
        unwanted.into_iter().for_each(|(chunk, replica)| self.term.deletions.delete(cx, hold, cs, chunk, replica, fx));
    }

    /// Removes a chunk's mark as lost if a server has returned with a clean member.
    fn check_returned(&self, cx: &Context, log: &mut RaftLog, cs: CsId, chunk: ChunkId, replica: ReplicaId) {
        let is_clean = !self.is_unusable(cs, chunk);
        if is_clean && cx.state.chunk(chunk).is_some_and(|r| r.view.has(Member::new(cs, replica))) {
            log.propose_lost_mark(cx, chunk, false);
        }
    }
}
