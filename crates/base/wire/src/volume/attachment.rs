//! Who may write a volume. See `docs/internals/protocols/attachments.md`.

use super::LockByte;
use crate::hello::Features;
use core::fmt;
use serde::{Deserialize, Serialize};
use types::SessionId;

/// The feature level from which attachments are stored.
pub const ATTACHMENT_LEVEL: u16 = 9;
/// The feature level from which [`Change::BecomeTarget`] exists.
pub const EXCHANGE_LEVEL: u16 = 16;
/// The feature level from which the cluster records the remote writers of shared volumes.
pub const SHARED_WRITERS_LEVEL: u16 = 18;
/// [`Change::BeginWriting`] and [`Change::EndWriting`].
pub const SHARED_WRITERS: Features = Features((SHARED_WRITERS_LEVEL as u64) << 32);
/// A command that resizes, flattens or rewrites an exclusive volume locks this byte, and may then write beside the owner.
pub const MAINTENANCE_BYTE: u64 = LockByte::Maintenance.offset();
/// The longest name of an owner, a host or an iSCSI target, in bytes.
pub const OWNER_NAME_MAX: usize = 255;
/// A volume remembers this many fenced writers.
pub const FENCED_WRITERS_MAX: usize = 64;

/// Whether a volume can have several writers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum AccessMode {
    #[default]
    Shared,
    Exclusive,
}

impl AccessMode {
    pub const NAMES: [&str; 2] = ["shared", "exclusive"];

    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }

    pub fn from_name(name: &str) -> Option<AccessMode> {
        [AccessMode::Shared, AccessMode::Exclusive].into_iter().find(|mode| mode.name() == name)
    }
}

/// Identifies the guest, device or program behind a gateway. It stays the same when the gateway restarts.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum WriterId {
    /// A process on the gateway's host.
    Process {
        /// The host's boot id.
        boot: u128,
        /// The inode number of the PID namespace.
        namespace: u64,
        pid: u32,
        /// Milliseconds from the boot to the start of the process, or 0 if unknown.
        start: u64,
        /// Tells apart the connections of a program that opens volumes without a gateway. Otherwise 0.
        connection: u64,
    },
    /// A local block device, with a number that is unique within the boot.
    Device { boot: u128, number: u64 },
    /// The initiators of an iSCSI target.
    Target(String),
    /// A client on another host.
    Address(String),
    /// A client on the gateway's host whose process is not visible.
    Unknown,
}

impl WriterId {
    /// The boot of the host to which the writer is bound.
    pub fn boot(&self) -> Option<u128> {
        match self {
            WriterId::Process { boot, .. } | WriterId::Device { boot, .. } => Some(*boot),
            WriterId::Target(_) | WriterId::Address(_) | WriterId::Unknown => None,
        }
    }

    /// Whether no later writer can have the same id.
    pub fn is_unique(&self) -> bool {
        self.boot().is_some()
    }

    /// Whether two connections with this id may come from different guests.
    pub fn is_anonymous(&self) -> bool {
        matches!(self, WriterId::Address(_) | WriterId::Unknown)
    }
}

impl fmt::Display for WriterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            WriterId::Process { pid, .. } => write!(f, "process {pid}"),
            WriterId::Device { .. } => f.write_str("a mapped device"),
            WriterId::Target(name) => write!(f, "iSCSI target {name}"),
            WriterId::Address(address) => write!(f, "the client at {address}"),
            WriterId::Unknown => f.write_str("a local client"),
        }
    }
}

/// The writer that uses an owner's right to write.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Writer {
    pub id: WriterId,
    /// The gateway's host.
    pub host: String,
    /// Chosen by the gateway. It differs after the gateway has restarted.
    pub token: Token,
    /// The session that gets write leases. `None` while the writer is not connected.
    pub session: Option<SessionId>,
}

impl fmt::Display for Writer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {}", self.id, self.host)
    }
}

/// Identifies one claim of a gateway, by the gateway's client id and a counter.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Token(pub u64, pub u64);

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Owner {
    pub name: String,
    /// Nanoseconds since 1970.
    pub since: i64,
    pub writer: Option<Writer>,
}

/// A writer that has lost the volume, and must not write it again.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FencedWriter {
    pub owner: String,
    pub id: WriterId,
    /// It was the losing side of a migration, so its guest is not running there.
    pub has_migrated: bool,
}

/// The stored state of one volume. The default is that of a shared volume, and needs no row.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Attachment {
    pub mode: AccessMode,
    pub owner: Option<Owner>,
    /// The owner was set by a command, and stays when its writer closes the volume.
    pub is_explicit: bool,
    /// The destination of a live migration, which may write as well.
    pub target: Option<Owner>,
    /// Oldest first.
    pub fenced: Vec<FencedWriter>,
    /// Sessions that have lost the right to write, and may still have writes under way.
    pub fencing: Vec<SessionId>,
}

/// The two places that a writer can have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    Owner,
    Target,
}

impl Attachment {
    pub fn is_exclusive(&self) -> bool {
        self.mode == AccessMode::Exclusive
    }

    pub fn get(&self, role: Role) -> Option<&Owner> {
        match role {
            Role::Owner => self.owner.as_ref(),
            Role::Target => self.target.as_ref(),
        }
    }

    pub fn writer(&self, role: Role) -> Option<&Writer> {
        self.get(role)?.writer.as_ref()
    }

    pub fn writers(&self) -> impl Iterator<Item = &Writer> {
        [Role::Owner, Role::Target].into_iter().filter_map(|role| self.writer(role))
    }

