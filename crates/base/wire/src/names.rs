//! Namespace operations and their results. Every modifying operation is committed through the Raft log, with a
//! timestamp assigned by the leader.

mod error;
mod required_features;

pub use error::MetaError;

use crate::details::{AclKind, InodeFlags, Quota, Space};
use crate::file_snapshots;
use crate::locks::{Lock, LockFamily, LockOwner, LockResult};
use crate::meta::FileEnd;
use crate::modes::STICKY;
use crate::owner_quotas;
use crate::trust::Secret;
use crate::volume::attachment::{AttachmentReply, Change};
use serde::{Deserialize, Serialize};
use types::{InodeId, Layout, LayoutChange, LeaseEpoch, NAME_MAX, Nanos, SessionId};

/// Whether a directory entry can have this name.
pub fn is_valid_name(name: &[u8]) -> bool {
    (1..=NAME_MAX).contains(&name.len()) && name != b"." && name != b".." && !name.iter().any(|b| matches!(b, b'/' | 0))
}

/// The type of an inode.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum FileKind {
    File,
    Dir,
    Symlink,
    Fifo,
    CharDev,
    BlockDev,
    Socket,
}

/// The attributes of an inode. Times are nanoseconds since the Unix epoch.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Attr {
    pub ino: InodeId,
    pub kind: FileKind,
    /// Permission bits (mask 0o7777).
    pub mode: u16,
    pub uid: u32,
    pub gid: u32,
    /// The number of hard links.
    pub nlink: u32,
    /// The size in bytes.
    pub size: u64,
    /// The device number, for device files.
    pub rdev: u64,
    /// The time of the last access.
    pub atime: i64,
    /// The time of the last content change.
    pub mtime: i64,
    /// The time of the last inode change.
    pub ctime: i64,
    /// The creation time.
    pub btime: i64,
    /// The number of times the file has been truncated.
    pub truncate_gen: u32,
    /// The inode generation, for file handles.
    pub generation: u32,
}

impl Attr {
    /// Returns the attributes of a new, empty inode with one link and all timestamps zero.
    pub fn new(ino: InodeId, kind: FileKind, mode: u16) -> Attr {
        Attr {
            ino,
            kind,
            mode,
            uid: 0,
            gid: 0,
            nlink: 1,
            size: 0,
            rdev: 0,
            atime: 0,
            mtime: 0,
            ctime: 0,
            btime: 0,
            truncate_gen: 0,
            generation: 0,
        }
    }
}

/// The new value of a timestamp.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SetTime {
    /// The leader's clock when it accepts the operation.
    Now,
    /// Nanoseconds since the Unix epoch.
    At(i64),
}

/// The attributes to change; `None` leaves a field unchanged. The ctime is always updated.
///
/// Unless `mode` is also set, changing the owner or group of a regular file clears its set-user-ID bit, and its
/// set-group-ID bit if it is group-executable.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SetAttr {
    /// Permission bits.
    pub mode: Option<u16>,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    pub atime: Option<SetTime>,
    pub mtime: Option<SetTime>,
    /// Set after a write by an unprivileged user. Clears the set-user-ID bit of a regular file, and its set-group-ID
    /// bit if it is group-executable.
    pub clear_privileges: bool,
    /// The new size. This can only extend the file with a hole, or shrink a file that has no chunks beyond the new
    /// size. See also [`MetaOp::Truncate`].
    pub size: Option<u64>,
}

/// The initial attributes of a new inode.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NewInode {
    /// Permission bits.
    pub mode: u16,
    pub uid: u32,
    pub gid: u32,
    /// The modification time; `None` means the current time.
    pub mtime: Option<i64>,
    /// Use the mode and group exactly as given. Otherwise, inodes created in a set-group-ID directory inherit its
    /// group, and subdirectories also inherit the bit.
    pub exact: bool,
}

/// What a rename does when the new name exists.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum RenameMode {
    /// Replaces the existing entry.
    #[default]
    Replace,
    /// Fails with [`MetaError::Exists`].
    NoReplace,
    /// Atomically exchanges the two entries, which must both exist.
    Exchange,
    /// Like `Replace` or `NoReplace`, and leaves a whiteout of this owner under the old name: a character device with the
    /// number 0, with which overlayfs hides a name in its lower layers.
    Whiteout { replace: bool, uid: u32, gid: u32 },
}

