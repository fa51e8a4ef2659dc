//! Maps client errors to the errno values that applications see.

use client::ClientError;
use fuse::Errno;
use wire::names::MetaError;

/// Returns the errno for an error from the metadata cluster.
pub(crate) fn of_meta(e: MetaError) -> Errno {
    match e {
        MetaError::NotFound => Errno::NOENT,
        MetaError::Exists => Errno::EXIST,
        MetaError::NotDir => Errno::NOTDIR,
        MetaError::IsDir => Errno::ISDIR,
        MetaError::NotEmpty => Errno::NOTEMPTY,
        MetaError::BadName | MetaError::Invalid => Errno::INVAL,
        MetaError::TooManyLinks => Errno::MLINK,
        MetaError::NoSpace | MetaError::AttrsFull => Errno::NOSPC,
        MetaError::Unsupported | MetaError::LevelTooLow => Errno::OPNOTSUPP,
        MetaError::NotPermitted | MetaError::Protected => Errno::PERM,
        MetaError::ClientOnlyKey | MetaError::OutOfScope => Errno::ACCESS,
        MetaError::Exclusive => Errno::BUSY,
        MetaError::Quarantined => Errno::IO,
        MetaError::QuotaExceeded => Errno::DQUOT,
        MetaError::CrossQuota | MetaError::CrossSnapshot => Errno::XDEV,
        MetaError::ReadOnly => Errno::ROFS,
        MetaError::TooLarge => Errno::FBIG,
        MetaError::NoAttr => Errno::NODATA,
        MetaError::TooLong => Errno::TOOBIG,
        MetaError::Range => Errno::RANGE,
        MetaError::LocksFull => Errno::NOLCK,
        MetaError::NoMds
        | MetaError::Quorum
        | MetaError::MdsFull
        | MetaError::NoCs
        | MetaError::TooFewCs
        | MetaError::CsFull
        | MetaError::NoPassword
        | MetaError::Changing
        | MetaError::RevokedFull => Errno::INVAL,
        // The sticky bit protects an inode that the kernel has not checked. ESTALE makes it look the name up again.
        MetaError::Changed => Errno::STALE,
        // These concern leases and sessions, which applications know nothing about.
        MetaError::NotHeld | MetaError::SessionGone | MetaError::Unzeroed => Errno::IO,
    }
}

/// Returns the errno for any client error.
pub(crate) fn of(e: ClientError) -> Errno {
    match e {
        ClientError::Meta(e) => of_meta(e),
        ClientError::LeaseLost
        | ClientError::WritesLost
        | ClientError::SessionLost
        | ClientError::DataLost
        | ClientError::SnapshotDeleted => Errno::IO,
    }
}

/// Returns true if retrying the operation may succeed. Only idempotent operations may be retried.
pub(crate) fn is_transient(e: ClientError) -> bool {
    matches!(
        e,
        ClientError::LeaseLost
            | ClientError::SessionLost
            | ClientError::Meta(MetaError::NotHeld | MetaError::SessionGone)
    )
}

/// Returns the errno for a buffered write that failed later. Applications expect only ENOSPC or EIO from close and
/// fsync.
pub(crate) fn of_lost_write(e: ClientError) -> Errno {
    if of(e) == Errno::NOSPC { Errno::NOSPC } else { Errno::IO }
}
