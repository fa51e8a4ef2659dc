//! The settings and resource limits of an open repository.

use crate::{Error, Result};
use jiff::Timestamp;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The largest data blob that restic itself writes.
pub const MAX_BLOB_SIZE: usize = 8 << 20;

#[derive(Clone)]
pub struct Options {
    /// Recorded in locks, keys and snapshots.
    pub hostname: String,
    /// The distance between the cuts of an image. Very large images get a multiple of it.
    pub blob_size: usize,
    /// A pack is uploaded once it has this size.
    pub pack_size: usize,
    /// Each thread has at most one request in flight, and one pack in memory.
    pub threads: usize,
    /// Bounds the memory of the index, which needs 52 bytes for each blob.
    pub max_index_blobs: usize,
    /// Keeps encrypted copies of index and snapshot files, each of which otherwise costs a request.
    pub cache_dir: Option<PathBuf>,
    /// Applies to the index files and to the snapshot files separately.
    pub max_cache_bytes: u64,
    /// The base-2 logarithm of scrypt's parameter N for new keys.
    pub key_cost: u8,
    /// The pause between writing a lock and checking for others, for targets whose listings lag slightly.
    pub lock_delay: Duration,
    /// How long an operation waits for a conflicting lock before it fails with [`Error::Locked`].
    pub lock_wait: Duration,
    pub clock: Arc<dyn Fn() -> Timestamp + Send + Sync>,
}

impl Options {
    pub fn new(hostname: &str) -> Self {
        Self {
            hostname: hostname.into(),
            blob_size: 1 << 20,
            pack_size: 32 << 20,
            threads: 4,
            max_index_blobs: 1 << 25,
            cache_dir: None,
            max_cache_bytes: 1 << 30,
            key_cost: 16,
            lock_delay: Duration::from_millis(200),
            lock_wait: Duration::ZERO,
            clock: Arc::new(Timestamp::now),
        }
    }

    pub(crate) fn check(&self) -> Result<()> {
        require(is_valid_blob_size(self.blob_size), "the blob size must be a power of two from 4 KiB to 8 MiB")?;
        require((4096..=128 << 20).contains(&self.pack_size), "the pack size must be from 4 KiB to 128 MiB")?;
        require((1..=64).contains(&self.threads), "the number of threads must be from 1 to 64")?;
        require(self.max_index_blobs <= 1 << 31, "the index cannot hold more than 2^31 blobs")?;
        require((1..=20).contains(&self.key_cost), "the key cost must be from 1 to 20")
    }
}

pub fn is_valid_blob_size(size: usize) -> bool {
    size.is_power_of_two() && (4096..=MAX_BLOB_SIZE).contains(&size)
}

pub fn require(is_met: bool, rule: &'static str) -> Result<()> {
    if is_met { Ok(()) } else { Err(Error::InvalidArgument(rule)) }
}
