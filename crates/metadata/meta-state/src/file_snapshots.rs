//! The native snapshots of files, and the bases of clones. See `docs/internals/protocols/native-snapshots.md`.

mod change;
pub(crate) mod damage;
mod lineage;
mod query;
mod retention;
mod unnamed;

use crate::kv::Kv;
use crate::table::{self, FILE_SNAPSHOT, KEPT_FILE, KeyBuf, Row, RowError, SNAPSHOTTED_FILE};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use types::{ChunkId, InodeId};
use wire::file_snapshots::{Base, Settings, Snapshot, SnapshotId, SnapshotTerms};

/// A file that has had a snapshot, a base or settings. The row lasts as long as the file, so that no id is reused.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SnapshottedFile {
    /// The highest id that has been used.
    pub highest: u32,
    /// What leases on the file come with.
    pub terms: SnapshotTerms,
    pub settings: Settings,
    /// Counts the times that snapshots were removed.
    pub trim_round: u64,
    /// Replicas may have versions that the last round has made unnecessary.
    pub needs_trim: bool,
    /// The file has been deleted. Its inode and chunks remain for the clones of its snapshots.
    pub is_removed: bool,
}
impl Row for SnapshottedFile {}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct SnapshotRow {
    snapshot: Snapshot,
    /// The file's base at that time.
    base: Option<Base>,
    /// Later chunks are no part of the snapshot.
    newest_chunk: ChunkId,
    inline: Option<Vec<u8>>,
}
impl Row for SnapshotRow {}

/// The rows of the files, and indexes. The rows of the snapshots are read when they are needed.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FileSnapshots {
    files: BTreeMap<InodeId, SnapshottedFile>,
    /// The files that have only [`unnamed`] snapshots.
    kept: BTreeMap<InodeId, SnapshottedFile>,
    /// Each base, with a snapshot or a current content that reads from it.
    users: BTreeSet<(SnapshotId, SnapshotId)>,
    trimming: BTreeSet<InodeId>,
}

fn file_key(ino: InodeId) -> KeyBuf {
    KeyBuf::table(SNAPSHOTTED_FILE).u64(ino.0)
}

fn kept_file_key(ino: InodeId) -> KeyBuf {
    KeyBuf::table(KEPT_FILE).u64(ino.0)
}

fn snapshot_key(SnapshotId { ino, id }: SnapshotId) -> KeyBuf {
    KeyBuf::table(FILE_SNAPSHOT).u64(ino.0).u32(id)
}

fn row<K: Kv>(kv: &K, snapshot: SnapshotId) -> Option<SnapshotRow> {
    table::get(kv, &snapshot_key(snapshot))
}

/// Returns a file's snapshots, oldest first.
fn rows<K: Kv>(kv: &K, ino: InodeId) -> impl DoubleEndedIterator<Item = SnapshotRow> {
    table::scan(kv, &KeyBuf::table(FILE_SNAPSHOT).u64(ino.0)).map(|(_, row)| row)
}

/// Whether an inode without links remains for the clones of its snapshots, or for the snapshots of a directory.
pub(crate) fn is_retained<K: Kv>(kv: &K, ino: InodeId) -> bool {
    let is_removed = |key: KeyBuf| table::get::<SnapshottedFile, K>(kv, &key).is_some_and(|file| file.is_removed);
    is_removed(file_key(ino)) || is_removed(kept_file_key(ino))
}

impl FileSnapshots {
    /// Reads and validates every row of this module.
    pub(crate) fn open<K: Kv>(kv: &K) -> Result<FileSnapshots, RowError> {
        damage::open(kv)?;
        retention::open(kv)?;
        let mut all = FileSnapshots::default();
        table::read_all::<SnapshottedFile, K>(kv, SNAPSHOTTED_FILE, |mut key, file| {
            let ino = InodeId(key.u64()?);
            all.users.extend(file.terms.base.map(|base| (base.snapshot, SnapshotId::current(ino))));
            all.trimming.extend(file.needs_trim.then_some(ino));
            let is_valid = file.settings.schedules.iter().all(|schedule| schedule.interval > 0);
            all.files.insert(ino, file);
            key.end(()).filter(|()| is_valid)
        })?;
        table::read_all::<SnapshottedFile, K>(kv, KEPT_FILE, |mut key, file| {
            let ino = InodeId(key.u64()?);
            all.trimming.extend(file.needs_trim.then_some(ino));
            let is_valid = file.terms.base.is_none() && !all.files.contains_key(&ino);
            all.kept.insert(ino, file);
            key.end(()).filter(|()| is_valid)
        })?;
        table::read_all::<SnapshotRow, K>(kv, FILE_SNAPSHOT, |mut key, row| {
            let own = SnapshotId { ino: InodeId(key.u64()?), id: key.u32()? };
            all.users.extend(row.base.map(|base| (base.snapshot, own)));
            key.end(()).filter(|()| own.id == row.snapshot.id && all.get(own.ino).is_some())
        })?;
        Ok(all)
    }

