//! Sets and lifts the boundary of a directory that has snapshots, in steps of a bounded size.
//!
//! The first step sets the boundary. From then on, no operation gives a file its first link on the other side without recording
//! that. A file that the search for shared files has passed therefore need not be examined again.

use super::history::{Member, UnfinishedMark, member_key, unfinished_mark_key};
use super::record::{Dirent, Namespace, dirent_prefix, get};
use crate::kv::Kv;
use crate::table::{self, KeyBuf, KeyReader, SNAPSHOT_MEMBER};
use std::collections::{BTreeMap, BTreeSet};
use types::InodeId;
use wire::names::FileKind;

/// About so many rows of the index of links can be examined in the time that one entry of a tree takes.
const LINKS_PER_ENTRY: usize = 4;

impl Namespace {
    /// Returns the inodes that have a link in a tree or count in it. Returns `None` if walking the tree takes more than `steps`
    /// or longer than reading the index of links, or if the walk misses an inode.
    fn files_of_small_tree<K: Kv>(&self, kv: &K, top: InodeId, steps: usize) -> Option<BTreeSet<InodeId>> {
        let (mut budget, mut counted) = (self.foreign_links.len().min(steps), 0);
        let expected = Some(self.usage.below(top).files).filter(|files| *files <= (budget / LINKS_PER_ENTRY) as u64)?;
        let (mut files, mut directories) = (BTreeSet::new(), vec![top]);
        while let Some(directory) = directories.pop() {
            for (_, Dirent { ino, kind }) in table::scan::<Dirent, K>(kv, &dirent_prefix(directory)) {
                budget = budget.checked_sub(LINKS_PER_ENTRY)?;
                if kind == FileKind::Dir {
                    directories.push(ino);
                    counted += 1;
                } else if files.insert(ino) {
                    budget = budget.checked_sub(self.foreign_links.total(ino))?;
                    let parent = get(kv, ino)?.parent;
                    counted += u64::from(parent == directory || self.usage.contains(top, parent));
                }
            }
        }
        // A file goes on counting in the directory of its newest link after that link has been removed.
        (counted == expected).then_some(files)
    }

    /// Returns the files to examine next, and the inode at which the search then continues.
    fn next_candidates<K: Kv>(&self, kv: &K, top: InodeId, steps: usize) -> (Vec<InodeId>, Option<InodeId>) {
        let first = self.history.unfinished.get(&top).copied().unwrap_or(InodeId::NONE);
        if !first.is_some()
            && let Some(files) = self.files_of_small_tree(kv, top, steps)
        {
            return (Vec::from_iter(files), None);
        }
        let (mut files, mut left) = (Vec::new(), steps.max(1));
        for ino in self.foreign_links.inodes_from(first) {
            if left == 0 {
                return (files, Some(ino));
            }
            left = left.saturating_sub(1 + self.foreign_links.total(ino));
            files.push(ino);
        }
        (files, None)
    }

    /// Makes a directory's tree a unit that renames and links cannot leave or enter. Each call examines about `steps` links, to
    /// find the files that have their parent on one side of the boundary and a link on the other.
    pub fn mark<K: Kv>(&mut self, kv: &mut K, top: InodeId, steps: usize, time: i64) {
        let ((mut files, next), mut known) = (self.next_candidates(kv, top, steps), BTreeMap::new());
        let mut is_inside = |other: InodeId| *known.entry(other).or_insert_with(|| self.usage.contains(top, other));
        files.retain(|ino| {
            let side = get(kv, *ino).map(|inode| is_inside(inode.parent));
            side.is_some_and(|side| self.foreign_links.directories(*ino).any(|other| is_inside(other) != side))
        });
        files.into_iter().for_each(|ino| self.record_sharing(kv, top, ino));
        self.history.directories.entry(top).or_default();
        self.history.set_changed(kv, top, time);
        self.usage.set_marked(top, true);
        self.set_unfinished(kv, top, next);
    }

    /// Removes up to `steps` rows of shared files, and the mark once none is left. The directory must have no snapshots.
    pub fn unmark<K: Kv>(&mut self, kv: &mut K, top: InodeId, steps: usize) {
        let rows = table::scan::<Member, K>(kv, &KeyBuf::table(SNAPSHOT_MEMBER).u64(top.0)).filter_map(|(key, _)| {
            let mut fields = KeyReader::new(&key);
            fields.u64().and_then(|_| fields.u64()).map(InodeId).filter(|ino| *ino != top)
        });
        let files = Vec::from_iter(rows.take(steps.max(1)));
        for ino in &files {
            self.history.shared.remove(&(*ino, top));
            kv.delete(&member_key(top, *ino));
        }
        if files.len() == steps.max(1) {
            // A new snapshot would have to search for the shared files again.
            return self.set_unfinished(kv, top, Some(InodeId::NONE));
        }
        kv.delete(&member_key(top, top));
        self.history.directories.remove(&top);
        self.usage.set_marked(top, false);
        self.set_unfinished(kv, top, None);
    }

    fn set_unfinished<K: Kv>(&mut self, kv: &mut K, top: InodeId, next: Option<InodeId>) {
        if let Some(next) = next {
            self.history.unfinished.insert(top, next);
            table::put(kv, &unfinished_mark_key(top), &UnfinishedMark { next });
        } else if self.history.unfinished.remove(&top).is_some() {
            kv.delete(&unfinished_mark_key(top));
        }
    }

    fn record_sharing<K: Kv>(&mut self, kv: &mut K, top: InodeId, ino: InodeId) {
        self.history.shared.insert((ino, top));
        table::put(kv, &member_key(top, ino), &Member { changed: 0 });
    }

    /// Call this before a new link changes a file's parent. A file may get a link in a tree that it once shared, and must then go
    /// on belonging to the tree that its parent leaves.
    pub(super) fn keep_membership<K: Kv>(&mut self, kv: &mut K, ino: InodeId, from: InodeId, to: InodeId) {
        if let Some(top) = self.usage.marked_from(from).filter(|top| self.usage.marked_from(to) != Some(*top)) {
            self.record_sharing(kv, top, ino);
        }
    }
}
