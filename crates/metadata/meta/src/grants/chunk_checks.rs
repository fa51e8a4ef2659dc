//! What has to be settled about a file's chunks before the leader grants a lease on it.

use crate::budget::Budget;
use crate::context::Context;
use crate::fences::{Fences, SessionFence};
use crate::hold::Hold;
use crate::joins::Joins;
use crate::leases::{FenceScan, Leases, is_large};
use crate::limits::many_chunks;
use crate::log::RaftLog;
use crate::servers::ChunkServers;
use crate::sessions::Sessions;
use crate::takeovers::Takeovers;
use crate::views::Views;
use meta_state::ChunkRecord;
use types::{ChunkId, CsId, InodeId, SessionId};
use wire::LeaseKind;
use wire::hello::Features;

/// While a file has more takeovers than this running, its chunks are not scanned again.
const TAKEOVERS_WITHOUT_SCAN: usize = 8;
/// Paced fences list about this many replicas in the time that one more takeover adds.
const LISTED_PER_TAKEOVER: u64 = 8;
/// From this feature level on, a writer drops a dead member instead of asking for a takeover.
const DROPS_MEMBERS: Features = Features(16 << 32);
/// From this one on, it also drops the members in a lost site.
const DROPS_LOST_SITES: Features = Features(18 << 32);

/// Starts and awaits the takeovers and joins that affect a grant.
pub(crate) struct ChunkChecks<'a> {
    pub cx: &'a Context,
    pub log: &'a mut RaftLog,
    pub hold: &'a Hold,
    pub servers: &'a ChunkServers,
    pub sessions: &'a Sessions,
    pub leases: &'a mut Leases,
    pub fences: &'a Fences,
    pub views: &'a mut Views,
    pub joins: &'a mut Joins,
    pub takeovers: &'a mut Takeovers,
    pub budget: &'a mut Budget,
}

