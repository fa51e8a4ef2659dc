//! The handshake message that each side sends first on a connection.

use serde::{Deserialize, Serialize};
use types::{ClusterId, Incarnation, NodeId};

/// Lowest protocol version understood.
pub const PROTOCOL_MIN: u16 = 2;
/// Highest protocol version understood.
pub const PROTOCOL_MAX: u16 = 2;
/// The incompatible feature bits that this program knows. A peer that sets any other bit is rejected.
pub const INCOMPAT_KNOWN: u64 = 0;

/// The highest feature level that this program supports. See `docs/internals/upgrades.md`.
pub const FEATURE_LEVEL: u8 = 18;
/// The feature level from which changes of very large files are applied in steps.
pub const LARGE_FILES_LEVEL: u16 = 14;

/// The version number of a program.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Release {
    pub major: u8,
    pub minor: u8,
    pub patch: u8,
}

impl Release {
    /// The first release, which advertises no version.
    pub const FIRST: Release = Release { major: 0, minor: 1, patch: 0 };
    /// The version of this program.
    pub const CURRENT: Release = Release {
        major: version_part(env!("CARGO_PKG_VERSION_MAJOR")),
        minor: version_part(env!("CARGO_PKG_VERSION_MINOR")),
        patch: version_part(env!("CARGO_PKG_VERSION_PATCH")),
    };
}

const fn version_part(text: &str) -> u8 {
    match u8::from_str_radix(text, 10) {
        Ok(number) => number,
        Err(_) => panic!("each part of the version must be below 256"),
    }
}

impl core::fmt::Display for Release {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "{}.{}.{}", self.major, self.minor, self.patch)
    }
}

/// Optional protocol features: the bits of [`Hello::compat`]. A peer closes the connection on a message that it cannot
/// decode, so each message added after the first release belongs to a feature (see [`crate::Msg::required_features`]).
///
/// The upper four bytes hold the sender's version and the highest feature level that it supports. Each feature after level 12
/// is a level, because the few remaining bits are kept for features that depend on the connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Features(pub u64);

