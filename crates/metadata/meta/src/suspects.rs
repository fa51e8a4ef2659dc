//! Finds idle chunks whose replicas may differ, and schedules a takeover for when they have no lease holders.

use crate::budget::Budget;
use crate::context::Context;
use crate::leases::Leases;
use crate::limits::suspect_files_max;
use crate::servers::ChunkServers;
use crate::sessions::Sessions;
use crate::takeovers::Takeovers;
use crate::views::Views;
use host::node::Effects;
use marks::coverage_point;
use std::collections::BTreeMap;
use types::{ChunkId, CsId, InodeId, LeaseEpoch, Nanos, SessionId};
use wire::FromMds;

/// Speculative takeovers start only below this number of takeovers.
const SPECULATIVE_TAKEOVERS_MAX: usize = 48;
/// Number of chunks scanned for speculative takeovers.
const SPECULATIVE_SCAN_BATCH: usize = 1024;

/// Why the chunks of a server become suspects.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Cause {
    /// The server reports unclean replicas.
    Unclean,
    /// Its members are unusable, or have missed a takeover.
    Unusable,
}

/// How often a server's chunks are marked because it reports unclean replicas.
const UNCLEAN_INTERVAL: Nanos = Nanos::from_secs(5);

/// The progress of marking the chunks of whole servers.
#[derive(Debug, Default)]
pub(crate) struct Marking {
    /// The chunks that have yet to be marked as suspects. A server can have more than one turn can mark.
    unmarked: BTreeMap<(Cause, CsId), std::vec::IntoIter<ChunkId>>,
    /// When each server's chunks were last marked because of unclean replicas.
    swept: BTreeMap<CsId, Nanos>,
}

impl Marking {
    fn pop(&mut self) -> Option<((Cause, CsId), ChunkId)> {
        loop {
            let mut first = self.unmarked.first_entry()?;
            match first.get_mut().next() {
                Some(chunk) => return Some((*first.key(), chunk)),
                None => drop(first.remove()),
            }
        }
    }
}

/// Marks chunks as suspects on the evidence of servers and holders.
pub(crate) struct SuspectHandler<'a> {
    pub cx: &'a Context,
    pub servers: &'a ChunkServers,
    pub sessions: &'a Sessions,
    pub leases: &'a mut Leases,
    pub views: &'a Views,
    pub takeovers: &'a Takeovers,
    pub marking: &'a mut Marking,
    pub budget: &'a mut Budget,
}

