//! A cache of directory contents that serves both positive and negative lookups.
//!
//! Applications often visit a directory in name order (a listing, an index, a tree being unpacked or removed). After a
//! few misses the following names are prefetched, in pages of growing size.

use std::collections::BTreeMap;
use types::InodeId;

/// Maximum cached names per directory. Beyond it, the lowest names are evicted.
const MAX_NAMES: usize = 1 << 13;
/// Maximum number of names in all directories. Beyond it, the whole cache is cleared.
const MAX_ALL_NAMES: usize = 1 << 16;
/// Maximum number of cached directories. Beyond it, the whole cache is cleared.
const MAX_DIRECTORIES: usize = 1 << 10;
/// Number of cache misses in a directory that triggers a prefetch.
const PREFETCH_AFTER_MISSES: usize = 3;
/// Initial and maximum number of names per prefetch.
const PAGE: (u32, u32) = (64, 4096);

/// The result of looking a name up in the cache.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CachedLookup {
    /// The name refers to this inode.
    Found(InodeId),
    /// The name does not exist.
    Absent,
    /// The cache has no information about the name.
    Unknown,
}

/// The names after `from`, up to and including `to`. A `to` of `None` means the end of the directory.
#[derive(Debug, Default)]
struct NameRange {
    from: Vec<u8>,
    to: Option<Vec<u8>>,
    /// `None` marks a name whose change is in flight or had an unknown outcome.
    names: BTreeMap<Vec<u8>, Option<InodeId>>,
    /// A lookup at or after this name triggers the prefetch of the next page.
    prefetch_at: Vec<u8>,
}
impl NameRange {
    fn covers(&self, name: &[u8]) -> bool {
        name > &self.from[..] && self.to.as_ref().is_none_or(|to| name <= &to[..])
    }
    fn trim(&mut self) {
        while self.names.len() > MAX_NAMES
            && let Some((first, _)) = self.names.pop_first()
        {
            self.from = first;
        }
    }
}

/// Recent misses and prefetch progress for one directory.
#[derive(Debug, Default)]
struct PrefetchState {
    missed: Vec<Vec<u8>>,
    fetching: bool,
    page: u32,
}

/// A request to prefetch up to `limit` names following `after`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Fetch {
    pub after: Vec<u8>,
    pub limit: u32,
}

/// Cached name ranges and prefetch state, by directory.
#[derive(Debug, Default)]
pub(crate) struct NameCache {
    ranges: BTreeMap<InodeId, NameRange>,
    prefetches: BTreeMap<InodeId, PrefetchState>,
    /// Names added since they were last counted.
    uncounted: usize,
}

impl NameCache {
    /// Drops all cached names.
    pub fn invalidate(&mut self) {
        self.ranges.clear();
        self.prefetches.retain(|_, a| a.fetching);
    }
    pub fn find(&self, directory: InodeId, name: &[u8]) -> CachedLookup {
        let Some(f) = self.ranges.get(&directory).filter(|f| f.covers(name)) else { return CachedLookup::Unknown };
        match f.names.get(name) {
            None => CachedLookup::Absent,
            Some(Some(ino)) => CachedLookup::Found(*ino),
            Some(None) => CachedLookup::Unknown,
        }
    }
    /// Records a lookup and returns the prefetch it triggers, if any. The caller must issue that prefetch.
    pub fn record_lookup(&mut self, directory: InodeId, name: &[u8]) -> Option<Fetch> {
        let range = self.ranges.get(&directory).filter(|f| f.covers(name));
        if range.is_some_and(|f| f.to.is_none() || name < &f.prefetch_at[..]) {
            return None;
        }
        let after = range.and_then(|f| f.to.clone());
        if self.prefetches.len() >= MAX_DIRECTORIES {
            self.prefetches.retain(|_, a| a.fetching);
        }
        let a = self.prefetches.entry(directory).or_default();
        if a.fetching {
            return None;
        }
        let after = match after {
            Some(to) => to,
            None => {
                a.page = 0;
                a.missed.push(name.to_vec());
                if a.missed.len() < PREFETCH_AFTER_MISSES {
                    return None;
                }
                // Several processes may be scanning at slightly different positions, so start at the lowest miss.
                std::mem::take(&mut a.missed).into_iter().min().unwrap_or_default()
            }
        };
        a.page = (a.page * 4).clamp(PAGE.0, PAGE.1);
        a.fetching = true;
        Some(Fetch { after, limit: a.page })
    }
    /// Records that a prefetch has ended, successfully or not.
    pub fn end_prefetch(&mut self, directory: InodeId) {
        self.prefetches.entry(directory).or_default().fetching = false;
    }

