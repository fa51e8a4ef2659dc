//! A checksummed circular journal. Records are packed into batches and written to a ring buffer on disk, and a recovery
//! scan stops at a torn tail. A log in shared memory holds the records that have not reached the disk yet.
//!
//! The store that owns the journal defines what a record means. The formats are described in
//! `docs/internals/formats/journal.md`.
#![forbid(unsafe_code)]

mod batch;
mod reader;
mod record;
mod scan;
mod shared;
mod space;

pub use batch::{BATCH_HEADER_LEN, BATCH_VERSION, BatchHeader, COUNTER_LIMIT, encode_batch, head_bytes};
pub use reader::Reader;
pub use record::{RECORD_FIXED_LEN, RecordHead};
pub use scan::{Scan, ScannedBatch, ScannedRecord, Start, read_batches, scan};
pub use shared::{RING_DATA_START, RingEntry, SharedLog};
pub use space::{JOURNAL_DATA_START, Space};

/// An error in decoding a journal or shared ring. Retrying with the same bytes never helps.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum JournalError {
    /// The input is shorter than the format requires.
    #[error("data is truncated")]
    Short,
    /// The magic number is not that of a batch, entry or ring.
    #[error("invalid magic number")]
    Magic,
    /// The format version is not supported.
    #[error("unsupported format version {0}, expected {supported}", supported = BATCH_VERSION)]
    Version(u16),
    /// The checksum does not match.
    #[error("checksum mismatch")]
    Crc,
    /// The named field holds an invalid value.
    #[error("invalid value in field `{0}`")]
    Field(&'static str),
    /// The write header inside a record is invalid.
    #[error("invalid record header: {0}")]
    Header(wire::DecodeError),
}

pub(crate) fn u32_at(b: &[u8], at: usize) -> u32 {
    u32::from_le_bytes([b[at], b[at + 1], b[at + 2], b[at + 3]])
}
pub(crate) fn u64_at(b: &[u8], at: usize) -> u64 {
    u64::from(u32_at(b, at)) | u64::from(u32_at(b, at + 4)) << 32
}
pub(crate) fn put_u32(b: &mut [u8], at: usize, v: u32) {
    b[at..at + 4].copy_from_slice(&v.to_le_bytes());
}
pub(crate) fn put_u64(b: &mut [u8], at: usize, v: u64) {
    b[at..at + 8].copy_from_slice(&v.to_le_bytes());
}
