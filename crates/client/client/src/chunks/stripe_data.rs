//! Where a file's stripes have data. A discard elsewhere needs no chunk over the stripe, which would have it encoded again.

use crate::bitmap::{Runs, clip};
use std::collections::BTreeMap;
use std::ops::Range;
use types::ChunkId;

/// Beyond this many, all results are forgotten.
const RESULTS_MAX: usize = 8;

#[derive(Debug)]
enum Listing {
    Pending,
    /// In bytes of the file, including what the stripe inherits from a base.
    Known(Runs),
    Failed,
}

/// A stripe never changes, so the results outlive the lease.
#[derive(Debug, Default)]
pub(crate) struct StripeData(BTreeMap<ChunkId, Listing>);

impl StripeData {
    /// Returns true if the caller must list the stripe's data.
    pub fn begin_listing(&mut self, stripe: ChunkId) -> bool {
        if self.0.contains_key(&stripe) {
            return false;
        } else if self.0.len() >= RESULTS_MAX {
            self.0.clear();
        }
        self.0.insert(stripe, Listing::Pending).is_none()
    }

    pub fn on_listed(&mut self, stripe: ChunkId, runs: Option<Runs>) {
        self.0.entry(stripe).and_modify(|listing| *listing = runs.map_or(Listing::Failed, Listing::Known));
    }

    /// Returns whether the stripe may have data in a range of the file, or `None` while that is not known.
    pub fn has_data(&self, stripe: ChunkId, range: Range<u64>) -> Option<bool> {
        match self.0.get(&stripe)? {
            Listing::Pending => None,
            Listing::Known(runs) => Some(clip(runs, range).next().is_some()),
            Listing::Failed => Some(true),
        }
    }
}
