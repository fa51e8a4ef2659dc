//! Operators' requests about nodes, groups and locks. They need no session and no agent, and are idempotent.

use super::groups::{GroupOptions, Member};
use super::locks::{Mode, Value};
use super::{Epoch, HostId, Owner, Timing};
use crate::hello::Features;
use core::net::{IpAddr, SocketAddr};
use serde::{Deserialize, Serialize};
use types::{CsId, Incarnation, SessionId};

/// The feature level from which the state records the fences that operators have lifted.
pub const LIFTED_FENCES_LEVEL: u16 = 16;
/// [`Query::WasUnfenced`] and its answer.
pub const LIFTED_FENCES: Features = Features((LIFTED_FENCES_LEVEL as u64) << 32);
/// The feature level from which the chunks that a fence cannot reach delay only their own users.
pub const PARTIAL_FENCES_LEVEL: u16 = 18;
/// [`Query::ReplaceClient`].
pub const PARTIAL_FENCES: Features = Features((PARTIAL_FENCES_LEVEL as u64) << 32);
/// The feature level from which the state records each node's latest fence.
pub const PAST_FENCES_LEVEL: u16 = 18;
/// [`Query::WasFenced`] and its answer.
pub const PAST_FENCES: Features = Features((PAST_FENCES_LEVEL as u64) << 32);

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Query {
    Overview,
    /// Lists the groups whose names sort after this one.
    Groups {
        after: String,
    },
    Group {
        name: String,
    },
    Resolve {
        node: String,
        group: String,
    },
    Spaces,
    /// Lists the resources whose names sort after this one.
    Resources {
        space: String,
        after: String,
    },
    /// The answer is `Pending` until the node is fenced. `is_powered_off` is the operator's word that it cannot run.
    Fence {
        node: String,
        is_powered_off: bool,
    },
    Unfence {
        node: String,
    },
    Remove {
        node: String,
    },
    /// Releases the orphan locks on at most [`super::BATCH_REQUESTS_MAX`] resources.
    Purge {
        space: String,
        resources: Vec<String>,
    },
    /// Ends the storage sessions of one process. The answer is `Pending` until none of their writes can take effect. The
    /// process could open a new session, so it must be one that exits when its session or its lease has ended.
    FenceClient {
        client: Incarnation,
    },
    /// Asks whether the files in a directory below the root have changed. The answer is `Version`.
    DirectoryVersion {
        name: String,
    },
    /// Asks whether an operator has lifted an operator's fence of the node since this session was opened. The answer is
    /// `WasUnfenced`.
    WasUnfenced {
        node: String,
        since: SessionId,
    },
    /// Like `FenceClient`, for a process that takes over the client's work. The answer is `Done` once none of the client's writes
    /// can follow another client's access to the same chunk. Chunks whose servers are all unreachable do not delay it.
    ReplaceClient {
        client: Incarnation,
    },
    /// Asks whether the node has been fenced since this session was opened, unless an operator has lifted a fence since then. The
    /// answer is `WasFenced`.
    WasFenced {
        node: String,
        since: SessionId,
    },
}

impl Query {
    pub fn required_features(&self) -> Features {
        match self {
            Query::FenceClient { .. } | Query::DirectoryVersion { .. } => Features::SERVICES,
            Query::WasUnfenced { .. } => LIFTED_FENCES,
            Query::ReplaceClient { .. } => PARTIAL_FENCES,
            Query::WasFenced { .. } => PAST_FENCES,
            _ => Features::COORDINATION,
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Answer {
    Done,
    /// The work has started. Repeat the query.
    Pending(Option<FenceDelay>),
    Refused(String),
    Overview(Overview),
    /// An empty list ends the listing.
    Groups(Vec<GroupInfo>),
    Resolved(Vec<SocketAddr>),
    Spaces(Vec<SpaceInfo>),
    /// An empty list ends the listing.
    Resources(Vec<ResourceInfo>),
    /// Differs after a file was added or removed, or an attribute has changed. `None` if there is no file.
    Version(Option<u64>),
    /// `None` below [`LIFTED_FENCES_LEVEL`].
    WasUnfenced(Option<bool>),
    /// False below [`PAST_FENCES_LEVEL`].
    WasFenced(bool),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Overview {
    pub timing: Timing,
    pub nodes: Vec<NodeInfo>,
    pub groups: u64,
    /// The groups that are in a membership change.
    pub changing_groups: u64,
    pub spaces: u64,
    pub locks: u64,
    /// The locks that wait for a grant or a conversion.
    pub waiting_locks: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NodeState {
    Online,
    /// Its agent has stopped cleanly.
    Offline,
    /// Its lease expired while it had no locks or memberships, so it was not fenced.
    Failed,
    Fencing,
    Fenced,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeInfo {
    pub id: HostId,
    pub name: String,
    pub addresses: Vec<IpAddr>,
    pub state: NodeState,
    pub fenced_by_operator: bool,
    pub epoch: Epoch,
    /// When it entered this state, in nanoseconds since 1970.
    pub since: i64,
    /// The time since its last heartbeat, if this leader has received one.
    pub silent_ms: Option<u64>,
    pub sessions: u64,
    pub locks: u64,
    pub memberships: u64,
    pub fence_delay: Option<FenceDelay>,
}

/// What a fence is waiting for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum FenceDelay {
    Sessions,
    /// These servers hold all replicas of a chunk that the node may write.
    ChunkServers(Vec<CsId>),
    Lease,
    Locks,
}

impl core::fmt::Display for FenceDelay {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            FenceDelay::Sessions => f.write_str("its storage sessions are being ended, which can need chunk servers that `pstorage status` shows as down"),
            FenceDelay::ChunkServers(servers) => {
                let servers: Vec<String> = servers.iter().map(ToString::to_string).collect();
                write!(f, "none of the chunk servers {} has confirmed the fence", servers.join(", "))
            }
            FenceDelay::Lease => f.write_str("its lease has yet to expire"),
            FenceDelay::Locks => f.write_str("its locks are being released"),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    #[default]
    Running,
    Stopping,
    Starting,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct GroupInfo {
    pub name: String,
    pub port: Option<u16>,
    pub options: GroupOptions,
    pub phase: Phase,
    /// The number of the latest change.
    pub change: u64,
    pub active: Option<(Owner, Epoch)>,
    pub members: Vec<(Member, MemberState)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MemberState {
    Watching,
    /// It is binding the group's port.
    Reserved,
    /// It waits for its first `Start`.
    Joining,
    Ready,
    /// The change waits for its confirmation.
    Awaited,
    /// The change waits for the fence of its node.
    Failed,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SpaceInfo {
    pub name: String,
    pub value_len: u32,
    /// The programs that have it open.
    pub programs: u64,
    pub resources: u64,
    pub locks: u64,
    pub waiting: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ResourceInfo {
    pub name: String,
    pub value: Value,
    /// The granted locks, then the conversions and then the new requests in the order in which they wait.
    pub locks: Vec<LockInfo>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LockInfo {
    /// `None` for an orphan that has outlived its node's membership.
    pub node: Option<String>,
    /// `None` for an orphan.
    pub pid: Option<u32>,
    pub granted: Option<Mode>,
    pub requested: Option<Mode>,
    pub is_persistent: bool,
}
