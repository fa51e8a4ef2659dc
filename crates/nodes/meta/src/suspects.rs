//! Finds idle chunks whose replicas may differ, and schedules a takeover for when they have no lease holders.

use crate::MetaServer;
use marks::mark;
use std::collections::BTreeSet;
use types::{ChunkId, CsId, InodeId};

/// Speculative takeovers start only below this number of takeovers.
const SPECULATIVE_TAKEOVERS_MAX: usize = 48;
/// Number of chunks scanned for speculative takeovers.
const SPECULATIVE_SCAN_BATCH: usize = 1024;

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
        let budget = SPECULATIVE_TAKEOVERS_MAX.saturating_sub(l.takeovers.len() + l.takeover_queue.len());
        let unknown = |c: &ChunkId| !l.lasts.contains_key(c) && !l.is_taking_over(*c);
        let unwritten = |c: &ChunkId| {
            let of = self.state.chunk(*c).map(|r| r.ino);
            of.is_some_and(|i| i == ino || l.files.get(&i).is_none_or(|f| f.writer().is_none()))
        };
        let after = self.state.chunks_on(gone, ChunkId(chunk.0 + 1)).take(SPECULATIVE_SCAN_BATCH);
        let next: Vec<ChunkId> = after.filter(|c| unknown(c) && unwritten(c)).take(budget).collect();
        for c in next {
            mark!("suspects.next-too");
            self.mark_suspect(c);
        }
    }

    /// Schedules takeovers for the members that `cs` reported as unusable, such as a replica that was resyncing when a
    /// takeover proceeded without its server. Otherwise such a member would go unnoticed while its chunk is idle.
    pub(crate) fn check_unusable_replicas(&mut self, cs: CsId) {
        let Some(l) = &self.leader else { return };
        let member = |c: &ChunkId| self.state.chunk(*c).is_some_and(|r| r.view.members.iter().any(|m| m.cs == cs));
        let of_cs = l.unusable.range((cs, ChunkId(0))..).take_while(|(s, _)| *s == cs).map(|(_, c)| *c);
        // Chunks that were taken over without this server have had a different written epoch since.
        let sealed = l.seals.keys().copied();
        // A running takeover either includes the server or checks again when it ends.
        let due: BTreeSet<ChunkId> = of_cs.chain(sealed).filter(|c| !l.is_taking_over(*c) && member(c)).collect();
        due.into_iter().for_each(|c| self.mark_suspect(c));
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
        let known = l.lasts.contains_key(&chunk) || l.takeovers.contains_key(&chunk) || l.changing.contains(&chunk);
        let suspected = l.files.get(&r.ino).is_some_and(|f| f.suspects.contains(&chunk));
        let member = r.view.members.iter().any(|m| m.cs == cs);
        // An offline member must be dropped first. The writer is waiting for that too.
        let all = r.view.members.iter().all(|m| self.servers.get(&m.cs).is_some_and(|s| !s.is_dead(self.now)));
        if member && all && !known && !suspected {
            mark!("suspects.tail-stands");
            self.mark_suspect(chunk);
        }
    }
}
