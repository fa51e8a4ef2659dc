//! Messages between the shared writers of a file and their write proxy, the client that holds the lease and writes on
//! their behalf.

use crate::DecodeError;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use types::{BLOCK, ChunkId, InodeId, LeaseEpoch, OpId, Seq};

/// A session's role in shared writing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Sharing {
    /// The session only uses its own leases, because its front end caches pages or does not support sharing.
    #[default]
    No,
    /// The session writes through a write proxy when the leader assigns one.
    SharedWriter,
    /// The session holds leases on behalf of shared writers.
    WriteProxy,
}

/// Identifies the record that carried out an operation, so that it can be flushed later.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RecordLocation {
    pub chunk: ChunkId,
    /// The index of the chunk within the file.
    pub index: u32,
    /// The epoch of the lease under which the record was written, or a later one.
    pub epoch: LeaseEpoch,
    /// The record's sequence number.
    pub record: Seq,
}

/// The state of the file when an operation was first attempted. A later truncation may have removed the chunks that
/// recorded whether the operation was executed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct FirstAttempt {
    /// The number of times the file has been truncated.
    pub truncate_gen: u32,
    /// Chunks with higher ids were created later.
    pub newest_chunk: ChunkId,
}

/// An operation that a shared writer requests.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ShareOp {
    /// Writes the payload, within one chunk.
    Write {
        /// Offset in bytes.
        offset: u64,
    },
    /// Appends the payload to the file, within one chunk.
    Append {
        /// The file had at least this size at the first attempt, so the data cannot have been written at a lower
        /// offset.
        after: u64,
    },
    /// Compare-and-write within one chunk: writes the second half of the payload if the range currently holds the first
    /// half.
    CompareWrite {
        /// Offset in bytes.
        offset: u64,
    },
    /// Reads a range. The reply is `Read`.
    Read {
        /// Offset in bytes.
        offset: u64,
        /// Length in bytes.
        length: u32,
    },
    /// Makes all acknowledged writes durable, including these records.
    Flush {
        /// Records that were not yet durable when they were acknowledged to the shared writer.
        records: Vec<RecordLocation>,
    },
}

/// Why an operation failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ShareError {
    /// The cluster is out of space.
    NoSpace,
    /// The file would exceed the maximum size.
    TooLarge,
    /// No replica has the data intact.
    DataLost,
    /// Acknowledged writes were lost.
    WritesLost,
    /// The request is invalid.
    Invalid,
}

/// The result of an operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ShareReply {
    /// The data was written.
    Written {
        /// The file offset of the first byte.
        at: u64,
        /// A lower bound on the file size.
        end: u64,
        location: RecordLocation,
    },
    /// The comparison failed, and nothing was written.
    Mismatch {
        /// The offset of the first differing byte, relative to the start of the range.
        at: u64,
    },
    /// The payload holds the data that was read.
    Read,
    /// The flush completed.
    Flushed,
    /// The operation was not executed and never will be.
    Failed(ShareError),
    /// The sender is not, or is no longer, the file's write proxy; the leader knows the current one. The next lease
    /// holder determines whether the operation was executed.
    Ended,
    /// The shared writer must acquire its own lease, and then determine whether the operation was executed.
    NeedsLease,
    /// Like [`ShareReply::Ended`], but this proxy guarantees that it has not executed the operation and will not
    /// execute this attempt.
    Refused,
}

/// The request or reply in a [`ShareMsg`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ShareCtl {
    /// Shared writer → write proxy.
    Request(ShareOp),
    /// Write proxy → shared writer.
    Reply(ShareReply),
}

/// A message between a shared writer and a write proxy.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShareMsg {
    pub ino: InodeId,
    /// The share epoch assigned by the leader. The proxy executes an operation only while it holds the file under this
    /// share.
    pub share: LeaseEpoch,
    /// Identifies the operation. A retry has the same id as the first attempt.
    pub op: OpId,
    /// The file's truncation generation, as announced by the leader with the share.
    pub truncate_gen: u32,
    pub first_attempt: FirstAttempt,
    /// Incremented for each new attempt, but not for a retransmission. A reply echoes the value of its request.
    pub attempt: u32,
    pub ctl: ShareCtl,
    /// One CRC32C for each 4 KiB of the payload. The last block may be shorter.
    pub crcs: Vec<u32>,
    /// The data to write, or the data that was read.
    #[serde(skip)]
    pub payload: Bytes,
}

impl ShareMsg {
    /// Creates a message without a payload.
    pub fn new(ino: InodeId, share: LeaseEpoch, op: OpId, truncate_gen: u32, ctl: ShareCtl) -> ShareMsg {
        let (first_attempt, attempt) = (FirstAttempt::default(), 0);
        ShareMsg { ino, share, op, truncate_gen, first_attempt, attempt, ctl, crcs: Vec::new(), payload: Bytes::new() }
    }
    /// Sets the payload and computes its checksums.
    pub fn with_payload(self, payload: Bytes) -> ShareMsg {
        ShareMsg { crcs: checksum::crc32c_of_blocks(&payload, BLOCK), payload, ..self }
    }
    /// Whether the payload matches its checksums.
    pub fn is_intact(&self) -> bool {
        checksum::crc32c_of_blocks(&self.payload, BLOCK) == self.crcs
    }
    /// Attaches a frame's payload to its decoded message. Fails if the number of checksums does not match the payload
    /// length.
    pub(crate) fn attach_payload(self, payload: Bytes) -> Result<ShareMsg, DecodeError> {
        if payload.len().div_ceil(BLOCK as usize) != self.crcs.len() {
            return Err(DecodeError::Field("payload"));
        }
        Ok(ShareMsg { payload, ..self })
    }
}
