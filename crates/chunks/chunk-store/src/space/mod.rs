//! The blocks of the data area. A block is *allocated* for a write, *mapped* when a unit or a page occupies it, and
//! *quarantined* when it is unmapped again. It becomes free once no committed leaf refers to it.

mod alloc;
mod reserved;

pub(crate) use reserved::{MAP_BYTES_PER_BLOCK, ReservedSpace};

use crate::block_set::{BlockSet, regions_of};
use crate::cache::Cache;
use crate::config::Geometry;
use crate::disk::Disk;
use crate::formats::unit::Unit;
use crate::rules::StoreRules;
use alloc::Alloc;
use std::collections::BTreeSet;
use std::ops::Range;
use types::BLOCKS_PER_UNIT;

pub(crate) struct FreeSpace {
    rules: StoreRules,
    alloc: Alloc,
    /// The blocks that no unit and no page occupies. A checkpoint of format 2 stores them as free.
    unmapped: BlockSet,
    /// The regions of `unmapped` that the next checkpoint must store. `None` in format 1.
    changed_regions: Option<BTreeSet<u64>>,
    /// Extents that were unmapped since the last capture, as (location, blocks).
    quarantine: Vec<(u64, u32)>,
    /// The blocks of those extents, of captured ones that are not free yet, and of cold units that were replaced.
    quarantined: u64,
    /// A whole-unit write found no contiguous extent and went through the journal instead.
    is_starved: bool,
    is_withheld: bool,
    is_disk_exhausted: bool,
}

impl FreeSpace {
    /// Makes the `unmapped` blocks free, except the first of each segment.
    pub fn new(unmapped: BlockSet, disk: &Disk, rules: StoreRules) -> FreeSpace {
        let (mut free, mut alloc) = (unmapped.clone(), Alloc::default());
        (0..disk.segments()).map(|n| disk.geo().segment(n).start).for_each(|header| free.remove(header..header + 1));
        if disk.is_paged() {
            alloc = Alloc::with_blocks(free);
        } else {
            let runs = free.regions().flat_map(|region| free.runs(region));
            runs.for_each(|run| alloc.release(run.start, (run.end - run.start) as u32));
        }
        FreeSpace {
            rules,
            alloc,
            unmapped,
            changed_regions: disk.is_paged().then(BTreeSet::new),
            quarantine: Vec::new(),
            quarantined: 0,
            is_starved: false,
            is_withheld: false,
            is_disk_exhausted: false,
        }
    }

    pub fn free_blocks(&self) -> u64 {
        self.alloc.free_blocks()
    }

    /// Returns the number of free blocks beyond those of [`Self::keep_free`].
    pub fn available(&self) -> u64 {
        self.alloc.available()
    }

    /// Returns true if this many blocks are available in extents that fit whole units. Shorter extents serve only small writes.
    pub fn has_blocks_in_units(&mut self, blocks: u64) -> bool {
        self.available() >= blocks && self.alloc.has_longest_runs(blocks.div_ceil(BLOCKS_PER_UNIT.into()))
    }

    pub fn quarantined(&self) -> u64 {
        self.quarantined
    }

    /// Returns true if less than one segment is free or about to be freed.
    pub fn is_low(&self, geo: &Geometry) -> bool {
        self.free_blocks() + self.quarantined < u64::from(geo.data_blocks())
    }

    pub fn is_starved(&self) -> bool {
        self.is_starved
    }

    pub fn clear_starved(&mut self) {
        self.is_starved = false;
    }

    /// Returns true if requests must be treated as if no block were free.
    pub fn is_withheld(&self) -> bool {
        self.is_withheld
    }

    pub fn set_withheld(&mut self, is_withheld: bool) {
        self.is_withheld = is_withheld;
    }

    /// Returns true if the file system may have no space even for an overwrite.
    pub fn is_disk_exhausted(&self) -> bool {
        self.is_disk_exhausted
    }

    pub fn set_disk_exhausted(&mut self, is_exhausted: bool) {
        self.is_disk_exhausted = is_exhausted;
    }

    /// Makes [`Self::allocate`] leave this many blocks free.
    pub fn keep_free(&mut self, blocks: u64) {
        self.alloc.set_floor(blocks);
    }

