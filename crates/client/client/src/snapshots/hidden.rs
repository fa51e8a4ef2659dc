//! The blocks of a stripe that a snapshot shares with the file, and that a chunk over the stripe hides or could hide.
//!
//! Such a block becomes old content without being copied, so no single server knows it as that. The chunk's bitmap says which
//! blocks are hidden, and the stripe which of them the snapshot shows.

use crate::bitmap::{Runs, clip, push_run};
use std::collections::BTreeMap;
use std::ops::Range;
use wire::file_snapshots::SnapshotId;
use wire::versions::Query;

/// What a stripe is asked about the blocks.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fact {
    /// The snapshot has data there.
    Allocated,
    /// They have changed after the snapshot, so the stripe counts them as old content itself.
    ChangedLater,
    /// They have changed since this earlier snapshot.
    ChangedSince(u32),
}

impl Fact {
    pub fn query(self, snapshot: u32, blocks: Range<u32>) -> Query {
        match self {
            Fact::Allocated => Query::Allocated { snapshot, blocks },
            Fact::ChangedLater => Query::Changed { snapshots: snapshot..SnapshotId::CURRENT, blocks },
            Fact::ChangedSince(earlier) => Query::Changed { snapshots: earlier..snapshot, blocks },
        }
    }
}

/// The answers for each snapshot, in the order of [`Fact`]. The ranges are in bytes of the file, and in any order.
#[derive(Debug, Default)]
pub(super) struct HiddenBlocks(BTreeMap<u32, [Runs; 3]>);

impl HiddenBlocks {
    pub fn add(&mut self, snapshot: u32, fact: Fact, runs: impl Iterator<Item = Range<u64>>) {
        let [allocated, later, earlier] = self.0.entry(snapshot).or_default();
        match fact {
            Fact::Allocated => allocated.extend(runs),
            Fact::ChangedLater => later.extend(runs),
            Fact::ChangedSince(_) => earlier.extend(runs),
        }
    }

    /// Returns the blocks that a snapshot shares, and those of them that the previous snapshot shows too.
    pub fn take(&mut self, snapshot: u32) -> (Runs, Runs) {
        let [allocated, later, earlier] = self.0.remove(&snapshot).unwrap_or_default().map(merge);
        let shared = subtract(&allocated, &later);
        let with_previous = subtract(&shared, &earlier);
        (shared, with_previous)
    }
}

/// Sorts ranges, and joins those that touch.
pub(super) fn merge(mut runs: Runs) -> Runs {
    runs.sort_unstable_by_key(|run| run.start);
    let mut merged = Runs::new();
    for run in runs {
        let covered = merged.last().map_or(0, |last| last.end);
        push_run(&mut merged, run.start.max(covered)..run.end);
    }
    merged
}

fn subtract(runs: &[Range<u64>], removed: &[Range<u64>]) -> Runs {
    let mut rest = Runs::new();
    for run in runs {
        let mut start = run.start;
        for hole in clip(removed, run.clone()) {
            push_run(&mut rest, start..hole.start);
            start = hole.end;
        }
        push_run(&mut rest, start..run.end);
    }
    rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_that_the_stripe_has_as_old_content_do_not_count_again() {
        let mut hidden = HiddenBlocks::default();
        hidden.add(7, Fact::Allocated, [20..30, 0..10].into_iter());
        hidden.add(7, Fact::ChangedLater, [8..22, 4..5].into_iter());
        hidden.add(7, Fact::ChangedSince(3), [0..6, 29..40].into_iter());
        assert_eq!(hidden.take(7), (vec![0..4, 5..8, 22..30], vec![6..8, 22..29]));
    }
}
