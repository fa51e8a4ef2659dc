//! A set of data-area blocks. It takes one bit per block, and almost nothing for regions that are all in it or all outside.

use std::collections::BTreeMap;
use std::ops::Range;

/// The number of blocks in a region.
pub(crate) const REGION: u64 = 1 << 14;
const WORDS: usize = REGION as usize / 64;
/// The tags of a region's two encodings.
const RUNS: u8 = 0;
const BITMAP: u8 = 1;
/// The size of the longest encoding.
pub(crate) const ENCODED_MAX: usize = 1 + 8 * WORDS;
static FULL: [u64; WORDS] = [u64::MAX; WORDS];

/// By region number. A region without blocks has no entry, and `None` stands for all its blocks.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct BlockSet(BTreeMap<u64, Option<Box<[u64; WORDS]>>>);

/// Returns the numbers of the regions that `blocks` overlap.
pub(crate) fn regions_of(blocks: &Range<u64>) -> Range<u64> {
    if blocks.is_empty() { 0..0 } else { blocks.start / REGION..blocks.end.div_ceil(REGION) }
}

pub(crate) fn blocks_of(region: u64) -> Range<u64> {
    region * REGION..(region + 1) * REGION
}

/// Returns the words of a region that `blocks` overlap, each with the mask of those blocks.
fn masks(region: u64, blocks: &Range<u64>) -> impl Iterator<Item = (usize, u64)> + use<> {
    let (start, end) = (blocks.start.saturating_sub(region * REGION), (blocks.end - region * REGION).min(REGION));
    let below = |bits: u64| u64::MAX.unbounded_shr(64 - bits.min(64) as u32);
    (start / 64..end.div_ceil(64))
        .map(move |w| (w as usize, below(end - w * 64) & !below(start.saturating_sub(w * 64))))
}

impl BlockSet {
    fn words(&self, region: u64) -> Option<&[u64; WORDS]> {
        self.0.get(&region).map(|words| words.as_deref().unwrap_or(&FULL))
    }

    pub fn insert(&mut self, blocks: Range<u64>) {
        self.assign(blocks, true);
    }

    pub fn remove(&mut self, blocks: Range<u64>) {
        self.assign(blocks, false);
    }

    fn assign(&mut self, blocks: Range<u64>, is_member: bool) {
        for region in regions_of(&blocks) {
            let mut is_uniform = blocks.start <= region * REGION && blocks.end >= (region + 1) * REGION;
            if !is_uniform && (is_member || self.0.contains_key(&region)) {
                let words = self.0.entry(region).or_insert_with(|| Some(Box::new([0; WORDS])));
                let (words, fill) = (words.get_or_insert_with(|| Box::new(FULL)), if is_member { u64::MAX } else { 0 });
                masks(region, &blocks).for_each(|(w, mask)| words[w] = words[w] & !mask | fill & mask);
                is_uniform = words.iter().all(|word| *word == fill);
            }
            if is_uniform {
                _ = if is_member { self.0.insert(region, None) } else { self.0.remove(&region) };
            }
        }
    }

    /// Removes all blocks from `end` on.
    pub fn truncate(&mut self, end: u64) {
        self.0.split_off(&end.div_ceil(REGION));
        self.remove(end..end.next_multiple_of(REGION));
    }

    pub fn contains_all(&self, blocks: Range<u64>) -> bool {
        let has_all = |region, words: &[u64; WORDS]| masks(region, &blocks).all(|(w, mask)| words[w] & mask == mask);
        regions_of(&blocks).all(|region| self.words(region).is_some_and(|words| has_all(region, words)))
    }

    pub fn contains_any(&self, blocks: Range<u64>) -> bool {
        let has_any = |region, words: &[u64; WORDS]| masks(region, &blocks).any(|(w, mask)| words[w] & mask != 0);
        regions_of(&blocks).any(|region| self.words(region).is_some_and(|words| has_any(region, words)))
    }

    pub fn count(&self) -> u64 {
        let count = |words: &[u64; WORDS]| words.iter().map(|word| u64::from(word.count_ones())).sum();
        self.0.values().map(|words| words.as_deref().map_or(REGION, count)).sum()
    }

