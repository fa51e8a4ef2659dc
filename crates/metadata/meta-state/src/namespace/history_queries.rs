//! Answers the ordinary queries about an inode as it was in a snapshot.

use super::history::{History, Version, decode, split_version_key};
use super::ops::check_name;
use super::query::ENTRY_BYTES;
use super::record::{Dirent, Inode, Namespace, dirent_prefix, get, inode_key};
use super::{READDIR_BYTES_MAX, READDIR_ENTRIES_MAX, xattr};
use crate::kv::Kv;
use crate::table::{ROW_VERSION, prefix_end};
use types::{InodeId, NAME_MAX};
use wire::directory_snapshots::{NUMBER_BITS, PREFIXES, SnapshotInode, stable_number};
use wire::names::{Attr, DirEntry, FileKind, MetaError, MetaOp, MetaOutcome};

/// The rows after which a listing ends its page, however few of them the snapshot shows.
const LISTED_ROWS_MAX: usize = 16_384;

/// A name that has a live row or versions.
struct NamedRow {
    name: Vec<u8>,
    /// `None` if the snapshot does not have the name.
    value: Option<Vec<u8>>,
    /// The number of stored rows that were read for it.
    cost: usize,
}

/// An inode in a snapshot.
#[derive(Clone, Debug)]
pub struct Past {
    /// The id of the snapshot.
    pub id: u32,
    /// The number under which the inode is stored.
    pub ino: InodeId,
    pub inode: Inode,
}

impl History {
    /// Returns the snapshot and the stored inode that the number of a [`SnapshotInode::Member`] stands for.
    pub fn decode_number(&self, prefix: u32, number: u64) -> Option<(u32, InodeId)> {
        let id = *self.prefixes.get(&prefix)?;
        let era = *self.snapshot(id)?.eras.get((prefix.wrapping_sub(id) % PREFIXES) as usize)?;
        Some((id, InodeId(u64::from(era) << NUMBER_BITS | number)))
    }

    /// Returns the attributes that clients see. The generation is the snapshot's id.
    pub fn attr(&self, Past { id, ino, inode }: &Past) -> Option<Attr> {
        let nth = self.snapshot(*id)?.eras.iter().position(|era| u64::from(*era) == ino.0 >> NUMBER_BITS)?;
        let number =
            SnapshotInode::Member { prefix: id.wrapping_add(nth as u32) % PREFIXES, number: stable_number(*ino) };
        Some(Attr { generation: *id, ..inode.attr(number.ino()) })
    }

    pub fn outcome(&self, past: &Past) -> Result<MetaOutcome, MetaError> {
        let (attr, inode) = (self.attr(past).ok_or(MetaError::NotFound)?, &past.inode);
        Ok(MetaOutcome::Attr { attr, layout: inode.layout, inline: inode.inline_data.is_some(), zero: None })
    }

    /// The inode must belong to the snapshot's directory.
    pub fn past<K: Kv>(&self, kv: &K, ino: InodeId, id: u32) -> Result<Past, MetaError> {
        self.inode_at(kv, ino, id).map(|inode| Past { id, ino, inode }).ok_or(MetaError::NotFound)
    }

    pub fn has_xattr<K: Kv>(&self, kv: &K, past: &Past, name: &[u8]) -> bool {
        self.row_at::<xattr::Value, K>(kv, &xattr::xattr_prefix(past.ino).raw(name), past.id).is_some()
    }

