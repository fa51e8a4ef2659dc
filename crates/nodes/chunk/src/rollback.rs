//! A store that went back in time, restored from a backup or a snapshot. The leader detects it at registration; the
//! server then marks every replica unclean, as after a power loss, before it registers again.

use crate::server::{ChunkServer, Work};
use chunk_store::Ticket;
use replica::state::ReplicaState;
use types::{ChunkId, Term, ViewVer};
use wire::CsToMds;
use wire::events::Kind;

/// Progress of the handling of a rollback.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Phase {
    #[default]
    Trusted,
    /// The unclean marks are not durable yet, so the server must not register.
    Marking,
    /// They are durable, and the server has not registered since.
    Distrusted,
}

/// What one incarnation knows about rollbacks of its store.
#[derive(Debug, Default)]
pub(crate) struct Rollback {
    phase: Phase,
    /// Number of rollbacks handled, so that a repeated verdict is not mistaken for a new one.
    round: u32,
    /// The term of the first registration.
    first_term: Option<Term>,
    /// The journal position last reported to the leader.
    reported: u64,
    /// Absent replicas of chunks up to this id count as lost rather than empty.
    pub absent_mark: ChunkId,
}

impl Rollback {
    pub fn is_marking(&self) -> bool {
        self.phase == Phase::Marking
    }
    pub fn marked(&mut self) {
        self.phase = Phase::Distrusted;
    }
    pub fn registered(&mut self, term: Term) {
        self.phase = Phase::Trusted;
        self.first_term.get_or_insert(term);
        self.reported = 0;
    }
    /// Records `position` as reported and returns whether it is new.
    pub fn advanced_to(&mut self, position: u64) -> bool {
        std::mem::replace(&mut self.reported, position) != position
    }
    /// Makes a join compare pages instead of trusting the dirty map, if `old` may date from a memory snapshot. Only the
    /// leader that saw this process get further can detect that it was resumed from one; a later leader cannot.
    pub fn restrict_resync_base(&self, term: Term, old: Option<&ReplicaState>, fresh: &mut ReplicaState) {
        let unverified = self.first_term.is_some_and(|t| t < term) && old.is_some_and(|c| c.promised.term() < term);
        if let Some(origin) = fresh.resync_base.as_mut().filter(|_| unverified) {
            origin.ver = ViewVer(0);
        }
    }
}

impl ChunkServer {
    /// Builds the message that precedes each registration.
    pub(crate) fn lineage(&self) -> CsToMds {
        CsToMds::Lineage {
            incarnation: self.cfg.incarnation,
            lineage: self.store.lineage().incarnations(),
            position: self.store.position(),
            round: self.rollback.round,
            distrusted: self.rollback.phase == Phase::Distrusted,
        }
    }

    /// Handles the leader's verdict that the store was restored from an older image.
    pub(crate) fn rolled_back(&mut self, round: u32, position: Option<u64>, absent_mark: ChunkId) {
        // A registration that was overtaken by a later progress report looks like a rollback to the leader.
        if round != self.rollback.round || position.is_some_and(|p| self.store.position() >= p) {
            return;
        }
        let ticket = self.ticket();
        if let Err(e) = self.store.mark_all_unclean(Ticket(ticket), &mut self.sfx) {
            self.handle_store_error(&e);
            return;
        }
        self.works.insert(ticket, Work::Distrusted);
        (self.rollback.phase, self.rollback.round, self.rollback.absent_mark) =
            (Phase::Marking, round + 1, absent_mark);
        self.pulls.clear();
        self.mds_link.start_over();
        let text = format!(
            "its store is older than the one it last ran on (restored from a backup or snapshot?); its {} replicas are not \
             served until they have been checked against the other replicas and repaired",
            self.store.replicas().count()
        );
        self.report_event(Kind::CsRestored, &text);
        self.log(text);
    }
}
