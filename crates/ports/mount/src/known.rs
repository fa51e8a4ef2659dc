//! Caches names and attributes so that the kernel can be served without a round trip. Applications request them file by
//! file: a listing gives the kernel neither birth times nor extended attributes, and the kernel drops names under
//! memory pressure.
//!
//! [`crate::Shell::attr_ttl`] decides whether a cached value is still valid; the cluster invalidates it before another
//! host changes it. Local changes are tracked in [`crate::changes`].

use crate::changes::{Changes, Touch};
use crate::folders::{Fetch, Folders, Led};
use std::collections::BTreeMap;
use types::InodeId;
use wire::names::{Attr, DirEntry, FileKind};

/// Maximum number of cached inodes. Beyond it, all cached attributes are dropped.
const MOST: usize = 1 << 15;

#[derive(Clone, Debug)]
struct Row {
    attr: Attr,
    /// The inode has no extended attributes.
    bare: bool,
    /// This mount was writing the file, so the size and times are stale unless corrected from its lease.
    written: bool,
}

/// The metadata cached during one [cache generation](crate::Shell::cache_generation).
#[derive(Debug, Default)]
pub(crate) struct Known {
    spell: u64,
    rows: BTreeMap<InodeId, Row>,
    folders: Folders,
}

/// The cache generation and the attributes of a directory before one of its names changed, if they were cached.
pub(crate) type Before = Option<(u64, Attr)>;

impl Known {
    /// Returns the cache, cleared first if the generation has changed.
    pub fn of(&mut self, generation: u64) -> &mut Known {
        if self.spell != generation {
            self.spell = generation;
            self.rows.clear();
            self.folders.forget();
        }
        self
    }

    /// Caches the attributes of one inode. `written` is true if this mount is writing it.
    pub fn learn(&mut self, attr: &Attr, bare: bool, written: bool) {
        if self.rows.len() >= MOST {
            self.rows.clear();
        }
        if attr.kind == FileKind::Dir && attr.size == 0 {
            self.folders.is_empty(attr.ino);
        }
        self.rows.insert(attr.ino, Row { attr: attr.clone(), bare, written });
    }
    /// Caches a page of directory entries following `after`, requested at the logical time `since`. Attributes of files
    /// that other hosts write are skipped, because only the writer knows them. `written` returns whether this mount
    /// writes an inode, or `None` if the inode must not be cached.
    pub fn learn_page(
        &mut self,
        (directory, after): (InodeId, &[u8]),
        (page, end): (&[DirEntry], bool),
        (changes, since): (&Changes, u64),
        written: impl Fn(InodeId) -> Option<bool>,
    ) {
        for e in page.iter().filter(|e| e.certain && changes.is_still(e.attr.ino, since)) {
            if let Some(written) = written(e.attr.ino) {
                self.learn(&e.attr, e.bare, written);
            }
        }
        if !changes.forgot(since) {
            let names = page.iter().map(|e| (&e.name[..], e.attr.ino));
            self.folders.page(directory, after, names, end, changes.names(directory, since));
        }
    }

    /// Returns the cached attributes of an inode. `written` is true if this mount is writing it.
    pub fn attributes(&self, ino: InodeId, written: bool) -> Option<&Attr> {
        self.rows.get(&ino).filter(|row| row.written == written).map(|row| &row.attr)
    }
    /// Returns true if the inode is known to have no extended attributes.
    pub fn bare(&self, ino: InodeId) -> bool {
        self.rows.get(&ino).is_some_and(|row| row.bare)
    }
    /// Looks a name up in the cache.
    pub fn find(&self, directory: InodeId, name: &[u8]) -> Led {
        self.folders.find(directory, name)
    }
    /// Records a lookup and returns the prefetch it triggers, if any.
    pub fn asked(&mut self, directory: InodeId, name: &[u8]) -> Option<Fetch> {
        self.folders.asked(directory, name)
    }
    /// Records that a prefetch has ended, successfully or not.
    pub fn fetched(&mut self, directory: InodeId) {
        self.folders.fetched(directory);
    }

