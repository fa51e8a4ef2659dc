//! Answers the queries about `.snapshots` and the inodes below it.

use super::Content;
use crate::kv::Kv;
use crate::namespace::{self, Past, READDIR_ENTRIES_MAX};
use crate::router::State;
use jiff::Timestamp;
use std::collections::BTreeMap;
use types::{InodeId, NAME_MAX};
use wire::details::{AclKind, Details};
use wire::directory_snapshots::{SNAPSHOTS_NAME, SnapshotInode, TIME_NAME_FORMAT};
use wire::file_snapshots::{Base, Damage, Listing, Query, Reply, Snapshot, SnapshotId, SnapshotMap};
use wire::locks::LockResult;
use wire::names::{Attr, DirEntry, FileKind, MetaError, MetaOp, MetaOutcome};

/// Everyone who may enter a directory may list its snapshots. Each snapshot has the permissions of its time.
const LISTING_MODE: u16 = 0o555;

fn name_of(snapshot: &Snapshot, is_by_time: bool) -> Vec<u8> {
    match Timestamp::from_second(snapshot.created.cast_signed()) {
        Ok(time) if is_by_time => time.strftime(TIME_NAME_FORMAT).to_string().into_bytes(),
        _ => snapshot.name.clone().into_bytes(),
    }
}

/// Returns the inode that a query is about, without allocating.
fn subject(op: &MetaOp) -> Option<InodeId> {
    match op {
        MetaOp::Lookup { parent: ino, .. }
        | MetaOp::Getattr { ino }
        | MetaOp::Parent { ino }
        | MetaOp::Readdir { ino, .. }
        | MetaOp::ReadBody { ino }
        | MetaOp::Open { ino }
        | MetaOp::Getxattr { ino, .. }
        | MetaOp::Listxattr { ino }
        | MetaOp::Info { ino }
        | MetaOp::TestLock { ino, .. } => Some(*ino),
        MetaOp::Snapshots(query) => Some(query.file()),
        _ => None,
    }
}

impl<K: Kv> State<K> {
    /// Returns the directory whose snapshots an inode shows or is kept for, or else the inode itself.
    pub fn live_counterpart(&self, ino: InodeId) -> InodeId {
        let history = &self.namespace.history;
        let directory = match SnapshotInode::of(ino) {
            Some(SnapshotInode::Listing { directory, .. }) => Some(directory),
            Some(SnapshotInode::Member { prefix, number }) => {
                history.decode_number(prefix, number).and_then(|(id, _)| Some(history.snapshot(id)?.directory))
            }
            None if self.is_set_aside(ino) => self.content_owners(ino).first().copied(),
            None => None,
        };
        directory.unwrap_or(ino)
    }

    /// Whether the deletion or the creation of a snapshot changes what an inode shows or whether its name exists.
    pub fn changes_with_snapshots(&self, ino: InodeId) -> bool {
        match SnapshotInode::of(ino) {
            Some(SnapshotInode::Listing { .. }) => true,
            Some(SnapshotInode::Member { prefix, number }) => {
                self.namespace.history.decode_number(prefix, number).is_none_or(|(_, ino)| self.is_marked(ino))
            }
            None => false,
        }
    }

    /// Returns the number under which an inode in a snapshot is stored, or else the inode itself.
    pub fn stored_inode(&self, ino: InodeId) -> InodeId {
        self.past_of(ino).map_or(ino, |past| past.ino)
    }

    fn past_of(&self, ino: InodeId) -> Option<Past> {
        let SnapshotInode::Member { prefix, number } = SnapshotInode::of(ino)? else { return None };
        let (id, ino) = self.namespace.history.decode_number(prefix, number)?;
        self.visible_member(SnapshotId { ino, id })
    }

    /// Returns a query with the same result and less work, if `op` lists a snapshot's directory and would first have to pass
    /// over many later entries. Each call does a bounded part of that work.
    pub fn advance_listing(&self, op: &MetaOp) -> Option<MetaOp> {
        let MetaOp::Readdir { ino, after, limit } = op else { return None };
        let directory = self.past_of(*ino).filter(|_| after.len() <= NAME_MAX)?;
        let after = self.namespace.history.skip_absent(&self.kv, &directory, after)?;
        Some(MetaOp::Readdir { ino: *ino, after, limit: *limit })
    }

    pub(crate) fn details_in_snapshot(&self, ino: InodeId) -> Details {
        let has = |past: &Past, kind: AclKind| self.namespace.history.has_xattr(&self.kv, past, kind.xattr());
        let has_acl = self.past_of(ino).is_some_and(|past| has(&past, AclKind::Access) || has(&past, AclKind::Default));
        Details { has_acl, ..Details::default() }
    }

