//! Answers the queries about snapshots and clones.

use super::{FileSnapshots, damage, retention, row, rows};
use crate::directory_snapshots::Content;
use crate::kv::Kv;
use crate::namespace;
use crate::router::State;
use std::ops::Range;
use types::{ChunkId, InodeId, SessionId};
use wire::file_snapshots::{
    Listed, Listing, MAP_INDEXES, MappedChunk, Query, Reply, Snapshot, SnapshotId, SnapshotMap,
};
use wire::locks::LockFamily;
use wire::names::{FileKind, MetaError};
use wire::stripes::StripeLocation;

impl<K: Kv> State<K> {
    /// Returns the files that take part in native snapshots.
    pub fn file_snapshots(&self) -> &FileSnapshots {
        &self.snapshots
    }

    /// Returns a file's snapshots, oldest first, including deleted ones that clones need.
    pub fn snapshots_of(&self, ino: InodeId) -> impl DoubleEndedIterator<Item = Snapshot> {
        rows(&self.kv, ino).map(|row| row.snapshot)
    }

    /// Returns a file's own record of damage, which does not consider its base.
    pub fn damage(&self, ino: InodeId) -> wire::file_snapshots::Damage {
        damage::get(&self.kv, ino)
    }

    /// Whether a file's current content is damaged, or reads from a damaged base.
    pub fn is_damaged(&self, ino: InodeId) -> bool {
        self.damage(ino).is_damaged || self.snapshots.has_damaged_base(&self.kv, ino)
    }

    /// Whether a file's content in its own snapshot, or in that of a directory, is damaged.
    pub fn is_snapshot_damaged(&self, snapshot: SnapshotId) -> bool {
        match self.content_in(snapshot) {
            Some(Content::Current) => self.is_damaged(snapshot.ino),
            Some(Content::Snapshot(id)) => self.snapshots.is_damaged(&self.kv, SnapshotId { id, ..snapshot }),
            Some(Content::Inline) | None => self.snapshots.is_damaged(&self.kv, snapshot),
        }
    }

    /// Whether a snapshot exists, if only for its clones.
    pub fn has_snapshot(&self, ino: InodeId, id: u32) -> bool {
        self.kv.get(&super::snapshot_key(SnapshotId { ino, id })).is_some()
    }

    /// Whether a file or one of its snapshots has a base.
    pub fn is_clone(&self, ino: InodeId) -> bool {
        self.snapshots.terms(ino).base.is_some() || rows(&self.kv, ino).any(|row| row.base.is_some())
    }

    /// Whether writes to a file still name a snapshot that has been removed.
    pub fn names_deleted_snapshot(&self, ino: InodeId) -> bool {
        self.snapshots.terms(ino).newest != self.snapshots_of(ino).next_back().map_or(0, |snapshot| snapshot.id)
    }

    pub(super) fn snapshot_readers(&self, snapshot: SnapshotId) -> impl Iterator<Item = SessionId> {
        let held = self.locks().file(snapshot.ino, LockFamily::Bytes).map_or(&[][..], |(held, _)| held);
        // A lock on the whole file is not a reader's.
        held.iter().filter(move |lock| lock.start == snapshot.reader_byte()).map(|lock| lock.owner.session)
    }

    /// Whether a snapshot is open, has clones or belongs to the snapshot of a directory.
    pub fn is_snapshot_in_use(&self, snapshot: SnapshotId) -> bool {
        self.snapshots.has_clones(snapshot)
            || self.snapshot_readers(snapshot).next().is_some()
            || row(&self.kv, snapshot).is_some_and(|row| row.snapshot.is_for_directory())
    }

