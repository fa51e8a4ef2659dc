//! Finds idle chunks whose replicas may differ, and schedules a takeover for when they have no lease holders.

use crate::MetaServer;
use marks::mark;
use meta_state::State;
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, CsId, InodeId};

/// Speculative takeovers start only below this number of takeovers.
const SPECULATIVE_TAKEOVERS_MAX: usize = 48;
/// Number of chunks scanned for speculative takeovers.
const SPECULATIVE_SCAN_BATCH: usize = 1024;

/// The chunks of one file that must be taken over before the next grant.
#[derive(Clone, Debug, Default)]
pub(crate) struct Suspects {
    chunks: BTreeSet<ChunkId>,
    /// All chunks from this index on are suspects too.
    all_from: Option<u32>,
}

impl Suspects {
    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty() && self.all_from.is_none()
    }
    pub fn contains(&self, chunk: ChunkId, index: u32) -> bool {
        self.all_from.is_some_and(|first| index >= first) || self.chunks.contains(&chunk)
    }
    pub fn insert(&mut self, chunk: ChunkId) {
        self.chunks.insert(chunk);
    }
    pub fn insert_all(&mut self, state: &State, ino: InodeId) {
        self.all_from = state.all_chunks(ino).next().map(|(index, ..)| index);
    }
    pub fn iter(&self, state: &State, ino: InodeId) -> impl Iterator<Item = ChunkId> {
        let rest = self.all_from.into_iter().flat_map(move |first| state.file_chunks(ino, first, usize::MAX));
        self.chunks.iter().copied().chain(rest.map(|(_, chunk, _)| chunk))
    }
    /// Removes and returns at most `limit` chunks.
    pub fn take(&mut self, state: &State, ino: InodeId, limit: usize) -> Vec<ChunkId> {
        let mut taken: Vec<ChunkId> = std::iter::from_fn(|| self.chunks.pop_first()).take(limit).collect();
        if let Some(first) = self.all_from {
            let mut rest = state.file_chunks(ino, first, usize::MAX);
            taken.extend(rest.by_ref().take(limit - taken.len()).map(|(_, chunk, _)| chunk));
            self.all_from = rest.next().map(|(index, ..)| index);
        }
        taken
    }
}

/// Why the chunks of a server become suspects.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Cause {
    /// The server reports unclean replicas.
    Unclean,
    /// Its members are unusable, or have missed a takeover.
    Unusable,
}

/// The chunks that have yet to be marked as suspects. A server can have more than one turn can mark.
#[derive(Debug, Default)]
pub(crate) struct Unmarked {
    chunks: BTreeMap<(Cause, CsId), std::vec::IntoIter<ChunkId>>,
    /// The number of files with suspects, as counted by the last lease sweep, plus those marked since. Every sweep visits
    /// them all, so marking keeps pace with their recalls.
    pub suspect_files: usize,
}

impl Unmarked {
    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }
    fn pop(&mut self) -> Option<((Cause, CsId), ChunkId)> {
        loop {
            let mut first = self.chunks.first_entry()?;
            match first.get_mut().next() {
                Some(chunk) => return Some((*first.key(), chunk)),
                None => drop(first.remove()),
            }
        }
    }
}

/// Returns the number of files with suspects at which marking pauses.
pub(crate) fn suspect_files_max(turn_budget: usize) -> usize {
    turn_budget.div_ceil(4)
}

/// Marks a server's chunks as suspects, now or in the next turns.
pub(crate) fn mark_many(m: &mut MetaServer, cause: Cause, cs: CsId, chunks: Vec<ChunkId>) {
    if let Some(l) = m.leader.as_mut().filter(|_| !chunks.is_empty()) {
        l.unmarked.chunks.insert((cause, cs), chunks.into_iter());
        continue_marking(m);
    }
}

pub(crate) fn continue_marking(m: &mut MetaServer) {
    while !m.budgets.suspects.is_spent()
        && let Some(l) = &mut m.leader
        && l.unmarked.suspect_files < suspect_files_max(m.options.turn_budget)
        && let Some(((cause, cs), chunk)) = l.unmarked.pop()
    {
        m.budgets.suspects.charge(1);
        // A running takeover either includes the server or checks again when it ends.
        if cause == Cause::Unusable && (m.state.replicas().member_on(cs, chunk).is_none() || l.is_taking_over(chunk)) {
            continue;
        }
        m.budgets.suspects.charge(2);
        let file = m.state.chunk(chunk).and_then(|record| l.files.get(&record.ino));
        l.unmarked.suspect_files += usize::from(file.is_none_or(|f| f.suspects.is_empty()));
        m.mark_suspect(chunk);
    }
}

