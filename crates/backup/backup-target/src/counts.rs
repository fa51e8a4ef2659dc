//! Counts requests, because S3 services charge for each one.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// The requests since a target was opened. Every retry and every page of a listing counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestCounts {
    pub reads: u64,
    pub writes: u64,
    pub listings: u64,
    pub deletions: u64,
    /// How many of the requests were retries.
    pub retries: u64,
    /// The object data of successful reads.
    pub bytes_read: u64,
    /// The object data of successful writes.
    pub bytes_written: u64,
}

impl RequestCounts {
    pub fn total(&self) -> u64 {
        self.reads + self.writes + self.listings + self.deletions
    }
}

#[derive(Debug, Default)]
pub(crate) struct Counter(Mutex<RequestCounts>);

impl Counter {
    pub fn lock(&self) -> MutexGuard<'_, RequestCounts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