    /// Returns `None` for a query that has nothing to do with the snapshots of directories.
    pub(crate) fn query_in_snapshot(&self, op: &MetaOp) -> Option<Result<MetaOutcome, MetaError>> {
        let ino = subject(op)?;
        Some(match (SnapshotInode::of(ino), op) {
            (Some(_), MetaOp::TestLock { .. }) => Ok(MetaOutcome::Lock(LockResult::Held)),
            (Some(SnapshotInode::Listing { directory, is_by_time }), _) => {
                self.query_listing(directory, is_by_time, op)
            }
            (Some(_), _) => self.past_of(ino).ok_or(MetaError::NotFound).and_then(|past| self.query_past(&past, op)),
            (None, MetaOp::Lookup { name, .. })
                if name == SNAPSHOTS_NAME && self.is_marked(ino) && !self.has_snapshots_entry(ino) =>
            {
                self.listing(ino)
            }
            (None, MetaOp::Snapshots(_) | MetaOp::Info { .. }) => return None,
            (None, _) if self.is_set_aside(ino) => Err(MetaError::NotFound),
            (None, _) => return None,
        })
    }

    fn listing(&self, directory: InodeId) -> Result<MetaOutcome, MetaError> {
        let inode = namespace::live(&self.kv, directory).filter(|_| self.is_marked(directory));
        let (inode, time) = (inode.ok_or(MetaError::NotFound)?, self.namespace.history.changed(&self.kv, directory));
        let count = self.namespace.history.ids(directory).filter(|id| self.has_snapshot(directory, *id)).count();
        let attr = Attr {
            uid: inode.uid,
            gid: inode.gid,
            nlink: 2 + count as u32,
            size: count as u64,
            atime: time,
            mtime: time,
            ctime: time,
            btime: inode.btime,
            ..Attr::new(SnapshotInode::Listing { directory, is_by_time: false }.ino(), FileKind::Dir, LISTING_MODE)
        };
        Ok(MetaOutcome::Attr { attr, layout: inode.layout, inline: false, zero: None })
    }

    fn query_listing(&self, directory: InodeId, is_by_time: bool, op: &MetaOp) -> Result<MetaOutcome, MetaError> {
        let (own, history) = (self.listing(directory)?, &self.namespace.history);
        let top = |id: u32| self.visible_member(SnapshotId { ino: directory, id });
        match op {
            MetaOp::Getattr { .. } | MetaOp::Open { .. } => Ok(own),
            MetaOp::Parent { .. } => namespace::query(&self.kv, &MetaOp::Getattr { ino: directory }),
            MetaOp::Lookup { name, .. } => {
                let is_named = |snapshot: &Snapshot| name_of(snapshot, name.starts_with(b"@")) == *name;
                let found = self.snapshots_of(directory).rev().filter(is_named).find_map(|snapshot| top(snapshot.id));
                history.outcome(&found.ok_or(MetaError::NotFound)?)
            }
            MetaOp::Readdir { after, limit, .. } => {
                // Of two snapshots within a second, the later one has the name of that time.
                let visible =
                    self.snapshots_of(directory).filter_map(|own| Some((name_of(&own, is_by_time), top(own.id)?)));
                let mut rest = BTreeMap::from_iter(visible.filter(|(name, _)| name > after)).into_iter();
                let page = rest.by_ref().take((*limit).min(READDIR_ENTRIES_MAX) as usize);
                let entry =
                    |(name, past)| Some(DirEntry { name, attr: history.attr(&past)?, certain: true, bare: false });
                Ok(MetaOutcome::Names { entries: page.filter_map(entry).collect(), end: rest.next().is_none() })
            }
            MetaOp::Getxattr { .. } => Err(MetaError::NoAttr),
            MetaOp::Listxattr { .. } => Ok(MetaOutcome::List(Vec::new())),
            _ => Err(MetaError::IsDir),
        }
    }

    fn query_past(&self, past: &Past, op: &MetaOp) -> Result<MetaOutcome, MetaError> {
        let reply = |reply| Ok(MetaOutcome::Snapshots(Box::new(reply)));
        let (snapshot, size) = (SnapshotId { ino: past.ino, id: past.id }, past.inode.size);
        match op {
            MetaOp::Parent { .. } if self.is_marked(past.ino) => self.listing(past.ino),
            MetaOp::Snapshots(query) => match **query {
                Query::Map { .. } if past.inode.kind == FileKind::Dir => Err(MetaError::IsDir),
                Query::Map { .. } if past.inode.kind != FileKind::File => Err(MetaError::Invalid),
                // The file reads like a clone that has written nothing.
                Query::Map { .. } => {
                    let base = past.inode.has_stored_content().then_some(Base { snapshot, size });
                    let inline = past.inode.inline_data.clone().map(|data| data.0).filter(|data| !data.is_empty());
                    let chunk_log2 = past.inode.layout.chunk_log2;
                    reply(Reply::Map(SnapshotMap { size, chunk_log2, base, inline, chunks: Vec::new(), end: u32::MAX }))
                }
                Query::Damage { .. } => {
                    let is_damaged = match self.content_of(past) {
                        Content::Inline => false,
                        Content::Current => self.snapshots.passes_on_damage(&self.kv, past.ino),
                        Content::Snapshot(id) => self.snapshots.is_damaged(&self.kv, SnapshotId { id, ..snapshot }),
                    };
                    reply(Reply::Damage { own: Damage { is_damaged, ..Damage::default() }, has_damaged_base: false })
                }
                Query::List { .. } => reply(Reply::List(Listing::default())),
                Query::Find { .. } | Query::Clones { .. } | Query::Retention { .. } => Err(MetaError::NotFound),
            },
            _ => self.namespace.history.query(&self.kv, past, op),
        }
    }
}
