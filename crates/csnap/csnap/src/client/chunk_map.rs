//! A cache of one of the server's maps. Its bits only ever become set, so forgetting any part is safe.

use std::collections::BTreeMap;
use std::ops::Range;

/// A region is the part of a map that one request loads.
const REGION_WORDS: u64 = 16;
pub(super) const REGION_CHUNKS: u64 = REGION_WORDS * 64;
/// Bounds the cache to about 12 MiB.
const REGIONS_MAX: usize = 1 << 16;

#[derive(Debug, Default)]
struct Region {
    words: [u64; REGION_WORDS as usize],
    is_loaded: bool,
}

#[derive(Debug, Default)]
pub(super) struct ChunkMap(BTreeMap<u64, Region>);

/// The words of the regions that some chunks are in.
pub(super) fn words_of(chunks: &Range<u64>) -> Range<u64> {
    chunks.start / REGION_CHUNKS * REGION_WORDS..chunks.end.div_ceil(REGION_CHUNKS) * REGION_WORDS
}

impl ChunkMap {
    pub fn is_set(&self, chunk: u64) -> bool {
        let word = |region: &Region| region.words[(chunk / 64 % REGION_WORDS) as usize];
        self.0.get(&(chunk / REGION_CHUNKS)).is_some_and(|region| word(region) & 1 << (chunk % 64) != 0)
    }

    /// Whether the server has been asked about a chunk.
    pub fn is_loaded(&self, chunk: u64) -> bool {
        self.0.get(&(chunk / REGION_CHUNKS)).is_some_and(|region| region.is_loaded)
    }

    pub fn set(&mut self, chunks: Range<u64>) {
        for chunk in chunks {
            self.0.entry(chunk / REGION_CHUNKS).or_default().words[(chunk / 64 % REGION_WORDS) as usize] |=
                1 << (chunk % 64);
        }
    }

    /// Adds whole regions from word `first` on. Unless `is_current`, their clear bits say nothing.
    pub fn load(&mut self, first: u64, words: &[u64], is_current: bool) {
        if self.0.len() >= REGIONS_MAX {
            self.0.clear();
        }
        for (number, words) in (first / REGION_WORDS..).zip(words.as_chunks::<{ REGION_WORDS as usize }>().0.iter()) {
            let region = self.0.entry(number).or_default();
            region.words.iter_mut().zip(words).for_each(|(old, new)| *old |= new);
            region.is_loaded |= is_current;
        }
    }

    /// Makes the clear bits unknown.
    pub fn unload(&mut self) {
        self.0.values_mut().for_each(|region| region.is_loaded = false);
    }
}
