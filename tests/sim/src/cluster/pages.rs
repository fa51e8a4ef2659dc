//! A model of the kernel page cache above a mount, which serves reads without consulting the client.

use crate::block::Seen;
use std::collections::{BTreeMap, BTreeSet};
use types::{InodeId, LeaseEpoch, Nanos};

/// Default time the kernel takes to complete an invalidation.
const INVALIDATION_DELAY: Nanos = Nanos::from_millis(2);

/// The page cache of one client.
#[derive(Default)]
pub struct PageCache {
    blocks: BTreeMap<InodeId, BTreeMap<u32, Seen>>,
    /// Files that have had pages cached since their last invalidation.
    declared: BTreeSet<InodeId>,
    /// Number of local changes in flight per file. `changes` counts how many have begun or ended.
    changing: BTreeMap<InodeId, u32>,
    changes: BTreeMap<InodeId, u64>,
    /// Pending invalidations: completion time, file, and the lease epoch if the client is waiting to return it.
    dropping: Vec<(Nanos, InodeId, Option<LeaseEpoch>)>,
    slow: Option<Nanos>,
}

impl PageCache {
    /// Sets how long future invalidations take.
    pub fn set_invalidation_delay(&mut self, time: Nanos) {
        self.slow = Some(time);
    }
    /// Returns the blocks if all of them are cached.
    pub fn get(&self, ino: InodeId, block: u32, count: u32) -> Option<Vec<Seen>> {
        let cached = self.blocks.get(&ino)?;
        (block..block + count).map(|b| cached.get(&b).copied()).collect()
    }
    /// Returns a version that changes with every local change to the file, or `None` while a change is in flight.
    pub fn version(&self, ino: InodeId) -> Option<u64> {
        let busy = self.changing.get(&ino).is_some_and(|n| *n > 0);
        (!busy).then(|| self.changes.get(&ino).copied().unwrap_or(0))
    }
    /// Caches blocks read at `version`, unless the file has changed since.
    pub fn insert(&mut self, ino: InodeId, version: Option<u64>, block: u32, seen: &[Seen]) {
        self.declared.insert(ino);
        if version.is_some() && self.version(ino) == version {
            self.blocks.entry(ino).or_default().extend((block..).zip(seen.iter().copied()));
        }
    }
    /// Records the beginning or end of a local change.
    pub fn change(&mut self, ino: InodeId, begins: bool) {
        self.blocks.remove(&ino);
        *self.changes.entry(ino).or_default() += 1;
        let n = self.changing.entry(ino).or_default();
        *n = if begins { *n + 1 } else { n.saturating_sub(1) };
    }
    /// Starts invalidating a file's pages.
    pub fn drop_file(&mut self, now: Nanos, ino: InodeId, waits: Option<LeaseEpoch>) {
        self.declared.remove(&ino);
        self.dropping.push((now + self.slow.unwrap_or(INVALIDATION_DELAY), ino, waits));
    }
    /// Starts invalidating all pages.
    pub fn drop_all(&mut self, now: Nanos) {
        let all: Vec<InodeId> = self.blocks.keys().copied().collect();
        all.into_iter().for_each(|ino| self.drop_file(now, ino, None));
    }
    /// Drops all pages immediately.
    pub fn clear(&mut self) {
        self.blocks.clear();
    }
    /// Completes the invalidations that are due and returns the leases that can now be returned.
    pub fn complete_invalidations(&mut self, now: Nanos) -> Vec<(InodeId, LeaseEpoch)> {
        let (done, rest) = std::mem::take(&mut self.dropping).into_iter().partition(|d| d.0 <= now);
        self.dropping = rest;
        let mut returnable = Vec::new();
        let done: Vec<(Nanos, InodeId, Option<LeaseEpoch>)> = done;
        for (_, ino, waits) in done {
            self.blocks.remove(&ino);
            // The file was read in the meantime, so pages may be cached again.
            if waits.is_some() && self.declared.contains(&ino) {
                self.drop_file(now, ino, waits);
            } else {
                returnable.extend(waits.map(|epoch| (ino, epoch)));
            }
        }
        returnable
    }
    /// Returns when [`Self::complete_invalidations`] must next be called.
    pub fn deadline(&self) -> Nanos {
        self.dropping.iter().map(|d| d.0).min().unwrap_or(Nanos::NEVER)
    }
}
