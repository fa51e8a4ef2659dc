//! A store that went back in time, restored from a backup or a snapshot. The leader detects it at registration; the
//! server then marks every replica unclean, as after a power loss, before it registers again.

use super::MdsLink;
use crate::replicas::Context;
use crate::work::Work;
use chunk_store::ChunkStore;
use types::plural;
use types::{ChunkId, Incarnation, Term};
use wire::CsToMds;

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
pub(super) struct Rollback {
    phase: Phase,
    /// Number of rollbacks handled, so that a repeated verdict is not mistaken for a new one.
    round: u32,
    /// The term of the first registration.
    first_term: Option<Term>,
    /// The journal position last reported to the leader.
    reported: u64,
    /// Absent replicas of chunks up to this id count as lost rather than empty.
    absent_mark: ChunkId,
}

impl Rollback {
    /// A store that has just lost replicas has also forgotten its lineage, and has marked the other replicas unclean already.
    pub fn new(has_lost_replicas: bool) -> Rollback {
        Rollback { phase: if has_lost_replicas { Phase::Distrusted } else { Phase::Trusted }, ..Rollback::default() }
    }
    pub fn is_marking(&self) -> bool {
        self.phase == Phase::Marking
    }
    pub fn absent_mark(&self) -> ChunkId {
        self.absent_mark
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
    /// Builds the message that precedes each registration.
    pub fn lineage(&self, store: &ChunkStore, incarnation: Incarnation) -> CsToMds {
        CsToMds::Lineage {
            incarnation,
            lineage: store.lineage().incarnations(),
            position: store.position(),
            round: self.round,
            distrusted: self.phase == Phase::Distrusted,
        }
    }
}

impl MdsLink {
    /// Returns the term before which a replica may date from a memory snapshot. Only the leader that saw this process get
    /// further can detect that it was resumed from one; a later leader cannot.
    pub fn replicas_trusted_from(&self) -> Term {
        if self.rollback.first_term.is_some_and(|first| first < self.term) { self.term } else { Term(0) }
    }

    /// Handles the leader's verdict that the store was restored from an older image. If it holds, nothing is served until
    /// the server has registered as after a power loss, and the text of an event is returned.
    pub fn on_rolled_back(
        &mut self,
        cx: &mut Context,
        round: u32,
        position: Option<u64>,
        absent_mark: ChunkId,
    ) -> Option<String> {
        // A registration that was overtaken by a later progress report looks like a rollback to the leader.
        if round != self.rollback.round || position.is_some_and(|position| cx.store().position() >= position) {
            return None;
        }
        if let Err(error) = cx.storage.start(Work::MarkAllUnclean, |store, t, fx| store.mark_all_unclean(t, fx)) {
            cx.on_store_error(&error);
            return None;
        }
        self.rollback = Rollback { phase: Phase::Marking, round: round + 1, absent_mark, ..self.rollback };
        (self.lost_memory, self.leader, self.inventory) = (true, None, None);
        cx.replicas.set_registered(false);
        cx.replicas.set_reconciled(false);
        Some(format!(
            "its store is older than the one it last ran on (restored from a backup or snapshot?); its {} not \
             served until they have been checked against the other replicas and repaired",
            plural::phrase(cx.store().replicas().count(), "replica is", "replicas are")
        ))
    }
    pub fn on_marked_unclean(&mut self) {
        self.rollback.phase = Phase::Distrusted;
    }
}
