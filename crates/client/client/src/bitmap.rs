//! The blocks of one chunk that a clone has written, and ascending ranges of bytes.

use bytes::Bytes;
use std::ops::Range;
use types::BLOCK;

/// Ranges in ascending order, none of them empty.
pub(crate) type Runs = Vec<Range<u64>>;

/// Appends a range that does not start before the last one ends.
pub(crate) fn push_run(runs: &mut Runs, run: Range<u64>) {
    match runs.last_mut() {
        _ if run.is_empty() => {}
        Some(last) if last.end == run.start => last.end = run.end,
        _ => runs.push(run),
    }
}

/// Returns the parts of `runs` within `range`.
pub(crate) fn clip(runs: &[Range<u64>], range: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let Range { start, end } = range;
    let overlapping =
        runs[runs.partition_point(|run| run.end <= start)..].iter().take_while(move |run| run.start < end);
    overlapping.map(move |run| run.start.max(start)..run.end.min(end)).filter(|run| !run.is_empty())
}

/// See [`wire::file_snapshots::bitmap_range`]. Bytes beyond the end are zero, so an empty one has no bit set.
#[derive(Clone, Debug, Default)]
pub(crate) struct Bitmap(Vec<u8>);

impl Bitmap {
    pub fn new(stored: &[u8]) -> Bitmap {
        Bitmap(stored[..stored.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)].to_vec())
    }

    pub fn memory(&self) -> usize {
        self.0.len()
    }

    fn byte(&self, index: usize) -> u8 {
        self.0.get(index).copied().unwrap_or(0)
    }

    pub fn contains(&self, block: u32) -> bool {
        self.byte(block as usize / 8) >> (block % 8) & 1 == 1
    }

    /// Returns the blocks that are in only one of the two.
    pub fn difference(&self, other: &Bitmap) -> Bitmap {
        Bitmap((0..self.0.len().max(other.0.len())).map(|index| self.byte(index) ^ other.byte(index)).collect())
    }

    /// Sets some bits. Returns the whole blocks of the stored bitmap that contain them, with their offset in it.
    pub fn insert(&mut self, blocks: Range<u32>) -> (u32, Bytes) {
        let (first, end) = (blocks.start / 8 / BLOCK * BLOCK, blocks.end.div_ceil(8));
        self.0.resize(self.0.len().max(end as usize), 0);
        blocks.for_each(|block| self.0[block as usize / 8] |= 1 << (block % 8));
        let length = (end.next_multiple_of(BLOCK) - first) as usize;
        let mut stored = self.0[first as usize..self.0.len().min(first as usize + length)].to_vec();
        stored.resize(length, 0);
        (first, stored.into())
    }

    /// Splits whole blocks of a file into those whose bit is set and the others. The chunk starts at `origin`.
    pub fn split(&self, origin: u64, runs: &[Range<u64>]) -> (Runs, Runs) {
        let (mut set, mut clear, block) = (Runs::new(), Runs::new(), u64::from(BLOCK));
        let known_end = origin + 8 * block * self.0.len() as u64;
        for run in runs {
            for at in (run.start..run.end.min(known_end)).step_by(BLOCK as usize) {
                push_run(
                    if self.contains(((at - origin) / block) as u32) { &mut set } else { &mut clear },
                    at..at + block,
                );
            }
            push_run(&mut clear, run.start.max(known_end)..run.end);
        }
        (set, clear)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const B: u64 = BLOCK as u64;

    #[test]
    fn bits_are_stored_in_whole_blocks_and_split_ranges() {
        let mut bitmap = Bitmap::default();
        let (offset, stored) = bitmap.insert(3..10);
        assert_eq!((offset, stored.len(), &stored[..3]), (0, 4096, &[0xf8, 3, 0][..]));
        let (set, clear) = Bitmap::new(&stored).split(100 * B, &[101 * B..104 * B, 108 * B..200 * B]);
        assert_eq!(set, [103 * B..104 * B, 108 * B..110 * B]);
        assert_eq!(clear, [101 * B..103 * B, 110 * B..200 * B]);
        let (offset, stored) = bitmap.insert(32_768..32_769);
        assert_eq!((offset, stored.len(), stored[0]), (4096, 4096, 1));
        assert_eq!(bitmap.insert(32_767..32_770).1.len(), 8192);
        assert_eq!(Vec::from_iter(clip(&clear, 102 * B..111 * B)), [102 * B..103 * B, 110 * B..111 * B]);
    }
}
