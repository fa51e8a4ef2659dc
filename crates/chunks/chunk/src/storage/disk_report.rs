//! What the leader needs to know about this server's disk beyond its [`Space`]: which disk it is, because other servers may share
//! it, and whether writes are being refused.

use types::Incarnation;
use wire::health::{DiskId, DiskReport};
use wire::server::Space;

/// After a refusal the server counts as out of space until it has gained this many bytes.
const SPACE_RECOVERY_THRESHOLD: u64 = 1 << 20;

/// Builds [`DiskReport`]s.
#[derive(Default)]
pub(super) struct DiskReporter {
    /// Nothing is reported while this is `None`.
    pub id: Option<DiskId>,
    /// A write was refused since the last report.
    pub refused: bool,
    /// The least unallocated space since a refusal. It need not be zero, because the store grows by whole segments.
    low_water: Option<u64>,
}

impl DiskReporter {
    /// Builds the next report. `owned` is the part of the capacity that lies in existing segments.
    pub fn report(&mut self, incarnation: Incarnation, space: Space, owned: u64, disk_free: u64) -> Option<DiskReport> {
        let unallocated = space.capacity.saturating_sub(space.allocated);
        self.low_water = match std::mem::take(&mut self.refused) {
            true => Some(unallocated),
            false => self
                .low_water
                .map(|low| low.min(unallocated))
                .filter(|low| unallocated - low < SPACE_RECOVERY_THRESHOLD),
        };
        let owned = owned.min(space.capacity);
        let (growable, out_of_space) = (space.capacity - owned, self.low_water.is_some());
        Some(DiskReport { incarnation, disk: self.id?, disk_free, owned, growable, out_of_space })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_counts_until_space_is_gained() {
        let mut reporter = DiskReporter { id: Some(DiskId(1)), ..DiskReporter::default() };
        let mut out_of_space = |refused: bool, mib: u64| {
            reporter.refused = refused;
            let space = Space { capacity: 100 << 20, allocated: mib << 20, ..Space::default() };
            reporter.report(Incarnation(1), space, 90 << 20, 10 << 20).unwrap().out_of_space
        };
        let seen = [(false, 89), (true, 89), (false, 90), (false, 80)].map(|(refused, mib)| out_of_space(refused, mib));
        assert_eq!(seen, [false, true, true, false]);
    }
}
