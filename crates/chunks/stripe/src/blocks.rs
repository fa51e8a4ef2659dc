//! Sets of block numbers.

use serde::{Deserialize, Serialize};
use std::ops::Range;
use types::{BLOCK, CHUNK_LOG2_MAX};

/// No replica or shard has a block from this one on.
pub(crate) const BLOCKS_MAX: u32 = (1 << CHUNK_LOG2_MAX) / BLOCK;

/// Ascending runs that do not touch. It is stored as the gap before each run, and its length.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(into = "Vec<(u32, u32)>", try_from = "Vec<(u32, u32)>")]
pub struct BlockSet(Vec<Range<u32>>);

impl From<BlockSet> for Vec<(u32, u32)> {
    fn from(set: BlockSet) -> Self {
        let mut end = 0;
        set.0.into_iter().map(|run| (run.start - std::mem::replace(&mut end, run.end), run.end - run.start)).collect()
    }
}

impl TryFrom<Vec<(u32, u32)>> for BlockSet {
    type Error = &'static str;

    fn try_from(stored: Vec<(u32, u32)>) -> Result<Self, Self::Error> {
        let (mut set, mut end) = (BlockSet::default(), 0u32);
        for (gap, length) in stored {
            let start = end.saturating_add(gap);
            end = Some(start.saturating_add(length)).filter(|end| *end <= BLOCKS_MAX).ok_or("block out of range")?;
            set.push(start..end);
        }
        Ok(set)
    }
}

/// The runs may come in any order, and overlap.
impl FromIterator<Range<u32>> for BlockSet {
    fn from_iter<I: IntoIterator<Item = Range<u32>>>(runs: I) -> Self {
        let (mut runs, mut set) = (Vec::from_iter(runs), BlockSet::default());
        runs.sort_by_key(|run| run.start);
        runs.into_iter().for_each(|run| set.push(run.start..run.end.min(BLOCKS_MAX)));
        set
    }
}

impl FromIterator<u32> for BlockSet {
    fn from_iter<I: IntoIterator<Item = u32>>(blocks: I) -> Self {
        blocks.into_iter().map(|block| block..block.saturating_add(1)).collect()
    }
}

impl From<Range<u32>> for BlockSet {
    fn from(run: Range<u32>) -> Self {
        std::iter::once(run).collect()
    }
}

impl BlockSet {
    /// Adds a run that does not start before the last one.
    fn push(&mut self, run: Range<u32>) {
        match self.0.last_mut() {
            _ if run.is_empty() => {}
            Some(last) if run.start <= last.end => last.end = last.end.max(run.end),
            _ => self.0.push(run),
        }
    }

    /// Block n is bit n % 8 of byte n / 8.
    pub fn from_bitmap(bitmap: &[u8]) -> BlockSet {
        let mut set = BlockSet::default();
        for (first, byte) in (0..).step_by(8).zip(bitmap).filter(|(_, byte)| **byte != 0) {
            (0..8).filter(|bit| byte >> bit & 1 == 1).for_each(|bit| set.push(first + bit..first + bit + 1));
        }
        set
    }

    /// The inverse of [`Self::from_bitmap`], with `length` bytes.
    pub fn to_bitmap(&self, length: usize) -> Vec<u8> {
        let mut bitmap = vec![0; length];
        self.blocks()
            .take_while(|block| (block / 8) < length as u32)
            .for_each(|block| bitmap[block as usize / 8] |= 1 << (block % 8));
        bitmap
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn len(&self) -> u32 {
        self.0.iter().map(|run| run.end - run.start).sum()
    }

    pub fn runs(&self) -> &[Range<u32>] {
        &self.0
    }

    pub fn blocks(&self) -> impl Iterator<Item = u32> {
        self.0.iter().flat_map(Range::clone)
    }

    /// Returns the block after the last, or 0.
    pub fn end(&self) -> u32 {
        self.0.last().map_or(0, |run| run.end)
    }

    pub fn contains(&self, block: u32) -> bool {
        self.0.get(self.0.partition_point(|run| run.end <= block)).is_some_and(|run| run.start <= block)
    }

    pub fn within(&self, range: Range<u32>) -> BlockSet {
        let runs = self.0[self.0.partition_point(|run| run.end <= range.start)..].iter();
        runs.take_while(|run| run.start < range.end)
            .map(|run| run.start.max(range.start)..run.end.min(range.end))
            .collect()
    }

    pub fn union(&self, other: &BlockSet) -> BlockSet {
        self.0.iter().chain(&other.0).cloned().collect()
    }

    pub fn minus(&self, other: &BlockSet) -> BlockSet {
        let (mut rest, mut removed) = (BlockSet::default(), other.0.iter().peekable());
        for run in &self.0 {
            let mut start = run.start;
            while let Some(gap) = removed.peek().filter(|gap| gap.start < run.end) {
                rest.push(start..gap.start);
                start = start.max(gap.end);
                if gap.end > run.end {
                    break;
                }
                removed.next();
            }
            rest.push(start..run.end);
        }
        rest
    }

    pub fn intersection(&self, other: &BlockSet) -> BlockSet {
        self.minus(&self.minus(other))
    }

    /// Returns the blocks that are in only one of the two.
    pub fn difference(&self, other: &BlockSet) -> BlockSet {
        self.minus(other).union(&other.minus(self))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::rng::Rng;

    #[test]
    fn operations_agree_with_those_on_bits() {
        let (mut rng, set) = (Rng::new(1), |bits: u64| BlockSet::from_bitmap(&bits.to_le_bytes()));
        for _ in 0..500 {
            let (a, b) = (rng.next() | rng.next(), rng.next() & rng.next() ^ rng.next() << 40);
            assert_eq!(set(a).union(&set(b)), set(a | b));
            assert_eq!((set(a).minus(&set(b)), set(b).minus(&set(a))), (set(a & !b), set(b & !a)));
            assert_eq!((set(a).intersection(&set(b)), set(a).difference(&set(b))), (set(a & b), set(a ^ b)));
            assert_eq!((set(a).within(8..20), set(a).len()), (set(a & 0xf_ff00), a.count_ones()));
            assert!((0..64).all(|block| set(a).contains(block) == (a >> block & 1 == 1)));
            assert_eq!(set(a).to_bitmap(8), a.to_le_bytes());
            assert_eq!(BlockSet::try_from(Vec::from(set(a))), Ok(set(a)));
        }
        assert!(BlockSet::try_from(vec![(u32::MAX, 5)]).is_err());
    }
}
