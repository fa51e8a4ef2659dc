//! What is stored about the bases of clones: the redundancy that the clones require, and the former name of a deleted base. Also
//! removes the chunks of retained files that no snapshot contains. See `docs/internals/protocols/bases.md`.

use crate::chunks;
use crate::events::{self, messages};
use crate::kv::Kv;
use crate::namespace;
use crate::router::State;
use crate::table::{self, BASE, KeyBuf, Row, RowError};
use serde::{Deserialize, Serialize};
use types::{ChunkId, InodeId, Layout};
use wire::bases::{BASES_LEVEL, PruneMark, Requirement};
use wire::holders::HOLDERS_LEVEL;
use wire::names::MetaOp;

/// In the old content of a stripe's record, this id stands for the current content of a retained file. No snapshot has it.
const NO_SNAPSHOT: u32 = 0;

/// The redundancy that clones require, and the chunks to which it applies.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Protection {
    pub requirement: Requirement,
    /// No clone reads from later chunks.
    pub newest_chunk: ChunkId,
}

/// How a file lost its last link.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Removal {
    pub directory: InodeId,
    pub name: Vec<u8>,
    /// Nanoseconds since 1970.
    pub time: i64,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct BaseRow {
    protection: Protection,
    removal: Option<Removal>,
}
impl Row for BaseRow {}

/// A change that the leader makes to a base.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum BaseChange {
    /// Replaces the protection of a file. A retained file also loses an encoding that the requirement exceeds.
    Protect { ino: InodeId, protection: Protection },
    /// Removes those chunks and stripes of a retained file that none of its snapshots contains.
    Free { ino: InodeId, chunks: Vec<ChunkId> },
    /// Records that no snapshot shows this many current blocks of a retained file's stripe. Conversions then leave them out.
    PruneStripe { stripe: ChunkId, blocks: u32 },
    /// Stops counting a file that was retained below feature level 18 towards quotas. Feature level 18.
    Uncharge { ino: InodeId },
}

/// What the snapshots of a retained file contain.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RetainedContent {
    pub newest_snapshot: u32,
    newest_chunk: ChunkId,
    /// The number of chunk indexes that the largest snapshot covers.
    indexes: u64,
}

impl RetainedContent {
    /// `chunk` is the id of a replicated chunk, or of the origin of a stripe.
    pub fn contains(self, index: u32, chunk: ChunkId) -> bool {
        chunk <= self.newest_chunk && u64::from(index) < self.indexes
    }
}

fn key(ino: InodeId) -> KeyBuf {
    KeyBuf::table(BASE).u64(ino.0)
}

fn row<K: Kv>(kv: &K, ino: InodeId) -> BaseRow {
    table::get(kv, &key(ino)).unwrap_or_default()
}

/// Validates every row when the state is opened.
pub(crate) fn open<K: Kv>(kv: &K) -> Result<(), RowError> {
    table::read_all::<BaseRow, K>(kv, BASE, |mut key, row| {
        key.u64()?;
        key.end(()).filter(|()| is_valid(row.protection.requirement))
    })
}

fn is_valid(requirement: Requirement) -> bool {
    namespace::layout_error(&requirement.raise(Layout::default())).is_none()
}

pub(crate) fn forget<K: Kv>(kv: &mut K, ino: InodeId) {
    kv.delete(&key(ino));
}

pub(crate) fn protection<K: Kv>(kv: &K, ino: InodeId) -> Protection {
    row(kv, ino).protection
}

impl Protection {
    /// Returns the layout that applies to one chunk of a file whose own is `layout`.
    pub fn layout_of(self, chunk: ChunkId, layout: Layout) -> Layout {
        if chunk <= self.newest_chunk { self.requirement.raise(layout) } else { layout }
    }
}

impl<K: Kv> State<K> {
    /// Returns the default if no clone requires anything of the file.
    pub fn protection(&self, ino: InodeId) -> Protection {
        protection(&self.kv, ino)
    }

    /// Returns how a retained file was deleted, unless that was below [`BASES_LEVEL`].
    pub fn removal(&self, ino: InodeId) -> Option<Removal> {
        row(&self.kv, ino).removal.filter(|_| self.is_retained(ino))
    }

    /// Whether a file has been deleted, and remains for the clones of its snapshots or for the snapshots of a directory.
    pub fn is_retained(&self, ino: InodeId) -> bool {
        self.snapshots.get(ino).is_some_and(|file| file.is_removed)
    }

    /// Whether a retained file still counts in its former directory. Its clones count with their full sizes already.
    pub fn must_be_uncharged(&self, ino: InodeId) -> bool {
        self.is_retained(ino)
            && self.feature_level() >= HOLDERS_LEVEL
            && namespace::live(&self.kv, ino).is_some_and(|inode| inode.counting_directory().is_some())
    }

