//! Caches names and attributes so that the kernel can be served without a round trip. Applications request them file by
//! file: a listing gives the kernel neither birth times nor extended attributes, and the kernel drops names under
//! memory pressure.
//!
//! [`crate::Shell::attr_ttl`] decides whether a cached value is still valid; the cluster invalidates it before another
//! host changes it. Local changes are tracked in [`crate::changes`].

use crate::changes::{ChangeSet, Changes};
use crate::name_cache::{CachedLookup, Fetch, NameCache};
use std::collections::{BTreeMap, BTreeSet};
use types::InodeId;
use wire::names::{Attr, DirEntry, FileKind};

/// Maximum number of cached inodes. Beyond it, all cached attributes are dropped.
const MAX_INODES: usize = 1 << 15;

#[derive(Clone, Debug)]
struct CachedInode {
    attr: Attr,
    /// This mount was writing the file, so the size and times are stale unless corrected from its lease.
    written: bool,
}

/// The metadata cached during one [cache generation](crate::Shell::cache_generation).
#[derive(Debug, Default)]
pub(crate) struct MetadataCache {
    generation: u64,
    inodes: BTreeMap<InodeId, CachedInode>,
    /// The inodes that have no extended attributes. Most changes leave that as it is.
    bare: BTreeSet<InodeId>,
    names: NameCache,
}

/// The cache generation and the attributes of a directory before one of its names changed, if they were cached.
pub(crate) type ParentSnapshot = Option<(u64, Attr)>;

impl MetadataCache {
    /// Returns the cache, cleared first if the generation has changed.
    pub fn for_generation(&mut self, generation: u64) -> &mut MetadataCache {
        if self.generation != generation {
            self.generation = generation;
            self.inodes.clear();
            self.bare.clear();
            self.names.invalidate();
        }
        self
    }

    /// Caches the attributes of one inode. `written` is true if this mount is writing it.
    pub fn insert(&mut self, attr: &Attr, no_xattrs: bool, written: bool) {
        if self.inodes.len() >= MAX_INODES {
            self.inodes.clear();
        }
        if self.bare.len() >= MAX_INODES {
            self.bare.clear();
        }
        self.bare.extend(no_xattrs.then_some(attr.ino));
        if attr.kind == FileKind::Dir && attr.size == 0 {
            self.names.insert_empty(attr.ino);
        }
        self.inodes.insert(attr.ino, CachedInode { attr: attr.clone(), written });
    }
    /// Caches a page of directory entries following `after`, requested at the logical time `since`. Attributes of files
    /// that other hosts write are skipped, because only the writer knows them. `written` returns whether this mount
    /// writes an inode, or `None` if the inode must not be cached.
    pub fn insert_page(
        &mut self,
        (directory, after): (InodeId, &[u8]),
        (page, end): (&[DirEntry], bool),
        (changes, since): (&Changes, u64),
        written: impl Fn(InodeId) -> Option<bool>,
    ) {
        for e in page.iter().filter(|e| e.certain && changes.is_unchanged_since(e.attr.ino, since)) {
            if let Some(written) = written(e.attr.ino) {
                self.insert(&e.attr, e.bare, written);
            }
        }
        if !changes.has_untracked_changes(since) {
            let names = page.iter().map(|e| (&e.name[..], e.attr.ino));
            self.names.insert_page(directory, after, names, end, changes.names(directory, since));
        }
    }

    /// Returns the cached attributes of an inode. `written` is true if this mount is writing it.
    pub fn attributes(&self, ino: InodeId, written: bool) -> Option<&Attr> {
        self.inodes.get(&ino).filter(|row| row.written == written).map(|row| &row.attr)
    }
    /// Returns true if the inode is known to have no extended attributes.
    pub fn has_no_xattrs(&self, ino: InodeId) -> bool {
        self.bare.contains(&ino)
    }
    /// Looks a name up in the cache.
    pub fn find(&self, directory: InodeId, name: &[u8]) -> CachedLookup {
        self.names.find(directory, name)
    }
    /// Records a lookup and returns the prefetch it triggers, if any.
    pub fn record_lookup(&mut self, directory: InodeId, name: &[u8]) -> Option<Fetch> {
        self.names.record_lookup(directory, name)
    }
    /// Records that a prefetch has ended, successfully or not.
    pub fn end_prefetch(&mut self, directory: InodeId) {
        self.names.end_prefetch(directory);
    }