    /// Records that the directory is empty.
    pub fn insert_empty(&mut self, directory: InodeId) {
        self.evict_if_full();
        self.ranges.insert(directory, NameRange::default());
    }
    /// Caches the names that follow `after`. `end` marks the last page, and `unsure` lists names changed since the page
    /// was requested.
    pub fn insert_page<'a>(
        &mut self,
        directory: InodeId,
        after: &[u8],
        page: impl Iterator<Item = (&'a [u8], InodeId)>,
        end: bool,
        unsure: impl Iterator<Item = &'a [u8]>,
    ) {
        self.evict_if_full();
        let mut page: BTreeMap<Vec<u8>, Option<InodeId>> = page.map(|(n, ino)| (n.to_vec(), Some(ino))).collect();
        self.uncounted += page.len();
        let Some(last) = page.keys().next_back().cloned().or_else(|| end.then(Vec::new)) else { return };
        let prefetch_at = page.keys().nth(page.len() / 2).cloned().unwrap_or_default();
        page.extend(unsure.filter(|n| *n > after && (end || *n <= &last[..])).map(|n| (n.to_vec(), None)));
        let to = (!end).then_some(last);
        match self.ranges.get_mut(&directory) {
            Some(f) if f.to.as_deref() == Some(after) => {
                f.names.append(&mut page);
                (f.to, f.prefetch_at) = (to, prefetch_at);
                f.trim();
            }
            _ => drop(self.ranges.insert(directory, NameRange { from: after.to_vec(), to, names: page, prefetch_at })),
        }
    }
    /// Marks a name as unknown while it is being changed.
    pub fn begin_change(&mut self, directory: InodeId, name: &[u8]) {
        self.uncounted += 1;
        self.limit_names();
        if let Some(f) = self.ranges.get_mut(&directory).filter(|f| f.covers(name)) {
            f.names.insert(name.to_vec(), None);
            f.trim();
        }
    }
    /// Records the outcome of a change that no other change overlapped: the name now refers to `target`, or is absent.
    pub fn end_change(&mut self, directory: InodeId, name: &[u8], target: Option<InodeId>) {
        let Some(f) = self.ranges.get_mut(&directory).filter(|f| f.covers(name)) else { return };
        match target {
            Some(ino) => f.names.insert(name.to_vec(), Some(ino)),
            None => f.names.remove(name),
        };
    }
    fn evict_if_full(&mut self) {
        if self.ranges.len() >= MAX_DIRECTORIES {
            self.ranges.clear();
        }
        self.limit_names();
    }
    fn limit_names(&mut self) {
        if self.uncounted >= MAX_NAMES {
            self.uncounted = 0;
            if self.ranges.values().map(|range| range.names.len()).sum::<usize>() > MAX_ALL_NAMES {
                self.ranges.clear();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const D: InodeId = InodeId(1);
    fn name(i: u64) -> Vec<u8> {
        format!("f{i:05}").into_bytes()
    }
    fn page(f: &mut NameCache, after: &[u8], ids: std::ops::Range<u64>, end: bool, unsure: &[&[u8]]) {
        let names: Vec<_> = ids.map(|i| (name(i), InodeId(100 + i))).collect();
        f.insert_page(D, after, names.iter().map(|(n, i)| (&n[..], *i)), end, unsure.iter().copied());
    }

    #[test]
    fn sequential_lookups_prefetch_growing_pages() {
        let mut f = NameCache::default();
        assert_eq!((f.record_lookup(D, &name(2)), f.record_lookup(D, &name(1))), (None, None));
        assert_eq!(f.record_lookup(D, &name(3)), Some(Fetch { after: name(1), limit: 64 }));
        assert_eq!(f.record_lookup(D, &name(4)), None, "a prefetch is in flight");
        f.end_prefetch(D);
        page(&mut f, &name(1), 2..66, false, &[]);
        assert_eq!(f.find(D, &name(5)), CachedLookup::Found(InodeId(105)));
        assert_eq!(f.find(D, b"f00005x"), CachedLookup::Absent);
        assert_eq!(
            (f.find(D, &name(1)), f.find(D, &name(66))),
            (CachedLookup::Unknown, CachedLookup::Unknown),
            "outside the cached range"
        );
        assert_eq!(f.record_lookup(D, &name(5)), None);
        assert_eq!(f.record_lookup(D, &name(50)), Some(Fetch { after: name(65), limit: 256 }));
        f.end_prefetch(D);
        page(&mut f, &name(65), 66..70, true, &[]);
        assert_eq!((f.find(D, &name(3)), f.find(D, b"z")), (CachedLookup::Found(InodeId(103)), CachedLookup::Absent));
        assert_eq!(f.record_lookup(D, &name(69)), None, "the last page is cached");
    }

    #[test]
    fn a_changed_name_is_cached_again_once_the_outcome_is_known() {
        let mut f = NameCache::default();
        f.insert_empty(D);
        assert_eq!(f.find(D, b"x"), CachedLookup::Absent);
        f.begin_change(D, b"x");
        assert_eq!((f.find(D, b"x"), f.find(D, b"y")), (CachedLookup::Unknown, CachedLookup::Absent));
        f.end_change(D, b"x", Some(InodeId(7)));
        assert_eq!(f.find(D, b"x"), CachedLookup::Found(InodeId(7)));
        f.begin_change(D, b"x");
        f.end_change(D, b"x", None);
        assert_eq!(f.find(D, b"x"), CachedLookup::Absent);
        f.invalidate();
        assert_eq!(f.find(D, b"x"), CachedLookup::Unknown);
        page(&mut f, b"", 0..3, true, &[&name(1), b"new"]);
        assert_eq!((f.find(D, &name(1)), f.find(D, b"new")), (CachedLookup::Unknown, CachedLookup::Unknown));
    }

    #[test]
    fn stays_bounded() {
        let mut f = NameCache::default();
        page(&mut f, b"", 0..4000, false, &[]);
        for i in 1..5 {
            page(&mut f, &name(4000 * i - 1), 4000 * i..4000 * (i + 1), false, &[]);
        }
        assert_eq!(f.ranges[&D].names.len(), MAX_NAMES);
        assert_eq!(
            (f.find(D, &name(0)), f.find(D, &name(19_999))),
            (CachedLookup::Unknown, CachedLookup::Found(InodeId(20_099)))
        );
        (0..2 * MAX_DIRECTORIES as u64).for_each(|i| f.insert_empty(InodeId(i)));
        assert!(f.ranges.len() <= MAX_DIRECTORIES);
    }
}
