//! Works out where a snapshot has data, as ascending ranges of blocks.

use std::ops::Range;
use types::BLOCK;

/// Joins ascending blocks.
pub(super) fn of_blocks(blocks: impl IntoIterator<Item = u32>) -> Vec<Range<u32>> {
    let mut runs = Vec::new();
    blocks.into_iter().for_each(|block| push(&mut runs, block..block + 1));
    runs
}

fn push(runs: &mut Vec<Range<u32>>, run: Range<u32>) {
    match runs.last_mut() {
        _ if run.is_empty() => {}
        Some(last) if last.end == run.start => last.end = run.end,
        _ => runs.push(run),
    }
}

/// Returns the `blocks` that have data. `allocated` is the current content in bytes, as (offset, length). `versions` replace
/// it for single blocks within the range, and say whether these are zeros.
pub(super) fn with_data(allocated: &[(u32, u32)], versions: &[(u32, bool)], blocks: Range<u32>) -> Vec<Range<u32>> {
    let (mut runs, mut versions) = (Vec::new(), versions.iter().copied().peekable());
    let clip = |offset: u32| (offset / BLOCK).clamp(blocks.start, blocks.end.max(blocks.start));
    let current = allocated.iter().map(|(offset, length)| clip(*offset)..clip(offset + length));
    for mut run in current.chain(std::iter::once(blocks.end..blocks.end)) {
        while let Some((block, is_zeros)) = versions.next_if(|(block, _)| *block < run.end) {
            push(&mut runs, run.start..block);
            push(&mut runs, block..block + u32::from(!is_zeros));
            run.start = run.start.max(block + 1);
        }
        push(&mut runs, run);
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_replace_the_current_content() {
        let allocated = [(2 * BLOCK, 4 * BLOCK), (10 * BLOCK, 10 * BLOCK)];
        let versions = [(1, false), (3, true), (4, false), (7, false), (8, true)];
        assert_eq!(with_data(&allocated, &versions, 0..12), [1..3, 4..6, 7..8, 10..12]);
        assert_eq!(with_data(&[], &versions[3..], 5..9), of_blocks([7]));
        assert_eq!(with_data(&allocated, &[], 5..11), [5..6, 10..11]);
    }
}
