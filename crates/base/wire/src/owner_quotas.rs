//! Quotas per user and group: limits on the bytes and inodes that each owner has below a directory.

use crate::details::{ByteQuota, Quota, Usage};
use crate::hello::Features;
use crate::meta::FromMds;
use crate::names::{MetaOp, MetaOutcome};
use serde::{Deserialize, Serialize};
use std::fmt;
use types::InodeId;

/// The feature level from which these quotas are stored.
pub const OWNER_QUOTAS_LEVEL: u16 = 16;
/// The operations, replies and grants of this module.
pub const OWNER_QUOTAS: Features = Features((OWNER_QUOTAS_LEVEL as u64) << 32);
/// A limit that exempts its owner from the default.
pub const UNLIMITED: u64 = u64::MAX;
/// The most users and groups that have limits of their own in one directory.
pub const OWNER_LIMITS_MAX: usize = 1 << 16;
/// The most owners in one [`Page`].
pub const PAGE_OWNERS_MAX: usize = 2048;

/// Which of an inode's two owners is meant.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub enum OwnerKind {
    #[default]
    User,
    Group,
}

impl OwnerKind {
    pub const ALL: [OwnerKind; 2] = [OwnerKind::User, OwnerKind::Group];

    pub fn name(self) -> &'static str {
        match self {
            OwnerKind::User => "user",
            OwnerKind::Group => "group",
        }
    }
}

/// A user or a group.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Owner {
    pub kind: OwnerKind,
    pub id: u32,
}

impl Owner {
    /// Returns the two owners of an inode.
    pub fn both(uid: u32, gid: u32) -> [Owner; 2] {
        [Owner { kind: OwnerKind::User, id: uid }, Owner { kind: OwnerKind::Group, id: gid }]
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind.name(), self.id)
    }
}

/// The owners to which a limit applies.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Subject {
    /// Each user or group that has no limit of its own, except for the id 0.
    Default(OwnerKind),
    Owner(Owner),
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Subject::Default(kind) => write!(f, "each {}", kind.name()),
            Subject::Owner(owner) => owner.fmt(f),
        }
    }
}

/// The argument of [`MetaOp::OwnerQuotas`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Query {
    /// Lists the owners that have inodes or limits in the directory. Returns `Page`.
    List { after: Option<Owner> },
    /// Reads one owner's quotas in the directory and those above it. Returns `Quotas`.
    Of(Owner),
}

/// The content of [`MetaOutcome::OwnerQuotas`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Reply {
    /// `None` if the directory has no quotas per user or group.
    Page(Option<Page>),
    /// Nearest first. A directory that does not limit this owner has the limit 0.
    Quotas(Vec<Quota>),
    /// Replaces the reply to [`MetaOp::ReportSizes`] for a file under such quotas.
    Terms { quota: Option<ByteQuota>, owners: OwnerTerms },
}

/// A part of the list of a directory's owners.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Page {
    /// The default limits of users and of groups. 0 stands for none.
    pub defaults: [Usage; 2],
    /// The inodes that existed before the first limit, and that are not included in the use yet.
    pub uncounted: u64,
    /// Users before groups, each by id.
    pub owners: Vec<OwnerUse>,
    pub is_last: bool,
}

/// What an owner has, and may have, below a directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OwnerUse {
    pub owner: Owner,
    /// The owner's own limit, as it was set. 0 stands for none, so that the default applies.
    pub own_limit: Usage,
    /// The limit that applies. 0 stands for no limit.
    pub limit: Usage,
    pub used: Usage,
}

/// How much a file may grow within the quotas of its owners.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OwnerTerms {
    /// The nearest directory with quotas per user or group.
    pub directory: InodeId,
    /// For the file's user and its group, if their bytes are limited.
    pub quotas: [Option<(Owner, ByteQuota)>; 2],
}

impl MetaOp {
    /// Returns the inode whose user or group the operation sets.
    pub fn owner_change(&self) -> Option<InodeId> {
        match self {
            MetaOp::Setattr { ino, set } if set.uid.is_some() || set.gid.is_some() => Some(*ino),
            _ => None,
        }
    }
    /// Whether only a leader with [`OWNER_QUOTAS`] knows the operation.
    pub fn needs_owner_quotas(&self) -> bool {
        matches!(self, MetaOp::SetOwnerQuota { .. } | MetaOp::OwnerQuotas { .. })
    }
}

impl FromMds {
    /// Whether only a client with [`OWNER_QUOTAS`] can decode the message.
    pub(crate) fn needs_owner_quotas(&self) -> bool {
        matches!(
            self,
            FromMds::GrantWithOwners(_)
                | FromMds::ReplyWithOwners(_)
                | FromMds::OwnerQuotas(_)
                | FromMds::MetaOk { outcome: Ok(MetaOutcome::OwnerQuotas(_)), .. }
        )
    }
}
