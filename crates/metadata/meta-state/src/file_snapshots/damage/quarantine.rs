//! The content that a restore could not prove to be what it was. It cannot be read until it is deleted or released.

use crate::file_snapshots::{row, rows, snapshot_key};
use crate::kv::Kv;
use crate::router::State;
use crate::table::{self, KeyBuf, KeyReader, QUARANTINE, Row, RowError, prefix_end};
use types::{ChunkId, InodeId};
use wire::admin::corrections::Quarantine;
use wire::file_snapshots::SnapshotId;

impl Row for Quarantine {}

fn key(ino: InodeId) -> KeyBuf {
    KeyBuf::table(QUARANTINE).u64(ino.0)
}

/// Validates every row of this module.
pub(super) fn open<K: Kv>(kv: &K) -> Result<(), RowError> {
    table::read_all::<Quarantine, K>(kv, QUARANTINE, |mut key, row| {
        key.u64()?;
        key.end(()).filter(|()| row.damaged.is_sorted() && row.deleted.is_sorted())
    })
}

pub(super) fn forget<K: Kv>(kv: &mut K, ino: InodeId) {
    kv.delete(&key(ino));
}

impl<K: Kv> State<K> {
    /// Returns what is quarantined of a file, as far as it still exists.
    pub fn quarantine(&self, ino: InodeId) -> Quarantine {
        let Some(mut all) = table::get::<Quarantine, K>(&self.kv, &key(ino)) else { return Quarantine::default() };
        if self.snapshots.get(ino).is_some_and(|file| file.is_removed) {
            (all.has_current, all.is_deleted) = (false, false);
        }
        all.deleted.retain(|id| self.has_snapshot(ino, *id));
        all.damaged.retain(|id| self.has_snapshot(ino, *id) && all.deleted.binary_search(id).is_err());
        all
    }

    /// Returns the files after inode `after` that a quarantine makes lost, in order.
    pub fn quarantined_files(&self, after: InodeId) -> impl Iterator<Item = InodeId> {
        let rows = self.kv.range(&key(InodeId(after.0.saturating_add(1))), prefix_end(&[QUARANTINE]).as_deref());
        rows.filter_map(|(key, _)| KeyReader::new(&key).u64().map(InodeId))
            .filter(|ino| self.quarantine(*ino).is_lost())
    }

    /// Returns the ids of a file's snapshots that were taken when `chunk` had been allocated.
    pub fn snapshots_after_chunk(&self, ino: InodeId, chunk: ChunkId) -> impl Iterator<Item = u32> {
        let is_later = move |snapshot| row(&self.kv, snapshot).is_some_and(|row| row.newest_chunk >= chunk);
        let is_directory_later = move |id: &u32| {
            self.namespace.history.snapshot(*id).is_some_and(|top| is_later(SnapshotId { ino: top.directory, id: *id }))
        };
        let own = rows(&self.kv, ino).filter(move |row| row.newest_chunk >= chunk).map(|row| row.snapshot.id);
        own.chain(self.unpreserved_ids(ino).into_iter().filter(is_directory_later))
    }

    /// Adds to a file's quarantine. Its snapshots in there, and those that read from them, are marked as damaged.
    pub(crate) fn add_quarantine(&mut self, ino: InodeId, more: &Quarantine) {
        if !more.damaged.is_empty() {
            self.preserve_content(ino);
        }
        let all = self.quarantine(ino).with(more);
        table::put(&mut self.kv, &key(ino), &all);
        let mut pending = Vec::from_iter(all.damaged.iter().chain(&all.deleted).map(|id| SnapshotId { ino, id: *id }));
        while let Some(snapshot) = pending.pop() {
            let Some(mut row) = row(&self.kv, snapshot).filter(|row| !row.snapshot.is_damaged) else { continue };
            row.snapshot.is_damaged = true;
            table::put(&mut self.kv, &snapshot_key(snapshot), &row);
            let users = self.snapshots.users_from(snapshot).take_while(|(base, _)| *base == snapshot);
            pending.extend(users.map(|(_, user)| user));
        }
        self.mark_directories_damaged(ino);
    }

    pub(crate) fn release_quarantine(&mut self, ino: InodeId) {
        match (Quarantine { has_current: false, damaged: Vec::new(), ..self.quarantine(ino) }) {
            rest if rest == Quarantine::default() => forget(&mut self.kv, ino),
            rest => table::put(&mut self.kv, &key(ino), &rest),
        }
    }
}
