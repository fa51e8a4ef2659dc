//! Tracks which pages of a file may be populated in the kernel's page cache.
//!
//! Before a lease is returned the kernel must drop these pages, and it waits for the lock of each one. A read, or a
//! partial write to an unpopulated page, holds the page lock until its reply, and that reply may need a new lease,
//! which in turn requires returning this one. To avoid this deadlock, pages that cannot be populated are never
//! invalidated. A page is populated by the reply to a read that overlaps it, or by a write that covers all of it.
//! Invalidation can then hit a locked page only if the kernel has evicted that page by itself in the meantime.

use std::collections::BTreeMap;

/// Maximum number of separate page ranges. Beyond it, they are merged into one range that spans them all.
const RUNS_MAX: usize = 64;

/// Returns the kernel's page size in bytes.
fn page() -> u64 {
    rustix::param::page_size() as u64
}

/// A superset of the populated pages of one file.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pages {
    /// Maps the first page of each range to its exclusive end.
    runs: BTreeMap<u64, u64>,
    bytes_read: u64,
}

impl Pages {
    /// Records a read reply, which populates every page it overlaps.
    pub fn read(&mut self, offset: u64, bytes: u64) {
        self.add(offset / page(), offset.saturating_add(bytes).div_ceil(page()));
        self.bytes_read = self.bytes_read.saturating_add(bytes);
    }
    /// Returns the sum of all read replies.
    pub fn bytes_read(&self) -> u64 {
        self.bytes_read
    }
    /// Records a write, which populates only the pages it covers completely.
    pub fn written(&mut self, offset: u64, bytes: u64) {
        self.add(offset.div_ceil(page()), offset.saturating_add(bytes) / page());
    }
    fn add(&mut self, mut first: u64, mut end: u64) {
        if first >= end {
            return;
        }
        while let Some((&f, &e)) = self.runs.range(..=end).next_back().filter(|(_, e)| **e >= first) {
            (first, end) = (first.min(f), end.max(e));
            self.runs.remove(&f);
        }
        self.runs.insert(first, end);
        if self.runs.len() > RUNS_MAX {
            let last = self.runs.last_key_value().map_or(end, |r| *r.1);
            let first = self.runs.first_key_value().map_or(first, |r| *r.0);
            self.runs = BTreeMap::from([(first, last)]);
        }
    }
    /// Returns true if any page overlapping these bytes may be populated.
    pub fn overlaps(&self, offset: u64, bytes: u64) -> bool {
        let end = offset.saturating_add(bytes).div_ceil(page());
        self.runs.range(..end).next_back().is_some_and(|(_, e)| *e > offset / page())
    }
    /// Removes the pages overlapping these bytes. Returns false if none of them was populated.
    pub fn take(&mut self, offset: u64, bytes: u64) -> bool {
        let (first, end) = (offset / page(), offset.saturating_add(bytes).div_ceil(page()));
        let met: Vec<(u64, u64)> = self.runs.extract_if(..end, |_, e| *e > first).collect();
        for (f, e) in &met {
            self.add(*f, first);
            self.add(end, *e);
        }
        !met.is_empty()
    }
    /// Returns the offset and length of each range, in bytes.
    pub fn ranges(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        self.runs.iter().map(|(f, e)| (f * page(), (e - f) * page()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn runs(p: &Pages) -> Vec<(u64, u64)> {
        p.ranges().map(|(o, n)| (o / page(), n / page())).collect()
    }

    #[test]
    fn reads_fill_what_they_touch_and_writes_what_they_cover() {
        let mut p = Pages::default();
        p.written(100, 50);
        p.written(page() - 96, page() - 96);
        assert_eq!(runs(&p), []);
        p.written(page() - 96, 2 * page());
        assert_eq!(runs(&p), [(1, 1)]);
        p.read(5 * page() - 480, 1);
        assert_eq!(runs(&p), [(1, 1), (4, 1)]);
        assert!(p.overlaps(2 * page() - 1, 1) && p.overlaps(0, page() + 1) && p.overlaps(2 * page(), 2 * page() + 808));
        assert!(!p.overlaps(0, page()) && !p.overlaps(2 * page(), 2 * page()) && !p.overlaps(5 * page(), 1));
        p.read(2 * page(), 2 * page());
        assert_eq!(runs(&p), [(1, 4)], "adjacent ranges are merged");
        p.read(0, 25 * page() - 2400);
        p.read(u64::MAX - 5, 100);
        assert_eq!(runs(&p)[0], (0, 25));
    }

    #[test]
    fn too_many_ranges_are_merged() {
        let mut p = Pages::default();
        (0..=RUNS_MAX as u64).for_each(|n| p.read(n * 3 * page(), 1));
        assert_eq!(runs(&p), [(0, RUNS_MAX as u64 * 3 + 1)]);
        p.read(2 * page(), 1);
        assert_eq!(runs(&p).len(), 1);
    }
}
