//! Volumes: how they are stored as files, and the messages that list them. See `docs/internals/formats/volumes.md`.
//!
//! The messages need no session, and belong to [`Features::VOLUMES`].

pub mod attachment;
pub mod backups;
pub mod deleted;
mod lock_bytes;
mod marks;
pub mod mirrors;
mod name;
mod restore;
pub mod status;
mod store_refusal;

pub use lock_bytes::LockByte;
pub use marks::{BASE_READER_BYTE, MARKS_XATTR, Marks, READER_BYTE};
pub use name::{InvalidName, check_name, split_name};
pub use restore::{RestoreFault, StoreFindings};
pub use store_refusal::StoreRefusal;

use crate::coordination::Epoch;
use crate::hello::Features;
use attachment::Attachment;
use serde::{Deserialize, Serialize};
use types::{ChunkId, CsId, Incarnation, InodeId, Layout};

/// Whether a backup or a mirror has taken the snapshot for its own use.
pub fn is_internal_snapshot(name: &str) -> bool {
    backups::is_backup_base(name) || mirrors::is_mirror_snapshot(name)
}

/// Whether a cluster or a server could be full before the deletion of such a snapshot takes effect.
pub fn endangers_writes(capacity: u64, free: u64) -> bool {
    free < (capacity / 20).min(1 << 30)
}

