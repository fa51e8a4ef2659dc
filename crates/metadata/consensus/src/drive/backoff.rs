//! Lengthens the election timeout while elections keep failing.
//!
//! An election needs two flushes in a row: the candidate's vote, and then those of the others. If they outlast the
//! timeout, each election is cut short by the next one, and there is no leader for as long as the disks stay slow.

use raft::{SoftState, StateRole};

/// The timeout grows to at most eight times its usual length.
const DOUBLINGS_MAX: u32 = 3;

#[derive(Debug)]
pub(super) struct ElectionBackoff {
    term: u64,
    /// The terms that this member has entered since it last knew a leader.
    elections: u32,
    skipped_ticks: u32,
}

impl ElectionBackoff {
    pub(super) fn new(term: u64) -> ElectionBackoff {
        ElectionBackoff { term, elections: 0, skipped_ticks: 0 }
    }

    /// Returns whether this tick is passed to the library. The first election has the usual timeout, so one split vote
    /// costs no extra time.
    pub(super) fn tick(&mut self, term: u64, state: &SoftState) -> bool {
        let is_new_term = std::mem::replace(&mut self.term, term) != term;
        self.elections = if state.leader_id == 0 { self.elections.saturating_add(is_new_term.into()) } else { 0 };
        let period = 1 << self.elections.saturating_sub(1).min(DOUBLINGS_MAX);
        // A pre-vote needs no flush, and is repeated at the usual rate until a majority is in reach again.
        let counts = self.skipped_ticks + 1 >= period || state.raft_state == StateRole::PreCandidate;
        self.skipped_ticks = if counts { 0 } else { self.skipped_ticks + 1 };
        counts
    }
}