    /// Invalidates what a local change is about to affect.
    pub fn begin(&mut self, t: &Touch) -> Before {
        let before =
            t.names.first().and_then(|(parent, _)| Some((self.spell, self.attributes(*parent, false)?.clone())));
        if t.anything {
            self.rows.clear();
        }
        for ino in &t.inodes {
            // Size and times after a data write are tracked under the lease, so the entry can stay.
            if !(t.content && self.rows.get(ino).is_some_and(|row| row.written)) {
                self.rows.remove(ino);
            }
        }
        t.names.iter().for_each(|(directory, name)| self.folders.changing(*directory, name));
        before
    }
    /// Applies a create or unlink that no other change overlapped. The name now refers to `made`, or it was removed and
    /// `gone` holds the unlinked inode's attributes.
    pub fn changed(&mut self, t: &Touch, before: Before, made: Option<&Attr>, gone: Option<&Attr>) {
        let ([(directory, name)], Some(file)) = (&t.names[..], made.or(gone)) else { return };
        self.folders.changed(*directory, name, made.map(|a| a.ino));
        if let Some((_, mut d)) = before.filter(|(generation, _)| *generation == self.spell) {
            // Update the directory exactly as the metadata server does.
            (d.mtime, d.ctime) = (file.ctime, file.ctime);
            d.size = d.size.saturating_add_signed(if made.is_some() { 1 } else { -1 });
            d.nlink += u32::from(made.is_some_and(|a| a.kind == FileKind::Dir));
            self.rows.insert(d.ino, Row { attr: d, bare: false, written: false });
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
        let (mut k, mut c) = (Known::default(), Changes::default());
        let page = [entry(1, true, true), entry(2, true, false), entry(3, false, true)];
        k.of(1).learn_page((D, b""), (&page, true), (&c, 0), |ino| Some(ino == InodeId(2)));
        assert_eq!(k.attributes(InodeId(1), false), Some(&attr(1)));
        assert!(k.bare(InodeId(1)) && !k.bare(InodeId(2)));
        assert_eq!((k.attributes(InodeId(2), false), k.attributes(InodeId(2), true)), (None, Some(&attr(2))));
        assert_eq!(k.attributes(InodeId(3), false), None, "another host may be writing it");
        assert_eq!((k.find(D, b"b"), k.find(D, b"x")), (Led::To(InodeId(1)), Led::Nowhere));

        let t = Touch { inodes: vec![D, InodeId(1)], names: vec![(D, b"b".to_vec())], ..Touch::default() };
        k.begin(&t);
        c.begin(&t);
        assert_eq!((k.attributes(InodeId(1), false), k.find(D, b"b")), (None, Led::Unknown));
        k.learn_page((D, b""), (&page, true), (&c, 0), |_| Some(false));
        assert_eq!(
            (k.attributes(InodeId(1), false), k.find(D, b"b")),
            (None, Led::Unknown),
            "the page overlaps the change"
        );
        assert_eq!(k.find(D, b"c"), Led::To(InodeId(2)));
        assert_eq!(k.of(2).find(D, b"c"), Led::Unknown, "the generation has changed");
    }

    #[test]
    fn directory_attributes_stay_cached_across_create_and_unlink() {
        let mut k = Known::default();
        let dir = |size, time| Attr { size, mtime: time, ctime: time, ..Attr::new(D, FileKind::Dir, 0o755) };
        k.learn(&dir(0, 5), true, false);
        assert_eq!(k.find(D, b"x"), Led::Nowhere, "the directory is empty");
        let t = Touch { inodes: vec![D], names: vec![(D, b"x".to_vec())], ..Touch::default() };
        let before = k.begin(&t);
        let file = Attr { ctime: 9, ..attr(4) };
        k.changed(&t, before, Some(&file), None);
        assert_eq!((k.attributes(D, false), k.find(D, b"x")), (Some(&dir(1, 9)), Led::To(InodeId(4))));
        let before = k.begin(&t);
        k.changed(&t, before, None, Some(&Attr { ctime: 11, ..file }));
        assert_eq!((k.attributes(D, false), k.find(D, b"x")), (Some(&dir(0, 11)), Led::Nowhere));
    }

    #[test]
    fn stays_bounded() {
        let mut k = Known::default();
        (0..MOST as u64 + 10).for_each(|i| k.learn(&attr(i), false, false));
        assert!(k.rows.len() <= MOST);
        assert!(k.attributes(InodeId(MOST as u64 + 9), false).is_some());
    }
}
