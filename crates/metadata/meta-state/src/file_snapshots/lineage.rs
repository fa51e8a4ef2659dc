//! Follows the chains of clones, from a base to the files that read from it and back.

use super::{FileSnapshots, row, rows};
use crate::kv::Kv;
use crate::router::State;
use std::collections::BTreeSet;
use types::{ChunkId, InodeId};
use wire::file_snapshots::{Base, Snapshot, SnapshotId};

impl FileSnapshots {
    /// Returns each snapshot of a file with each snapshot or current content that reads from it directly.
    fn users_of(&self, ino: InodeId) -> impl Iterator<Item = (SnapshotId, SnapshotId)> {
        self.users_from(SnapshotId { ino, id: 0 }).take_while(move |(base, _)| base.ino == ino)
    }

    /// Whether some snapshot of the file has clones.
    pub fn is_base(&self, ino: InodeId) -> bool {
        self.users_of(ino).next().is_some()
    }

    /// Returns a file that reads directly from a snapshot of this one.
    pub(crate) fn first_clone(&self, ino: InodeId) -> Option<InodeId> {
        self.users_of(ino).next().map(|(_, user)| user.ino)
    }

    /// Returns the files that are not deleted and read from a snapshot of this one, at any depth.
    pub fn live_clones(&self, ino: InodeId) -> BTreeSet<InodeId> {
        self.clones_where(ino, |user| self.is_live(user.ino))
    }

    fn is_live(&self, ino: InodeId) -> bool {
        self.get(ino).is_some_and(|file| !file.is_removed)
    }

    fn clones_where(&self, ino: InodeId, is_wanted: impl Fn(SnapshotId) -> bool) -> BTreeSet<InodeId> {
        let (mut pending, mut clones) = (Vec::from_iter(self.users_of(ino).map(|(_, user)| user)), BTreeSet::new());
        while let Some(user) = pending.pop() {
            clones.extend(is_wanted(user).then_some(user.ino));
            pending.extend(self.users_from(user).take_while(|(base, _)| *base == user).map(|(_, further)| further));
        }
        clones
    }
}

impl<K: Kv> State<K> {
    /// Like [`FileSnapshots::live_clones`], with the deleted clones that the snapshots of directories still show.
    pub fn readable_clones(&self, ino: InodeId) -> BTreeSet<InodeId> {
        let is_shown = |user| row(&self.kv, user).is_some_and(|row| row.snapshot.is_for_directory());
        self.snapshots.clones_where(ino, |user| self.snapshots.is_live(user.ino) || is_shown(user))
    }

    /// Returns the highest chunk id that the file has preserved for the snapshots of directories.
    pub(crate) fn newest_preserved_chunk(&self, ino: InodeId) -> ChunkId {
        rows(&self.kv, ino).rfind(|row| row.snapshot.is_for_directory()).map_or(ChunkId::NONE, |row| row.newest_chunk)
    }

    /// Returns the highest chunk id that a snapshot with clones may contain.
    pub fn newest_cloned_chunk(&self, ino: InodeId) -> ChunkId {
        let is_cloned = |id| self.snapshots.has_clones(SnapshotId { ino, id });
        rows(&self.kv, ino).rfind(|row| is_cloned(row.snapshot.id)).map_or(ChunkId::NONE, |row| row.newest_chunk)
    }

    /// Returns the highest chunk id that a snapshot of a retained file may contain.
    pub(crate) fn newest_needed_chunk(&self, ino: InodeId) -> ChunkId {
        rows(&self.kv, ino).next_back().map_or(ChunkId::NONE, |row| row.newest_chunk)
    }

    /// Returns the snapshots from which a file reads, nearest first. Each comes with its file and the highest chunk id in it.
    pub fn base_snapshots(&self, ino: InodeId) -> impl Iterator<Item = (InodeId, Snapshot, ChunkId)> {
        let read = move |base: Option<Base>| Some((base?.snapshot.ino, row(&self.kv, base?.snapshot)?));
        std::iter::successors(read(self.snapshots.terms(ino).base), move |(_, row)| read(row.base))
            .map(|(ino, row)| (ino, row.snapshot, row.newest_chunk))
    }

    /// Returns the files from which a snapshot or a current content reads, nearest first.
    pub fn base_files(&self, reader: SnapshotId) -> impl Iterator<Item = InodeId> {
        let base_of = |reader: &SnapshotId| match reader.id {
            SnapshotId::CURRENT => Some(self.snapshots.terms(reader.ino).base?.snapshot),
            _ => Some(row(&self.kv, *reader)?.base?.snapshot),
        };
        std::iter::successors(base_of(&reader), base_of).map(|base| base.ino)
    }
}
