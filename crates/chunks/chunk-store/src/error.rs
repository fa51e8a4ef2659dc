//! Errors of the chunk store.

use crate::journal_file::JournalFile;
use host::disk::{DiskError, DiskErrorKind};
use types::plural;
use types::{ChunkId, ClusterId, CsId};

/// A chunk store error. Each message names the object, the cause and the next step.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum StoreError {
    /// The directory to format already contains these files.
    #[error("cannot format the chunk store: the directory is not empty ({}); choose another directory or remove these \
         files",
        .0.join(", "))]
    NotEmpty(Vec<String>),
    /// A file of the store is missing or has the wrong size.
    #[error("failed to open the chunk store: {0}; restore the file or replace this disk")]
    Missing(String),
    /// A structure that is required to read the store is corrupt.
    #[error(
        "failed to open the chunk store: {0}; replace this disk, and its replicas will be rebuilt from other \
         servers"
    )]
    CorruptMetadata(String),
    /// A replacement journal, which may be on another device, is not the file that the store last used. Nothing was
    /// changed.
    #[error("failed to open the chunk store: `{}` {why}; restore the correct journal file", .journal.name())]
    Journal {
        /// The journal that the superblock refers to.
        journal: JournalFile,
        /// What is wrong with the file, as a predicate that follows its name.
        why: String,
    },
    /// The journal cannot be replaced, because it may hold records.
    #[error("the journal may still hold records; start the chunk server, stop it cleanly and retry")]
    NotDrained,
    /// The directory belongs to another cluster.
    #[error("failed to open the chunk store: the directory belongs to cluster {:032x}, not {:032x}; check the path",
        .found.0,
        .expected.0)]
    WrongCluster {
        /// The cluster recorded in the superblock.
        found: ClusterId,
        /// The cluster that the caller expected.
        expected: ClusterId,
    },
    /// The directory belongs to another chunk server.
    #[error(
        "failed to open the chunk store: the directory belongs to chunk server {found}, not {expected}; check \
         the path and `cs.json`"
    )]
    WrongServer {
        /// The chunk server recorded in the superblock.
        found: CsId,
        /// The chunk server that the caller expected.
        expected: CsId,
    },
    /// The store was written by a newer version.
    #[error(
        "failed to open the chunk store: unsupported format version or feature bits ({bits:#x}); upgrade \
         pstorage"
    )]
    Incompatible {
        /// Feature bits that this version does not support.
        bits: u64,
    },
    /// The configuration is invalid.
    #[error("invalid chunk store configuration: {0}")]
    Config(&'static str),
    /// Disk I/O failed while opening or formatting the store. The errors that are not the disk's fault name their own remedy.
    #[error("{0}{remedy}", remedy = if .0.kind == DiskErrorKind::Io { "; check the disk" } else { "" })]
    Disk(DiskError),
    /// There is not enough free space. Nothing was applied.
    #[error("{}", no_space_message(*.need, *.free, *.coming))]
    NoSpace {
        /// The number of 4 KiB blocks requested, or 0 if the store ran out of map leaves.
        need: u64,
        /// The number of free blocks.
        free: u64,
        /// Blocks that the next checkpoint will free or a new segment will add. A retry may succeed if this is not 0.
        coming: u64,
    },
    /// The journal is full, or something has to be read first. Nothing was applied; retry after further
    /// completions.
    #[error("the store is busy; retry after the running checkpoint finishes")]
    Busy,
    /// The record exceeds the maximum size for this journal.
    #[error("record of {bytes} bytes exceeds the journal's limit of {limit} bytes; use a larger journal")]
    TooLarge {
        /// The size of the record in bytes.
        bytes: u64,
        /// The maximum size in bytes.
        limit: u64,
    },
    /// The request is inconsistent with itself or with the replica.
    #[error("invalid request: {0}")]
    BadRequest(&'static str),
    /// The store has no replica of this chunk.
    #[error("this server has no replica of chunk {0}")]
    NoReplica(ChunkId),
    /// A block does not match its checksum.
    #[error("chunk {chunk}: checksum mismatch in the block at offset {offset}; read another replica")]
    Corrupt {
        /// The chunk that was read.
        chunk: ChunkId,
        /// Byte offset of the first corrupt block in the chunk.
        offset: u32,
    },
    /// The index of the replica's versions is corrupt or unreadable.
    #[error("chunk {0}: the index of the blocks that snapshots need is corrupt or unreadable; use another replica")]
    CorruptVersions(ChunkId),
    /// A block could not be read.
    #[error("failed to read chunk {chunk}: {detail}; read another replica")]
    ReadFailed {
        /// The chunk that was read.
        chunk: ChunkId,
        /// The disk's error message.
        detail: String,
    },
    /// The store has shut down cleanly and accepts no more requests.
    #[error("the chunk store has shut down; reopen it")]
    Stopped,
    /// A write or flush failed. The disk can no longer be trusted, so the store accepts no more requests.
    #[error("the chunk store failed ({0}); replace the disk or restart the chunk server")]
    Failed(String),
}

impl From<DiskError> for StoreError {
    fn from(e: DiskError) -> StoreError {
        StoreError::Disk(e)
    }
}

fn no_space_message(need: u64, free: u64, coming: u64) -> String {
    if need == 0 {
        return "no space left in the block map; remove replicas or add a disk".into();
    }
    format!(
        "no space for {} ({free} free, {coming} available soon); retry later or add a disk",
        plural::count(need, "block")
    )
}