    /// Invalidates what a local change is about to affect.
    pub fn begin_change(&mut self, t: &ChangeSet) -> ParentSnapshot {
        let before =
            t.names.first().and_then(|(parent, _)| Some((self.generation, self.attributes(*parent, false)?.clone())));
        if t.anything {
            self.inodes.clear();
        }
        for ino in &t.inodes {
            if t.xattrs {
                self.bare.remove(ino);
            }
            // Size and times after a data write are tracked under the lease, so the entry can stay.
            if !(t.content && self.inodes.get(ino).is_some_and(|row| row.written)) {
                self.inodes.remove(ino);
            }
        }
        t.names.iter().for_each(|(directory, name)| self.names.begin_change(*directory, name));
        before
    }
    /// Applies a create or unlink that no other change overlapped. The name now refers to `made`, or it was removed and
    /// `gone` holds the unlinked inode's attributes.
    pub fn end_change(&mut self, t: &ChangeSet, before: ParentSnapshot, made: Option<&Attr>, gone: Option<&Attr>) {
        let ([(directory, name)], Some(file)) = (&t.names[..], made.or(gone)) else { return };
        self.names.end_change(*directory, name, made.map(|a| a.ino));
        if let Some((_, mut d)) = before.filter(|(generation, _)| *generation == self.generation) {
            // Update the directory exactly as the metadata server does.
            (d.mtime, d.ctime) = (file.ctime, file.ctime);
            d.size = d.size.saturating_add_signed(if made.is_some() { 1 } else { -1 });
            d.nlink += u32::from(made.is_some_and(|a| a.kind == FileKind::Dir));
            self.inodes.insert(d.ino, CachedInode { attr: d, written: false });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const D: InodeId = InodeId(1);
    fn attr(ino: u64) -> Attr {
        Attr { size: 7, ..Attr::new(InodeId(ino), FileKind::File, 0o644) }
    }
    fn entry(ino: u64, certain: bool, bare: bool) -> DirEntry {
        DirEntry { name: vec![b'a' + ino as u8], attr: attr(ino), certain, bare }
    }

    #[test]
    fn entries_are_valid_for_one_generation_and_until_they_change() {
        let (mut k, mut c) = (MetadataCache::default(), Changes::default());
        let page = [entry(1, true, true), entry(2, true, false), entry(3, false, true)];
        k.for_generation(1).insert_page((D, b""), (&page, true), (&c, 0), |ino| Some(ino == InodeId(2)));
        assert_eq!(k.attributes(InodeId(1), false), Some(&attr(1)));
        assert!(k.has_no_xattrs(InodeId(1)) && !k.has_no_xattrs(InodeId(2)));
        assert_eq!((k.attributes(InodeId(2), false), k.attributes(InodeId(2), true)), (None, Some(&attr(2))));
        assert_eq!(k.attributes(InodeId(3), false), None, "another host may be writing it");
        assert_eq!((k.find(D, b"b"), k.find(D, b"x")), (CachedLookup::Found(InodeId(1)), CachedLookup::Absent));

        let t = ChangeSet { inodes: vec![D, InodeId(1)], names: vec![(D, b"b".to_vec())], ..ChangeSet::default() };
        k.begin_change(&t);
        c.begin(&t);
        assert_eq!((k.attributes(InodeId(1), false), k.find(D, b"b")), (None, CachedLookup::Unknown));
        k.insert_page((D, b""), (&page, true), (&c, 0), |_| Some(false));
        assert_eq!(
            (k.attributes(InodeId(1), false), k.find(D, b"b")),
            (None, CachedLookup::Unknown),
            "the page overlaps the change"
        );
        assert_eq!(k.find(D, b"c"), CachedLookup::Found(InodeId(2)));
        assert_eq!(k.for_generation(2).find(D, b"c"), CachedLookup::Unknown, "the generation has changed");
    }

    #[test]
    fn directory_attributes_stay_cached_across_create_and_unlink() {
        let mut k = MetadataCache::default();
        let dir = |size, time| Attr { size, mtime: time, ctime: time, ..Attr::new(D, FileKind::Dir, 0o755) };
        k.insert(&dir(0, 5), true, false);
        assert_eq!(k.find(D, b"x"), CachedLookup::Absent, "the directory is empty");
        let t = ChangeSet { inodes: vec![D], names: vec![(D, b"x".to_vec())], ..ChangeSet::default() };
        let before = k.begin_change(&t);
        let file = Attr { ctime: 9, ..attr(4) };
        k.end_change(&t, before, Some(&file), None);
        assert_eq!((k.attributes(D, false), k.find(D, b"x")), (Some(&dir(1, 9)), CachedLookup::Found(InodeId(4))));
        let before = k.begin_change(&t);
        k.end_change(&t, before, None, Some(&Attr { ctime: 11, ..file }));
        assert_eq!((k.attributes(D, false), k.find(D, b"x")), (Some(&dir(0, 11)), CachedLookup::Absent));
    }

    #[test]
    fn stays_bounded() {
        let mut k = MetadataCache::default();
        (0..MAX_INODES as u64 + 10).for_each(|i| k.insert(&attr(i), false, false));
        assert!(k.inodes.len() <= MAX_INODES);
        assert!(k.attributes(InodeId(MAX_INODES as u64 + 9), false).is_some());
    }
}