    pub fn role_of(&self, token: Token) -> Option<Role> {
        [Role::Owner, Role::Target].into_iter().find(|role| self.writer(*role).is_some_and(|w| w.token == token))
    }

    /// Whether the session may have a write lease.
    pub fn admits(&self, session: SessionId) -> bool {
        !self.is_exclusive() || self.writers().any(|writer| writer.session == Some(session))
    }

    pub fn is_fenced(&self, owner: &str, id: &WriterId) -> bool {
        let applies = |fenced: &FencedWriter| id.is_unique() || self.is_exclusive() && fenced.owner == owner;
        self.fenced.iter().any(|fenced| fenced.id == *id && applies(fenced))
    }

    /// Returns the fenced clients of an owner that [`Change::Readmit`] would admit.
    pub fn readmissible<'a>(&'a self, owner: &'a str) -> impl Iterator<Item = &'a WriterId> {
        self.fenced
            .iter()
            .filter(move |fenced| fenced.owner == owner && !fenced.id.is_unique())
            .map(|fenced| &fenced.id)
    }

    /// Completes "the volume is …".
    pub fn describe(&self, format_time: fn(i64) -> String) -> String {
        let Some(Owner { name, since, writer }) = &self.owner else {
            return if self.is_exclusive() { "exclusive, and has no owner" } else { "shared" }.into();
        };
        let writer = writer.as_ref().map(|writer| format!(", with {writer} as its writer")).unwrap_or_default();
        let target = self.target.as_ref().map(|target| format!(", and migrating to {}", target.name));
        format!("owned by {name} since {}{writer}{}", format_time(*since), target.unwrap_or_default())
    }

    /// Returns the place that a writer of this owner would take. Another writer may have it.
    pub fn role_for(&self, name: &str, id: &WriterId) -> Option<Role> {
        let is_owner = self.owner.as_ref().is_none_or(|owner| owner.name == name);
        match &self.target {
            None => is_owner.then_some(Role::Owner),
            // A new guest at the source would write beside the one that has migrated.
            Some(_) if is_owner && self.writer(Role::Owner).is_some_and(|w| w.id == *id) => Some(Role::Owner),
            Some(target) => (target.name == name).then_some(Role::Target),
        }
    }
}

/// A change of an [`Attachment`]. Each can be repeated, except that a forced one then fences the new writer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Change {
    SetMode(AccessMode),
    /// With `force`, the current writers are fenced, even if the owner stays the same.
    Attach {
        owner: String,
        force: bool,
    },
    /// Without `force`, the volume must have no writer other than the one with the token `exited`.
    Detach {
        force: bool,
        exited: Option<Token>,
    },
    BeginMigration {
        target: String,
    },
    FinishMigration,
    AbortMigration,
    /// A gateway admits a writer. `replaces` is the token of the writer in its place, which is the same one or has exited.
    ///
    /// With this change and the next two, a gateway states that it has no write in flight, and that it will check all its
    /// tokens against the reply before it sends another.
    Claim {
        owner: String,
        id: WriterId,
        host: String,
        token: Token,
        replaces: Option<Token>,
    },
    /// Moves a claim to the sender's session.
    Resume {
        token: Token,
    },
    /// The writer's last connection has ended. Unless `is_final`, the writer keeps its place, because it may reconnect.
    Release {
        token: Token,
        is_final: bool,
    },
    /// A gateway has fenced a writer of a shared volume.
    Fence(FencedWriter),
    /// The operator states that the fenced guests behind this owner's targets and remote addresses have been stopped.
    Readmit {
        owner: String,
    },
    /// An explicit owner exchanges places with the target, where it can get a new writer. Nothing is fenced. It is for two hosts
    /// that an orchestrator lets share a volume, and of which neither is the source of a migration.
    BecomeTarget {
        owner: String,
    },
    /// Precedes a writer's first write to a shared volume. It is refused if another writer has replaced this one after a fence of
    /// the gateway's node.
    BeginWriting {
        owner: String,
        id: WriterId,
    },
    /// A writer has closed a shared volume, and will repeat none of its writes.
    EndWriting {
        owner: String,
        id: WriterId,
    },
}

impl Change {
    /// Whether gateways or their hosts send it, as opposed to an operator's commands.
    pub fn is_from_gateway(&self) -> bool {
        use Change::{BecomeTarget, Claim, Fence, Release, Resume};
        matches!(self, Claim { .. } | Resume { .. } | Release { .. } | Fence(_) | BecomeTarget { .. })
            || self.is_for_shared_writer()
    }

    pub fn is_for_shared_writer(&self) -> bool {
        matches!(self, Change::BeginWriting { .. } | Change::EndWriting { .. })
    }
}

/// Why a change was not made.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Refusal {
    /// The volume is shared.
    Shared,
    /// It has another owner or writer.
    Owned,
    Unowned,
    Migrating,
    NotMigrating,
    /// The writer has been fenced, or its token replaced.
    Fenced,
}

/// The reply to a query or a change.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct AttachmentReply {
    pub attachment: Attachment,
    pub refusal: Option<Refusal>,
    /// In the reply to a query, the writers' sessions that are in contact with the leader, other than the sender's.
    pub responding: Vec<SessionId>,
}

/// Checks that a name can be shown in one word, and passed to a shell.
pub fn is_valid_owner(name: &str) -> bool {
    name.len() <= OWNER_NAME_MAX
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-:/@".contains(c))
}
