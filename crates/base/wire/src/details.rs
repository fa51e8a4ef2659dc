//! What the first release's [`Attr`](crate::names::Attr) has no fields for: allocation, access control lists, inode flags
//! and quotas. The messages belong to [`Features::INODE_DETAILS`](crate::hello::Features::INODE_DETAILS).

use crate::file_snapshots::SnapshotTerms;
use crate::meta::{AttrCacheGrant, Grant};
use crate::names::{FileKind, MetaError, MetaOp, MetaOutcome, NewInode, RenameMode};
use crate::owner_quotas::OwnerTerms;
use serde::{Deserialize, Serialize};
use types::{InodeId, SessionId};

/// The feature level from which access control lists, whiteouts, inode flags and quotas are stored.
pub const DETAILS_LEVEL: u16 = 5;
/// The most sizes in one [`MetaOp::ReportSizes`].
pub const REPORTED_SIZES_MAX: usize = 1024;

/// One of the two POSIX access control lists of an inode.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum AclKind {
    /// Controls access to the inode.
    Access,
    /// Inherited by the inodes that are created in a directory.
    Default,
}

impl AclKind {
    /// The extended attribute that holds the list.
    pub fn xattr(self) -> &'static [u8] {
        match self {
            AclKind::Access => b"system.posix_acl_access",
            AclKind::Default => b"system.posix_acl_default",
        }
    }
    /// Returns the list that this extended attribute holds, if any.
    pub fn of_xattr(name: &[u8]) -> Option<AclKind> {
        [AclKind::Access, AclKind::Default].into_iter().find(|kind| kind.xattr() == name)
    }
    /// Returns the permission bits that say the same as a list of this kind, if there are any.
    pub fn equivalent_mode(self, value: &[u8]) -> Option<u16> {
        let (entries, rest) = value.strip_prefix(&[2, 0, 0, 0])?.as_chunks::<8>();
        match (self, entries, rest) {
            (AclKind::Access, &[[1, 0, u @ ..8, 0, ..], [4, 0, g @ ..8, 0, ..], [0x20, 0, o @ ..8, 0, ..]], []) => {
                Some(u16::from(u) << 6 | u16::from(g) << 3 | u16::from(o))
            }
            _ => None,
        }
    }
}

/// The flags of chattr(1).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct InodeFlags {
    /// Nothing may change.
    pub immutable: bool,
    /// A file accepts only appends, and a directory only new entries.
    pub append_only: bool,
}

impl InodeFlags {
    /// Whether any flag is set.
    pub fn is_set(self) -> bool {
        self.immutable || self.append_only
    }
    /// Whether the content may be changed, by an addition at its end or in another way.
    pub fn allows_change(self, is_append: bool) -> bool {
        !self.immutable && (is_append || !self.append_only)
    }
}

/// Further attributes of an inode. Most inodes have the default, which is not sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Details {
    /// For a file that lacks some of its chunks, the bytes that the others can hold.
    pub allocated: Option<u64>,
    pub flags: InodeFlags,
    /// The inode has an access control list of either kind.
    pub has_acl: bool,
}

/// What a directory tree holds, or may hold.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Usage {
    /// The total size of the regular files, including holes.
    pub bytes: u64,
    /// The number of inodes of all types, without the top directory.
    pub files: u64,
}

/// The quota of a directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Quota {
    pub directory: InodeId,
    /// 0 stands for no limit.
    pub limit: Usage,
    pub used: Usage,
}

impl Quota {
    /// The bytes that may still be added, if they are limited.
    pub fn bytes_left(&self) -> Option<u64> {
        (self.limit.bytes > 0).then(|| self.limit.bytes.saturating_sub(self.used.bytes))
    }
    /// The inodes that may still be added, if they are limited.
    pub fn files_left(&self) -> Option<u64> {
        (self.limit.files > 0).then(|| self.limit.files.saturating_sub(self.used.files))
    }
}

/// How much the files below a directory may still grow.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ByteQuota {
    /// The nearest directory with a limit on bytes.
    pub directory: InodeId,
    /// The least that it or a directory above it has left.
    pub left: u64,
}

