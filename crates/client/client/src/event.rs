//! Notifications for a front end that has its own cache above this client: lease recalls and losses, attribute
//! invalidations, and unlinked files that are retained for it.

use types::{InodeId, LeaseEpoch, Nanos};

/// How long a front end may take to drop its cache before the lease is returned without its confirmation. The leader
/// forcibly revokes a lease whose return makes no progress for 10 s.
pub const REVOKE_MAX: Nanos = Nanos::from_millis(1500);

/// A notification that a front end must act on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// The lease on this file is being returned. Write back dirty pages, drop the cached content, then submit
    /// [`crate::ClientOp::Revoked`]. After [`REVOKE_MAX`] the lease is returned regardless.
    Revoke {
        /// The leased file.
        ino: InodeId,
        /// The epoch of the lease.
        epoch: LeaseEpoch,
    },
    /// The lease has ended, so the file's cached content is invalid.
    Lost {
        /// The file whose cache must be dropped.
        ino: InodeId,
    },
    /// The attributes of these inodes are about to change. Invalidate the cached values, then submit
    /// [`crate::ClientOp::Forgotten`]. The change waits for that for at most one second.
    Forget {
        /// Identifies the invalidation request.
        number: u64,
        /// The inodes to invalidate.
        inos: Vec<InodeId>,
    },
    /// No leader has answered for so long that another client may be writing. Drop the cached content of all files, and
    /// cache nothing until [`crate::Client::in_contact`] is true again.
    OutOfContact,
    /// The session has ended, and all application locks are lost.
    SessionLost,
    /// This file has been unlinked and is retained as an orphan because this session may have it open. Once the file is
    /// not open, the front end must release it with a `Forget` metadata operation. The event repeats until then.
    Nameless {
        /// The unlinked file.
        ino: InodeId,
    },
}
