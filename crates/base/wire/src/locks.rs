//! Advisory file locks of applications: fcntl(2) byte-range locks and flock(2) whole-file locks.

use serde::{Deserialize, Serialize};
use types::SessionId;

/// The `end` of a lock that extends to the end of the file, however large the file grows.
pub const TO_END: u64 = u64::MAX;

/// The two kinds of advisory lock. Locks of different families never conflict.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum LockFamily {
    /// fcntl(2) locks on a byte range, owned by a process or an open file description.
    Bytes,
    /// flock(2) locks on the whole file, owned by an open file description.
    Whole,
}

/// Whether a lock is shared or exclusive.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum LockKind {
    /// Shared: conflicts only with write locks.
    Read,
    /// Exclusive: conflicts with all locks.
    Write,
}

impl LockKind {
    /// Whether locks of these kinds conflict when different owners request the same byte.
    pub fn conflicts(self, other: LockKind) -> bool {
        self == LockKind::Write || other == LockKind::Write
    }
}

/// The owner of a lock.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct LockOwner {
    /// The mount's session.
    pub session: SessionId,
    /// The kernel's lock owner id for the process or open file description.
    pub key: u64,
}

/// A lock that is held or requested.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Lock {
    pub owner: LockOwner,
    pub kind: LockKind,
    /// The first byte of the range.
    pub start: u64,
    /// The exclusive end of the range, or [`TO_END`].
    pub end: u64,
    /// The process id, for display and for `F_GETLK`.
    pub pid: u32,
}

/// The result of a lock request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum LockResult {
    /// The lock was granted or, for a test, could be granted.
    Held,
    /// This lock of another owner conflicts with the request.
    Busy(Lock),
    /// The request is queued.
    Waits,
    /// Waiting would deadlock: the holder of the conflicting lock waits, directly or indirectly, for the requester.
    Circle,
}

/// The former name of [`LockResult`], kept for existing programs.
#[doc(hidden)]
pub use self::LockResult as LockAnswer;

/// The former name of [`LockFamily`], kept for existing programs.
#[doc(hidden)]
pub use self::LockFamily as Family;
