//! Where a clone's base has no chunks. The clone needs none there to be discarded, and has no extents to list.

use std::collections::BTreeMap;
use types::BLOCK;
use wire::file_snapshots::{Base, SnapshotId};

/// Beyond this many, all results are forgotten.
const RESULTS_MAX: usize = 64;

/// A snapshot never changes, so the results outlive the lease.
#[derive(Debug, Default)]
pub(crate) struct BaseHoles {
    /// For each offset that was searched from, the end of its hole. They are equal if the base has a chunk there.
    ends: BTreeMap<(SnapshotId, u64), u64>,
    is_searching: bool,
}

impl BaseHoles {
    /// Returns the offset up to which nothing is inherited from the block at `offset` on, if that is known.
    pub fn hole_end(&self, base: Base, offset: u64) -> Option<u64> {
        let offset = block_start(offset);
        let (&(_, start), &end) = self.ends.range((base.snapshot, 0)..=(base.snapshot, offset)).next_back()?;
        (offset < end || offset == start).then_some(if end < base.size { end } else { u64::MAX })
    }

    /// Returns the offset from which the caller must search to find that out. Only one search runs at a time.
    pub fn begin_search(&mut self, base: Base, offset: u64) -> Option<u64> {
        let is_needed = self.hole_end(base, offset).is_none() && !std::mem::replace(&mut self.is_searching, true);
        is_needed.then(|| block_start(offset))
    }

    pub fn on_found(&mut self, base: SnapshotId, offset: u64, end: u64) {
        if self.ends.len() >= RESULTS_MAX {
            self.ends.clear();
        }
        self.ends.insert((base, offset), end.max(offset));
        self.is_searching = false;
    }
}

fn block_start(offset: u64) -> u64 {
    offset - offset % u64::from(BLOCK)
}
