//! The old rows that the snapshots of directories need. See `docs/internals/protocols/directory-snapshots.md`.
//!
//! Before a row of an inode, an entry or an extended attribute changes, its value becomes a *version* of the newest snapshot,
//! unless it has one of that snapshot or a later one. Snapshot S shows the first version at or above S, or else the live row. A
//! snapshot thus costs nothing until something changes, and each row is copied at most once for each snapshot.

use super::record::{Dirent, Inode, Namespace, get, inode_key};
use super::xattr;
use crate::kv::Kv;
use crate::table::{
    self, Blob, DIRECTORY_SNAPSHOT, DIRENT, FILE_SNAPSHOT, INODE, KeyBuf, KeyReader, ROW_VERSION, ROW_VERSION_INDEX,
    Row, RowError, SNAPSHOT_MEMBER, UNFINISHED_MARK, XATTR,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use types::{InodeId, NAME_MAX};
use wire::directory_snapshots::PREFIXES;

/// A snapshot of a directory. Its name and its time are in the directory's rows of native snapshots.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TreeSnapshot {
    pub directory: InodeId,
    /// Inodes from this number on are later than the snapshot.
    pub next_inode: InodeId,
    /// The high bits that inode numbers had at that time. The snapshot has a prefix for each, starting at its id.
    pub eras: Vec<u16>,
    /// Differs between the snapshots before and after a restore of the metadata.
    pub history: u64,
    /// The snapshot has been deleted and the ledger knows that, so its versions are being removed.
    pub is_released: bool,
}
impl Row for TreeSnapshot {}

/// The value that a row had, or `None` if it did not exist.
#[derive(Serialize, Deserialize)]
pub(super) struct Version(pub Option<Blob>);
impl Row for Version {}

#[derive(Serialize, Deserialize)]
struct IndexEntry {}
impl Row for IndexEntry {}

/// The id of the native snapshot that has a file's content. It exists only as a version.
#[derive(Serialize, Deserialize)]
pub(super) struct ContentId(pub u32);
impl Row for ContentId {}

/// The row of a marked directory, or of a file that has links both inside and outside one.
#[derive(Serialize, Deserialize)]
pub(super) struct Member {
    /// When the directory last got or lost a snapshot, in nanoseconds since 1970.
    pub changed: i64,
}
impl Row for Member {}

/// A marked directory that cannot get a snapshot yet, because some of the files that it shares may lack their rows.
#[derive(Serialize, Deserialize)]
pub(super) struct UnfinishedMark {
    /// The first inode that has not been examined.
    pub next: InodeId,
}
impl Row for UnfinishedMark {}

/// The rows of the snapshots and of the marked directories. The versions are read when they are needed.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct History {
    pub(super) snapshots: BTreeMap<u32, TreeSnapshot>,
    /// The marked directories, each with the snapshots that have not been released.
    pub(super) directories: BTreeMap<InodeId, BTreeSet<u32>>,
    pub(super) released: BTreeSet<(InodeId, u32)>,
    /// The snapshot to which each prefix of inode numbers belongs.
    pub(super) prefixes: BTreeMap<u32, u32>,
    /// Each file with a marked directory that it belongs to, whatever its parent is.
    pub(super) shared: BTreeSet<(InodeId, InodeId)>,
    /// The rows of [`UnfinishedMark`].
    pub(super) unfinished: BTreeMap<InodeId, InodeId>,
}

pub(super) fn snapshot_key(id: u32) -> KeyBuf {
    KeyBuf::table(DIRECTORY_SNAPSHOT).u32(id)
}

pub(super) fn member_key(directory: InodeId, ino: InodeId) -> KeyBuf {
    KeyBuf::table(SNAPSHOT_MEMBER).u64(directory.0).u64(ino.0)
}

pub(super) fn unfinished_mark_key(directory: InodeId) -> KeyBuf {
    KeyBuf::table(UNFINISHED_MARK).u64(directory.0)
}

pub(super) fn content_key(ino: InodeId) -> KeyBuf {
    KeyBuf::table(FILE_SNAPSHOT).u64(ino.0)
}

/// No name contains a zero byte, so the versions sort like the rows.
pub(super) fn version_key(key: &[u8], id: u32) -> Vec<u8> {
    [&[ROW_VERSION], key, &[0], &id.to_be_bytes()].concat()
}

/// Returns the key of the row, and the snapshot's id.
pub(super) fn split_version_key(key: &[u8]) -> Option<(&[u8], u32)> {
    let (front, id) = key.get(1..)?.split_last_chunk()?;
    Some((front.strip_suffix(&[0])?, u32::from_be_bytes(*id)))
}

pub(super) fn index_key(id: u32, key: &[u8]) -> Vec<u8> {
    [&[ROW_VERSION_INDEX], &id.to_be_bytes()[..], key].concat()
}

pub(super) fn prefixes_of(id: u32, eras: usize) -> impl Iterator<Item = u32> {
    (0..eras as u32).map(move |nth| id.wrapping_add(nth) % PREFIXES)
}

