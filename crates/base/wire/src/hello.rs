//! The handshake message that each side sends first on a connection.

use serde::{Deserialize, Serialize};
use types::{ClusterId, Incarnation, NodeId};

/// Lowest protocol version understood.
pub const PROTOCOL_MIN: u16 = 2;
/// Highest protocol version understood.
pub const PROTOCOL_MAX: u16 = 2;
/// The incompatible feature bits that this program knows. A peer that sets any other bit is rejected.
pub const INCOMPAT_KNOWN: u64 = 0;

/// Optional protocol features: the bits of [`Hello::compat`]. A peer closes the connection on a message that it cannot
/// decode, so each message added after the first release belongs to a feature (see [`crate::Msg::required_features`]).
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
    /// [`crate::DataCtl::Backlogged`].
    pub const BACKLOG: Features = Features(1 << 6);
    /// [`crate::ToMds::Remove`].
    pub const STICKY_CHECK: Features = Features(1 << 8);
    /// All features that this program supports.
    pub const SUPPORTED: Features = Features::LEASE_RECLAIM
        .union(Features::STORE_LINEAGE)
        .union(Features::HEALTH)
        .union(Features::BACKLOG)
        .union(Features::STICKY_CHECK);

    pub const fn union(self, other: Features) -> Features {
        Features(self.0 | other.0)
    }
    /// Whether this set includes every feature of `other`.
    pub const fn contains(self, other: Features) -> bool {
        self.0 & other.0 == other.0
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