/// The directory below the root that holds one file per volume.
pub const DIRECTORY: &str = ".volumes";
/// Every gateway that has a volume open holds a shared lock on this byte, which is beyond the largest file.
pub const ATTACHED_BYTE: u64 = 1 << 62;
/// The extended attribute of a csnap clone with the UUID of its base, which the store forgets when the clone is flattened or deleted.
pub const BASE_XATTR: &str = "trusted.pstorage.base";
/// The extended attribute with a volume's rate limits.
pub const LIMITS_XATTR: &str = "trusted.pstorage.limits";
/// The extended attribute that changes with the first write after a volume is opened.
pub const OPENER_XATTR: &str = "trusted.pstorage.opener";
/// With a guest's number in hexadecimal, the empty extended attribute that keeps this guest from using the volume after a migration.
pub const MIGRATION_XATTR_PREFIX: &str = "trusted.pstorage.migrating.";
/// The extended attribute in which a writer records that it has begun or finished creating a file system.
pub const FORMAT_XATTR: &str = "trusted.pstorage.format";
/// The extended attribute of a file that has replaced a volume's earlier file. It is set before the file gets its name.
pub const IDENTITY_XATTR: &str = "trusted.pstorage.identity";
/// The extended attribute with the wrapped key of an encrypted volume. See `docs/internals/formats/encrypted-volumes.md`.
pub const ENCRYPTION_XATTR: &str = "trusted.pstorage.encryption";
/// From this feature level, every leader keeps older clients away from encrypted volumes.
pub const ENCRYPTION_LEVEL: u16 = 12;
/// The directory below the root with one file per storage host. Only a cluster that `pstorage init` has created has it.
pub const HOSTS_DIRECTORY: &str = ".hosts";
/// The directory below the root that holds one file per snapshot store, named by the store's id.
pub const STORES_DIRECTORY: &str = ".snapshots";
/// The directory below the root with an empty file for each store whose servers the agents run.
pub const SERVICES_DIRECTORY: &str = ".snapshot-servers";
/// In the description of a session, the word between the host and the iSCSI target that it serves.
pub const ISCSI_GATEWAY_PURPOSE: &str = "iscsi";
/// In the description of a session, the word after the host that stands for a `pstorage fs` command.
pub const FILE_COMMAND_PURPOSE: &str = "fs";
/// The start of the names of the extended attributes in which the cluster keeps its own records.
pub const XATTR_PREFIX: &str = "trusted.pstorage.";
/// The start of the names of those records that mounts refuse to get or set.
pub const SYSTEM_XATTR_PREFIX: &str = "system.pstorage.";
/// With a client id in hexadecimal, the extended attribute of a store that records one of its processes.
pub const PROCESS_XATTR_PREFIX: &str = "trusted.pstorage.process.";
/// The directory below the root that holds one file per iSCSI target.
pub const TARGETS_DIRECTORY: &str = ".iscsi";
/// The extended attribute with a target's configuration.
pub const TARGET_XATTR: &str = "trusted.pstorage.target";
/// With a port id, the extended attribute of a target in which a gateway lists its sessions.
pub const SESSIONS_XATTR_PREFIX: &str = "trusted.pstorage.sessions.";
/// The extended attribute in which a store's server describes its state.
pub const STATUS_XATTR: &str = "trusted.pstorage.status";
/// The file among the hosts' records that has the web tokens. No host's name starts with a dot.
pub const WEB_TOKENS_FILE: &str = ".web-tokens";
/// The extended attribute with the web tokens. Mounts refuse to get or set a name in this namespace.
pub const WEB_TOKENS_XATTR: &str = "system.pstorage.web-tokens";
/// The start of the names of the dashboard's files among the hosts' records.
pub const WEB_FILE_PREFIX: &str = ".web-";
/// The start of the names of all the dashboard's extended attributes. Only a server key reads them.
pub const WEB_XATTR_PREFIX: &str = "system.pstorage.web-";
/// The file among the hosts' records through which dashboards add events to the log.
pub const WEB_EVENTS_FILE: &str = ".web-events";
/// When this extended attribute of [`WEB_EVENTS_FILE`] is set, the leader logs its lines as events. Unlike a
/// [`VolumeMsg::Report`], the change is acknowledged, has no rate limit, and needs a server key.
pub const WEB_EVENTS_XATTR: &str = "system.pstorage.web-events";
/// The most events in one [`WEB_EVENTS_XATTR`].
pub const WEB_EVENTS_MAX: usize = 32;
/// The most chunks in one [`VolumeMsg::QueryUsage`].
pub const USAGE_CHUNKS_MAX: usize = 512;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum VolumeMsg {
    /// Client → leader: lists the volumes whose names sort after this one.
    List {
        after: Vec<u8>,
    },
    /// The reply. `next` is the name after which the listing continues, unless it has ended.
    Volumes {
        volumes: Vec<VolumeSummary>,
        next: Option<Vec<u8>>,
    },
    /// Client → leader: lists a file's chunks from this index on.
    ListChunks {
        ino: InodeId,
        first: u32,
    },
    /// The reply: each chunk with the servers of its members. `next` is the index at which the listing continues.
    Chunks {
        chunks: Vec<(ChunkId, Vec<CsId>)>,
        next: Option<u32>,
    },
    /// The reply of a metadata server that is not the leader.
    NotLeader,
    /// Client → chunk server.
    QueryUsage(Vec<ChunkId>),
    /// The reply: the bytes of data in each replica.
    Usage(Vec<u64>),
    /// Client → leader: logs an event. There is no reply.
    Report(VolumeEvent),
    /// Client ↔ leader.
    Store(StoreMsg),
    /// Client → leader: like [`VolumeMsg::List`], for the incomplete volumes that no command is working on.
    ListIncomplete {
        after: Vec<u8>,
    },
    /// The reply. A page may be empty although the listing continues.
    Incomplete {
        volumes: Vec<IncompleteVolume>,
        next: Option<Vec<u8>>,
    },
    /// Client → leader: lists the attachments of the files above this one.
    ListAttachments {
        after: InodeId,
    },
    /// The reply. An empty one ends the listing.
    Attachments(Vec<(InodeId, Attachment)>),
    /// Client → leader: lists the files above this one that take part in native snapshots.
    ListSnapshotted {
        after: InodeId,
    },
    /// The reply. An empty one ends the listing.
    Snapshotted(Vec<crate::file_snapshots::FileSummary>),
    /// Client → leader: like [`VolumeMsg::List`], for the encrypted volumes.
    ListEncrypted {
        after: Vec<u8>,
    },
    /// The reply, with the name of each volume's wrapping key. A page may be empty although the listing continues.
    Encrypted {
        volumes: Vec<(InodeId, String)>,
        next: Option<Vec<u8>>,
    },
    /// Client → leader: lists the retained files above this one, and the live bases that their clones exceed in redundancy.
    ListBases {
        after: InodeId,
    },
    /// The reply. A page may be empty although the listing continues after `next`.
    Bases {
        bases: Vec<crate::bases::BaseSummary>,
        next: Option<InodeId>,
    },
    /// Client → leader: lists the deleted volumes that can be restored, oldest first, after this directory entry.
    ListDeleted {
        after: Vec<u8>,
    },
    /// The reply. A page may be empty although the listing continues.
    Deleted {
        volumes: Vec<deleted::DeletedSummary>,
        next: Option<Vec<u8>>,
    },
    /// Client → leader.
    ListBackupSchedules,
    /// The reply.
    BackupSchedules(backups::ScheduleListing),
    /// Client → leader: lists the mirrors whose names sort after this one.
    ListMirrors {
        after: Vec<u8>,
    },
    /// The reply.
    Mirrors(mirrors::MirrorListing),
    StatusRequest(status::StatusRequest),
    StatusReply(status::StatusReply),
    Holders(crate::holders::HolderMsg),
}

/// [`VolumeEvent::GuestRefused`]. It needs no cluster at that level.
const REFUSED_GUESTS: Features = Features(18 << 32);

