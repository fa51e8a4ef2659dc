//! Counts of replicas by state, which every heartbeat reports.

use replica::state::{ReplicaState, TRASHED};

/// The replicas outside the trash.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ReplicaTotals {
    pub replicas: u64,
    pub unclean: u64,
}

impl ReplicaTotals {
    pub(super) fn of<'a>(states: impl Iterator<Item = &'a ReplicaState>) -> ReplicaTotals {
        let mut totals = ReplicaTotals::default();
        states.for_each(|state| totals.add(state));
        totals
    }

    pub(super) fn add(&mut self, state: &ReplicaState) {
        if state.replica != TRASHED {
            self.replicas += 1;
            self.unclean += u64::from(state.unclean);
        }
    }

    pub(super) fn remove(&mut self, state: &ReplicaState) {
        if state.replica != TRASHED {
            self.replicas -= 1;
            self.unclean -= u64::from(state.unclean);
        }
    }
}