    pub fn get(&self, ino: InodeId) -> Option<&SnapshottedFile> {
        self.files.get(&ino).or_else(|| self.kept.get(&ino))
    }

    pub fn terms(&self, ino: InodeId) -> SnapshotTerms {
        self.get(ino).map(|file| file.terms).unwrap_or_default()
    }

    /// Like [`Self::after`], but includes the files that have snapshots only for those of directories.
    pub fn all_after(&self, ino: InodeId) -> impl Iterator<Item = (InodeId, &SnapshottedFile)> {
        let mut kept = self.kept.range((Bound::Excluded(ino), Bound::Unbounded)).peekable();
        let mut own = self.after(ino).peekable();
        std::iter::from_fn(move || {
            let first = kept.next_if(|(ino, _)| own.peek().is_none_or(|(other, _)| *ino < other));
            first.map(|(ino, file)| (*ino, file)).or_else(|| own.next())
        })
    }

    /// Returns the number of files that have a row.
    pub fn file_count(&self) -> usize {
        self.files.len() + self.kept.len()
    }

    pub fn after(&self, ino: InodeId) -> impl Iterator<Item = (InodeId, &SnapshottedFile)> {
        self.files.range((Bound::Excluded(ino), Bound::Unbounded)).map(|(ino, file)| (*ino, file))
    }

    /// Returns the files above `ino` whose replicas must be trimmed.
    pub fn trimming_after(&self, ino: InodeId) -> impl Iterator<Item = InodeId> {
        self.trimming.range((Bound::Excluded(ino), Bound::Unbounded)).copied()
    }

    pub fn has_clones(&self, snapshot: SnapshotId) -> bool {
        self.users_from(snapshot).next().is_some_and(|(base, _)| base == snapshot)
    }

    fn users_from(&self, first: SnapshotId) -> impl Iterator<Item = (SnapshotId, SnapshotId)> {
        self.users.range((first, SnapshotId { ino: InodeId(0), id: 0 })..).copied()
    }

    /// Whether one of the files that read from a snapshot, directly or through other snapshots, satisfies `is_wanted`.
    pub fn has_descendant(&self, base: SnapshotId, is_wanted: impl Fn(InodeId) -> bool) -> bool {
        let mut pending = vec![base];
        while let Some(snapshot) = pending.pop() {
            for (_, user) in self.users_from(snapshot).take_while(|(base, _)| *base == snapshot) {
                if is_wanted(user.ino) {
                    return true;
                }
                pending.push(user);
            }
        }
        false
    }

    /// Changes the row of a file, and creates it if necessary.
    fn update<K: Kv>(&mut self, kv: &mut K, ino: InodeId, change: impl FnOnce(&mut SnapshottedFile)) {
        let (key, file) = match self.kept.get_mut(&ino) {
            Some(file) => (kept_file_key(ino), file),
            None => (file_key(ino), self.files.entry(ino).or_default()),
        };
        change(file);
        table::put(kv, &key, file);
        _ = if file.needs_trim { self.trimming.insert(ino) } else { self.trimming.remove(&ino) };
    }

    /// Deletes a snapshot, or only hides it while clones need it. Adds the removed files that are no longer needed to `freed`.
    fn delete<K: Kv>(&mut self, kv: &mut K, snapshot: SnapshotId, freed: &mut Vec<InodeId>) {
        let Some(mut row) = row(kv, snapshot) else { return };
        if self.has_clones(snapshot) {
            row.snapshot.is_deleted = true;
            return table::put(kv, &snapshot_key(snapshot), &row);
        }
        kv.delete(&snapshot_key(snapshot));
        self.update(kv, snapshot.ino, |file| (file.trim_round, file.needs_trim) = (file.trim_round + 1, true));
        self.free_if_unneeded(kv, snapshot.ino, freed);
        row.base.into_iter().for_each(|base| self.release(kv, base, snapshot, freed));
    }

    /// Records that `user` no longer reads from a base. The length of a chain of clones bounds the recursion.
    fn release<K: Kv>(&mut self, kv: &mut K, base: Base, user: SnapshotId, freed: &mut Vec<InodeId>) {
        self.users.remove(&(base.snapshot, user));
        if !self.has_clones(base.snapshot) && row(kv, base.snapshot).is_some_and(|row| row.snapshot.is_deleted) {
            self.delete(kv, base.snapshot, freed);
        }
    }

    fn remove_base<K: Kv>(&mut self, kv: &mut K, ino: InodeId, freed: &mut Vec<InodeId>) {
        if let Some(base) = self.terms(ino).base {
            self.update(kv, ino, |file| file.terms.base = None);
            self.release(kv, base, SnapshotId::current(ino), freed);
        }
    }