    /// Returns the regions that have blocks.
    pub fn regions(&self) -> impl Iterator<Item = u64> {
        self.0.keys().copied()
    }

    /// Returns the runs of consecutive blocks within one region, in ascending order.
    pub fn runs(&self, region: u64) -> impl Iterator<Item = Range<u64>> {
        let (words, mut at) = (self.words(region), 0);
        std::iter::from_fn(move || {
            let words = words?;
            let mut skip_while = |fill: u64| {
                while let Some(word) = words.get(at as usize / 64) {
                    match (word ^ fill) >> (at % 64) {
                        0 => at = (at + 1u64).next_multiple_of(64),
                        differing => {
                            at += u64::from(differing.trailing_zeros());
                            break;
                        }
                    }
                }
                region * REGION + at
            };
            Some(skip_while(0)..skip_while(u64::MAX)).filter(|run| !run.is_empty())
        })
    }

    /// Encodes one region. Returns `None` if it has no blocks.
    pub fn encode(&self, region: u64) -> Option<Vec<u8>> {
        let bounds = self.runs(region).flat_map(|run| [run.start, run.end]);
        let bounds = bounds.flat_map(|block| ((block - region * REGION) as u16).to_le_bytes());
        let runs: Vec<u8> = [RUNS].into_iter().chain(bounds).take(ENCODED_MAX).collect();
        let bits = self.words(region)?.iter().flat_map(|word| word.to_le_bytes());
        Some(if runs.len() < ENCODED_MAX { runs } else { [BITMAP].into_iter().chain(bits).collect() })
    }

    /// Adds a region that has no blocks yet from its encoding. Returns `None` if that is malformed.
    pub fn insert_encoded(&mut self, region: u64, bytes: &[u8]) -> Option<()> {
        let base = region.checked_add(1)?.checked_mul(REGION)? - REGION;
        match bytes.split_first()? {
            (&RUNS, bounds) if bounds.len().is_multiple_of(4) => {
                for [a, b, c, d] in bounds.as_chunks().0 {
                    let (start, end): (u64, u64) =
                        (u16::from_le_bytes([*a, *b]).into(), u16::from_le_bytes([*c, *d]).into());
                    (start < end && end <= REGION).then(|| self.insert(base + start..base + end))?;
                }
            }
            (&BITMAP, bits) if bytes.len() == ENCODED_MAX => {
                let words = std::array::from_fn(|w| u64::from_le_bytes(bits.as_chunks().0[w]));
                self.0.insert(region, Some(Box::new(words)));
            }
            _ => return None,
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::rng::Rng;

    #[test]
    fn the_set_agrees_with_an_array_and_survives_encoding() {
        let (mut rng, mut set, mut model) = (Rng::new(1), BlockSet::default(), vec![false; 3 * REGION as usize]);
        for round in 0..20_000 {
            let (start, longest) = (rng.below(3 * REGION), if round % 9000 < 20 { 2 * REGION } else { 8 });
            let blocks = start..(start + 1 + rng.below(longest)).min(3 * REGION);
            let expected = &mut model[blocks.start as usize..blocks.end as usize];
            assert_eq!(set.contains_all(blocks.clone()), !expected.contains(&false));
            assert_eq!(set.contains_any(blocks.clone()), expected.contains(&true));
            expected.fill(rng.percent(50));
            set.assign(blocks, expected[0]);
            if round % 500 == 0 {
                let members: Vec<u64> = (0..3 * REGION).filter(|block| model[*block as usize]).collect();
                assert!(set.regions().flat_map(|region| set.runs(region)).flatten().eq(members.iter().copied()));
                let mut copy = BlockSet::default();
                set.regions().for_each(|region| copy.insert_encoded(region, &set.encode(region).unwrap()).unwrap());
                assert!(copy == set && set.count() == members.len() as u64);
                assert!(round != 8500 || set.encode(1).unwrap()[0] == BITMAP);
            }
        }
    }
}
