//! Adds the snapshots of directories, guards their boundaries, and removes the versions of deleted snapshots.

use super::history::{
    ContentId, History, Member, TreeSnapshot, Version, content_key, decode, index_key, member_key, prefixes_of,
    put_version, snapshot_key, take_version,
};
use super::record::{Inode, Namespace, inode_key, live};
use super::{ROOT, ops::find};
use crate::kv::Kv;
use crate::table::{self, Blob, FILE_SNAPSHOT, INODE, KeyReader, prefix_end, system};
use std::collections::BTreeSet;
use types::InodeId;
use wire::directory_snapshots::{NUMBER_BITS, SNAPSHOTS_NAME};
use wire::names::{FileKind, MetaError, MetaOp};

impl Inode {
    /// Whether the inode's row is not enough to tell its content.
    pub(crate) fn has_stored_content(&self) -> bool {
        self.kind == FileKind::File && self.size > 0 && self.inline_data.as_ref().is_none_or(|data| data.0.is_empty())
    }
}

/// Returns the high bits that the numbers of inodes have. Each restore of the metadata adds a value.
fn eras<K: Kv>(kv: &K) -> Vec<u16> {
    let first_from = |era: u64| {
        let (key, _) = kv.range(&inode_key(InodeId(era << NUMBER_BITS)), Some(&[INODE + 1])).next()?;
        Some(KeyReader::new(&key).u64()? >> NUMBER_BITS)
    };
    let all = std::iter::successors(first_from(0), |era| u16::try_from(*era).ok().and_then(|_| first_from(era + 1)));
    all.filter_map(|era| era.try_into().ok()).collect()
}

impl History {
    /// Returns when a marked directory last got or lost a snapshot.
    pub fn changed<K: Kv>(&self, kv: &K, directory: InodeId) -> i64 {
        table::get(kv, &member_key(directory, directory)).map_or(0, |member: Member| member.changed)
    }

    pub fn set_changed<K: Kv>(&self, kv: &mut K, directory: InodeId, time: i64) {
        if self.is_marked(directory) {
            let changed = time.max(self.changed(kv, directory).saturating_add(1));
            table::put(kv, &member_key(directory, directory), &Member { changed });
        }
    }

    /// Whether a directory has snapshots, counting those whose versions are still being removed.
    pub fn has_snapshots(&self, directory: InodeId) -> bool {
        self.ids(directory).next().is_some()
            || self.released.range((directory, 0)..=(directory, u32::MAX)).next().is_some()
    }

    /// Returns the number of prefixes that are in use.
    pub fn prefix_count(&self) -> usize {
        self.prefixes.len()
    }

    /// Adds a snapshot of a marked directory. Returns its id, which is at least `id`, and the last id that it uses up.
    pub fn add<K: Kv>(&mut self, kv: &mut K, directory: InodeId, mut id: u32, history: u64) -> (u32, u32) {
        let eras = eras(kv);
        while prefixes_of(id, eras.len()).any(|prefix| self.prefixes.contains_key(&prefix)) {
            id += 1;
        }
        let last = id + (eras.len() as u32).saturating_sub(1);
        let next_inode = InodeId(table::counter(kv, system::NEXT_INODE, ROOT.0 + 1));
        let snapshot = TreeSnapshot { directory, next_inode, eras, history, is_released: false };
        table::put(kv, &snapshot_key(id), &snapshot);
        self.index(id, snapshot);
        (id, last)
    }

    /// Stops keeping versions for a snapshot, and lets [`Self::collect`] remove them.
    pub fn release<K: Kv>(&mut self, kv: &mut K, id: u32) {
        if let Some(snapshot) = self.snapshots.get_mut(&id) {
            snapshot.is_released = true;
            table::put(kv, &snapshot_key(id), snapshot);
            self.directories.entry(snapshot.directory).and_modify(|ids| _ = ids.remove(&id));
            self.released.insert((snapshot.directory, id));
        }
    }

    pub fn has_garbage(&self) -> bool {
        !self.released.is_empty()
    }

    /// Passes one version of a released snapshot on to an older snapshot that shows it, or removes it. Returns a file with the
    /// native snapshot that no snapshot of a directory needs any more.
    pub fn collect<K: Kv>(&mut self, kv: &mut K) -> Option<(InodeId, u32)> {
        let &(directory, id) = self.released.first()?;
        let prefix = index_key(id, &[]);
        let first =
            kv.range(&prefix, prefix_end(&prefix).as_deref()).next().map(|(key, _)| key[prefix.len()..].to_vec());
        let Some(key) = first else {
            self.released.pop_first();
            kv.delete(&snapshot_key(id));
            let eras = self.snapshots.remove(&id)?.eras.len();
            prefixes_of(id, eras).for_each(|prefix| _ = self.prefixes.remove(&prefix));
            return None;
        };
        let (ino, is_content) = (InodeId(KeyReader::new(&key).u64()?), key.first() == Some(&FILE_SNAPSHOT));
        let heir =
            self.directories.get(&directory).and_then(|ids| ids.range(..id).next_back().copied()).filter(|heir| {
                let shown = self.versions(kv, &key, *heir).find(|(owner, ..)| *owner == directory).map(|(_, id, _)| id);
                shown == Some(id)
                    && self.snapshots.get(heir).is_some_and(|snapshot| ino < snapshot.next_inode)
                    && (!is_content || self.has_content_at(kv, ino, *heir))
            });
        let version = take_version(kv, &key, id)?;
        match heir {
            Some(heir) => put_version(kv, &key, heir, &version),
            None if is_content => return Some((ino, decode::<ContentId>(&key, &version.0?.0).0)),
            None => {}
        }
        None
    }