impl ChunkChecks<'_> {
    /// Starts the takeovers that must finish before a grant, and cancels leader-driven joins if a session wants to write.
    /// Returns true if the grant has to wait.
    pub fn prepare_grant(&mut self, ino: InodeId, want: Option<LeaseKind>) -> bool {
        self.prepare_chunks(ino, want) || self.takeovers.has_blocking_in(ino)
    }

    /// Like [`Self::prepare_grant`] for a writer. A change of the layout needs no chunk's content or size, and may be just what a
    /// stalled takeover lacks. It waits for one only while that keeps a revoked holder from reading.
    pub fn prepare_layout_change(&mut self, ino: InodeId) -> bool {
        let ignores_stalled = self.cx.rules.stalled_chunks_block_only_themselves && !self.leases.has_revocations(ino);
        self.prepare_chunks(ino, Some(LeaseKind::Write)) || !ignores_stalled && self.takeovers.has_blocking_in(ino)
    }

    /// Returns true if anything is under way, apart from the takeovers that have stopped.
    fn prepare_chunks(&mut self, ino: InodeId, want: Option<LeaseKind>) -> bool {
        let cx = self.cx;
        if cx.state.is_truncating(ino) || self.awaits_fences(ino) {
            return true;
        }
        if want.is_some() {
            self.park_takeovers(ino);
        }
        if !self.leases.has_suspects(ino) && self.takeovers.running_in(ino).count() > TAKEOVERS_WITHOUT_SCAN {
            if want.is_some() {
                self.takeovers.prioritize(ino);
            }
            return true;
        }
        let limit = self.chunk_limit(ino);
        let mut due = self.leases.take_suspects(&cx.state, ino, limit);
        self.budget.charge(due.len());
        let is_for_reader = want == Some(LeaseKind::Read) && !self.leases.has_revocations(ino);
        let is_complete = !self.leases.has_suspects(ino) && self.scan_for_fences(ino, &mut due);
        let is_held_back = want.is_some() && self.views.full_members.holds_back(ino);
        if want.is_some() && !is_for_reader && !is_held_back {
            self.joins.cancel_in_file(cx, self.log, self.views, ino);
        }
        for chunk in due {
            self.takeovers.start(cx, self.hold, self.leases, self.views, self.joins, ino, chunk);
        }
        let is_queued = want.is_some() && self.takeovers.prioritize(ino);
        if !is_complete {
            self.leases.wake(ino);
            return true;
        }
        // The previous holder may have requested a join commit. The next holder would still treat that replica as joining
        // and not wait for its acknowledgements.
        let is_joining =
            |chunk| cx.rules.joins_end_before_grants && cx.state.chunk(chunk).is_some_and(|r| r.view.joiner.is_some());
        is_queued
            || is_held_back
            || self.leases.has_pending_update(ino)
            || self.takeovers.active_in(ino).next().is_some()
            || self.joins.blocks_grant(cx, ino, is_for_reader)
            || self.views.changing_in(ino).any(|chunk| self.takeovers.has_running() || is_joining(chunk))
    }

    /// Like [`Self::prepare_grant`] for a reader, for work on the file as a whole. That also waits for parked takeovers.
    pub fn prepare_all_chunks(&mut self, ino: InodeId) -> bool {
        self.prepare_grant(ino, Some(LeaseKind::Read)) || self.takeovers.has_parked_in(ino)
    }

    /// Keeps the takeovers that cannot finish from holding up the file.
    pub fn park_takeovers(&mut self, ino: InodeId) {
        let limit = self.budget.left().max(1);
        let examined = self.takeovers.park_in(self.cx, self.servers, self.leases, self.fences, ino, limit);
        self.budget.charge(examined);
    }

    /// Returns true if waiting for the servers to acknowledge the fences is quicker than fencing the file's chunks one by one.
    fn awaits_fences(&mut self, ino: InodeId) -> bool {
        if !self.fences.affecting(self.leases, ino).any(SessionFence::is_under_way) && !self.awaits_paced_fences(ino) {
            return false;
        }
        let many = many_chunks(self.cx.options.turn_budget);
        let sample = self.cx.state.file_chunks(ino, 0, 4 * many).inspect(|_| self.budget.charge(1));
        sample.filter(|(_, chunk, _)| !self.leases.is_last_known(ino, *chunk)).nth(many).is_some()
    }

    /// Returns true if a returned server will have its paced fences before it could be fenced for each chunk of a file in use.
    fn awaits_paced_fences(&self, ino: InodeId) -> bool {
        // The fences take turns, so those that do not affect the file delay the others too.
        let listed = || self.fences.values().map(|fence| fence.paced_replicas).sum::<u64>();
        self.leases.has_interrupted_holder(ino)
            && self.fences.affecting(self.leases, ino).any(|fence| fence.paced_replicas > 0)
            && listed() < u64::from(self.cx.state.count_chunks(ino).0) * LISTED_PER_TAKEOVER
    }

    /// Frozen files are served last. Each still makes progress, because waking them may use up the budget.
    fn chunk_limit(&self, ino: InodeId) -> usize {
        self.budget.left().max(self.leases.is_frozen(ino).into())
    }

    /// Whether a chunk of the file needs no takeover if `min` members have the fences, and the others are dead. A fenced session can
    /// then neither read it (L5) nor complete a write, and the next holder compares the members before it uses the chunk (L1).
    ///
    /// That comparison costs more than the takeover, which is quick for a small file. It costs an older writer its lease each time.
    fn may_skip_dead_members(&self, ino: InodeId) -> bool {
        let needed = if self.servers.sites().has_lost_site() { DROPS_LOST_SITES } else { DROPS_MEMBERS };
        let is_older = |session| session != SessionId::GROUP && !self.sessions.supports(self.cx, session, needed);
        is_large(self.cx, ino) && !self.leases.first_waiter(ino).is_some_and(|waiter| is_older(waiter.session))
    }

    /// Adds the chunks that a fenced session may still read on a server that has not received the fence. They have to be
    /// fenced individually. Returns false if the scan continues in the next turn.
    fn scan_for_fences(&mut self, ino: InodeId, due: &mut Vec<ChunkId>) -> bool {
        if self.hold.is_active(self.cx) {
            return true; // No takeover would start.
        }
        if !self.fences.affecting(self.leases, ino).any(|fence| fence.committed) {
            return true;
        }
        let (fences_started, skips_dead) = (self.fences.started(), self.may_skip_dead_members(ino));
        let is_current = |scan: &FenceScan| (scan.fences_started, scan.skips_dead) == (fences_started, skips_dead);
        let resumed = self.leases.fence_scan(ino).filter(is_current);
        let Some(first) = resumed.map_or(Some(0), |scan| scan.next) else { return true };
        let fences = Vec::from_iter(self.fences.affecting(self.leases, ino));
        let lacks_fence = |cs: CsId| fences.iter().any(|fence| !fence.acked_by.contains(&cs));
        let is_skipped = |cs: CsId| skips_dead && self.servers.is_dead(self.cx, cs);
        let is_fenced = |record: &ChunkRecord| {
            let members = &record.view.members;
            let lacking = members.iter().filter(|member| lacks_fence(member.cs));
            let surplus = members.len().saturating_sub(record.min.into());
            lacking.enumerate().all(|(nth, member)| nth < surplus && is_skipped(member.cs))
                || !self.cx.rules.unreached_chunks_are_held && members.iter().all(|member| lacks_fence(member.cs))
        };
        let mut chunks = self.cx.state.file_chunks(ino, first, usize::MAX);
        for (_, chunk, record) in chunks.by_ref().take(self.chunk_limit(ino)) {
            self.budget.charge(1);
            let is_handled =
                || self.leases.is_last_known(ino, chunk) || self.takeovers.is_parked_since(self.fences, chunk);
            if !is_fenced(&record) && !is_handled() {
                due.push(chunk);
            }
        }
        let next = chunks.next().map(|(index, ..)| index);
        // A frozen file is checked in every turn, and must leave the budget to the others of its group.
        let is_kept = resumed.is_some() || next.is_some() || self.leases.is_frozen(ino);
        self.leases.set_fence_scan(ino, is_kept.then_some(FenceScan { fences_started, skips_dead, next }));
        next.is_none()
    }
}
