//! The native snapshots that keep a file's content for the snapshots of directories. They have no name.
//!
//! A file that has no others is kept in a table of its own, because there can be millions. The leader's jobs that pass over
//! all files with schedules, limits or clones do not see it, and its row goes with its last snapshot.

use super::{FileSnapshots, SnapshotRow, file_key, kept_file_key, row, snapshot_key};
use crate::kv::Kv;
use crate::router::State;
use crate::table::{self, FILE_SNAPSHOT, KeyReader};
use std::collections::BTreeSet;
use types::InodeId;
use wire::file_snapshots::{Snapshot, SnapshotId};

impl FileSnapshots {
    /// Whether a file has never had a snapshot, a clone or a setting of its own.
    pub fn is_only_for_directories(&self, ino: InodeId) -> bool {
        self.kept.contains_key(&ino)
    }

    /// Moves such a file to the ordinary table.
    pub(super) fn adopt<K: Kv>(&mut self, kv: &mut K, ino: InodeId) {
        if let Some(file) = self.kept.remove(&ino) {
            kv.delete(&kept_file_key(ino));
            table::put(kv, &file_key(ino), &file);
            self.files.insert(ino, file);
        }
    }

    /// Removes the row of such a file once its replicas have been trimmed. Its next id will be above all earlier ones anyway.
    pub(super) fn forget_if_trimmed<K: Kv>(&mut self, kv: &mut K, ino: InodeId) {
        if self.kept.get(&ino).is_some_and(|file| file.terms.newest == 0 && !file.needs_trim) {
            kv.delete(&kept_file_key(ino));
            self.kept.remove(&ino);
        }
    }

    /// Returns the deleted files that nothing needs any more.
    pub(crate) fn delete_unnamed<K: Kv>(&mut self, kv: &mut K, snapshot: SnapshotId) -> Vec<InodeId> {
        let mut freed = Vec::new();
        self.delete(kv, snapshot, &mut freed);
        freed
    }

    /// Returns each file with each of its snapshots that a directory's snapshot needs. It scans all rows.
    pub(crate) fn kept_for_directories<K: Kv>(&self, kv: &K) -> BTreeSet<(InodeId, u32)> {
        let kept =
            table::scan::<SnapshotRow, K>(kv, &[FILE_SNAPSHOT]).filter(|(_, row)| row.snapshot.is_for_directory());
        kept.filter_map(|(key, row)| Some((InodeId(KeyReader::new(&key).u64()?), row.snapshot.id))).collect()
    }

    pub(crate) fn is_damaged<K: Kv>(&self, kv: &K, snapshot: SnapshotId) -> bool {
        row(kv, snapshot).is_some_and(|row| row.snapshot.is_damaged)
    }

    pub(crate) fn set_damaged<K: Kv>(&self, kv: &mut K, snapshot: SnapshotId) {
        if let Some(mut row) = row(kv, snapshot) {
            row.snapshot.is_damaged = true;
            table::put(kv, &snapshot_key(snapshot), &row);
        }
    }
}

impl<K: Kv> State<K> {
    pub(crate) fn add_unnamed_snapshot(&mut self, SnapshotId { ino, id }: SnapshotId, size: u64) {
        if self.snapshots.get(ino).is_none() {
            self.snapshots.kept.insert(ino, Default::default());
        }
        let is_damaged = self.snapshots.passes_on_damage(&self.kv, ino) || self.quarantine(ino).covers_current();
        let (name, uuid, created, priority, schedule, is_deleted) = Default::default();
        let snapshot = Snapshot { id, uuid, name, size, created, priority, schedule, is_deleted, is_damaged };
        self.add_snapshot_row(ino, snapshot, None);
    }
}