impl SuspectHandler<'_> {
    /// Marks a server's chunks as suspects, now or in the next turns.
    fn mark_many(&mut self, cause: Cause, cs: CsId, chunks: Vec<ChunkId>) {
        if !chunks.is_empty() {
            self.marking.unmarked.insert((cause, cs), chunks.into_iter());
            self.continue_marking();
        }
    }

    pub fn continue_marking(&mut self) {
        while !self.budget.is_spent()
            && self.leases.suspect_files() < suspect_files_max(self.cx.options.turn_budget)
            && let Some(((cause, cs), chunk)) = self.marking.pop()
        {
            self.budget.charge(1);
            // A running takeover either includes the server or checks again when it ends.
            if cause == Cause::Unusable
                && (self.cx.state.replicas().member_on(cs, chunk).is_none() || self.takeovers.contains(chunk))
            {
                continue;
            }
            self.budget.charge(2);
            self.leases.mark_suspect_in_background(self.cx, chunk);
        }
    }

    /// Follows up on a heartbeat that reports `unclean` replicas, and chunks with stale `tails`.
    pub fn on_heartbeat(&mut self, cs: CsId, unclean: u64, tails: Vec<ChunkId>) {
        if unclean > 0 {
            self.sweep_unclean(cs);
        }
        tails.into_iter().for_each(|chunk| self.handle_stale_tail(cs, chunk));
    }

    /// Checks the unusable replicas of all servers, whose takeovers could not start during a hold.
    pub fn check_all_servers(&mut self) {
        self.servers.ids().for_each(|cs| self.check_unusable_replicas(cs));
    }

    /// Schedules a takeover of every chunk on a server that reports unclean replicas.
    fn sweep_unclean(&mut self, cs: CsId) {
        // The previous round of takeovers has to end first, which takes long for a large server.
        let is_busy = !self.marking.unmarked.is_empty() || self.takeovers.has_backlog();
        let is_too_soon =
            self.marking.swept.get(&cs).is_some_and(|at| self.cx.now.since(*at) < UNCLEAN_INTERVAL || is_busy);
        if !is_too_soon && self.servers.get(cs).is_some() {
            self.marking.swept.insert(cs, self.cx.now);
            self.mark_many(Cause::Unclean, cs, self.cx.state.chunks_on(cs, ChunkId::NONE).collect());
        }
    }

    /// Schedules a takeover of every chunk on a server whose host has lost its memory.
    pub fn on_memory_lost(&mut self, cs: CsId) {
        // Check again even if an earlier incarnation was checked recently. Nothing else would detect a replica
        // that vanished without a trace.
        self.marking.swept.remove(&cs);
        self.sweep_unclean(cs);
    }

    /// Handles a holder's report that it cannot use a chunk: revokes the file's leases and schedules a takeover.
    pub fn handle_unsettled_chunk(
        &mut self,
        session: SessionId,
        ino: InodeId,
        epoch: LeaseEpoch,
        chunk: ChunkId,
        fx: &mut Effects,
    ) {
        let belongs = self.cx.state.chunk(chunk).is_some_and(|record| record.ino == ino);
        if self.leases.held(ino, session, epoch).is_none() || !belongs {
            coverage_point!("lease.unsettled-not-held");
            return self.sessions.send(session, FromMds::Revoke { ino, epoch }, fx);
        }
        coverage_point!("lease.unsettled");
        self.leases.mark_unsettled(ino, chunk);
        self.mark_following_suspect(ino, chunk);
        self.leases.revoke_all(self.cx, self.sessions, ino, fx);
    }

    /// Speculatively takes over the next chunks on a dead member of `chunk`, after a holder failed to use that chunk.
    ///
    /// Clients will also fail on the server's other chunks whose last record is unknown, which includes all chunks that
    /// were idle during a leader change. Without this, a sequential reader would wait for one takeover after another.
    fn mark_following_suspect(&mut self, ino: InodeId, chunk: ChunkId) {
        let dead = |cs: &CsId| self.servers.is_dead(self.cx, *cs);
        let members = self.cx.state.chunk(chunk).map(|record| record.view.members).unwrap_or_default();
        let Some(gone) = members.iter().map(|m| m.cs).find(dead) else { return };
        let budget = SPECULATIVE_TAKEOVERS_MAX.saturating_sub(self.takeovers.running_or_queued());
        let is_due =
            |chunk: &ChunkId| {
                let is_unwritten = |of: InodeId| of == ino || self.leases.writer(of).is_none();
                !self.takeovers.contains(*chunk)
                    && self.cx.state.chunk(*chunk).is_some_and(|record| {
                        !self.leases.is_last_known(record.ino, *chunk) && is_unwritten(record.ino)
                    })
            };
        let after = self.cx.state.chunks_on(gone, ChunkId(chunk.0 + 1)).take(SPECULATIVE_SCAN_BATCH);
        let next: Vec<ChunkId> = after.filter(is_due).take(budget).collect();
        for chunk in next {
            coverage_point!("suspects.next-too");
            self.leases.mark_suspect(self.cx, chunk);
        }
    }

    /// Schedules takeovers for the members that `cs` reported as unusable, such as a replica that was resyncing when a
    /// takeover proceeded without its server. Otherwise such a member would go unnoticed while its chunk is idle.
    pub fn check_unusable_replicas(&mut self, cs: CsId) {
        let of_cs =
            self.servers.unusable_from(cs, ChunkId::NONE).take_while(|(of, _)| *of == cs).map(|(_, chunk)| chunk);
        // Chunks that were taken over without this server have had a different written epoch since.
        let due = of_cs.chain(self.takeovers.sealed()).collect();
        self.mark_many(Cause::Unusable, cs, due);
    }

    /// Handles a record on `cs` that has remained unconfirmed for a long time. The members may differ, which would go
    /// unnoticed while the chunk is idle.
    fn handle_stale_tail(&mut self, cs: CsId, chunk: ChunkId) {
        let Some(record) = self.cx.state.chunk(chunk) else { return };
        let known = self.leases.is_last_known(record.ino, chunk)
            || self.takeovers.is_running(chunk)
            || self.views.is_changing(chunk);
        let suspected = self.leases.is_suspect(chunk, &record);
        let member = record.view.members.iter().any(|m| m.cs == cs);
        // An offline member must be dropped first. The writer is waiting for that too.
        let all = record.view.members.iter().all(|m| !self.servers.is_dead(self.cx, m.cs));
        if member && all && !known && !suspected {
            coverage_point!("suspects.tail-stands");
            self.leases.mark_suspect(self.cx, chunk);
        }
    }
}