impl RenameMode {
    /// Whether an existing target loses its link.
    pub fn replaces(self) -> bool {
        matches!(self, RenameMode::Replace | RenameMode::Whiteout { replace: true, .. })
    }
}

/// The user who removes or replaces a directory entry. The client's kernel checks the sticky bit against the inode that
/// it looked up, but another host may have pointed the name at a different inode since.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Remover {
    pub uid: u32,
    /// Inodes that the kernel has allowed this user to remove, possibly because of a capability.
    pub checked: Vec<InodeId>,
}

impl Remover {
    /// Returns true unless the sticky bit of `directory` protects `entry` from this user.
    pub fn may_remove(&self, directory: &Attr, entry: &Attr) -> bool {
        directory.mode & STICKY == 0
            || [directory.uid, entry.uid].contains(&self.uid)
            || self.checked.contains(&entry.ino)
    }
}

/// Whether setting an extended attribute may create it, replace it, or both.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum XattrMode {
    /// Creates or replaces the attribute.
    #[default]
    Either,
    /// Fails if the attribute exists.
    Create,
    /// Fails if the attribute does not exist.
    Replace,
}

/// Longest name of an extended attribute, in bytes.
pub const XATTR_NAME_MAX: usize = 255;
/// Longest value of an extended attribute, in bytes.
pub const XATTR_VALUE_MAX: usize = 64 << 10;
/// The maximum total size in bytes of the names and values of one inode's extended attributes.
pub const XATTR_ALL_MAX: usize = 256 << 10;
/// The maximum total size in bytes of the names of one inode's extended attributes, counting a terminator for each.
/// This is the limit of listxattr(2) on Linux.
pub const XATTR_LIST_MAX: usize = 64 << 10;