pub(super) fn decode<T: Row>(key: &[u8], value: &[u8]) -> T {
    table::decode(key, value).expect("versions are validated on open and only written by encode")
}

pub(super) fn put_version<K: Kv>(kv: &mut K, key: &[u8], id: u32, version: &Version) {
    table::put(kv, &version_key(key, id), version);
    table::put(kv, &index_key(id, key), &IndexEntry {});
}

pub(super) fn take_version<K: Kv>(kv: &mut K, key: &[u8], id: u32) -> Option<Version> {
    let version = table::get(kv, &version_key(key, id));
    kv.delete(&version_key(key, id));
    kv.delete(&index_key(id, key));
    version
}

fn is_valid_version(key: &[u8], Version(value): &Version) -> bool {
    let mut fields = KeyReader::new(key);
    let Some(name) = fields.u64().map(|_| fields.rest()) else { return false };
    let is_named = (1..=NAME_MAX).contains(&name.len()) && !name.contains(&0);
    let value = value.as_ref().map(|value| &value.0[..]);
    match key.first().copied() {
        Some(INODE) => name.is_empty() && value.is_none_or(|value| table::decode::<Inode>(key, value).is_ok()),
        Some(DIRENT) => is_named && value.is_none_or(|value| table::decode::<Dirent>(key, value).is_ok()),
        Some(XATTR) => is_named && value.is_none_or(|value| table::decode::<xattr::Value>(key, value).is_ok()),
        Some(FILE_SNAPSHOT) => name.is_empty() && value.is_some_and(|id| table::decode::<ContentId>(key, id).is_ok()),
        _ => false,
    }
}

impl History {
    /// Reads and validates every row of this module.
    pub(super) fn open<K: Kv>(kv: &K) -> Result<History, RowError> {
        let mut history = History::default();
        table::read_all::<Member, K>(kv, SNAPSHOT_MEMBER, |mut key, _| {
            match (InodeId(key.u64()?), InodeId(key.u64()?)) {
                (directory, ino) if directory == ino => _ = history.directories.insert(ino, BTreeSet::new()),
                (directory, ino) => _ = history.shared.insert((ino, directory)),
            }
            key.end(())
        })?;
        table::read_all::<UnfinishedMark, K>(kv, UNFINISHED_MARK, |mut key, mark| {
            let directory = InodeId(key.u64()?);
            history.unfinished.insert(directory, mark.next);
            key.end(()).filter(|()| history.directories.contains_key(&directory))
        })?;
        table::read_all::<TreeSnapshot, K>(kv, DIRECTORY_SNAPSHOT, |mut key, snapshot| {
            let id = key.u32()?;
            key.end(()).filter(|()| history.directories.contains_key(&snapshot.directory))?;
            history.index(id, snapshot);
            Some(())
        })?;
        table::read_all::<Version, K>(kv, ROW_VERSION, |fields, version| {
            let whole = [&[ROW_VERSION], fields.rest()].concat();
            let (key, id) = split_version_key(&whole)?;
            (history.snapshots.contains_key(&id) && is_valid_version(key, &version)).then_some(())
        })?;
        table::read_all::<IndexEntry, K>(kv, ROW_VERSION_INDEX, |mut fields, _| {
            let id = fields.u32()?;
            kv.get(&version_key(fields.rest(), id)).map(drop)
        })?;
        Ok(history)
    }

    pub(super) fn index(&mut self, id: u32, snapshot: TreeSnapshot) {
        self.prefixes.extend(prefixes_of(id, snapshot.eras.len()).map(|prefix| (prefix, id)));
        match snapshot.is_released {
            true => self.released.insert((snapshot.directory, id)),
            false => self.directories.entry(snapshot.directory).or_default().insert(id),
        };
        self.snapshots.insert(id, snapshot);
    }

    /// Whether no directory is marked.
    pub fn is_empty(&self) -> bool {
        self.directories.is_empty()
    }

    pub fn is_marked(&self, directory: InodeId) -> bool {
        self.directories.contains_key(&directory)
    }

    /// Whether a directory is marked, and all the files that it shares are known.
    pub fn is_fully_marked(&self, directory: InodeId) -> bool {
        self.is_marked(directory) && !self.unfinished.contains_key(&directory)
    }

    pub fn marked(&self) -> impl Iterator<Item = InodeId> {
        self.directories.keys().copied()
    }

    /// Returns a snapshot unless it has been released.
    pub fn snapshot(&self, id: u32) -> Option<&TreeSnapshot> {
        self.snapshots.get(&id).filter(|snapshot| !snapshot.is_released)
    }

    /// Returns the snapshots of a directory that have not been released, oldest first.
    pub fn ids(&self, directory: InodeId) -> impl DoubleEndedIterator<Item = u32> {
        self.directories.get(&directory).into_iter().flatten().copied()
    }

