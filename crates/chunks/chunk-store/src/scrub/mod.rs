//! Online scrubbing of data blocks and of on-disk metadata. The caller decides what to check and when.

mod blocks;
mod metadata;

pub(crate) use blocks::{BlockScrub, repair_extents};
pub(crate) use metadata::MetadataScrub;

use crate::formats::superblock::ScrubProgress;
use std::collections::BTreeMap;

pub(crate) struct Scrubs {
    progress: ScrubProgress,
    /// The checks whose reads are in flight, by the numbers of their gathers.
    block_checks: BTreeMap<u64, blocks::Check>,
    metadata_checks: BTreeMap<u64, metadata::Check>,
}

impl Scrubs {
    pub fn new(progress: ScrubProgress) -> Scrubs {
        Scrubs { progress, block_checks: BTreeMap::new(), metadata_checks: BTreeMap::new() }
    }

    pub fn progress(&self) -> ScrubProgress {
        self.progress
    }

    pub fn set_progress(&mut self, progress: ScrubProgress) {
        self.progress = progress;
    }
}