    /// Allocates `len` contiguous blocks.
    pub fn allocate(&mut self, len: u32) -> Option<u64> {
        self.alloc.allocate(len)
    }

    /// Allocates the location of a redirected unit.
    pub fn allocate_unit(&mut self) -> Option<u64> {
        let loc = self.alloc.allocate(BLOCKS_PER_UNIT);
        self.is_starved |= loc.is_none();
        loc
    }

    /// Allocates exactly this extent. Returns false if any part of it is in use.
    pub fn allocate_at(&mut self, loc: u64, len: u32) -> bool {
        self.alloc.allocate_at(loc, len)
    }

    /// Frees an extent that was allocated but never mapped.
    pub fn release(&mut self, loc: u64, len: u32) {
        self.alloc.release(loc, len);
    }

    /// Records that a unit or a page now occupies an allocated extent.
    pub fn map_extent(&mut self, loc: u64, len: u32) {
        let blocks = loc..loc + u64::from(len);
        self.mark_changed(&blocks);
        self.unmapped.remove(blocks);
    }

    /// Quarantines the extent of a unit or a page. One that an inconsistent map lists twice is freed once.
    pub fn unmap_extent(&mut self, loc: u64, len: u32, cache: &mut Cache) {
        let blocks = loc..loc + u64::from(len);
        if !self.unmapped.contains_any(blocks.clone()) {
            self.add_unmapped(blocks);
            self.quarantine(loc, len, cache);
        }
    }

    pub fn unmap_unit(&mut self, unit: &Unit, cache: &mut Cache) {
        unit.extents().for_each(|(loc, len)| self.unmap_extent(loc, len, cache));
    }

    /// Records that no unit and no page occupies these blocks.
    pub fn add_unmapped(&mut self, blocks: Range<u64>) {
        self.mark_changed(&blocks);
        self.unmapped.insert(blocks);
    }

    /// Quarantines an extent until no committed leaf refers to it.
    pub fn quarantine(&mut self, loc: u64, len: u32, cache: &mut Cache) {
        cache.invalidate(loc, len);
        if !self.rules.named_space_kept {
            return self.alloc.release(loc, len);
        }
        self.quarantine.push((loc, len));
        self.quarantined += u64::from(len);
    }

    /// Counts replaced cold units as quarantined. Their extents are unknown until their page has been read.
    pub fn count_cold_blocks(&mut self, blocks: u64) {
        self.quarantined += blocks;
    }

    pub fn uncount_cold_blocks(&mut self, blocks: u64) {
        self.quarantined -= blocks;
    }

    /// Hands the quarantined extents to a checkpoint, which passes them to [`Self::release_quarantined`] after its commit.
    pub fn take_quarantine(&mut self) -> Vec<(u64, u32)> {
        std::mem::take(&mut self.quarantine)
    }

    pub fn release_quarantined(&mut self, extents: Vec<(u64, u32)>) {
        for (loc, len) in extents {
            self.quarantined -= u64::from(len);
            self.alloc.release(loc, len);
        }
    }

    pub fn unmapped(&self) -> &BlockSet {
        &self.unmapped
    }

    /// Makes checkpoints store the unmapped blocks from now on, as format 2 does.
    pub fn begin_storing(&mut self) {
        self.changed_regions = Some(self.unmapped.regions().collect());
    }

    /// Makes the next checkpoint store the regions of these blocks.
    pub fn mark_changed(&mut self, blocks: &Range<u64>) {
        regions_of(blocks).for_each(|region| self.mark_region_changed(region));
    }

    pub fn mark_region_changed(&mut self, region: u64) {
        if let Some(regions) = &mut self.changed_regions {
            regions.insert(region);
        }
    }

    pub fn is_region_changed(&self, region: u64) -> bool {
        self.changed_regions.as_ref().is_some_and(|regions| regions.contains(&region))
    }

    pub fn changed_region_count(&self) -> usize {
        self.changed_regions.as_ref().map_or(0, BTreeSet::len)
    }

    pub fn take_changed_regions(&mut self) -> BTreeSet<u64> {
        self.changed_regions.as_mut().map(std::mem::take).unwrap_or_default()
    }
}
