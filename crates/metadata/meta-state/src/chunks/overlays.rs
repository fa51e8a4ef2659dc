//! The ids and first view versions of chunks that are laid over stripes. Replicas do not store their index, but they keep these
//! two, from which a restore can tell it.
//!
//! The era of the version is the remainder of the index by [`PAGE`]. The quotient is 0 in the third quarter of an era, and the
//! remainder of the id by [`PAGES`] in the fourth. Other chunks stay in the first half.

use super::salvage::ERA;
use types::{ChunkId, ViewVer};
use wire::hello::LARGE_FILES_LEVEL;

/// Leaves 4,096 eras for restores.
const PAGE: u32 = ERA - 4096;
/// Ids must advance more slowly than the clock, which limits how many a chunk may skip.
const PAGES: u32 = 512;

/// Returns the number of a file's first indexes at which a restore can find a chunk over a stripe.
pub fn encodable_indexes(level: u16) -> u32 {
    if level >= LARGE_FILES_LEVEL { PAGE * PAGES } else { PAGE }
}

/// Returns the lowest id from `next` on for a chunk over the stripe at `index`, and its first view version.
pub(super) fn new_overlay(level: u16, index: u32, next: u64) -> (ChunkId, ViewVer) {
    let (era, page, pages) = (index % PAGE * ERA, u64::from(index / PAGE), u64::from(PAGES));
    match index < encodable_indexes(level) {
        true if page == 0 => (ChunkId(next), ViewVer(era + ERA / 2)),
        true => (ChunkId(next + (page + pages - next % pages) % pages), ViewVer(era + ERA / 4 * 3)),
        false => (ChunkId(next), ViewVer(1)),
    }
}

/// Whether the chunk at `index` still has the view with which it was allocated.
pub fn is_first_view(level: u16, index: u32, is_overlay: bool, ver: ViewVer) -> bool {
    ver == if is_overlay { new_overlay(level, index, 0).1 } else { ViewVer(1) }
}

/// Returns the index of the stripe that a chunk with this view version lies over, unless a restore has changed its era.
pub fn overlay_index(chunk: ChunkId, ver: ViewVer) -> Option<u32> {
    match ver.0 % ERA / (ERA / 4) {
        2 => Some(ver.0 / ERA),
        3 => Some((chunk.0 % u64::from(PAGES)) as u32 * PAGE + ver.0 / ERA),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_index_follows_from_the_id_and_any_later_version() {
        for index in [0, 1, PAGE - 1, PAGE, 7 * PAGE + 5, 1 << 24, PAGE * PAGES - 1] {
            for next in [1, 511, 512, 1 << 40] {
                let (chunk, ver) = new_overlay(LARGE_FILES_LEVEL, index, next);
                assert!((next..next + u64::from(PAGES)).contains(&chunk.0));
                assert_eq!([0, 9000].map(|changes| overlay_index(chunk, ViewVer(ver.0 + changes))), [Some(index); 2]);
            }
        }
        assert_eq!(new_overlay(LARGE_FILES_LEVEL - 1, PAGE, 9), (ChunkId(9), ViewVer(1)));
        assert_eq!(overlay_index(ChunkId(9), ViewVer(2 * ERA + 5)), None);
    }
}