    fn free_if_unneeded<K: Kv>(&mut self, kv: &mut K, ino: InodeId, freed: &mut Vec<InodeId>) {
        if self.get(ino).is_some_and(|file| file.is_removed) && rows(kv, ino).next().is_none() {
            kv.delete(&if self.kept.remove(&ino).is_some() { kept_file_key(ino) } else { file_key(ino) });
            self.files.remove(&ino);
            self.trimming.remove(&ino);
            freed.push(ino);
        }
    }

    /// Deletes the snapshots of a file that has been removed. Returns the inodes that nothing needs any more: this one unless
    /// it has clones or is in a directory's snapshot, and removed files on which it alone depended.
    pub(crate) fn remove_file<K: Kv>(&mut self, kv: &mut K, ino: InodeId) -> Vec<InodeId> {
        if self.get(ino).is_none() {
            return vec![ino];
        }
        let mut freed = Vec::new();
        self.remove_base(kv, ino, &mut freed);
        self.update(kv, ino, |file| (file.is_removed, file.settings) = (true, Settings::default()));
        retention::forget(kv, ino);
        let own = rows(kv, ino).filter(|row| !row.snapshot.is_for_directory());
        for id in Vec::from_iter(own.map(|row| row.snapshot.id)) {
            self.delete(kv, SnapshotId { ino, id }, &mut freed);
        }
        self.free_if_unneeded(kv, ino, &mut freed);
        freed
    }

    /// Keeps a clone from inheriting anything beyond the size to which it was truncated. Returns like [`Self::remove_file`].
    pub(crate) fn on_truncated<K: Kv>(&mut self, kv: &mut K, ino: InodeId, size: u64) -> Vec<InodeId> {
        if size == 0 {
            damage::on_emptied(kv, ino);
        }
        let mut freed = Vec::new();
        match self.terms(ino).base.filter(|base| size < base.size) {
            Some(_) if size == 0 => self.remove_base(kv, ino, &mut freed),
            Some(base) => self.update(kv, ino, |file| file.terms.base = Some(Base { size, ..base })),
            None => {}
        }
        freed
    }

    /// Marks the snapshots that contain a chunk, and those of their clones.
    pub(crate) fn mark_damaged<K: Kv>(&self, kv: &mut K, ino: InodeId, chunk: ChunkId) {
        let own = rows(kv, ino).filter(|row| chunk <= row.newest_chunk);
        let mut damaged = Vec::from_iter(own.map(|row| SnapshotId { ino, id: row.snapshot.id }));
        while let Some(snapshot) = damaged.pop() {
            let Some(mut row) = row(kv, snapshot).filter(|row| !row.snapshot.is_damaged) else { continue };
            row.snapshot.is_damaged = true;
            table::put(kv, &snapshot_key(snapshot), &row);
            damaged.extend(self.users_from(snapshot).take_while(|(base, _)| *base == snapshot).map(|(_, user)| user));
        }
    }

    /// Skips the ids that a history which was lost in a restore may have used.
    pub(crate) fn begin_restore<K: Kv>(&mut self, kv: &mut K) {
        for ino in Vec::from_iter(self.all_after(InodeId::NONE).map(|(ino, _)| ino)) {
            self.update(kv, ino, |file| file.highest = file.highest.saturating_add(change::SKIPPED_IDS));
        }
        if let last @ 1.. = table::counter(kv, table::system::LAST_TREE_SNAPSHOT, 0) {
            table::set_counter(kv, table::system::LAST_TREE_SNAPSHOT, last + u64::from(change::SKIPPED_IDS));
        }
    }

    pub(crate) fn check<K: Kv>(&self, kv: &K) -> Result<(), String> {
        if FileSnapshots::open(kv).map_err(|e| e.to_string())? != *self {
            return Err("the indexes of snapshots differ from their tables".into());
        } else if let Some((base, user)) = self.users.iter().find(|(base, _)| row(kv, *base).is_none()) {
            return Err(format!("{user:?} reads from {base:?}, which does not exist"));
        }
        for (ino, file) in self.all_after(InodeId::NONE) {
            let is_wrong = |Snapshot { id, is_deleted, name, .. }| {
                id > file.terms.newest.min(file.highest)
                    || is_deleted && !self.has_clones(SnapshotId { ino, id })
                    || file.is_removed && !is_deleted && !name.is_empty()
            };
            if crate::namespace::live(kv, ino).is_none() || file.is_removed && rows(kv, ino).next().is_none() {
                return Err(format!("inode {ino} has a row for snapshots, but does not exist or is not needed"));
            } else if let Some(row) = rows(kv, ino).find(|row| is_wrong(row.snapshot.clone())) {
                return Err(format!("inode {ino} with {file:?} has the inconsistent {:?}", row.snapshot));
            }
        }
        Ok(())
    }
}
