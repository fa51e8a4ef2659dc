//! Finds idle chunks whose replicas may differ, and schedules a takeover for when they have no lease holders.

use crate::budget::Budget;
use crate::context::Context;
use crate::leases::Leases;
use crate::limits::suspect_files_max;
use crate::servers::{ChunkServers, would_stall};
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
    /// It still reports some after a check of all its chunks.
    StillUnclean,
    /// Its members are unusable, or have missed a takeover.
    Unusable,
}

/// The least time between two checks of a server that reports unclean replicas.
const UNCLEAN_INTERVAL: Nanos = Nanos::from_secs(5);
/// Unless their number rises, all chunks of the server are checked again only after this time for each of them.
const INTERVAL_PER_CHUNK: Nanos = Nanos::from_millis(50);
const FULL_CHECK_INTERVAL_MAX: Nanos = Nanos::from_secs(600);

/// The checks of a server that reports unclean replicas.
///
/// A heartbeat has only their number. It includes the replicas that have left their views, which stay unclean until they have
/// been resynced. A check of all chunks interrupts the clients of every file on the server, so it must not repeat all that time.
#[derive(Clone, Copy, Debug)]
struct Checks {
    last: Nanos,
    /// When all chunks were last marked, or the batches that followed have ended. Repairs get the time in between.
    last_full: Nanos,
    /// The number of unclean replicas that the server has last reported.
    unclean: u64,
    /// That number has risen since all chunks were marked, for example because a scrub has given up a replica.
    has_risen: bool,
}

impl Checks {
    fn is_full_check_due(&self, now: Nanos, chunks: u64) -> bool {
        let interval = Nanos(INTERVAL_PER_CHUNK.0.saturating_mul(chunks)).min(FULL_CHECK_INTERVAL_MAX);
        self.has_risen || now.since(self.last_full) >= interval
    }
}

/// The progress of marking the chunks of whole servers.
#[derive(Debug, Default)]
pub(crate) struct Marking {
    /// The chunks that have yet to be marked as suspects. A server can have more than one turn can mark.
    unmarked: BTreeMap<(Cause, CsId), std::vec::IntoIter<ChunkId>>,
    checks: BTreeMap<CsId, Checks>,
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
            if cause != Cause::StillUnclean || !self.is_copied_from_clean_replica(chunk) {
                self.leases.mark_suspect_in_background(self.cx, chunk);
            }
        }
    }

    /// Whether the chunk has a join that can finish. A takeover would restart it, and the next check comes soon enough.
    fn is_copied_from_clean_replica(&self, chunk: ChunkId) -> bool {
        let Some(view) = self.cx.state.chunk(chunk).map(|record| record.view) else { return false };
        let is_clean = |cs: CsId| {
            self.servers.is_running(self.cx, cs) && self.servers.get(cs).is_some_and(|server| server.space.unclean == 0)
        };
        view.joiner.is_some()
            && view.members.iter().any(|member| is_clean(member.cs))
            && self.cx.rules.checks_spare_joins
    }

    /// Follows up on a heartbeat that reports `unclean` replicas, and chunks with stale `tails`.
    pub fn on_heartbeat(&mut self, cs: CsId, unclean: u64, tails: Vec<ChunkId>) {
        if let Some(checks) = self.marking.checks.get_mut(&cs) {
            (checks.has_risen, checks.unclean) = (checks.has_risen || unclean > checks.unclean, unclean);
        }
        if unclean > 0 {
            self.check_unclean(cs);
        }
        tails.into_iter().for_each(|chunk| self.handle_stale_tail(cs, chunk));
    }

    /// Checks the unusable replicas of all servers, whose takeovers could not start during a hold.
    pub fn check_all_servers(&mut self) {
        self.servers.ids().for_each(|cs| self.check_unusable_replicas(cs));
    }

    /// Schedules takeovers on a server that reports unclean replicas.
    fn check_unclean(&mut self, cs: CsId) {
        let (cx, now) = (self.cx, self.cx.now);
        // The previous round of takeovers has to end first, which takes long for a large server.
        let is_busy = !self.marking.unmarked.is_empty() || self.takeovers.has_backlog() || self.leases.has_batches();
        let Some(checks) = self.marking.checks.get_mut(&cs) else { return self.check_all_chunks(cs) };
        if self.leases.has_batches() {
            checks.last_full = now;
        }
        if now.since(checks.last) < UNCLEAN_INTERVAL || is_busy {
            return;
        }
        if checks.is_full_check_due(now, cx.state.replicas_on(cs)) || !cx.rules.full_checks_are_rare {
            let cause = if checks.has_risen { Cause::Unclean } else { Cause::StillUnclean };
            return self.mark_all_chunks(cause, cs);
        }
        checks.last = now;
        self.mark_many(Cause::Unusable, cs, self.unusable_on(cs).collect());
    }

    /// Schedules a takeover of every chunk on a server. After a loss of memory, nothing else would detect a replica that has
    /// vanished without a trace.
    pub fn check_all_chunks(&mut self, cs: CsId) {
        self.mark_all_chunks(Cause::Unclean, cs);
    }

    fn mark_all_chunks(&mut self, cause: Cause, cs: CsId) {
        let Some(server) = self.servers.get(cs) else { return };
        let (now, unclean) = (self.cx.now, server.space.unclean);
        self.marking.checks.insert(cs, Checks { last: now, last_full: now, unclean, has_risen: false });
        self.mark_many(cause, cs, self.cx.state.chunks_on(cs, ChunkId::NONE).collect());
    }

    fn unusable_on(&self, cs: CsId) -> impl Iterator<Item = ChunkId> {
        self.servers.unusable_from(cs, ChunkId::NONE).take_while(move |(of, _)| *of == cs).map(|(_, chunk)| chunk)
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
            // The first of several reports has revoked the lease. The others would each need another revocation.
            if belongs && self.leases.take_deferred(chunk) {
                self.leases.mark_suspect(self.cx, chunk);
            }
            return self.sessions.send(session, FromMds::Revoke { ino, epoch }, fx);
        }
        if self.takeovers.is_futile(self.cx, self.servers, chunk) {
            return self.leases.note_blocked(self.cx, ino, session);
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
                    && !would_stall(self.cx, self.servers, *chunk, &[])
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
        // Chunks that were taken over without this server have had a different written epoch since.
        let due = self.unusable_on(cs).chain(self.takeovers.sealed()).collect();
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
