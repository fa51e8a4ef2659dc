//! The persistent log of one Raft member: segments of checksummed batches, snapshot files and a superblock, driven by
//! I/O completions. The format is described in `docs/internals/formats/raft-log.md`.
//!
//! Guarantees:
//! * [`Log::poll`] returns a ticket only when its append and all earlier ones are durable.
//! * At most one batch is unflushed at any time. A power cut can therefore affect only the last batch, by leaving some
//!   of its sectors blank. Any other invalid data is corruption: [`open`] then fails with [`LogError::Corrupt`] and
//!   modifies nothing.
//! * A snapshot takes effect only when a base record in the log refers to it. That record is written after the snapshot
//!   file is durable.
#![forbid(unsafe_code)]

mod block;
mod check;
pub mod crash;
mod error;
mod log;
mod record;
mod recover;
mod replay;
mod rules;
mod sector;
mod snapshot;
mod snapshot_writer;
mod survey;

pub use block::{Identity, SEGMENT_MAX, SEGMENT_MIN, SNAPSHOT_META_MAX};
pub use error::{Corruption, LogError};
pub use log::{Append, Done, Log, LogStats, SnapshotPurpose, Ticket};
pub use record::{Base, ENTRY_MAX, HardState, LogEntry};
pub use recover::{OpenOptions, Recovered, TornBatch, format, open};
pub use rules::LogRules;
pub use snapshot::{SNAPSHOT_DATA_OFFSET, Snapshot, SnapshotInfo, read_snapshot};
pub use survey::{BatchLocation, survey};

/// The default segment size in bytes.
pub const SEGMENT_DEFAULT: u64 = 8 << 20;

/// Parameters for formatting a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogConfig {
    /// The owner of the log.
    pub id: Identity,
    /// The segment size in bytes: a multiple of 4096 between [`SEGMENT_MIN`] and [`SEGMENT_MAX`].
    pub segment_bytes: u64,
}
