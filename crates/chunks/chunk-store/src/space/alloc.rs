//! Block allocator for the data area. Free extents are indexed by location and by length. To bound the memory of a
//! fragmented disk, those beyond a limit are *parked* in a bitmap until they are needed.

use crate::block_set::{BlockSet, blocks_of, regions_of};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The longest allocation, in blocks.
pub(super) const RUN_MAX: u32 = 16;
/// With this many indexed extents, further ones are parked.
const EXTENTS_MAX: usize = 1 << 16;

type Classes = [BTreeSet<u64>; RUN_MAX as usize + 1];

/// The free extents. An extent never crosses a segment boundary, because block 0 of each segment is never free.
#[derive(Clone, Default)]
pub(super) struct Alloc {
    extents: BTreeMap<u64, u32>,
    classes: Classes,
    parked: BlockSet,
    /// The regions of `parked`, each under at least the class of its longest run.
    parked_classes: Classes,
    free: u64,
    /// How many allocations of [`RUN_MAX`] blocks the indexed extents can serve.
    longest_runs: u64,
    /// [`Self::allocate`] leaves this many blocks free.
    floor: u64,
}
fn class(len: u32) -> usize {
    len.min(RUN_MAX) as usize
}
fn length(run: &Range<u64>) -> u32 {
    (run.end - run.start) as u32
}
impl Alloc {
    /// Creates an allocator in which these blocks are free.
    pub fn with_blocks(parked: BlockSet) -> Alloc {
        let mut parked_classes = Classes::default();
        for region in parked.regions() {
            let classes = parked.runs(region).map(|run| class(length(&run)));
            let longest =
                classes.scan(0, |last, next| (std::mem::replace(last, next) < RUN_MAX as usize).then_some(next));
            parked_classes[longest.max().unwrap_or(0)].insert(region);
        }
        Alloc { free: parked.count(), parked, parked_classes, ..Alloc::default() }
    }
    /// Returns the number of free blocks.
    pub fn free_blocks(&self) -> u64 {
        self.free
    }
    /// Returns the number of free blocks above the floor.
    pub fn available(&self) -> u64 {
        self.free.saturating_sub(self.floor)
    }
    /// Returns true if the extents can serve `count` allocations of [`RUN_MAX`] blocks.
    pub fn has_longest_runs(&mut self, count: u64) -> bool {
        while self.longest_runs < count
            && let Some(&region) = self.parked_classes[class(RUN_MAX)].first()
        {
            self.unpark_region(region, class(RUN_MAX));
        }
        self.longest_runs >= count
    }
    pub fn set_floor(&mut self, blocks: u64) {
        self.floor = blocks;
    }
    fn insert(&mut self, start: u64, len: u32) {
        self.longest_runs += u64::from(len / RUN_MAX);
        self.extents.insert(start, len);
        self.classes[class(len)].insert(start);
    }
    fn remove(&mut self, start: u64, len: u32) {
        self.longest_runs -= u64::from(len / RUN_MAX);
        self.extents.remove(&start);
        self.classes[class(len)].remove(&start);
    }
    /// Frees `len` blocks starting at `start`.
    pub fn release(&mut self, start: u64, len: u32) {
        assert!(!self.parked.contains_any(start..start + u64::from(len)), "block {start} freed twice");
        let (end, is_parked) = (start + u64::from(len), |block: &u64| self.parked.contains_all(*block..block + 1));
        // Enough of the parked neighbours to reach the largest class.
        let before = (0..start).rev().take(RUN_MAX as usize).take_while(is_parked).count() as u64;
        let after = (end..).take(RUN_MAX as usize).take_while(is_parked).count() as u64;
        [start - before..start, end..end + after].into_iter().for_each(|run| self.parked.remove(run));
        let extent = self.coalesce(start - before..end + after);
        if self.extents.len() < EXTENTS_MAX {
            self.insert(extent.start, length(&extent));
        } else {
            self.park(extent);
        }
        self.free += u64::from(len);
    }
    /// Removes the indexed extents that touch `run`, and returns it with them.
    fn coalesce(&mut self, mut run: Range<u64>) -> Range<u64> {
        if let Some((&p, &l)) = self.extents.range(..run.end).next_back() {
            assert!(p + u64::from(l) <= run.start, "block {p} freed twice");
            if p + u64::from(l) == run.start {
                self.remove(p, l);
                run.start = p;
            }
        }
        if let Some(&l) = self.extents.get(&run.end) {
            self.remove(run.end, l);
            run.end += u64::from(l);
        }
        run
    }
    fn park(&mut self, extent: Range<u64>) {
        self.parked.insert(extent.clone());
        for region in regions_of(&extent) {
            let (within, is_parked) = (blocks_of(region), |block: &u64| self.parked.contains_all(*block..block + 1));
            let at = extent.start.max(within.start);
            let before = (within.start..at).rev().take(RUN_MAX as usize).take_while(is_parked).count();
            let after = (at..within.end).take(RUN_MAX as usize).take_while(is_parked).count();
            self.parked_classes[class((before + after) as u32)].insert(region);
        }
    }
    fn unpark(&mut self, run: Range<u64>) {
        self.parked.remove(run.clone());
        let extent = self.coalesce(run);
        self.insert(extent.start, length(&extent));
    }
    /// Indexes the runs of a region that are at least of the class `wanted`.
    fn unpark_region(&mut self, region: u64, wanted: usize) {
        self.parked_classes.iter_mut().for_each(|regions| _ = regions.remove(&region));
        let (long, short): (Vec<_>, Vec<_>) = self.parked.runs(region).partition(|run| class(length(run)) >= wanted);
        long.into_iter().for_each(|run| self.unpark(run));
        short.iter().map(length).max().into_iter().for_each(|len| _ = self.parked_classes[class(len)].insert(region));
    }
    /// Allocates `len` contiguous blocks from the smallest size class that fits, preferring the lowest location.
    pub fn allocate(&mut self, len: u32) -> Option<u64> {
        while self.available() >= u64::from(len) {
            let has_space = |c: &usize| !self.classes[*c].is_empty() || !self.parked_classes[*c].is_empty();
            let c = (class(len)..=RUN_MAX as usize).find(has_space)?;
            if let Some(&start) = self.classes[c].first() {
                assert!(self.allocate_at(start, len), "an extent is at least as long as its size class");
                return Some(start);
            }
            self.unpark_region(*self.parked_classes[c].first()?, c);
        }
        None
    }
    /// Allocates exactly this range. Returns false if any part of it is in use.
    pub fn allocate_at(&mut self, start: u64, len: u32) -> bool {
        let want = start + u64::from(len);
        if self.parked.contains_any(start..want) {
            let runs = regions_of(&(start..want)).flat_map(|region| self.parked.runs(region));
            let overlapping: Vec<_> = runs.filter(|run| run.start < want && start < run.end).collect();
            overlapping.into_iter().for_each(|run| self.unpark(run));
        }
        let Some((&p, &l)) = self.extents.range(..=start).next_back() else { return false };
        let end = p + u64::from(l);
        if want > end {
            return false;
        }
        self.remove(p, l);
        if p < start {
            self.insert(p, (start - p) as u32);
        }
        if want < end {
            self.insert(want, (end - want) as u32);
        }
        self.free -= u64::from(len);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    #[test]
    fn extents_coalesce_and_split() {
        let mut a = Alloc::default();
        a.release(1, 31);
        let x = a.allocate(16).expect("enough free space");
        let y = a.allocate(15).expect("enough free space");
        assert_eq!((x, y, a.free_blocks()), (1, 17, 0));
        assert_eq!(a.allocate(1), None);
        a.release(17, 15);
        assert!(a.allocate_at(20, 4) && !a.allocate_at(19, 2));
        assert_eq!(a.allocate(8), Some(24), "the best-fitting extent is used before a longer one");
        a.release(20, 4);
        a.release(24, 8);
        a.release(1, 16);
        assert_eq!((a.free_blocks(), a.extents.len()), (31, 1));
    }

    #[test]
    fn a_fragmented_disk_has_a_bounded_index_and_loses_no_block() {
        let (mut a, holes) = (Alloc::default(), 3 * EXTENTS_MAX as u64);
        // No hole crosses a region.
        (0..holes).for_each(|n| a.release(n * 32 + 1, 1 + (n % 16) as u32));
        assert!(a.extents.len() <= EXTENTS_MAX && a.allocate_at((holes - 1) * 32 + 1, 16));
        a.release((holes - 1) * 32 + 1, 16);
        for len in (1..=16).rev() {
            let found = std::iter::from_fn(|| a.allocate(len)).inspect(|start| assert_eq!(start % 32, 1)).count();
            assert_eq!(found as u64, holes / 16, "holes of {len} blocks");
            assert!(a.extents.len() <= EXTENTS_MAX);
        }
        assert_eq!(a.free_blocks(), 0);
    }
}