/// An operation executed by the metadata service. Each variant names the [`MetaOutcome`] that it returns.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MetaOp {
    /// Looks up a name in a directory. Returns `Attr`.
    Lookup { parent: InodeId, name: Vec<u8> },
    /// Reads the attributes of an inode. Returns `Attr`.
    Getattr { ino: InodeId },
    /// Looks up the parent of a directory. The root is its own parent. Returns `Attr`.
    Parent { ino: InodeId },
    /// Lists the entries after `after` in byte order, up to about 256 KiB. Returns `Names`.
    Readdir {
        ino: InodeId,
        /// The name to resume after; empty to start at the beginning.
        after: Vec<u8>,
        /// The maximum number of entries to return.
        limit: u32,
    },
    /// Reads the inline data of a file or the target of a symbolic link. Returns `Body`.
    ReadBody { ino: InodeId },
    /// Opens a file in order to acquire a lease. Returns `Attr`.
    Open { ino: InodeId },
    /// Creates a regular file. Returns `Attr`.
    Create {
        parent: InodeId,
        name: Vec<u8>,
        new: NewInode,
        /// Initial content of up to 2 KiB, stored inline in the inode.
        body: Option<Vec<u8>>,
        /// Overrides the layout inherited from the directory.
        layout: Option<Layout>,
        /// Fail if the name exists. Otherwise the existing file is returned.
        exclusive: bool,
    },
    /// Creates a directory. Returns `Attr`.
    Mkdir { parent: InodeId, name: Vec<u8>, new: NewInode },
    /// Creates a symbolic link. Returns `Attr`.
    Symlink { parent: InodeId, name: Vec<u8>, new: NewInode, target: Vec<u8> },
    /// Creates an inode of any type other than a directory or symbolic link. Returns `Attr`.
    Mknod {
        parent: InodeId,
        name: Vec<u8>,
        new: NewInode,
        kind: FileKind,
        /// The device number, stored for device files only.
        rdev: u64,
    },
    /// Creates an unnamed regular file, which is retained until the calling session links or forgets it. Returns
    /// `Attr`.
    Tmpfile {
        /// The directory from which the file inherits its layout and group.
        parent: InodeId,
        new: NewInode,
        /// Overrides the layout inherited from the directory.
        layout: Option<Layout>,
    },
    /// Creates a hard link. An orphan can be linked only by a session that it is retained for. Returns `Attr`.
    Link { ino: InodeId, parent: InodeId, name: Vec<u8> },
    /// Removes a directory entry that is not itself a directory. Returns `Removed`.
    Unlink {
        parent: InodeId,
        name: Vec<u8>,
        /// The calling session may have the file open. If this was the last link, the inode is retained as an orphan
        /// until [`MetaOp::Forget`].
        keep: bool,
    },
    /// Releases an orphan that the calling session no longer has open. Idempotent. Returns `Done`.
    Forget { ino: InodeId },
    /// Removes an empty directory. Returns `Done`.
    Rmdir { parent: InodeId, name: Vec<u8> },
    /// Renames an entry. Does nothing if both names refer to the same inode. Returns `Removed`.
    Rename {
        parent: InodeId,
        name: Vec<u8>,
        to_parent: InodeId,
        to_name: Vec<u8>,
        mode: RenameMode,
        /// The calling session may have the replaced inode open; see `Unlink`.
        keep: bool,
    },
    /// Changes attributes. Returns `Attr`.
    Setattr { ino: InodeId, set: SetAttr },
    /// Shrinks or extends a file. The caller must hold the write lease and have no I/O outstanding beyond `size`.
    ///
    /// Chunks entirely beyond the new size are removed. The data that the last chunk still holds beyond it becomes the
    /// file's pending zero range, which must be zeroed before anything is written beyond its start. Returns `Attr`.
    Truncate {
        ino: InodeId,
        size: u64,
        /// The epoch of the write lease. The operation fails with `NotHeld` if that lease is no longer held.
        epoch: LeaseEpoch,
        /// The previous file size according to the lease holder.
        end: u64,
        /// The pending zero range, if any, has been zeroed durably on all members.
        zeroed: bool,
    },
    /// Stores up to 2 KiB as the inline data of a file without chunks, and sets the file size to its length. The caller
    /// must hold the write lease. Returns `Attr`.
    SetBody {
        ino: InodeId,
        body: Vec<u8>,
        /// The modification time by the lease holder's clock, which never moves backwards; `None` uses the leader's
        /// clock.
        mtime: Option<i64>,
        /// The epoch of the write lease. The operation fails with `NotHeld` if that lease is no longer held.
        epoch: LeaseEpoch,
    },
    /// Discards the inline data of a file after it has been written to a chunk. The size is unchanged. The caller must
    /// hold the write lease. Returns `Attr`.
    #[doc(alias = "RemoveInlineData")]
    Unbody {
        ino: InodeId,
        /// The epoch of the write lease. The operation fails with `NotHeld` if that lease is no longer held.
        epoch: LeaseEpoch,
    },
    /// Sets an extended attribute. Returns `Done`.
    Setxattr {
        ino: InodeId,
        /// 1 to 255 bytes, without NUL.
        name: Vec<u8>,
        /// At most 64 KiB.
        value: Vec<u8>,
        mode: XattrMode,
    },
    /// Reads an extended attribute. Returns `Body`.
    Getxattr { ino: InodeId, name: Vec<u8> },
    /// Lists the names of all extended attributes. Returns `List`.
    Listxattr { ino: InodeId },
    /// Removes an extended attribute. Returns `Done`.
    Removexattr { ino: InodeId, name: Vec<u8> },
    /// Reads the total and free space. Returns `Statfs`.
    Statfs,
    /// Changes the layout of a file, or the layout that new inodes in a directory inherit. Replicas are added or
    /// removed in the background. The chunk size of a file cannot change once it has chunks. Returns `Done`.
    SetLayout {
        /// A file or directory.
        ino: InodeId,
        change: LayoutChange,
    },
    /// Reads the attributes, layout, chunks and views of an inode. Returns `Info`.
    Info { ino: InodeId },
    /// Allocates an id for a chunk server, once, when its directory is created. Returns `Cs`.
    NewCs {
        /// A random number chosen by the caller. A retry with the same nonce gets the same id.
        nonce: u64,
    },
    /// Acquires a lock, replacing any lock that its owner holds on the same bytes. Returns `Lock`.
    Lock {
        ino: InodeId,
        family: LockFamily,
        /// The owner must belong to the calling session.
        lock: Lock,
        /// If set, a conflicting request is queued under this number, unless it would deadlock. If `None`, the request
        /// does not block.
        wait: Option<u64>,
    },
    /// Releases an owner's locks on a byte range. Returns `Done`.
    Unlock {
        ino: InodeId,
        family: LockFamily,
        /// The owner must belong to the calling session.
        owner: LockOwner,
        /// The first byte of the range.
        start: u64,
        /// The exclusive end of the range.
        end: u64,
    },
    /// Cancels a queued lock request. Returns `Lock`, with `Waits` if the request was cancelled or `Held` if it had
    /// already been granted.
    Unwait {
        ino: InodeId,
        family: LockFamily,
        /// Identifies the lock wait within the session.
        number: u64,
    },
    /// Tests for a conflicting lock. Returns `Lock`, with `Busy` or `Held`.
    TestLock { ino: InodeId, family: LockFamily, lock: Lock },
    /// Polls a queued lock request. Returns `Lock`, with `Waits` or `Held`.
    Waiting {
        ino: InodeId,
        family: LockFamily,
        /// The session that queued the request.
        session: SessionId,
        /// Identifies the lock wait within the session.
        number: u64,
    },
    /// Allocates an id for a metadata server, once, when its directory is created. The server joins as a non-voting
    /// member and can become a voter after it has caught up. Returns `Mds`.
    NewMds {
        /// A random number chosen by the caller. A retry with the same nonce gets the same id.
        nonce: u64,
        /// The address at which other metadata servers reach it.
        addr: String,
    },
    /// Permanently removes a metadata server from the cluster. Returns `Done`.
    RmMds { mds: types::MdsId },
    /// Drains a chunk server: its replicas move to other servers, and it is permanently removed once it is empty.
    /// Returns `Done`.
    ReleaseCs {
        cs: types::CsId,
        /// Proceed even if the remaining servers cannot currently take all its replicas.
        force: bool,
    },
    /// Returns a chunk server that is draining or in maintenance to normal service. Returns `Done`.
    KeepCs { cs: types::CsId },
    /// Replaces the cluster password and the certificate authority, which invalidates all certificates of the previous
    /// authority. Returns `Done`.
    ChangePassword {
        /// The authority's key and certificate.
        authority: Secret,
        /// The record against which password proofs are verified.
        password: Secret,
    },
    /// Revokes a host's key. The host must authenticate with the password again. Returns `Done`.
    Revoke {
        /// The host name, as it appears in the certificate.
        host: String,
    },
    /// Reads the settings that operators have changed. Returns `Settings`.
    Settings,
    /// Changes settings atomically. Returns `Settings`.
    Configure {
        /// (name, value) pairs. An empty value restores the default.
        changes: Vec<(String, String)>,
        /// If set, the operation fails with `Changed` unless the settings are still at this version.
        version: Option<u64>,
    },
    /// Changes the storage tier of a file, or the tier that new inodes in a directory inherit. Replicas move in the
    /// background, without involving lease holders. Returns `Done`.
    SetTier {
        /// A file or directory.
        ino: InodeId,
        /// Less than [`types::TIERS`].
        tier: u8,
    },
    /// Puts a chunk server into maintenance until `KeepCs`: the cluster waits for it to return when it is offline.
    /// Returns `Done`.
    MaintainCs { cs: types::CsId },
    /// Lists the sessions that hold locks on these files. Returns `Lockers`.
    Lockers { inos: Vec<InodeId> },
    /// Terminates another session as if it had expired, releasing its locks. The leader blocks the session with a
    /// separate command and replies when that is committed; this operation itself is never logged. Returns `Done`.
    EndSession { session: SessionId },
    /// Like `Mkdir` or `Mknod`. The bits of `umask` are removed from the mode, unless the parent has a default access
    /// control list. Returns `Attr`.
    MakeNode { parent: InodeId, name: Vec<u8>, new: NewInode, umask: u16, kind: FileKind, rdev: u64 },
    /// Like `Tmpfile`, with a umask as in `MakeNode`. Returns `Attr`.
    MakeTmpfile { parent: InodeId, new: NewInode, umask: u16 },
    /// Sets an access control list. One of the kind `Access` also sets the permission bits. Returns `Attr`.
    SetAcl {
        ino: InodeId,
        kind: AclKind,
        /// In the format of Linux's extended attributes. An empty value removes the list.
        value: Vec<u8>,
        /// The caller is not in the file's group, so the set-group-ID bit is cleared.
        clear_set_gid: bool,
    },
    /// Sets the flags of a file or directory, after all leases on it have been returned. Returns `Attr`.
    SetFlags { ino: InodeId, flags: InodeFlags },
    /// Changes the quota of a directory. `None` leaves a limit unchanged, and 0 removes it. Returns `Done`.
    SetQuota { ino: InodeId, bytes: Option<u64>, files: Option<u64> },
    /// Commits the sizes of files that the session is writing. Returns the `Quotas` of `ino`.
    ReportSizes { ino: InodeId, ends: Vec<FileEnd> },
    /// Like `Statfs`, for the layout and quotas of an inode. Returns `Space`, or `Statfs` if the leader is too old.
    Space { ino: InodeId },
    /// Reads who may write a volume. Returns `Attachment`.
    Attachment { ino: InodeId },
    /// Changes that. `volume` is the name for the event log. Returns `Attachment`.
    ChangeAttachment { ino: InodeId, volume: String, change: Box<Change> },
    /// Reads about a file's native snapshots. Returns `Snapshots`.
    Snapshots(Box<file_snapshots::Query>),
    /// Changes them. Returns `SnapshotsChanged`.
    ChangeSnapshots(Box<file_snapshots::Change>),
    /// Changes how the quiet chunks of a file are erasure coded, or what new inodes in a directory inherit. Chunks are converted
    /// in the background. Fails with `TooFewCs` if the cluster has fewer failure domains than shards. Returns `Done`.
    SetEncoding { ino: InodeId, encoding: Option<types::Encoding> },
    /// Like `SetQuota`, for the inodes of one owner or of each. Fails with `TooLarge` if too many owners have limits. Returns `Done`.
    SetOwnerQuota { ino: InodeId, subject: owner_quotas::Subject, bytes: Option<u64>, files: Option<u64> },
    /// Reads quotas per user and group. Returns `OwnerQuotas`.
    OwnerQuotas { ino: InodeId, query: owner_quotas::Query },
    /// Reads or changes the state of a share.
    Share(Box<crate::file_shares::ShareOp>),
}

