//! The arguments and results of requests to the store.

use crate::error::StoreError;
use bytes::Bytes;
use host::disk::{DiskOp, Tag};
use types::ChunkId;

/// Identifies a request. The caller chooses it and gets it back in [`Effects::done`]. It must be below 2^63.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Ticket(pub u64);

/// A range of blocks that a patch overwrites.
#[derive(Clone, Debug)]
pub struct Extent {
    /// Block-aligned byte offset in the chunk.
    pub offset: u32,
    /// Length in bytes, a multiple of the block size.
    pub length: u32,
    /// The CRC32C of each block; empty if `payload` is `None`.
    pub crcs: Vec<u32>,
    /// `length` bytes of data, or `None` to write zeros.
    pub payload: Option<Bytes>,
}

/// The result of a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Done {
    /// The request succeeded with the guarantee that its method documents.
    Ok,
    /// The result of a read.
    Read {
        /// The data, in an aligned buffer.
        data: Bytes,
        /// The stored CRC32C of each block. For a hole, this is the checksum of a block of zeros.
        crcs: Vec<u32>,
    },
    /// The result of scrubbing data blocks.
    Scrubbed {
        /// The number of blocks checked.
        blocks: u32,
        /// The corrupt or unreadable blocks, in ascending order.
        bad: Vec<BadBlock>,
        /// The number of blocks that are corrupt in the journal but still in memory. A checkpoint rewrites them.
        from_memory: u32,
    },
    /// The result of scrubbing on-disk metadata.
    MetadataScrubbed {
        /// Names of the corrupt structures, which are rewritten from memory.
        bad: Vec<String>,
        /// Where the next check continues, or `None` if everything has been checked.
        next: Option<Structure>,
        /// A checkpoint interfered with the check, so the caller should repeat it.
        retry: bool,
    },
    /// The request failed.
    Failed(StoreError),
}

/// The output of a call: disk operations to start and requests that completed.
#[derive(Default, Debug)]
pub struct Effects {
    /// Disk operations, which may be started in any order.
    pub ops: Vec<(Tag, DiskOp)>,
    /// Completed requests.
    pub done: Vec<(Ticket, Done)>,
    /// Units in which a merge hit an unreadable block or whose page is lost, as (chunk, unit). The caller should scrub them.
    pub suspect_units: Vec<(ChunkId, u32)>,
}

impl Effects {
    pub(crate) fn acknowledge(&mut self, ticket: Ticket) {
        self.done.push((ticket, Done::Ok));
    }
}

/// Capacity and space usage, as accounted by the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Usage {
    /// Data blocks in the existing segments, except those whose space was returned or is reserved.
    pub capacity_blocks: u64,
    /// Blocks in use for data or reservations, or waiting for a checkpoint to free them.
    pub allocated_blocks: u64,
    /// Blocks available for allocation.
    pub free_blocks: u64,
    /// The part of the allocated blocks that the next checkpoint frees.
    pub quarantined_blocks: u64,
    /// Blocks that further segments may add, or `None` if only the disk size limits growth.
    pub growable_blocks: Option<u64>,
    /// Journal bytes that are in use or reserved.
    pub journal_used: u64,
    /// Size of the journal in bytes.
    pub journal_size: u64,
    /// Blocks whose newest content is only in the journal.
    pub journal_blocks: u64,
}

/// A block that is unreadable or does not match its checksum.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct BadBlock {
    /// The block number within the chunk.
    pub block: u32,
    /// The expected CRC32C.
    pub crc: u32,
    /// The read failed, as opposed to returning wrong data.
    pub unreadable: bool,
}

/// A range of consecutive stored units of one chunk, scrubbed together.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UnitRange {
    /// The chunk that the units belong to.
    pub chunk: ChunkId,
    /// Index of the first 64 KiB unit within the chunk.
    pub unit: u32,
    /// The number of units.
    pub units: u32,
    /// The number of data-area blocks in these units.
    pub blocks: u32,
}

/// The position of a metadata scrub: the structures to check next.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Structure {
    /// Both superblock slots and the bitmap.
    Super,
    /// File headers, starting at this index.
    Headers(u32),
    /// Live leaves, starting at this number.
    Leaves(u32),
    /// Heads of journal batches, starting at this sequence number.
    Batches(u64),
}
