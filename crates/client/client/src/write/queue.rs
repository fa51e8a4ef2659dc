//! The per-file queue of modifications.

use super::FileWrites;
use bytes::Bytes;
use types::{Nanos, OpId};
use wire::share::FirstAttempt;

/// A queued change.
#[derive(Clone, Debug)]
pub(crate) struct QueuedChange {
    pub ticket: u64,
    pub since: Nanos,
    pub change: Change,
    /// Set if the change was sent to a write proxy or came from a shared writer, so it may already have been applied.
    pub attempt: Option<PriorAttempt>,
    /// A dirty page that the front end can drop only after it has been written.
    pub page: bool,
    /// Earlier steps of this change have started. It counts as one part of its operation until the last step starts.
    pub has_started: bool,
}

impl QueuedChange {
    pub fn new(ticket: u64, since: Nanos, change: Change) -> QueuedChange {
        QueuedChange { ticket, since, change, attempt: None, page: false, has_started: false }
    }
    /// Whether it is complete without a lease. An empty append or page still takes its turn in the queue.
    pub fn is_empty(&self) -> bool {
        match &self.change {
            Change::Write { at, data, .. } => data.is_empty() && at.is_some() && !self.page,
            Change::Zero { length, keep_size, .. } => *length == 0 && *keep_size,
            Change::CompareWrite { .. } | Change::Truncate { .. } => false,
        }
    }
}

/// A modification of a file.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    /// A write at offset `at`, or an append if that is `None`.
    Write {
        at: Option<u64>,
        data: Bytes,
        buffered: bool,
    },
    CompareWrite {
        offset: u64,
        expected: Bytes,
        data: Bytes,
    },
    Zero {
        offset: u64,
        length: u64,
        discard: bool,
        keep_size: bool,
    },
    Truncate {
        size: u64,
    },
}

impl Change {
    /// Decodes a compare-and-write payload, which is the expected data followed by the new data.
    pub fn decode_compare_write(offset: u64, payload: Bytes) -> Change {
        let mut expected = payload;
        let data = expected.split_off(expected.len() / 2);
        Change::CompareWrite { offset, expected, data }
    }
    /// The number of bytes that it writes, if it writes data.
    pub fn data_length(&self) -> Option<usize> {
        match self {
            Change::Write { data, .. } | Change::CompareWrite { data, .. } => Some(data.len()),
            Change::Zero { .. } | Change::Truncate { .. } => None,
        }
    }
    pub fn is_append(&self) -> bool {
        matches!(self, Change::Write { at: None, .. })
    }
    /// Returns where the change starts and ends in a file of `size` bytes.
    pub(super) fn range(&self, size: u64) -> (u64, u64) {
        let (start, length) = match self {
            Change::Write { at, data, .. } => (at.unwrap_or(size), data.len() as u64),
            Change::CompareWrite { offset, data, .. } => (*offset, data.len() as u64),
            Change::Zero { offset, length, .. } => (*offset, *length),
            Change::Truncate { size } => (*size, 0),
        };
        (start, start.saturating_add(length))
    }
    /// Returns by how many bytes the change extends a file of `size` bytes.
    pub(super) fn growth(&self, size: u64) -> u64 {
        match self {
            Change::Zero { keep_size: true, .. } | Change::CompareWrite { .. } => 0,
            _ => self.range(size).1.saturating_sub(size),
        }
    }
}

/// The identity and history of a change that was previously handed to a write proxy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PriorAttempt {
    pub op: OpId,
    /// A lower bound on the file size at that time.
    pub after: u64,
    pub begun: FirstAttempt,
    /// The change is one part of an operation and is already counted among its parts.
    pub part: bool,
    /// It has been sent at least once.
    pub sent: bool,
    /// The attempt number for the next message.
    pub attempt: u32,
}

impl FileWrites {
    pub fn push_change(&mut self, change: QueuedChange) {
        self.changes.push_back(change);
    }
    /// Puts a change back at the front of the queue.
    pub fn requeue_change(&mut self, change: QueuedChange) {
        self.changes.push_front(change);
    }
    pub fn next_change(&self) -> Option<&QueuedChange> {
        self.changes.front()
    }
    pub fn pop_change(&mut self) {
        self.changes.pop_front();
    }
    /// Removes the changes that match the predicate, and returns their tickets in order.
    pub fn remove_changes(&mut self, is_removed: impl Fn(&QueuedChange) -> bool) -> Vec<u64> {
        let tickets = self.changes.iter().filter(|queued| is_removed(queued)).map(|queued| queued.ticket).collect();
        self.changes.retain(|queued| !is_removed(queued));
        tickets
    }
    /// Whether a queued change may have been applied by an earlier attempt.
    pub fn has_retries(&self) -> bool {
        self.changes.iter().any(|queued| queued.attempt.is_some())
    }
}