impl MetaOp {
    /// Whether the operation modifies the state and therefore goes through the Raft log.
    pub fn is_write(&self) -> bool {
        if let MetaOp::Share(op) = self {
            return op.is_write();
        }
        !matches!(
            self,
            MetaOp::Lookup { .. }
                | MetaOp::Getattr { .. }
                | MetaOp::Parent { .. }
                | MetaOp::Getxattr { .. }
                | MetaOp::Listxattr { .. }
                | MetaOp::Statfs
                | MetaOp::Space { .. }
                | MetaOp::OwnerQuotas { .. }
                | MetaOp::Attachment { .. }
                | MetaOp::Snapshots(_)
                | MetaOp::Readdir { .. }
                | MetaOp::ReadBody { .. }
                | MetaOp::Open { .. }
                | MetaOp::Info { .. }
                | MetaOp::TestLock { .. }
                | MetaOp::Lockers { .. }
                | MetaOp::EndSession { .. }
                | MetaOp::Waiting { .. }
                | MetaOp::Settings
        )
    }
    /// Returns the directory in which the operation creates an inode, and the name unless it is a temporary file.
    pub fn creation(&self) -> Option<(InodeId, Option<&[u8]>)> {
        match self {
            MetaOp::Create { parent, name, .. }
            | MetaOp::Mkdir { parent, name, .. }
            | MetaOp::Mknod { parent, name, .. }
            | MetaOp::MakeNode { parent, name, .. }
            | MetaOp::Symlink { parent, name, .. } => Some((*parent, Some(name))),
            MetaOp::Tmpfile { parent, .. } | MetaOp::MakeTmpfile { parent, .. } => Some((*parent, None)),
            _ => None,
        }
    }
}

