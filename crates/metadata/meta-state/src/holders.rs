//! Says what holds the data of each file, and to which directory a file without a name belongs. See
//! `docs/internals/protocols/holders.md`.

use crate::kv::Kv;
use crate::namespace::{self, ROOT};
use crate::router::State;
use types::{ChunkId, InodeId};
use wire::file_snapshots::{Snapshot, SnapshotId};
use wire::holders::DataHolder;
use wire::volume::backups::is_backup_base;
use wire::volume::mirrors::is_mirror_snapshot;

/// The most deleted directories that are followed upwards from a deleted file.
const DELETED_LEVELS_MAX: usize = 64;

/// The directories whose files have holders of their own kind.
#[derive(Clone, Copy, Debug)]
pub struct VolumeDirectories {
    volumes: Option<InodeId>,
    deleted: Option<InodeId>,
    stores: Option<InodeId>,
}

impl VolumeDirectories {
    /// Returns what holds a file that has its name in this directory.
    pub fn holder_in(&self, directory: InodeId) -> DataHolder {
        match Some(directory) {
            own if own == self.volumes => DataHolder::Volume,
            own if own == self.deleted => DataHolder::DeletedVolume,
            own if own == self.stores => DataHolder::CsnapStore,
            _ => DataHolder::File,
        }
    }
}

impl<K: Kv> State<K> {
    pub fn volume_directories(&self) -> VolumeDirectories {
        VolumeDirectories {
            volumes: self.subdirectory(ROOT, wire::volume::DIRECTORY.as_bytes()),
            deleted: self.deleted_volumes_directory(),
            stores: self.subdirectory(ROOT, wire::volume::STORES_DIRECTORY.as_bytes()),
        }
    }

    /// Returns what holds the current content of a file.
    pub fn holder_of(&self, directories: &VolumeDirectories, ino: InodeId) -> DataHolder {
        match namespace::live(&self.kv, ino) {
            None => DataHolder::Removal,
            Some(inode) if inode.nlink > 0 => directories.holder_in(inode.parent),
            Some(_) if !self.is_retained(ino) => DataHolder::OpenDeletedFile,
            Some(_) if self.is_kept_for_directory(ino) => DataHolder::DirectorySnapshot,
            Some(_) => DataHolder::CloneBase,
        }
    }

    /// Returns what holds the old content that a snapshot of a file shows.
    pub fn holder_of_snapshot(&self, ino: InodeId, snapshot: &Snapshot) -> DataHolder {
        if self.snapshots.has_clones(SnapshotId { ino, id: snapshot.id }) {
            DataHolder::CloneBase
        } else if snapshot.is_for_directory() {
            DataHolder::DirectorySnapshot
        } else if is_backup_base(&snapshot.name) {
            DataHolder::BackupSnapshot
        } else if is_mirror_snapshot(&snapshot.name) {
            DataHolder::MirrorSnapshot
        } else {
            DataHolder::Snapshot
        }
    }

    /// Whether the snapshot of a directory shows content that the file has preserved for it.
    pub fn is_kept_for_directory(&self, ino: InodeId) -> bool {
        self.snapshots_of(ino).any(|snapshot| snapshot.is_for_directory())
    }

    /// Returns the highest id of a chunk whose current content may outlast `holder`, which is that of the file.
    pub fn newest_shared_chunk(&self, ino: InodeId, holder: DataHolder) -> ChunkId {
        match holder {
            DataHolder::CloneBase | DataHolder::Removal => ChunkId::NONE,
            DataHolder::DirectorySnapshot
            | DataHolder::Snapshot
            | DataHolder::BackupSnapshot
            | DataHolder::MirrorSnapshot => self.newest_cloned_chunk(ino),
            DataHolder::Volume
            | DataHolder::File
            | DataHolder::CsnapStore
            | DataHolder::DeletedVolume
            | DataHolder::OpenDeletedFile => match self.unpreserved_ids(ino).is_empty() {
                true => self.newest_cloned_chunk(ino).max(self.newest_preserved_chunk(ino)),
                false => self.newest_chunk(),
            },
        }
    }

    /// Returns the directory in which a file is, or was last. For a file in a snapshot of a directory, that is the nearest one
    /// that still exists.
    pub fn home_of(&self, ino: InodeId) -> Option<InodeId> {
        let parent = self.parent_of(ino)?;
        if parent.is_some() {
            return Some(parent);
        }
        let history = &self.namespace.history;
        let Some((top, id)) = history.newest_content_owner(&self.kv, ino) else {
            return self.removal(ino).map(|removal| removal.directory).or_else(|| self.home_of_clone(ino));
        };
        let parent_then = |ino: &InodeId| history.inode_at(&self.kv, *ino, id).map(|inode| inode.parent);
        let mut above = std::iter::successors(parent_then(&ino), parent_then).take(DELETED_LEVELS_MAX);
        let existing =
            above.find(|directory| self.is_snapshot_directory(*directory) && self.is_within(top, *directory));
        Some(existing.unwrap_or(top))
    }

    /// Returns the directory of one of a file's clones. A file that got its clones after its deletion has no record of its own.
    fn home_of_clone(&self, ino: InodeId) -> Option<InodeId> {
        let clone = self.snapshots.first_clone(ino)?;
        self.parent_of(clone).filter(|parent| parent.is_some())
    }

    /// Returns the first file above `after` that the tree at `top` may need without having an entry for it.
    pub fn next_unlisted_candidate(&self, may_have_snapshots: bool, after: InodeId) -> Option<InodeId> {
        let orphan = self.namespace.next_orphan(after);
        if !may_have_snapshots {
            return orphan;
        }
        let snapshotted = self.snapshots.all_after(after).next().map(|(ino, _)| ino);
        [orphan, snapshotted, self.namespace.history.next_shared(after)].into_iter().flatten().min()
    }

    /// Whether a directory at, above or below `top` is marked for snapshots.
    pub fn has_snapshots_near(&self, top: InodeId) -> bool {
        self.marked_directories().any(|marked| self.is_within(top, marked) || self.is_within(marked, top))
    }

    /// Whether the tree at `top`, or a snapshot of it, needs a file that a walk of its entries may not find.
    pub fn is_unlisted_in(&self, top: InodeId, ino: InodeId, holder: DataHolder) -> bool {
        let is_at_home = || self.home_of(ino).is_some_and(|home| self.is_within(top, home));
        let is_in_snapshot = || self.content_owners(ino).into_iter().any(|marked| self.is_within(top, marked));
        match holder {
            DataHolder::OpenDeletedFile | DataHolder::DirectorySnapshot => is_at_home() || is_in_snapshot(),
            // A file with a link outside the tree, whose link inside may have been removed since a snapshot.
            DataHolder::File | DataHolder::Volume | DataHolder::DeletedVolume | DataHolder::CsnapStore => {
                !is_at_home() && is_in_snapshot()
            }
            // A base belongs to its clones, wherever it was.
            DataHolder::CloneBase | DataHolder::Removal => false,
            // These hold old content, which lies in the chunks of its file.
            DataHolder::Snapshot | DataHolder::BackupSnapshot | DataHolder::MirrorSnapshot => false,
        }
    }
}
