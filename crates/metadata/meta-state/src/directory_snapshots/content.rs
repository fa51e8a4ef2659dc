//! The content of the files in a directory's snapshot.
//!
//! A snapshot shows the current content of a file until that is about to change or be deleted. The file then gets a native
//! snapshot without a name, under the id of the directory's newest snapshot. Readers always name the id of the directory's
//! snapshot, so nothing changes for them.

use crate::kv::Kv;
use crate::namespace::{self, Past};
use crate::router::State;
use types::{ChunkId, InodeId};
use wire::file_snapshots::SnapshotId;

/// Where a directory's snapshot has the content of a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Content {
    /// In its inode, or nowhere because the file was empty.
    Inline,
    Current,
    /// In the file's native snapshot with this id.
    Snapshot(u32),
}

impl<K: Kv> State<K> {
    /// Returns the ids of the native snapshots that a file must get before its content changes.
    pub fn unpreserved_ids(&self, ino: InodeId) -> Vec<u32> {
        let (history, kv) = (&self.namespace.history, &self.kv);
        // An older snapshot that lacks the content has the same as the newest, unless a restore has lost a write in between.
        let newest = self.marked_directories_of(ino).into_iter().flat_map(|top| history.newest_of_each_history(top));
        let is_missing = |id: &u32| history.has_content_at(kv, ino, *id) && history.content_at(kv, ino, *id).is_none();
        let mut ids = Vec::from_iter(newest.filter(is_missing));
        ids.sort_unstable();
        ids
    }

    pub(crate) fn preserve_content(&mut self, ino: InodeId) {
        for id in self.unpreserved_ids(ino) {
            let size = self.namespace.history.inode_at(&self.kv, ino, id).map_or(0, |inode| inode.size);
            self.add_unnamed_snapshot(SnapshotId { ino, id }, size);
            self.namespace.history.set_content(&mut self.kv, ino, id);
        }
    }

    pub(super) fn release_content(&mut self, ino: InodeId, id: u32, index: u64) {
        let freed = self.snapshots.delete_unnamed(&mut self.kv, SnapshotId { ino, id });
        freed.into_iter().for_each(|ino| self.free_inode(ino, index));
    }

    /// Returns a file as it was in a directory's snapshot that clients may read.
    pub(crate) fn visible_member(&self, SnapshotId { ino, id }: SnapshotId) -> Option<Past> {
        let directory = self.namespace.history.snapshot(id)?.directory;
        // A restore has brought back a quarantined snapshot, whose files may have been overwritten since its deletion.
        let is_visible = self.has_snapshot(directory, id) && !self.quarantine(directory).deleted.contains(&id);
        is_visible.then(|| self.namespace.member(&self.kv, ino, id))?
    }

    pub(crate) fn content_of(&self, past: &Past) -> Content {
        match self.namespace.history.content_at(&self.kv, past.ino, past.id) {
            _ if !past.inode.has_stored_content() => Content::Inline,
            Some(id) => Content::Snapshot(id),
            None => Content::Current,
        }
    }

    /// Returns `None` unless the id is that of a directory's snapshot which has the file.
    pub fn content_in(&self, snapshot: SnapshotId) -> Option<Content> {
        self.visible_member(snapshot).map(|past| self.content_of(&past))
    }

    /// Returns the directories whose snapshots may show a file, even if it has been deleted.
    pub fn content_owners(&self, ino: InodeId) -> Vec<InodeId> {
        let history = &self.namespace.history;
        let mut all = if history.is_empty() { Default::default() } else { history.content_owners(&self.kv, ino) };
        all.extend(self.marked_directories_of(ino));
        all.into_iter().collect()
    }

    /// Returns the snapshots of directories up to the id `last` that need a file's chunks, each with its directory.
    fn directory_snapshots_with(&self, ino: InodeId, last: u32) -> impl Iterator<Item = SnapshotId> {
        let history = &self.namespace.history;
        let all = self.content_owners(ino).into_iter();
        all.flat_map(|top| history.ids(top).map(move |id| SnapshotId { ino: top, id }))
            .filter(move |snapshot| snapshot.id <= last && history.has_content_at(&self.kv, ino, snapshot.id))
    }

    /// Returns the ids under which a file's replicas and stripes must serve old content, in ascending order.
    pub fn readable_snapshot_ids(&self, ino: InodeId) -> Vec<u32> {
        let own = self.snapshots_of(ino).map(|snapshot| snapshot.id);
        // No record on a replica refuses an id above `highest`, so the few that can have old content stand for all of those.
        let highest = self.snapshots.get(ino).map_or(0, |file| file.highest);
        let shared = self.directory_snapshots_with(ino, highest).map(|snapshot| snapshot.id);
        let mut ids = Vec::from_iter(own.chain(shared).chain(self.unpreserved_ids(ino)));
        ids.sort_unstable();
        ids.dedup();
        ids
    }

    /// Whether a file's own snapshot or that of a directory has this id, and needs the file's chunks.
    pub fn is_snapshot_readable(&self, ino: InodeId, id: u32) -> bool {
        self.has_snapshot(ino, id)
            || self.namespace.member(&self.kv, ino, id).is_some_and(|past| past.inode.has_stored_content())
    }

    /// Whether a deleted file may have content that none of its snapshots shows. A wrong answer costs only space.
    pub fn may_have_unneeded_content(&self, ino: InodeId) -> bool {
        let marks = |inode: namespace::Inode| (inode.size, inode.mtime, inode.truncate_gen);
        let newest = self.snapshots_of(ino).next_back().filter(|_| self.snapshots.is_only_for_directories(ino));
        let then = newest.and_then(|newest| self.namespace.history.inode_at(&self.kv, ino, newest.id));
        then.is_none_or(|then| Some(marks(then)) != namespace::live(&self.kv, ino).map(marks))
    }

    /// Marks the snapshots that contain a chunk, and those of their clones.
    pub(crate) fn mark_damaged(&mut self, ino: InodeId, chunk: ChunkId) {
        self.preserve_content(ino);
        self.snapshots.mark_damaged(&mut self.kv, ino, chunk);
        self.mark_directories_damaged(ino);
    }

    /// Marks the snapshots of directories in which a file's content is damaged.
    pub(crate) fn mark_directories_damaged(&mut self, ino: InodeId) {
        let is_damaged = |top: &SnapshotId| {
            let own = self.namespace.history.content_at(&self.kv, ino, top.id);
            own.is_some_and(|id| self.snapshots.is_damaged(&self.kv, SnapshotId { ino, id }))
        };
        for snapshot in Vec::from_iter(self.directory_snapshots_with(ino, u32::MAX).filter(is_damaged)) {
            self.snapshots.set_damaged(&mut self.kv, snapshot);
        }
    }
}