impl MetaOp {
    /// Sets the session of the lock owner in a lock operation to the calling session.
    pub fn asked_by(mut self, asker: SessionId) -> MetaOp {
        match &mut self {
            MetaOp::Lock { lock, .. } | MetaOp::TestLock { lock, .. } => lock.owner.session = asker,
            MetaOp::Unlock { owner, .. } => owner.session = asker,
            MetaOp::Waiting { session, .. } => *session = asker,
            _ => {}
        }
        self
    }
}

/// How long a client may cache attributes, by its own clock, from when it sent the request. Later replies can extend
/// this.
pub const ATTR_CACHE_TTL: Nanos = Nanos::from_secs(1);

/// Returns the inodes whose current attributes a reply conveys. The client and the leader must agree on this set,
/// because the leader invalidates exactly what it believes the client has cached.
pub fn cacheable_inodes(op: &MetaOp, outcome: &Result<MetaOutcome, MetaError>) -> Vec<InodeId> {
    match (op, outcome) {
        // A client that caches a listing must be notified when the directory changes.
        (MetaOp::Readdir { ino, .. }, Ok(MetaOutcome::Names { entries, .. })) => {
            entries.iter().filter(|e| e.certain).map(|e| e.attr.ino).chain([*ino]).collect()
        }
        (_, Ok(MetaOutcome::Attr { attr, .. })) => vec![attr.ino],
        // The client can derive the directory's new attributes from those it had cached.
        (MetaOp::Unlink { parent, .. }, Ok(_)) => vec![*parent],
        _ => vec![],
    }
}