impl ByteQuota {
    /// Combines nested quotas, given nearest first.
    pub fn of(quotas: &[Quota]) -> Option<ByteQuota> {
        let limits = quotas.iter().filter_map(|q| Some(ByteQuota { directory: q.directory, left: q.bytes_left()? }));
        limits.reduce(|nearest, outer| ByteQuota { left: nearest.left.min(outer.left), ..nearest })
    }
}

/// The restrictions that the holder of a write lease enforces. The flags do not change while the file is leased.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LeaseTerms {
    pub flags: InodeFlags,
    pub quota: Option<ByteQuota>,
    /// These apply to readers too, and travel beside the others in [`FromMds`](crate::FromMds).
    #[serde(skip)]
    pub snapshots: SnapshotTerms,
    /// These travel beside the others too.
    #[serde(skip)]
    pub owners: Option<OwnerTerms>,
}

/// The space that is available to an inode.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Space {
    /// The bytes that the available servers can hold with the inode's layout.
    pub total: u64,
    /// The part of `total` that can still be written.
    pub free: u64,
    /// The number of inodes in the cluster.
    pub files: u64,
    /// What is below a directory. For a file, `bytes` is its allocated part.
    pub used: Usage,
    /// The quotas of the inode and of the directories above it, nearest first.
    pub quotas: Vec<Quota>,
}

/// A [`FromMds::MetaOk`](crate::FromMds::MetaOk) with details or lease terms.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DetailedReply {
    pub session: SessionId,
    pub slot: u16,
    pub seq: u32,
    pub outcome: Result<MetaOutcome, MetaError>,
    pub grant: Option<Grant>,
    pub cacheable: Option<AttrCacheGrant>,
    /// For those of the [returned inodes](MetaOutcome::inodes) whose details are not the default.
    pub details: Vec<(InodeId, Details)>,
    /// The terms of `grant`.
    pub terms: LeaseTerms,
}

impl MetaOp {
    /// Whether only a leader with [`crate::hello::Features::INODE_DETAILS`] knows the operation. If it is a write, it also needs
    /// [`DETAILS_LEVEL`].
    pub fn needs_details(&self) -> bool {
        matches!(
            self,
            MetaOp::MakeNode { .. }
                | MetaOp::MakeTmpfile { .. }
                | MetaOp::SetAcl { .. }
                | MetaOp::SetFlags { .. }
                | MetaOp::SetQuota { .. }
                | MetaOp::ReportSizes { .. }
                | MetaOp::Space { .. }
                | MetaOp::Rename { mode: RenameMode::Whiteout { .. }, .. }
        )
    }
    /// Returns the operation that has the same effect in a cluster without access control lists and quotas, if there is one.
    pub fn without_details(self) -> Option<MetaOp> {
        let masked = |new: NewInode, umask: u16| NewInode { mode: new.mode & !umask, ..new };
        match self {
            MetaOp::MakeNode { parent, name, new, umask, kind: FileKind::Dir, .. } => {
                Some(MetaOp::Mkdir { parent, name, new: masked(new, umask) })
            }
            MetaOp::MakeNode { parent, name, new, umask, kind, rdev } => {
                Some(MetaOp::Mknod { parent, name, new: masked(new, umask), kind, rdev })
            }
            MetaOp::MakeTmpfile { parent, new, umask } => {
                Some(MetaOp::Tmpfile { parent, new: masked(new, umask), layout: None })
            }
            MetaOp::Space { .. } => Some(MetaOp::Statfs),
            op => (!op.needs_details()).then_some(op),
        }
    }
}

impl MetaError {
    /// Returns the closest error that a client without [`crate::hello::Features::INODE_DETAILS`] knows.
    pub fn without_details(self) -> MetaError {
        match self {
            MetaError::QuotaExceeded => MetaError::NoSpace,
            MetaError::NotPermitted
            | MetaError::ClientOnlyKey
            | MetaError::OutOfScope
            | MetaError::Quarantined
            | MetaError::Protected
            | MetaError::Exclusive
            | MetaError::CrossQuota
            | MetaError::ReadOnly
            | MetaError::CrossSnapshot
            | MetaError::LevelTooLow => MetaError::Unsupported,
            known => known,
        }
    }
}