impl Features {
    /// What the first release advertises.
    pub const NONE: Features = Features(0);
    /// As leader, the sender commits a lower bound on lease epochs before it gives a revoked writer's file to another
    /// session.
    pub const LEASE_RECLAIM: Features = Features(1 << 7);
    /// Registration detects restored and cloned chunk servers.
    pub const STORE_LINEAGE: Features = Features(1 << 3);
    /// The messages of [`crate::health`].
    pub const HEALTH: Features = Features(1 << 4);
    /// [`crate::volume::VolumeMsg::ListIncomplete`] and its reply.
    pub const INCOMPLETE_VOLUMES: Features = Features(1 << 5);
    /// [`crate::DataCtl::Backlogged`].
    pub const BACKLOG: Features = Features(1 << 6);
    /// [`crate::ToMds::Remove`].
    pub const STICKY_CHECK: Features = Features(1 << 8);
    /// The messages of [`crate::snapshot`].
    pub const SNAPSHOT_PIECES: Features = Features(1 << 9);
    /// The messages of [`crate::admin`]. A client also treats a chunk whose view is empty as lost.
    pub const ADMIN: Features = Features(1 << 10);
    /// The messages of [`crate::volume`].
    pub const VOLUMES: Features = Features(1 << 11);
    /// The messages of [`crate::ha`].
    pub const HA: Features = Features(1 << 16);
    /// The messages of [`crate::paths`].
    pub const PATHS: Features = Features(1 << 13);
    /// [`crate::MdsToCs::SessionsEnded`] and [`crate::MdsToCs::Registered`].
    pub const ENDED_SESSIONS: Features = Features(1 << 14);
    /// The messages of [`crate::coordination`].
    pub const COORDINATION: Features = Features(1 << 12);
    /// Fences of single clients, directory versions, and the events of LUNs with several gateways.
    pub const SERVICES: Features = Features(1 << 15);
    /// Snapshots of volumes: their messages, and a leader that keeps unaware clients away from their origins.
    pub const VOLUME_SNAPSHOTS: Features = Features(1 << 17);
    /// The messages of [`crate::details`], and the operations, outcomes and errors that go with them.
    pub const INODE_DETAILS: Features = Features(1 << 18);
    /// The messages of [`crate::directories`].
    pub const DIRECTORY_LEASES: Features = Features(1 << 19);
    /// [`crate::directories::DirectoryMsg::Lost`] and its reply.
    pub const LOST_CONTENT: Features = Features(1 << 20);
    /// Space that chunk servers reserve for metadata write-back: the messages about it, and the writes that may use it.
    pub const RESERVED_SPACE: Features = Features(1 << 22);
    /// The messages of [`crate::reach`], [`crate::MdsToCs::WitnessSession`] and [`crate::CsToMds::FencedWitness`].
    pub const WITNESSES: Features = Features(1 << 23);
    /// [`crate::names::MetaError::ClientOnlyKey`].
    pub const CLIENT_ONLY_ERROR: Features = Features(1 << 24);
    /// The messages of [`crate::health`] that carry the types of [`crate::risks`].
    pub const RISKS: Features = Features(1 << 25);
    /// The messages of [`crate::node_relay`], those with which an agent succeeds another, and those about idle HA managers.
    pub const NODE_RECOVERY: Features = Features(1 << 21);
    /// The operations, replies and listings of [`crate::volume::attachment`], and [`crate::names::MetaError::Exclusive`].
    pub const ATTACHMENTS: Features = Features(1 << 26);
    /// [`crate::versions`], and writes that name a snapshot.
    pub const BLOCK_VERSIONS: Features = Features(1 << 27);
    /// The operations, replies and grants of [`crate::file_snapshots`].
    pub const FILE_SNAPSHOTS: Features = Features(1 << 28);
    /// The messages of [`crate::access`], and [`crate::names::MetaError::OutOfScope`].
    pub const ACCESS: Features = Features(1 << 29);
    /// The sender would move this connection to shared memory. The link layer adds it where that is possible.
    pub const SHARED_MEMORY: Features = Features(1 << 30);
    /// The sender is a chunk server that accepts [`crate::paths::DirectMsg`] on this connection. The link layer adds it.
    pub const DIRECT_READS: Features = Features(1 << 2);
    /// Encrypted volumes: their listing and events, and a client that does not take their cipher text for their content.
    pub const ENCRYPTION: Features = Features(1 << 31);
    /// The messages of [`crate::stripes`], and the operation and the chunk maps that go with them.
    pub const ERASURE_CODING: Features = Features((crate::stripes::ENCODING_LEVEL as u64) << 32);
    /// Session fences whose reply comes in parts, [`crate::FromMds::MappedHole`] and [`crate::FromMds::JoinBegun`].
    pub const LARGE_FILES: Features = Features((LARGE_FILES_LEVEL as u64) << 32);
    /// [`crate::admin::Request::DropShards`].
    pub const STRIPE_SALVAGE: Features = Features((crate::stripes::STRIPE_SALVAGE_LEVEL as u64) << 32);
    /// The query and the change of [`crate::file_snapshots::Damage`].
    pub const DAMAGE: Features = Features((crate::file_snapshots::DAMAGE_LEVEL as u64) << 32);
    /// [`crate::volume::attachment::Change::BecomeTarget`].
    pub const OWNER_EXCHANGE: Features = Features((crate::volume::attachment::EXCHANGE_LEVEL as u64) << 32);
    /// [`crate::health::HealthMsg::QueryJobs`] and its reply.
    pub const JOB_LIST: Features = Features((crate::jobs::JOB_LIST_LEVEL as u64) << 32);
    /// All features that this program supports.
    pub const SUPPORTED: Features = Features::LEASE_RECLAIM
        .union(Features::STORE_LINEAGE)
        .union(Features::HEALTH)
        .union(Features::INCOMPLETE_VOLUMES)
        .union(Features::BACKLOG)
        .union(Features::STICKY_CHECK)
        .union(Features::SNAPSHOT_PIECES)
        .union(Features::ADMIN)
        .union(Features::VOLUMES)
        .union(Features::HA)
        .union(Features::PATHS)
        .union(Features::ENDED_SESSIONS)
        .union(Features::COORDINATION)
        .union(Features::SERVICES)
        .union(Features::VOLUME_SNAPSHOTS)
        .union(Features::INODE_DETAILS)
        .union(Features::DIRECTORY_LEASES)
        .union(Features::LOST_CONTENT)
        .union(Features::RESERVED_SPACE)
        .union(Features::WITNESSES)
        .union(Features::CLIENT_ONLY_ERROR)
        .union(Features::RISKS)
        .union(Features::NODE_RECOVERY)
        .union(Features::ATTACHMENTS)
        .union(Features::BLOCK_VERSIONS)
        .union(Features::FILE_SNAPSHOTS)
        .union(Features::ACCESS)
        .union(Features::ENCRYPTION)
        .with_version(Release::CURRENT, FEATURE_LEVEL);