    pub(crate) fn query_snapshots(&self, query: &Query) -> Result<Reply, MetaError> {
        let ino = query.file();
        let inode = namespace::live(&self.kv, ino).ok_or(MetaError::NotFound)?;
        let is_for_directories = matches!(query, Query::List { .. } | Query::Find { .. } | Query::Retention { .. });
        if inode.kind != FileKind::File && !(is_for_directories && self.is_snapshot_directory(ino)) {
            return Err(if inode.kind == FileKind::Dir { MetaError::IsDir } else { MetaError::Invalid });
        }
        match *query {
            Query::List { .. } => Ok(Reply::List(self.list_snapshots(ino))),
            Query::Find { ref name, .. } => {
                let found = self.snapshots_of(ino).rfind(|snapshot| snapshot.name == *name && !snapshot.is_deleted);
                let found = found.filter(|snapshot| !snapshot.is_for_directory());
                found.map(Reply::Find).ok_or(MetaError::NotFound)
            }
            Query::Clones { .. } => {
                let own = self.snapshots.users_from(SnapshotId { ino, id: 0 }).take_while(|(base, _)| base.ino == ino);
                let mut clones = Vec::from_iter(own.map(|(base, user)| (base.id, user.ino)));
                clones.dedup();
                Ok(Reply::Clones(clones))
            }
            Query::Damage { .. } => {
                let has_damaged_base = self.snapshots.has_damaged_base(&self.kv, ino);
                Ok(Reply::Damage { own: damage::get(&self.kv, ino), has_damaged_base })
            }
            Query::Retention { .. } => Ok(Reply::Retention(retention::all(&self.kv, ino))),
            Query::Map { snapshot, first } => {
                let (size, base, inline, newest) = match row(&self.kv, snapshot) {
                    Some(row) => (row.snapshot.size, row.base, row.inline, row.newest_chunk),
                    None if snapshot.id == SnapshotId::STRIPES => {
                        (u64::MAX, self.snapshots.terms(ino).base, None, self.newest_chunk())
                    }
                    None if snapshot.id == SnapshotId::CURRENT => {
                        let inline = inode.inline_data.map(|data| data.0).filter(|data| !data.is_empty());
                        (inode.size, self.snapshots.terms(ino).base, inline, self.newest_chunk())
                    }
                    None => {
                        let past = self.visible_member(snapshot).ok_or(MetaError::NotFound)?;
                        let (base, newest) = match self.content_of(&past) {
                            Content::Inline => return Err(MetaError::NotFound),
                            Content::Current => (self.snapshots.terms(ino).base, self.newest_chunk()),
                            Content::Snapshot(id) => {
                                let own = row(&self.kv, SnapshotId { ino, id }).ok_or(MetaError::NotFound)?;
                                (own.base, own.newest_chunk)
                            }
                        };
                        (past.inode.size, base, None, newest)
                    }
                };
                let (mut chunks, end) = self.map_chunks(ino, first, newest);
                let (stripes, end) = self.map_stripes(ino, first..end, newest);
                chunks.retain(|chunk| chunk.index < end && snapshot.id != SnapshotId::STRIPES);
                let map = SnapshotMap { size, chunk_log2: inode.layout.chunk_log2, base, inline, chunks, end };
                Ok(if stripes.is_empty() { Reply::Map(map) } else { Reply::MapWithStripes(map, stripes) })
            }
        }
    }

    fn list_snapshots(&self, ino: InodeId) -> Listing {
        let Some(file) = self.snapshots.get(ino) else { return Listing::default() };
        let describe = |snapshot: Snapshot| {
            let id = SnapshotId { ino, id: snapshot.id };
            let is_open = self.snapshot_readers(id).next().is_some();
            Listed { snapshot, is_open, has_clones: self.snapshots.has_clones(id) }
        };
        Listing {
            snapshots: self.snapshots_of(ino).map(describe).collect(),
            base: file.terms.base,
            settings: file.settings.clone(),
            is_full: file.terms.is_full,
            is_trimming: file.needs_trim,
        }
    }

    /// Like [`Self::map_chunks`], for the stripes within a range of indexes.
    fn map_stripes(&self, ino: InodeId, indexes: Range<u32>, newest: ChunkId) -> (Vec<StripeLocation>, u32) {
        let mut all = self.file_stripes(ino, indexes.start).take_while(|(_, record)| record.index < indexes.end);
        let page = all.by_ref().take(MAP_INDEXES).filter(|(_, record)| record.origin.chunk <= newest);
        let stripes = page.map(|(id, record)| {
            let mut location = record.location(id);
            location.servers.retain(|_| !self.lost_chunks().contains(&id));
            location
        });
        (stripes.collect(), all.next().map_or(indexes.end, |(_, record)| record.index))
    }

    /// Returns a page of the chunks up to the id `newest`, and the index at which it ends.
    fn map_chunks(&self, ino: InodeId, first: u32, newest: ChunkId) -> (Vec<MappedChunk>, u32) {
        let mut all = self.file_chunks(ino, first, MAP_INDEXES + 1);
        let page = all.by_ref().take(MAP_INDEXES).filter(|(_, chunk, _)| *chunk <= newest);
        let chunks = page.map(|(index, chunk, record)| {
            let members = if self.lost_chunks().contains(&chunk) { Vec::new() } else { record.view.members };
            MappedChunk { index, chunk, members }
        });
        (chunks.collect(), all.next().map_or(u32::MAX, |(index, ..)| index))
    }
}