/// A directory entry.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DirEntry {
    pub name: Vec<u8>,
    pub attr: Attr,
    /// No other client is writing the file or may have written it without reporting. The size and times are therefore
    /// current, except for the caller's own writes.
    pub certain: bool,
    /// The inode has no extended attributes.
    pub bare: bool,
}

/// The result of a successful [`MetaOp`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MetaOutcome {
    /// The operation returns no data.
    Done,
    /// The state of the inode after the operation.
    Attr {
        attr: Attr,
        /// The layout of a file, or the layout that a directory's new entries inherit.
        layout: Layout,
        /// The content or link target is stored inline in the inode.
        inline: bool,
        /// The file's pending zero range as (start, end) in bytes, within one chunk. It must be zeroed before anything
        /// is written beyond its start.
        zero: Option<(u64, u64)>,
    },
    /// The result of an unlink or rename.
    Removed {
        /// The new attributes of the inode that lost a link; `nlink` is 0 if it was the last one. `None` if no inode
        /// lost a link.
        gone: Option<Attr>,
    },
    /// One page of a directory listing.
    Names {
        /// Sorted by name, in byte order.
        entries: Vec<DirEntry>,
        /// This is the last page.
        end: bool,
    },
    /// Inline data, a link target, or the value of an extended attribute.
    Body(Vec<u8>),
    /// Names of extended attributes, in byte order.
    List(Vec<Vec<u8>>),
    /// The space in bytes that is usable by files with the root directory's layout: the space last reported by the
    /// chunk servers, divided by the replica count.
    Statfs {
        /// The total space of the available servers.
        total: u64,
        /// The space that can still be written.
        free: u64,
        /// The number of inodes.
        files: u64,
    },
    /// The full description of a file.
    Info {
        attr: Attr,
        layout: Layout,
        /// The content is stored inline in the inode.
        inline: bool,
        /// (index, chunk, view).
        chunks: Vec<(u32, types::ChunkId, types::View)>,
    },
    /// The id of a new chunk server, and the cluster id.
    Cs(types::CsId, types::ClusterId),
    /// The result of a lock operation.
    Lock(LockResult),
    /// The configuration that a new metadata server needs in order to join.
    Mds {
        /// The id of the new server.
        id: types::MdsId,
        cluster: types::ClusterId,
        /// The initial voters of the Raft group.
        born: Vec<types::MdsId>,
        /// All metadata servers, with their peer addresses.
        group: Vec<(types::MdsId, String)>,
    },
    /// The settings that differ from their defaults.
    Settings {
        /// The number of changes so far.
        version: u64,
        /// (name, value) pairs, sorted by name.
        set: Vec<(String, String)>,
    },
    /// One entry per session that holds locks: the session, its host and mount point if the leader knows them, and one
    /// of the locked files.
    Lockers(Vec<(SessionId, String, InodeId)>),
    /// The space that is available to an inode.
    Space(Space),
    /// The quotas of an inode and of the directories above it, nearest first.
    Quotas(Vec<Quota>),
    /// Who may write a volume, after any change.
    Attachment(Box<AttachmentReply>),
    /// The reply to a query about native snapshots.
    Snapshots(Box<file_snapshots::Reply>),
    /// The result of a change of native snapshots.
    SnapshotsChanged(Box<Result<file_snapshots::Changed, file_snapshots::Refusal>>),
    /// The reply to a query about quotas per user and group.
    OwnerQuotas(Box<owner_quotas::Reply>),
    /// The state of an NFS share.
    Share(crate::file_shares::ShareStatus),
}

impl MetaOutcome {
    /// Returns the attributes in a reply to a lookup, a change or a listing.
    pub fn inodes(&self) -> impl Iterator<Item = &Attr> {
        let (one, listed) = match self {
            MetaOutcome::Attr { attr, .. } => (Some(attr), &[][..]),
            MetaOutcome::Names { entries, .. } => (None, &entries[..]),
            _ => (None, &[][..]),
        };
        one.into_iter().chain(listed.iter().map(|entry| &entry.attr))
    }
}
