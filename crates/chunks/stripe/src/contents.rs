//! Which blocks a chunk and its snapshots have. It answers the same queries as the versions of a replica.

use crate::BlockSet;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use types::BLOCK;
use wire::versions::SnapshotUsage;

/// The blocks that may have changed between a snapshot and the next.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OldContent {
    pub snapshot: u32,
    /// Those that had data.
    pub data: BlockSet,
    /// Those that were holes.
    pub holes: BlockSet,
}

/// Snapshot S shows a block's first old content from S on, or else its current content.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Contents {
    pub current: BlockSet,
    /// In ascending order of snapshots.
    pub old: Vec<OldContent>,
    /// Of the snapshots up to `highest`, only these ascending ones remain. Later ones show the current content.
    pub snapshots: Vec<u32>,
    pub highest: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Shown {
    Hole,
    Current,
    /// The old content under this snapshot.
    Old(u32),
}

impl Contents {
    pub fn is_deleted(&self, snapshot: u32) -> bool {
        snapshot <= self.highest && self.snapshots.binary_search(&snapshot).is_err()
    }

    fn old_from(&self, snapshot: u32) -> &[OldContent] {
        &self.old[self.old.partition_point(|old| old.snapshot < snapshot)..]
    }

    pub fn shown(&self, snapshot: u32, block: u32) -> Shown {
        let in_old = |old: &OldContent| match old.data.contains(block) {
            true => Some(Shown::Old(old.snapshot)),
            false => old.holes.contains(block).then_some(Shown::Hole),
        };
        let current = || if self.current.contains(block) { Shown::Current } else { Shown::Hole };
        self.old_from(snapshot).iter().find_map(in_old).unwrap_or_else(current)
    }

    /// Returns those of `blocks` in which a snapshot has data.
    pub fn allocated(&self, snapshot: u32, blocks: Range<u32>) -> BlockSet {
        self.old_from(snapshot).iter().rev().fold(self.current.within(blocks.clone()), |later, old| {
            later.minus(&old.holes.within(blocks.clone())).union(&old.data.within(blocks.clone()))
        })
    }

    /// Returns those of `blocks` that may differ between two snapshots.
    pub fn changed(&self, snapshots: Range<u32>, blocks: Range<u32>) -> BlockSet {
        let between = self.old_from(snapshots.start).iter().take_while(|old| old.snapshot < snapshots.end);
        let sets = between.flat_map(|old| [&old.data, &old.holes].map(|set| set.within(blocks.clone())));
        sets.flat_map(|set| set.runs().to_vec()).collect()
    }

    /// Returns the usage of each of the ascending ids in `live`.
    pub fn usage(&self, live: &[u32]) -> Vec<SnapshotUsage> {
        let bytes = |set: &BlockSet| u64::from(set.len()) * u64::from(BLOCK);
        let (mut usage, mut changed_before) = (Vec::new(), None);
        for (number, snapshot) in live.iter().enumerate() {
            let next = live.get(number + 1).copied().unwrap_or(u32::MAX);
            let changed = self.changed(*snapshot..next, 0..u32::MAX);
            let overwritten = self.old_from(*snapshot).iter().rev().skip_while(|old| old.snapshot >= next);
            let overwritten =
                overwritten.fold(BlockSet::default(), |later, old| later.minus(&old.holes).union(&old.data));
            // The previous snapshot shows the same blocks, unless they have changed in between.
            let exclusive = changed_before.replace(changed).map(|before| overwritten.intersection(&before));
            let exclusive = bytes(exclusive.as_ref().unwrap_or(&overwritten));
            usage.push(SnapshotUsage { overwritten: bytes(&overwritten), exclusive });
        }
        usage
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub fn set(blocks: &[u32]) -> BlockSet {
        blocks.iter().copied().collect()
    }

    /// Block 1 changes after the snapshots 2 and 5. Block 2 is first written after 2, and block 9 is discarded after 5.
    pub fn example() -> Contents {
        let old = |snapshot, data: &[u32], holes: &[u32]| OldContent { snapshot, data: set(data), holes: set(holes) };
        let old = vec![old(2, &[1], &[2]), old(5, &[1, 9], &[])];
        Contents { current: set(&[0, 1, 2, 40]), old, snapshots: vec![2, 3, 5], highest: 6 }
    }

    #[test]
    fn a_snapshot_shows_the_first_old_content_from_itself_on() {
        let contents = example();
        assert_eq!(
            [2, 3, 5, 7].map(|id| contents.shown(id, 1)),
            [Shown::Old(2), Shown::Old(5), Shown::Old(5), Shown::Current]
        );
        assert_eq!([2, 3].map(|id| contents.shown(id, 2)), [Shown::Hole, Shown::Current]);
        assert_eq!(
            [2, 3, 7].map(|id| contents.allocated(id, 0..20)),
            [set(&[0, 1, 9]), set(&[0, 1, 2, 9]), set(&[0, 1, 2])]
        );
        assert_eq!([2..3, 3..5, 3..9].map(|ids| contents.changed(ids, 0..99)), [set(&[1, 2]), set(&[]), set(&[1, 9])]);
        assert_eq!([1, 3, 6, 7].map(|id| contents.is_deleted(id)), [true, false, true, false]);
        let blocks =
            |live| Vec::from_iter(contents.usage(live).iter().map(|u| (u.overwritten >> 12, u.exclusive >> 12)));
        assert_eq!(blocks(&[2, 3, 5]), [(1, 1), (0, 0), (2, 0)]);
        assert_eq!(blocks(&[2, 5]), [(1, 1), (2, 1)]);
    }
}
