//! NFS and SMB shares, and the grace period in which only an NFS share's clients may lock the files below it. See
//! `docs/internals/protocols/locks.md`.

use crate::hello::Features;
use serde::{Deserialize, Serialize};
use types::{InodeId, Nanos, SessionId};

/// The feature level from which a cluster can have shares.
pub const SHARES_LEVEL: u16 = 16;
/// The directory below the root with a directory for each share.
pub const SHARES_DIRECTORY: &str = ".shares";
/// The extended attribute of a share's directory with its definition. Only a server key reads it, and no mount.
pub const SHARE_XATTR: &str = "system.pstorage.share";
pub const SHARES_MAX: usize = 256;
/// The longest name of a share, in bytes.
pub const SHARE_NAME_MAX: usize = 48;
/// The leader ends a grace period that has lasted this long.
pub const GRACE_TIMEOUT: Nanos = Nanos::from_secs(120);

impl Features {
    /// [`ShareOp`] and its reply.
    pub const SHARES: Features = Features((SHARES_LEVEL as u64) << 32);
}

/// Whether other sessions may lock the files below an NFS share.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Grace {
    /// They may. The share's mount holds the locks of the NFS clients.
    Ended,
    /// They may not, because the NFS clients have yet to reclaim their locks.
    Active,
    /// They may, because the share has not returned in time. None has tried, so the NFS clients can still reclaim.
    Expired,
    /// They may, and one has tried. The next server must refuse all reclaims.
    Forfeited,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShareStatus {
    /// The session of the share's mount, unless that has ended or its server has stopped.
    pub server: Option<SessionId>,
    pub grace: Grace,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ShareOp {
    /// Makes the asking session the mount of an NFS share. The locks of its predecessor are released into a grace period.
    Serve { name: String, directory: InodeId },
    /// Starts a grace period, because the NFS server on the mount with this session is about to stop or has stopped.
    BeginGrace { name: String, server: SessionId },
    /// Ends the grace period, if this is still the session of the share's mount.
    EndGrace { name: String, server: SessionId },
    /// Forgets an NFS share, and ends its grace period.
    Remove { name: String },
    /// Logs a change of a share's definition.
    Report { name: String, change: String },
    /// Returns `Share`, or fails with `NotFound` if the share has never been served over NFS.
    Status { name: String },
    /// Fails with `NotFound` unless the inode is this directory or below it.
    Contains { directory: InodeId, ino: InodeId },
}

impl ShareOp {
    pub fn is_write(&self) -> bool {
        !matches!(self, ShareOp::Status { .. } | ShareOp::Contains { .. })
    }
}

impl From<ShareOp> for crate::names::MetaOp {
    fn from(op: ShareOp) -> Self {
        Self::Share(Box::new(op))
    }
}
