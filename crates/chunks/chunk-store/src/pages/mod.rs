//! The pages of the block map: which are in memory, being read or being written. Their units are in the replica table.
//!
//! Writes never wait for a page: the masks that they need are always in memory, and the extent of a cold unit that is replaced
//! is freed once its page has been read.

mod cache;
mod loads;
mod pager;

pub(crate) use loads::{LoadedPage, MapRequest, PageLoader, Waiter};
pub(crate) use pager::{Pager, PartUser};

use crate::disk::Disk;
use crate::formats::leaf::{Key, part_of};
use crate::formats::page::SMALL_UNITS;
use crate::formats::record::Span;
use crate::leaves::Leaves;
use crate::replicas::{Replica, ReplicaTable};
use crate::space::FreeSpace;
use cache::PageCache;
use loads::PageLoads;
use std::collections::BTreeSet;
use std::ops::Range;
use types::ChunkId;

/// With this many pages over the limit, merges wait for evictions.
const EXCESS_MAX: usize = 128;

pub(crate) struct Pages {
    cache: PageCache,
    loads: PageLoads,
    /// The requests that wait for pages.
    requests: Vec<MapRequest>,
    /// The chunks whose pages are not evicted.
    pinned: BTreeSet<ChunkId>,
    /// The blocks that are being written.
    writing: BTreeSet<u64>,
    /// The number of the checkpoint that will be captured next, and of the last one that was committed.
    next_checkpoint: u32,
    committed: u32,
    /// The parts that have accepted writes but no page. The allocator keeps two blocks free for each.
    new_parts: BTreeSet<Key>,
    /// Blocks for the next new pages, from the last on. The capture frees the rest.
    spare: Vec<[u64; 2]>,
}

impl Pages {
    pub fn new(cache_bytes: usize) -> Pages {
        let (loads, requests, pinned, writing, new_parts, spare) = Default::default();
        let cache = PageCache::new(cache_bytes);
        Pages { cache, loads, requests, pinned, writing, next_checkpoint: 1, committed: 0, new_parts, spare }
    }

    pub fn resize_cache(&mut self, bytes: usize) {
        self.cache.resize(bytes);
    }

    /// Notes a read of these units.
    pub fn touch(&mut self, chunk: ChunkId, units: Range<u32>) {
        self.cache.touch(chunk, units);
    }

    /// Notes that `unit` has been added to the table of `replica`, changed or removed.
    pub fn on_unit_changed(&mut self, replica: &Replica, unit: u32, disk: &Disk) {
        if disk.is_paged() && (unit >= SMALL_UNITS || !replica.pages().is_empty()) {
            self.cache.insert((replica.chunk(), part_of(unit)), true);
            if let Some(page) = replica.cold_page(unit) {
                self.loads.add_changed(replica.chunk(), page);
            }
        }
    }

    pub fn on_replica_removed(&mut self, chunk: ChunkId) {
        self.cache.remove_chunk(chunk);
    }

    /// Lets the cache evict the pages of all chunks that neither `is_needed` selects nor a request waits for.
    pub fn retain_pinned(&mut self, is_needed: impl Fn(ChunkId) -> bool) {
        self.pinned.retain(|chunk| is_needed(*chunk) || self.requests.iter().any(|request| request.chunk == *chunk));
    }

    /// Returns true if merges should wait for evictions.
    pub fn is_overfull(&self) -> bool {
        self.cache.excess() > EXCESS_MAX && !self.writing.is_empty()
    }

    /// Returns true if every changed page is complete in memory, and no page is being written.
    pub fn is_ready_for_capture(&self, replicas: &ReplicaTable) -> bool {
        self.writing.is_empty() && self.loads.has_all_changed(replicas)
    }

    /// Returns the number of reads and writes of pages that precede the capture.
    pub fn unfinished_for_capture(&self) -> usize {
        self.writing.len() + self.loads.changed_count()
    }

    pub fn on_commit(&mut self) {
        self.committed = self.next_checkpoint - 1;
    }

    /// Returns the number of pages that accepted writes will add.
    pub fn new_parts(&self) -> u64 {
        self.new_parts.len() as u64
    }

    /// Keeps blocks free for the pages that a write needs. Returns their number as the error if there are too few.
    pub fn reserve(
        &mut self,
        chunk: ChunkId,
        spans: impl Iterator<Item = Span>,
        replicas: &ReplicaTable,
        leaves: &Leaves,
        space: &mut FreeSpace,
    ) -> Result<(), u64> {
        let (replica, units) = (replicas.get(chunk), spans.filter(|span| span.data).map(|span| span.units()));
        let parts = units.filter(|units| units.end > SMALL_UNITS).flat_map(|u| part_of(u.start)..=part_of(u.end - 1));
        for part in parts {
            let key = (chunk, part);
            // A table of format 1 can stay in its leaf.
            let has_place = |r: &Replica| r.page(part).is_some() || (leaves.contains(key) && r.needs_page(part));
            if !replica.is_some_and(has_place) && !self.new_parts.contains(&key) {
                if space.available() < 2 || space.is_withheld() {
                    return Err(2);
                }
                self.new_parts.insert(key);
                self.update_reserve(space);
            }
        }
        Ok(())
    }

    fn update_reserve(&self, space: &mut FreeSpace) {
        space.keep_free(2 * self.new_parts());
    }
}
