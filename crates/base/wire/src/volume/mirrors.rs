//! The cluster's mirrors and their peers. Clients maintain them; see `docs/internals/protocols/mirroring.md`.

use super::backups::ListedSchedule;
use crate::hello::Features;
use serde::{Deserialize, Serialize};

/// The feature level from which every leader keeps writers away from the copies of a mirror.
pub const MIRROR_LEVEL: u16 = 16;
/// The feature level from which the record of a mirror can say that its volumes have changed.
pub const MEMBERSHIP_LEVEL: u16 = 18;
/// The listing of mirrors, and their events.
pub const MIRRORS: Features = Features((MIRROR_LEVEL as u64) << 32);

/// The directory below the root with an empty file for each peer.
pub const PEERS_DIRECTORY: &str = ".mirror-peers";
/// The extended attribute with a peer's addresses and key. Only a server key can read it, and mounts refuse its namespace.
pub const PEER_XATTR: &str = "system.pstorage.mirror-peer";
/// The directory below the root with an empty file for each mirror.
pub const MIRRORS_DIRECTORY: &str = ".mirrors";
/// The extended attribute with a mirror's volumes, settings and role.
pub const MIRROR_XATTR: &str = "trusted.pstorage.mirror";
/// The extended attribute with the progress or the result of a mirror's last transfer.
pub const ATTEMPT_XATTR: &str = "trusted.pstorage.mirror-attempt";
/// The extended attribute of a volume that names its mirror.
pub const MEMBER_XATTR: &str = "trusted.pstorage.mirrored-by";
/// Only the session with an exclusive lock on this byte of a mirror's file may change the mirror or its copies.
pub const HOLDER_BYTE: u64 = super::ATTACHED_BYTE;
pub const MIRRORS_MAX: usize = 1024;

const SNAPSHOT_PREFIX: &str = "pstorage-mirror.";

/// Returns the name of the snapshots of a recovery point.
pub fn snapshot_name(point: u64) -> String {
    format!("{SNAPSHOT_PREFIX}{point:016x}")
}

/// Whether the name has the form of [`snapshot_name`].
pub fn is_mirror_snapshot(name: &str) -> bool {
    name.strip_prefix(SNAPSHOT_PREFIX).is_some_and(|id| id.len() == 16 && id.bytes().all(|c| c.is_ascii_hexdigit()))
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct MirrorListing {
    /// The leader's clock, in seconds since 1970.
    pub now: u64,
    /// Identifies the latest restore of the metadata, or is 0.
    pub restore: u64,
    pub has_peers: bool,
    /// Each has [`MIRROR_XATTR`] as its definition, and [`ATTEMPT_XATTR`] as its runs.
    pub mirrors: Vec<ListedSchedule>,
    /// The name after which the listing continues, unless it has ended.
    pub next: Option<Vec<u8>>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MirrorEvent {
    PeerSet { peer: String },
    PeerRemoved { peer: String },
    Set { mirror: String },
    Removed { mirror: String },
    Promoted { mirror: String },
    Demoted { mirror: String },
    Failed { mirror: String, cause: String },
    Recovered { mirror: String },
}