    /// Returns the versions of a row from the id `first` on, each with its snapshot's directory and id.
    pub(super) fn versions<'a, K: Kv>(
        &'a self,
        kv: &'a K,
        key: &[u8],
        first: u32,
    ) -> impl DoubleEndedIterator<Item = (InodeId, u32, std::borrow::Cow<'a, [u8]>)> + use<'a, K> {
        let end = [&[ROW_VERSION], key, &[1]].concat();
        kv.range(&version_key(key, first), Some(&end)).filter_map(|(key, value)| {
            let (_, id) = split_version_key(&key)?;
            Some((self.snapshots.get(&id)?.directory, id, value))
        })
    }

    /// Returns the version of a row that a snapshot shows. Without one, it shows the live row.
    pub(super) fn version<K: Kv>(&self, kv: &K, key: &[u8], id: u32) -> Option<Version> {
        let directory = self.snapshots.get(&id)?.directory;
        self.versions(kv, key, id).find(|(owner, ..)| *owner == directory).map(|(.., value)| decode(key, &value))
    }

    pub(super) fn row_at<T: Row, K: Kv>(&self, kv: &K, key: &[u8], id: u32) -> Option<T> {
        match self.version(kv, key, id) {
            Some(Version(value)) => value.map(|value| decode(key, &value.0)),
            None => table::get(kv, key),
        }
    }

    /// Returns an inode as it was in a snapshot, if it had a link. The inode must belong to the snapshot's directory.
    pub fn inode_at<K: Kv>(&self, kv: &K, ino: InodeId, id: u32) -> Option<Inode> {
        self.snapshots.get(&id).filter(|snapshot| ino < snapshot.next_inode)?;
        self.row_at(kv, &inode_key(ino), id).filter(|inode: &Inode| inode.nlink > 0)
    }

    /// Keeps the value of one of an inode's rows for the newest snapshot of `directory`. `will_exist` says whether the row
    /// exists after the change.
    fn preserve<K: Kv>(&self, kv: &mut K, directory: InodeId, ino: InodeId, key: &[u8], will_exist: bool) {
        let Some(newest) = self.ids(directory).next_back() else { return };
        if self.snapshots.get(&newest).is_none_or(|snapshot| ino >= snapshot.next_inode) {
            return;
        }
        let last = self.versions(kv, key, newest).rfind(|(owner, ..)| *owner == directory);
        match last.map(|(_, id, value)| (id, !will_exist && decode::<Version>(key, &value).0.is_none())) {
            // Otherwise every temporary name would cost memory for as long as the snapshot exists.
            Some((id, true)) => _ = take_version(kv, key, id),
            Some(_) => {}
            None => {
                let value = kv.get(key).map(|value| Blob(value.into_owned()));
                (value.is_some() || will_exist).then(|| put_version(kv, key, newest, &Version(value)));
            }
        }
    }
}

impl Namespace {
    /// Returns the marked directories to whose snapshots an inode belongs. `parent` is the one that the inode records.
    pub fn marked_directories_of(&self, ino: InodeId, parent: InodeId) -> Vec<InodeId> {
        let history = &self.history;
        if history.is_empty() {
            return Vec::new();
        }
        let above = if history.is_marked(ino) { Some(ino) } else { self.usage.marked_from(parent) };
        let shared = history.shared.range((ino, InodeId::NONE)..=(ino, InodeId(u64::MAX))).map(|(_, top)| *top);
        above.into_iter().chain(shared.filter(|top| Some(*top) != above)).collect()
    }

    /// Call this before an inode's row changes. `parent` is the one in the stored row, or that of a new inode.
    pub(super) fn preserve_inode<K: Kv>(&self, kv: &mut K, ino: InodeId, parent: InodeId, new: Option<&Inode>) {
        for directory in self.marked_directories_of(ino, parent) {
            // No snapshot shows an inode without links.
            let is_linked = new.is_some_and(|new| new.nlink > 0);
            if is_linked || get(kv, ino).is_some_and(|old| old.nlink > 0) {
                self.history.preserve(kv, directory, ino, &inode_key(ino), is_linked);
            }
        }
    }

    /// Call this before the row of an entry in `directory` changes.
    pub(super) fn preserve_entry<K: Kv>(&self, kv: &mut K, directory: InodeId, key: &[u8], will_exist: bool) {
        if let Some(top) = self.usage.marked_from(directory) {
            self.history.preserve(kv, top, directory, key, will_exist);
        }
    }

    /// Call this before the row of an extended attribute changes.
    pub(super) fn preserve_xattr<K: Kv>(&self, kv: &mut K, ino: InodeId, key: &[u8], will_exist: bool) {
        let inode = if self.history.is_empty() { None } else { get(kv, ino) };
        for directory in inode.into_iter().flat_map(|inode| self.marked_directories_of(ino, inode.parent)) {
            self.history.preserve(kv, directory, ino, key, will_exist);
        }
    }

    /// Call this before an inode loses its last link. A later change of its attributes could not tell where it belonged.
    pub(super) fn preserve_all_xattrs<K: Kv>(&self, kv: &mut K, ino: InodeId) {
        if !self.history.is_empty() {
            xattr::keys(kv, ino).iter().for_each(|key| self.preserve_xattr(kv, ino, key, true));
        }
    }
}