impl MetaServer {
    /// Schedules a takeover of a chunk that may have untrustworthy replicas or the tail of a dead session. It starts
    /// once the file has no lease holders.
    pub(crate) fn mark_suspect(&mut self, chunk: ChunkId) {
        let record = self.state.chunk(chunk).filter(|_| !self.state.lost_chunks().contains(&chunk));
        let Some(ino) = record.map(|r| r.ino) else { return };
        let Some(l) = &mut self.leader else { return };
        // Recall the leases, because an idle holder would never notice the problem.
        l.file(ino).suspects.insert(chunk);
        self.recall_all(ino);
    }

    /// Speculatively takes over the next chunks on a dead member of `chunk`, after a holder failed to use that chunk.
    ///
    /// Clients will also fail on the server's other chunks whose last record is unknown, which includes all chunks that
    /// were idle during a leader change. Without this, a sequential reader would wait for one takeover after another.
    pub(crate) fn mark_following_suspect(&mut self, ino: InodeId, chunk: ChunkId) {
        let dead = |cs: &CsId| self.servers.get(cs).is_none_or(|s| s.is_dead(self.now));
        let members = self.state.chunk(chunk).map(|r| r.view.members).unwrap_or_default();
        let (Some(l), Some(gone)) = (&self.leader, members.iter().map(|m| m.cs).find(dead)) else { return };
        let budget = SPECULATIVE_TAKEOVERS_MAX.saturating_sub(l.takeovers.len() + l.takeover_queue.chunks.len());
        let is_due = |c: &ChunkId| {
            let is_unwritten = |of: InodeId| of == ino || l.files.get(&of).is_none_or(|f| f.writer().is_none());
            !l.is_taking_over(*c)
                && self.state.chunk(*c).is_some_and(|r| !l.lasts.is_known(r.ino, *c) && is_unwritten(r.ino))
        };
        let after = self.state.chunks_on(gone, ChunkId(chunk.0 + 1)).take(SPECULATIVE_SCAN_BATCH);
        let next: Vec<ChunkId> = after.filter(is_due).take(budget).collect();
        for c in next {
            mark!("suspects.next-too");
            self.mark_suspect(c);
        }
    }

    /// Schedules takeovers for the members that `cs` reported as unusable, such as a replica that was resyncing when a
    /// takeover proceeded without its server. Otherwise such a member would go unnoticed while its chunk is idle.
    pub(crate) fn check_unusable_replicas(&mut self, cs: CsId) {
        let Some(l) = &self.leader else { return };
        let of_cs = l.unusable.range((cs, ChunkId(0))..).take_while(|(s, _)| *s == cs).map(|(_, c)| *c);
        // Chunks that were taken over without this server have had a different written epoch since.
        let due = of_cs.chain(l.seals.keys().copied()).collect();
        mark_many(self, Cause::Unusable, cs, due);
    }

    /// Schedules a takeover if a running member's replica is still listed as unusable after a takeover or a view change.
    pub(crate) fn recheck_unusable_members(&mut self, chunk: ChunkId) {
        let Some(l) = &self.leader else { return };
        let Some(r) = self.state.chunk(chunk) else { return };
        let back = |cs: CsId| self.servers.get(&cs).is_some_and(|s| !s.is_dead(self.now));
        if r.view.members.iter().any(|m| l.unusable.contains(&(m.cs, chunk)) && back(m.cs)) {
            mark!("suspects.back-too-late");
            self.mark_suspect(chunk);
        }
    }

    /// Handles a record on `cs` that has remained unconfirmed for a long time. The members may differ, which would go
    /// unnoticed while the chunk is idle.
    pub(crate) fn handle_stale_tail(&mut self, cs: CsId, chunk: ChunkId) {
        let Some(r) = self.state.chunk(chunk) else { return };
        let Some(l) = &self.leader else { return };
        let known = l.lasts.is_known(r.ino, chunk) || l.takeovers.contains_key(&chunk) || l.changing.contains(&chunk);
        let suspected = l.files.get(&r.ino).is_some_and(|f| f.suspects.contains(chunk, r.index));
        let member = r.view.members.iter().any(|m| m.cs == cs);
        // An offline member must be dropped first. The writer is waiting for that too.
        let all = r.view.members.iter().all(|m| self.servers.get(&m.cs).is_some_and(|s| !s.is_dead(self.now)));
        if member && all && !known && !suspected {
            mark!("suspects.tail-stands");
            self.mark_suspect(chunk);
        }
    }
}
