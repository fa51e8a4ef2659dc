//! Lock operations as applications issue them: byte-range locks and whole-file locks.

use wire::locks::{LockFamily, LockKind};

/// A lock operation on a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LockOp {
    /// Acquires a lock.
    Set {
        /// The lock family.
        family: LockFamily,
        /// Read or write.
        kind: LockKind,
        /// First byte.
        start: u64,
        /// Exclusive end of the range.
        end: u64,
        /// Wait for the lock instead of failing on a conflict.
        wait: bool,
    },
    /// Tests whether a lock could be acquired.
    Test {
        /// The lock family.
        family: LockFamily,
        /// Read or write.
        kind: LockKind,
        /// First byte.
        start: u64,
        /// Exclusive end of the range.
        end: u64,
    },
    /// Unlocks a range.
    Clear {
        /// The lock family.
        family: LockFamily,
        /// First byte.
        start: u64,
        /// Exclusive end of the range.
        end: u64,
    },
    /// Cancels a wait, as a signal does.
    Cancel,
    /// Closes the file, which releases all of the owner's locks.
    Close,
}

/// The result of a [`LockOp`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LockResult {
    /// The lock was granted or, for a test, is available.
    Held {
        /// The session that holds it, or 0 if that session has already ended.
        session: u64,
    },
    /// Another owner holds a conflicting lock.
    Busy,
    /// The wait was cancelled.
    Cancelled,
    /// Waiting would deadlock.
    Deadlock,
}