    /// Returns every name under `prefix` after the name `after`, with the value that a snapshot shows. It reads no further ahead
    /// than one row, so the caller can limit the work.
    fn rows_at<'a, K: Kv>(
        &'a self,
        kv: &'a K,
        id: u32,
        prefix: &[u8],
        after: &[u8],
    ) -> impl Iterator<Item = NamedRow> + use<'a, K> {
        // No name contains a zero byte, so this also skips the versions of `after`.
        let first = [prefix, after, if after.is_empty() { &[] } else { &[1] }].concat();
        let (length, end) = (prefix.len(), prefix_end(&[&[ROW_VERSION], prefix].concat()));
        let directory = move |id| self.snapshots.get(&id).map(|snapshot| snapshot.directory);
        let own = directory(id);
        let mut live = kv.range(&first, prefix_end(prefix).as_deref()).peekable();
        let mut old = kv.range(&[&[ROW_VERSION], &first[..]].concat(), end.as_deref()).peekable();
        std::iter::from_fn(move || {
            let changed = old.peek().and_then(|(key, _)| split_version_key(key)).map(|(key, _)| key);
            let key = live.peek().map(|(key, _)| &**key).into_iter().chain(changed).min()?.to_vec();
            let current = live.next_if(|(other, _)| **other == *key);
            let (mut shown, mut cost) = (None, usize::from(current.is_some()));
            while let Some((whole, version)) =
                old.next_if(|(whole, _)| split_version_key(whole).is_some_and(|(of, _)| of == key))
            {
                cost += 1;
                let is_own = || split_version_key(&whole).is_some_and(|(_, of)| of >= id && directory(of) == own);
                if shown.is_none() && is_own() {
                    shown = Some(decode::<Version>(&key, &version));
                }
            }
            let value = match shown {
                Some(Version(value)) => value.map(|value| value.0),
                None => current.map(|(_, value)| value.into_owned()),
            };
            Some(NamedRow { name: key[length..].to_vec(), value, cost })
        })
    }

    fn xattr_names<'a, K: Kv>(&'a self, kv: &'a K, ino: InodeId, id: u32) -> impl Iterator<Item = Vec<u8>> {
        self.rows_at(kv, id, &xattr::xattr_prefix(ino), &[]).filter_map(|row| row.value.map(|_| row.name))
    }

    /// Clients take an empty page for the end, so only [`Self::skip_absent`] can limit the search for a page's first entry.
    fn list<K: Kv>(&self, kv: &K, directory: &Past, after: &[u8], limit: u32) -> MetaOutcome {
        let (id, limit) = (directory.id, limit.min(READDIR_ENTRIES_MAX) as usize);
        let mut rows = self.rows_at(kv, id, &dirent_prefix(directory.ino), after).peekable();
        let (mut entries, mut bytes, mut read) = (Vec::new(), 0, 0);
        while let Some(NamedRow { name, value, cost }) = rows.next_if(|row| {
            let has_room = entries.len() < limit && bytes < READDIR_BYTES_MAX;
            (has_room || row.value.is_none()) && (entries.is_empty() || read < LISTED_ROWS_MAX)
        }) {
            read += cost;
            let Some(Dirent { ino, .. }) = value.map(|value| decode(&name, &value)) else { continue };
            if let Some(attr) = self.past(kv, ino, id).ok().and_then(|past| self.attr(&past)) {
                bytes += name.len() + ENTRY_BYTES;
                let bare = self.xattr_names(kv, ino, id).next().is_none();
                entries.push(DirEntry { name, attr, certain: true, bare });
            }
        }
        MetaOutcome::Names { entries, end: rows.peek().is_none() }
    }

    /// Returns a later name to list from, if too many names that the snapshot lacks follow `after`.
    pub fn skip_absent<K: Kv>(&self, kv: &K, directory: &Past, after: &[u8]) -> Option<Vec<u8>> {
        let (rows, mut read) = (self.rows_at(kv, directory.id, &dirent_prefix(directory.ino), after), 0);
        rows.take_while(|row| row.value.is_none()).find_map(|row| {
            read += row.cost;
            (read >= LISTED_ROWS_MAX).then_some(row.name)
        })
    }

    /// Evaluates a query that names the inode `past`. The caller handles the parent of the snapshot's own directory.
    pub fn query<K: Kv>(&self, kv: &K, past: &Past, op: &MetaOp) -> Result<MetaOutcome, MetaError> {
        let Past { id, ino, ref inode } = *past;
        match op {
            MetaOp::Getattr { .. } | MetaOp::Open { .. } => self.outcome(past),
            MetaOp::Lookup { .. } | MetaOp::Readdir { .. } | MetaOp::Parent { .. } if inode.kind != FileKind::Dir => {
                Err(MetaError::NotDir)
            }
            MetaOp::Lookup { name, .. } => {
                check_name(name)?;
                let entry = self.row_at::<Dirent, K>(kv, &dirent_prefix(ino).raw(name), id);
                self.outcome(&self.past(kv, entry.ok_or(MetaError::NotFound)?.ino, id)?)
            }
            MetaOp::Readdir { after, .. } if after.len() > NAME_MAX => Err(MetaError::BadName),
            MetaOp::Readdir { after, limit, .. } => Ok(self.list(kv, past, after, *limit)),
            MetaOp::Parent { .. } => self.outcome(&self.past(kv, inode.parent, id)?),
            MetaOp::ReadBody { .. } => match &inode.inline_data {
                Some(body) => Ok(MetaOutcome::Body(body.0.clone())),
                None if inode.kind == FileKind::Dir => Err(MetaError::IsDir),
                None => Err(MetaError::Invalid),
            },
            MetaOp::Info { .. } => Ok(MetaOutcome::Info {
                attr: self.attr(past).ok_or(MetaError::NotFound)?,
                layout: inode.layout,
                inline: inode.inline_data.is_some(),
                chunks: Vec::new(),
            }),
            MetaOp::Getxattr { name, .. } if !xattr::is_valid_name(name) => Err(MetaError::Range),
            MetaOp::Getxattr { name, .. } => {
                let stored = self.row_at::<xattr::Value, K>(kv, &xattr::xattr_prefix(ino).raw(name), id);
                Ok(MetaOutcome::Body(xattr::shown(name, stored.ok_or(MetaError::NoAttr)?.0.0, || Some(inode.mode))))
            }
            MetaOp::Listxattr { .. } => Ok(MetaOutcome::List(self.xattr_names(kv, ino, id).collect())),
            _ => Err(MetaError::Invalid),
        }
    }
}

impl Namespace {
    /// Returns an inode as it was in a snapshot, unless it did not belong to that snapshot's directory.
    pub fn member<K: Kv>(&self, kv: &K, ino: InodeId, id: u32) -> Option<Past> {
        let directory = self.history.snapshot(id)?.directory;
        let is_member = self.history.version(kv, &inode_key(ino), id).is_some()
            || get(kv, ino).is_some_and(|inode| self.marked_directories_of(ino, inode.parent).contains(&directory));
        self.history.past(kv, ino, id).ok().filter(|_| is_member)
    }
}
