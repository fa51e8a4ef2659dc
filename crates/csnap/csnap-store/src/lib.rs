//! The snapshot store, which holds the old content of an origin's chunks. See `docs/internals/formats/snapshot-store.md`.
//!
//! Snapshots form a chain from the oldest to the newest. An *exception* says where a chunk's content is kept. A snapshot
//! reads a chunk from its own exception, or else from that of the next newer snapshot that has one, or else from the
//! origin. Overwriting a chunk therefore takes one exception however many snapshots there are.
//!
//! An open [`Store`] returns the block requests that it needs and is driven by their results. Formatting, recovery and
//! the checker use a blocking [`Disk`].
#![forbid(unsafe_code)]

mod cache;
mod catalog;
mod check;
mod edit;
mod free_map;
mod io;
mod journal;
pub mod memory;
mod page;
mod recovery;
mod store;
mod superblock;
#[cfg(test)]
mod tests;
mod tree;

pub use catalog::{
    CLONES_MAX, Catalog, CloneRecord, CloneState, FullPolicy, Party, Role, SNAPSHOTS_MAX, Schedule, Snapshot,
    WRITERS_MAX, Writer,
};
pub use check::{Problem, Report, check};
pub use page::FORMAT;
pub use recovery::{Identity, format, identify};
pub use store::{Exception, Scan, Store, Tuning, Usage};
pub use superblock::{CHUNK_SIZE_DEFAULT, Stamp, StoreId, Superblock};

use block::{Reply, Request};
use bytes::Bytes;

/// A block device with blocking calls.
pub trait Disk {
    /// The size in bytes.
    fn size(&self) -> u64;
    fn run(&mut self, request: Request) -> Result<Reply, block::Error>;

    fn read(&mut self, offset: u64, length: u32) -> Result<Bytes, block::Error> {
        match self.run(Request::Read { offset, length })? {
            Reply::Data(data) if data.len() == length as usize => Ok(data),
            _ => Err(block::Error::Io("a read returned no data".into())),
        }
    }
    fn write(&mut self, offset: u64, data: Bytes) -> Result<(), block::Error> {
        self.run(Request::Write { offset, data, fua: false }).map(drop)
    }
    fn flush(&mut self) -> Result<(), block::Error> {
        self.run(Request::Flush).map(drop)
    }
}

/// Why a store cannot be created or opened, or has shut down.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Error {
    #[error("not a snapshot store; create one with `pstorage csnap mksnapstore`")]
    NotAStore,
    #[error("the snapshot store has format version {0}, but this program supports {FORMAT}; upgrade it")]
    Version(u8),
    #[error(
        "the snapshot store is corrupt: {0}; if it cannot be restored, remove it with `pstorage csnap rmsnapstore`"
    )]
    Corrupt(String),
    #[error("the device has {has} bytes, but the snapshot store needs {needs}")]
    TooSmall { has: u64, needs: u64 },
    #[error("the chunk size must be a power of two from 4K to 1M")]
    ChunkSize,
    #[error("I/O to the snapshot store failed: {0}")]
    Disk(block::Error),
}

/// With `#[from]`, the cause would be printed twice.
impl From<block::Error> for Error {
    fn from(error: block::Error) -> Error {
        Error::Disk(error)
    }
}

/// Why an operation on an open store was not carried out. It has changed nothing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Stall {
    /// Repeat the operation after the next I/O has completed.
    Busy,
    Full,
    /// A page that the operation needs is corrupt or unreadable.
    Corrupt(String),
}