    /// Returns `None` unless the file is retained.
    pub fn retained_content(&self, ino: InodeId) -> Option<RetainedContent> {
        let chunk_bytes = self.inode(ino).filter(|_| self.is_retained(ino))?.layout.chunk_bytes();
        let newest_snapshot = self.snapshots_of(ino).next_back()?.id;
        let indexes = self.snapshots_of(ino).map(|snapshot| snapshot.size.div_ceil(chunk_bytes)).max()?;
        Some(RetainedContent { newest_snapshot, newest_chunk: self.newest_needed_chunk(ino), indexes })
    }

    /// Records the name of a base that `op` has just unlinked.
    pub(crate) fn record_removal(&mut self, ino: InodeId, op: &MetaOp, time: i64) {
        let (MetaOp::Unlink { parent, name, .. } | MetaOp::Rename { to_parent: parent, to_name: name, .. }) = op else {
            return;
        };
        if self.snapshots.is_base(ino) && self.feature_level() >= BASES_LEVEL {
            let removal = Some(Removal { directory: *parent, name: name.clone(), time });
            let row = BaseRow { removal, ..row(&self.kv, ino) };
            table::put(&mut self.kv, &key(ino), &row);
        }
    }

    /// Applies a change at log index `index`. Returns `None`, and changes nothing, if it does not fit the state.
    pub(crate) fn change_base(&mut self, change: &BaseChange, index: u64, time: i64) -> Option<()> {
        match *change {
            BaseChange::Protect { ino, protection } => self.protect(ino, protection, time),
            BaseChange::Uncharge { ino } => {
                self.must_be_uncharged(ino).then(|| self.namespace.uncharge(&mut self.kv, ino))
            }
            BaseChange::Free { ino, ref chunks } => {
                let content = self.retained_content(ino)?;
                chunks.iter().for_each(|chunk| _ = self.free_unneeded(ino, content, *chunk, index));
                Some(())
            }
            BaseChange::PruneStripe { stripe, blocks } => {
                let mut record = self.stripe(stripe).filter(|record| self.is_retained(record.ino))?;
                record.built.old_blocks.retain(|(snapshot, _)| *snapshot != NO_SNAPSHOT);
                record.built.old_blocks.insert(0, (NO_SNAPSHOT, blocks.min(record.built.content_blocks)));
                record.write.file_end = PruneMark::Pruned.file_end();
                self.chunks.stripes.put(&mut self.kv, stripe, &record);
                Some(())
            }
        }
    }

    fn protect(&mut self, ino: InodeId, protection: Protection, time: i64) -> Option<()> {
        self.snapshots.get(ino)?;
        (is_valid(protection.requirement) && protection.newest_chunk <= self.newest_chunk()).then_some(())?;
        let (layout, old) = (self.inode(ino)?.layout, row(&self.kv, ino));
        let [before, after] = [old.protection, protection].map(|protection| protection.requirement.raise(layout).norm);
        match (BaseRow { protection, ..old }) {
            new if new == BaseRow::default() => forget(&mut self.kv, ino),
            new => table::put(&mut self.kv, &key(ino), &new),
        }
        if before.max(after) > layout.norm {
            // The chunks keep their `min`, so the holders of leases need not be recalled.
            self.chunks.apply_layout(&mut self.kv, ino, &layout, layout.min);
        }
        if after > before {
            let event = messages::base_replicas_raised(self.describe_base(ino), after);
            events::record(&mut self.kv, time, event);
        }
        if self.is_retained(ino) && protection.requirement.exceeds_encoding(&layout) {
            self.namespace.set_encoding(&mut self.kv, ino, None).ok()?;
            let event = messages::base_decoded(self.describe_base(ino));
            events::record(&mut self.kv, time, event);
        }
        Some(())
    }

    fn describe_base(&self, ino: InodeId) -> String {
        match (self.is_retained(ino), self.removal(ino)) {
            (false, _) => self.describe_directory(ino),
            (true, Some(Removal { name, .. })) => format!("inode {ino} (deleted {})", String::from_utf8_lossy(&name)),
            (true, None) => format!("inode {ino} (deleted)"),
        }
    }

    fn free_unneeded(&mut self, ino: InodeId, content: RetainedContent, id: ChunkId, at: u64) -> Option<()> {
        let stripe = self.stripe(id).map(|record| (record.ino, record.index, record.origin.chunk));
        let (owner, index, origin) =
            chunks::get(&self.kv, id).map(|record| (record.ino, record.index, id)).or(stripe)?;
        (owner == ino && !content.contains(index, origin)).then_some(())?;
        self.chunks.free(&mut self.kv, id, at);
        self.chunks.free_stripe(&mut self.kv, id, at);
        if !self.chunks.is_stored(&self.kv, ino, index) {
            self.namespace.drop_zero_range(&mut self.kv, ino, index);
        }
        Some(())
    }

    pub(crate) fn check_bases(&self) -> Result<(), String> {
        let mut files =
            table::scan::<BaseRow, K>(&self.kv, &[BASE]).filter_map(|(key, _)| table::KeyReader::new(&key).u64());
        match files.find(|ino| self.snapshots.get(InodeId(*ino)).is_none()) {
            Some(ino) => Err(format!("inode {ino} has the row of a base, but has never had a snapshot")),
            None => Ok(()),
        }
    }
}