impl VolumeMsg {
    pub(crate) fn required_features(&self) -> Features {
        match self {
            VolumeMsg::Report(VolumeEvent::GatewayFailed { .. } | VolumeEvent::Lun { .. }) => Features::SERVICES,
            VolumeMsg::Report(VolumeEvent::Snapshot { event: SnapshotEvent::Converted, .. }) => {
                Features::FILE_SNAPSHOTS
            }
            VolumeMsg::Store(_) | VolumeMsg::Report(VolumeEvent::Snapshot { .. }) => Features::VOLUME_SNAPSHOTS,
            VolumeMsg::Report(VolumeEvent::GuestRefused { .. }) => REFUSED_GUESTS,
            VolumeMsg::ListIncomplete { .. } | VolumeMsg::Incomplete { .. } => Features::INCOMPLETE_VOLUMES,
            VolumeMsg::ListAttachments { .. }
            | VolumeMsg::Attachments(_)
            | VolumeMsg::Report(VolumeEvent::WriterRefused { .. }) => Features::ATTACHMENTS,
            VolumeMsg::ListSnapshotted { .. } | VolumeMsg::Snapshotted(_) => Features::FILE_SNAPSHOTS,
            VolumeMsg::ListEncrypted { .. }
            | VolumeMsg::Encrypted { .. }
            | VolumeMsg::Report(VolumeEvent::Rekeyed { .. }) => Features::ENCRYPTION,
            VolumeMsg::ListBases { .. } | VolumeMsg::Bases { .. } => Features::BASES,
            VolumeMsg::ListDeleted { .. } | VolumeMsg::Deleted { .. } => deleted::UNDELETE,
            VolumeMsg::ListBackupSchedules
            | VolumeMsg::BackupSchedules(_)
            | VolumeMsg::Report(VolumeEvent::Backup(_)) => backups::BACKUPS,
            VolumeMsg::ListMirrors { .. } | VolumeMsg::Mirrors(_) | VolumeMsg::Report(VolumeEvent::Mirror(_)) => {
                mirrors::MIRRORS
            }
            VolumeMsg::StatusRequest(status::StatusRequest::Audit { .. })
            | VolumeMsg::StatusReply(status::StatusReply::Audit { .. } | status::StatusReply::NoAuditLog) => {
                status::AUDIT_LOG
            }
            VolumeMsg::StatusRequest(_) | VolumeMsg::StatusReply(_) => status::VOLUME_STATUS,
            VolumeMsg::Holders(_) => crate::holders::HOLDER_MESSAGES,
            _ => Features::VOLUMES,
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VolumeSummary {
    pub name: Vec<u8>,
    pub ino: InodeId,
    pub size: u64,
    pub layout: Layout,
    /// Nanoseconds since 1970.
    pub created: i64,
    /// The value of [`LIMITS_XATTR`], or empty.
    pub limits: Vec<u8>,
    pub users: Vec<VolumeUser>,
    /// The receiver adds this from [`VolumeMsg::Attachments`].
    #[serde(skip)]
    pub attachment: Attachment,
    /// The name of the wrapping key, if the volume is encrypted. The receiver adds this from [`VolumeMsg::Encrypted`].
    #[serde(skip)]
    pub encryption_key: Option<String>,
}

/// A volume that an interrupted command has left unusable.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct IncompleteVolume {
    pub name: Vec<u8>,
    /// The value of [`Marks::incomplete`].
    pub operation: String,
}

/// A client that has a volume open.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VolumeUser {
    /// Its host and purpose. Empty if it has not contacted this leader.
    pub description: String,
    /// False if it has lost its connection or is silent. Its session then expires unless it returns.
    pub is_responding: bool,
}

/// Something that a command or a gateway has done.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum VolumeEvent {
    Created { volume: String, size: u64 },
    Resized { volume: String, size: u64 },
    Renamed { volume: String, new_name: String },
    Overwritten { volume: String },
    Deleted { volume: String },
    TargetCreated { target: String },
    TargetChanged { target: String, command: String },
    TargetDeleted { target: String },
    GatewayStarted,
    GatewayStopped,
    GatewayFailed { reason: String },
    Lun { target: String, lun: u8, event: LunEvent },
    Snapshot { volume: String, event: SnapshotEvent },
    WriterRefused { volume: String, reason: String },
    Rekeyed { volume: String, key: String },
    Backup(backups::BackupEvent),
    Mirror(mirrors::MirrorEvent),
    GuestRefused { guest: String },
}

/// A change of the state that the gateways of a LUN share. Ports are relative target port ids.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum LunEvent {
    /// `key` is that of the removed registrations, or 0 for all.
    Preempted {
        initiator: String,
        key: u64,
    },
    Cleared {
        initiator: String,
    },
    GatewayFenced {
        port: u16,
    },
    PathOptimized {
        port: u16,
    },
}

/// Each string is the name of a snapshot, unless it is a problem.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SnapshotEvent {
    Taken(String),
    Deleted(String),
    RolledBack(String),
    Cloned {
        name: String,
        clone: String,
    },
    Flattened,
    Dropped(String),
    Problem(String),
    /// The volume and its snapshots were moved from a csnap store to the native form.
    Converted,
}

/// The queries of snapshot servers and their clients.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum StoreMsg {
    /// Lists some of the stores whose names sort after this one. An empty reply ends the listing.
    List {
        after: Vec<u8>,
    },
    Get {
        name: Vec<u8>,
    },
    Stores(Vec<StoreSummary>),
    /// Asks whether a client has a session and is in contact with the leader.
    IsResponding(Incarnation),
    /// Asks whether a node is fenced and known to be switched off.
    IsPoweredOff {
        node: String,
    },
    Is(bool),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StoreSummary {
    pub name: Vec<u8>,
    /// The value of [`STATUS_XATTR`], or empty.
    pub status: Vec<u8>,
    /// The node and the epoch of the active member of its group.
    pub active: Option<(String, Epoch)>,
}