    /// Replaces the version and the feature level.
    pub const fn with_version(self, release: Release, level: u8) -> Features {
        let version = u32::from_be_bytes([release.major, release.minor, release.patch, level]);
        Features((version as u64) << 32 | self.0 & u32::MAX as u64)
    }
    /// The sender's version.
    pub fn release(self) -> Release {
        let [major, minor, patch, ..] = self.0.to_be_bytes();
        Release { major, minor, patch }.max(Release::FIRST)
    }
    /// The highest feature level that the sender supports.
    pub fn level(self) -> u8 {
        self.level_byte().max(1)
    }
    const fn level_byte(self) -> u8 {
        (self.0 >> 32) as u8
    }

    pub const fn union(self, other: Features) -> Features {
        Features(self.0 | other.0)
    }
    /// Whether this set includes every feature of `other`.
    pub const fn contains(self, other: Features) -> bool {
        other.0 as u32 & !(self.0 as u32) == 0 && self.level_byte() >= other.level_byte()
    }
}

/// How a connection is protected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Security {
    /// No authentication or encryption; for loopback only.
    None,
    /// Unix socket with peer credentials.
    Local,
    /// TLS 1.3 identity and sealed frames. This version does not use this value.
    Sealed,
}

/// Identifies the sender, its cluster, and the protocol versions and features it supports.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Hello {
    /// Lowest protocol version.
    pub min: u16,
    /// Highest protocol version.
    pub max: u16,
    /// Optional features, which the peer may ignore.
    pub compat: u64,
    /// Features that the peer must support.
    pub incompat: u64,
    /// The cluster id, or 0 if the sender does not know it yet (a client that looks the cluster up by name).
    pub cluster: ClusterId,
    /// The cluster's name.
    pub name: String,
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// The protection that the sender uses.
    pub security: Security,
    /// The sender's location (host, rack, row, room); empty if unknown.
    pub location: String,
}

impl Hello {
    /// Creates a `Hello` with this program's versions and features.
    pub fn new(cluster: ClusterId, name: &str, node: NodeId, incarnation: Incarnation) -> Hello {
        Hello {
            min: PROTOCOL_MIN,
            max: PROTOCOL_MAX,
            compat: Features::SUPPORTED.0,
            incompat: 0,
            cluster,
            name: name.into(),
            node,
            incarnation,
            security: Security::None,
            location: String::new(),
        }
    }
    /// The optional features that the sender supports.
    pub fn features(&self) -> Features {
        Features(self.compat)
    }
    /// Checks that the peer that sent `self` is compatible with `mine`. The error describes the mismatch from both
    /// sides.
    pub fn check_compatible(&self, mine: &Hello) -> Result<(), String> {
        if self.min > PROTOCOL_MAX || self.max < PROTOCOL_MIN {
            return Err(format!(
                "incompatible protocol version: {} supports versions {} to {}, this program supports \
                 {PROTOCOL_MIN} to {PROTOCOL_MAX}; upgrade the older one",
                self.node, self.min, self.max
            ));
        }
        if self.incompat & !INCOMPAT_KNOWN != 0 {
            return Err(format!(
                "unsupported protocol features: {} requires {:#x} (protocol {}), this program supports \
                 {INCOMPAT_KNOWN:#x} (protocol {PROTOCOL_MAX}); upgrade this program",
                self.node, self.incompat, self.max
            ));
        }
        if self.name != mine.name {
            return Err(format!("{} belongs to cluster `{}`, not `{}`", self.node, self.name, mine.name));
        }
        if self.cluster.is_some() && mine.cluster.is_some() && self.cluster != mine.cluster {
            return Err(format!(
                "{} belongs to another cluster that is also called `{}` (id {:032x}, ours {:032x})",
                self.node, self.name, self.cluster.0, mine.cluster.0
            ));
        }
        if self.security != mine.security {
            return Err(format!(
                "security mode mismatch: {} uses {:?}, this side uses {:?}",
                self.node, self.security, mine.security
            ));
        }
        Ok(())
    }
}
