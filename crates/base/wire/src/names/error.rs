//! The errors of namespace operations.

use serde::{Deserialize, Serialize};

/// Why a [`MetaOp`](super::MetaOp) failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum MetaError {
    /// No such name or inode.
    #[error("no such file or directory")]
    NotFound,
    /// The name already exists.
    #[error("file exists")]
    Exists,
    /// The inode is not a directory.
    #[error("not a directory")]
    NotDir,
    /// The inode is a directory.
    #[error("is a directory")]
    IsDir,
    /// The directory has entries.
    #[error("directory not empty")]
    NotEmpty,
    /// A name is empty, longer than 255 bytes, or contains `/` or NUL.
    #[error("invalid name (must be 1 to 255 bytes, without `/` or NUL)")]
    BadName,
    /// An argument is invalid, or a rename would move a directory into itself.
    #[error("invalid argument")]
    Invalid,
    /// The inode has the maximum number of hard links.
    #[error("too many links")]
    TooManyLinks,
    /// Too few chunk servers have free space for a new chunk.
    #[error("too few chunk servers with free space")]
    NoSpace,
    /// This version does not support the operation.
    #[error("not supported by this version")]
    Unsupported,
    /// The caller does not hold the required lease.
    #[error("the lease on the file was lost")]
    NotHeld,
    /// The file would exceed the maximum size.
    #[error("file too large")]
    TooLarge,
    /// The session has ended.
    #[error("the session has ended")]
    SessionGone,
    /// No such extended attribute.
    #[error("no such extended attribute")]
    NoAttr,
    /// The value of an extended attribute is longer than 64 KiB.
    #[error("extended attribute value too large (maximum 64 KiB)")]
    TooLong,
    /// The name of an extended attribute is empty, longer than 255 bytes, or contains NUL.
    #[error("invalid extended attribute name (must be 1 to 255 bytes, without NUL)")]
    Range,
    /// The inode's extended attributes would exceed 256 KiB in total, or their names 64 KiB.
    #[error("no space for another extended attribute (limits per inode: 256 KiB in total, 64 KiB of names)")]
    AttrsFull,
    /// The file has a pending zero range, which must be zeroed before the file grows beyond its start.
    #[error("the truncated range of the file must be zeroed before the file can grow")]
    Unzeroed,
    /// The file already has 4,096 locks.
    #[error("too many locks on one file (maximum 4,096)")]
    LocksFull,
    /// There is no such metadata server.
    #[error("no such metadata server")]
    NoMds,
    /// Too few of the remaining metadata servers are running and up to date to form a quorum.
    #[error("quorum would be lost: too few of the remaining metadata servers are running and up to date")]
    Quorum,
    /// The cluster already has seven metadata servers, including those being removed.
    #[error("too many metadata servers (maximum 7, including those being removed)")]
    MdsFull,
    /// The chunk server does not exist or was removed.
    #[error("no such chunk server")]
    NoCs,
    /// Too few chunk servers or hosts would remain for the replica counts that files require.
    #[error("too few chunk servers would remain for the required number of replicas")]
    TooFewCs,
    /// The remaining chunk servers do not have enough free space for the server's replicas.
    #[error("not enough free space on the remaining chunk servers for this server's replicas")]
    CsFull,
    /// The cluster has no password.
    #[error("the cluster was created without a password")]
    NoPassword,
    /// The limit of 1,024 revoked hosts has been reached.
    #[error("too many revoked hosts (maximum 1,024); change the password twice to clear the list")]
    RevokedFull,
    /// A password change is in progress, and some hosts do not have a new key yet.
    #[error("a password change is still in progress; try again in a minute")]
    Changing,
    /// The settings were changed concurrently.
    #[error("the settings were changed concurrently; read them again and retry")]
    Changed,
    /// An inode flag forbids the change.
    #[error("operation not permitted: the file or its directory is immutable or append-only; see `lsattr`")]
    NotPermitted,
    /// The change would exceed the quota of a directory, or that of an owner below it.
    #[error("disk quota exceeded; see `pstorage attr get`")]
    QuotaExceeded,
    /// The links of one file would be under different quotas, or the owners in a moved tree cannot be counted at once.
    #[error(
        "a file cannot have links under different quotas, and a large directory cannot move into or out of quotas per user or \
         group; copy it instead"
    )]
    CrossQuota,
    /// The operation needs [`crate::details::DETAILS_LEVEL`].
    #[error(
        "ACLs, whiteouts, inode flags and quotas need feature level 5; upgrade all servers and run `pstorage upgrade finalize`"
    )]
    LevelTooLow,
    /// The operation would change the cluster's configuration. It is never the result of a logged operation.
    #[error(
        "permission denied: this host has a client-only key, which cannot change volumes, snapshots, iSCSI targets or the \
         cluster's defaults; run the command on another host, or get a server key with `auth login`"
    )]
    ClientOnlyKey,
    /// The operation would bypass the owner of an exclusive volume. It is never the result of a logged operation.
    #[error("the volume is exclusive, so only its owner's gateway can change it; see `pstorage volume info`")]
    Exclusive,
    /// The key is scoped, and does not allow the operation. It is never the result of a logged operation.
    #[error(
        "permission denied: this key does not have that right, or the volume or directory is outside its scope, or the volume \
         uses csnap; `pstorage key list` on a storage host shows what it allows"
    )]
    OutOfScope,
    /// A restore has quarantined the file or snapshot. It is never the result of a logged operation.
    #[error(
        "it is quarantined, because it or its base was deleted or lost data after the backup from which the metadata was \
         restored; see `pstorage metadata report`. Delete it, or accept a loss with `pstorage metadata accept-loss --zeros`"
    )]
    Quarantined,
    /// A file operation would harm a volume or a record of the cluster. It is never the result of a logged operation.
    #[error(
        "operation not permitted: volumes and the cluster's own records are protected from file operations; use `pstorage \
         volume` and the other commands, or turn the protection off with `pstorage config set volume.protect=0`"
    )]
    Protected,
    /// The operation would change something below a `.snapshots` directory.
    #[error("snapshots are read-only; use `pstorage fs clone`, `fs rollback` or `fs snapshot --delete`")]
    ReadOnly,
    /// A rename or a link would enter or leave a directory that has snapshots.
    #[error("a file cannot be moved or linked into or out of a directory that has snapshots; copy it instead")]
    CrossSnapshot,
}