    /// Returns the newest snapshot of a directory, and the newest from before each restore of the metadata.
    pub fn newest_of_each_history(&self, directory: InodeId) -> Vec<u32> {
        let history = |id: Option<u32>| self.snapshots.get(&id?).map(|snapshot| snapshot.history);
        let (oldest, mut ids) = (history(self.ids(directory).next()), self.ids(directory).rev());
        let mut found = Vec::from_iter(ids.next());
        while let Some(newer) = history(found.last().copied()).filter(|newer| Some(*newer) != oldest)
            && let Some(id) = ids.find(|id| history(Some(*id)) != Some(newer))
        {
            found.push(id);
        }
        found
    }

    /// Whether a snapshot shows a file with content that its inode does not hold.
    pub fn has_content_at<K: Kv>(&self, kv: &K, ino: InodeId, id: u32) -> bool {
        self.inode_at(kv, ino, id).is_some_and(|inode| inode.has_stored_content())
    }

    /// Returns the native snapshot that has a file's content for a snapshot. Without one, that is the current content.
    pub fn content_at<K: Kv>(&self, kv: &K, ino: InodeId, id: u32) -> Option<u32> {
        let key = content_key(ino);
        self.version(kv, &key, id)?.0.map(|value| decode::<ContentId>(&key, &value.0).0)
    }

    /// Records that the file's native snapshot with this id has its content for the directory's snapshot with the same id.
    pub fn set_content<K: Kv>(&self, kv: &mut K, ino: InodeId, id: u32) {
        put_version(kv, &content_key(ino), id, &Version(Some(Blob(table::encode(&ContentId(id))))));
    }

    /// Returns the directories for whose snapshots a file has native ones.
    pub fn content_owners<K: Kv>(&self, kv: &K, ino: InodeId) -> BTreeSet<InodeId> {
        self.versions(kv, &content_key(ino), 0).map(|(directory, ..)| directory).collect()
    }

    /// Returns the newest snapshot of a directory for which a file has a native one, after that directory.
    pub fn newest_content_owner<K: Kv>(&self, kv: &K, ino: InodeId) -> Option<(InodeId, u32)> {
        self.versions(kv, &content_key(ino), 0).next_back().map(|(directory, id, _)| (directory, id))
    }

    /// Returns the first file above `after` that has had links both inside and outside a marked directory.
    pub fn next_shared(&self, after: InodeId) -> Option<InodeId> {
        let first = InodeId(after.0.checked_add(1)?);
        self.shared.range((first, InodeId::NONE)..).next().map(|(ino, _)| *ino)
    }

    /// Returns each file with each native snapshot that a directory's snapshot keeps. It scans all such rows.
    pub fn contents<K: Kv>(&self, kv: &K) -> BTreeSet<(InodeId, u32)> {
        let all = table::scan::<Version, K>(kv, &[table::ROW_VERSION, FILE_SNAPSHOT]).filter_map(|(key, version)| {
            Some((InodeId(KeyReader::new(&key[1..]).u64()?), decode::<ContentId>(&key, &version.0?.0).0))
        });
        all.collect()
    }
}

impl Namespace {
    pub(super) fn forget_sharing<K: Kv>(&mut self, kv: &mut K, ino: InodeId) {
        let own = (ino, InodeId::NONE)..=(ino, InodeId(u64::MAX));
        self.history.shared.extract_if(own, |_| true).for_each(|(_, top)| _ = kv.delete(&member_key(top, ino)));
    }

    /// Takes a deleted file out of its directory, so that it counts towards no quota while snapshots keep its content.
    pub fn set_aside<K: Kv>(&mut self, kv: &mut K, ino: InodeId) {
        if let Some(inode) = live(kv, ino) {
            self.rewrite(kv, ino, inode.footprint(), &Inode { parent: InodeId::NONE, ..inode });
            self.forget_sharing(kv, ino);
        }
    }

    /// Fails if the operation would cross the boundary of a marked directory, or touch its `.snapshots`.
    pub(super) fn check_boundaries<K: Kv>(&self, kv: &K, op: &MetaOp) -> Result<(), MetaError> {
        if self.history.is_empty() {
            return Ok(());
        }
        let is_listing = |(parent, name): &(InodeId, Vec<u8>)| {
            name == SNAPSHOTS_NAME && self.history.is_marked(*parent) && find(kv, *parent, name).is_err()
        };
        if op.changed_entries().iter().any(is_listing) {
            let is_new = op.creation().is_some() || matches!(op, MetaOp::Link { .. });
            return Err(if is_new { MetaError::Exists } else { MetaError::ReadOnly });
        }
        let top = |directory: InodeId| self.usage.marked_from(directory);
        let is_crossing = match op {
            MetaOp::Rename { parent, name, to_parent, .. } => {
                top(*parent) != top(*to_parent) && find(kv, *parent, name).is_ok() && live(kv, *to_parent).is_some()
            }
            MetaOp::Link { ino, parent, .. } => live(kv, *ino).zip(live(kv, *parent)).is_some_and(|(inode, _)| {
                top(inode.parent) != top(*parent)
                    && top(*parent).is_none_or(|top| !self.history.shared.contains(&(*ino, top)))
            }),
            _ => false,
        };
        if is_crossing { Err(MetaError::CrossSnapshot) } else { Ok(()) }
    }
}
