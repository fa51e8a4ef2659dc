//! Block allocator for the data area. Free extents are indexed by location and by length.

use std::collections::{BTreeMap, BTreeSet};

/// The longest allocation, in blocks.
pub(crate) const RUN_MAX: u32 = 16;

/// The free extents. An extent never crosses a segment boundary, because block 0 of each segment holds the file header
/// and is never free.
#[derive(Clone, Default)]
pub(crate) struct Alloc {
    extents: BTreeMap<u32, u32>,
    classes: [BTreeSet<u32>; RUN_MAX as usize + 1],
    free: u64,
}
fn class(len: u32) -> usize {
    len.min(RUN_MAX) as usize
}
impl Alloc {
    /// Returns the number of free blocks.
    pub fn free_blocks(&self) -> u64 {
        self.free
    }
    fn insert(&mut self, start: u32, len: u32) {
        self.extents.insert(start, len);
        self.classes[class(len)].insert(start);
    }
    fn remove(&mut self, start: u32, len: u32) {
        self.extents.remove(&start);
        self.classes[class(len)].remove(&start);
    }
    /// Frees `len` blocks starting at `start`.
    pub fn release(&mut self, start: u32, len: u32) {
        let (mut s, mut n) = (start, len);
        if let Some((&p, &l)) = self.extents.range(..start).next_back() {
            assert!(p + l <= start, "block {start} freed twice");
            if p + l == start {
                self.remove(p, l);
                (s, n) = (p, n + l);
            }
        }
        if let Some((&p, &l)) = self.extents.range(start..).next() {
            assert!(start + len <= p, "block {p} freed twice");
            if start + len == p {
                self.remove(p, l);
                n += l;
            }
        }
        self.insert(s, n);
        self.free += u64::from(len);
    }
    /// Allocates `len` contiguous blocks from the smallest size class that fits, preferring the lowest location.
    pub fn allocate(&mut self, len: u32) -> Option<u32> {
        let start = (class(len)..=RUN_MAX as usize).find_map(|c| self.classes[c].first().copied())?;
        assert!(self.allocate_at(start, len), "an extent is at least as long as its size class");
        Some(start)
    }
    /// Allocates exactly this range. Returns false if any part of it is in use.
    pub fn allocate_at(&mut self, start: u32, len: u32) -> bool {
        let Some((&p, &l)) = self.extents.range(..=start).next_back() else { return false };
        let (end, want) = (p + l, start + len);
        if want > end {
            return false;
        }
        self.remove(p, l);
        if p < start {
            self.insert(p, start - p);
        }
        if want < end {
            self.insert(want, end - want);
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
}
