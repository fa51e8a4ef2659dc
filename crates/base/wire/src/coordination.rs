//! Nodes, service groups and the lock manager. See `docs/internals/protocols/coordination.md`.
//!
//! Programs send [`Request`]s to their host's agent. The agent holds the node's lease and forwards the requests in
//! batches, and the metadata cluster answers with [`Notice`]s. Requests and notices are also stored formats.

pub mod groups;
pub mod local;
pub mod locks;
pub mod query;
mod timing;

pub use timing::Timing;

use crate::hello::Features;
use core::fmt;
use core::net::{IpAddr, SocketAddr};
use groups::{GroupEvent, GroupOp};
use locks::{Grant, LockId, LockOp, Mode, SpaceId};
use serde::{Deserialize, Serialize};
use types::{Incarnation, MdsId, Nanos, Term};

/// The feature level that nodes, groups and locks need.
pub const COORDINATION_LEVEL: u16 = 3;
/// The feature level from which a node that only stands by is not fenced, and an agent can succeed one that has exited.
pub const NODE_RECOVERY_LEVEL: u16 = 8;
/// Starts the name of the group of a store's snapshot servers.
pub const SNAPSHOT_GROUP_PREFIX: &str = "csnap/";
pub const NODES_MAX: usize = 1024;
pub const NODE_NAME_MAX: usize = 64;
pub const ADDRESSES_MAX: usize = 8;
/// The most requests in one [`Batch`].
pub const BATCH_REQUESTS_MAX: usize = 256;

/// The permanent id of a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct HostId(pub u32);

/// Identifies one period of a node's membership, or one tenure of a group's active member. Later ones are higher.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Epoch(pub u64);

/// A connection to an agent, numbered from 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct ProgramId(pub u32);

/// Identifies one boot of a host's kernel.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BootId(pub u128);

impl BootId {
    /// An agent in a container cannot tell the boot of its host.
    pub const UNKNOWN: BootId = BootId(0);
}

/// A program on a node: the holder of locks, and the member of groups.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Owner {
    pub host: HostId,
    pub program: ProgramId,
}

impl fmt::Display for HostId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Whether a node may have this name. It has no colon, which separates it from a service.
pub fn is_valid_node_name(name: &str) -> bool {
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b"._-".contains(&b);
    (1..=NODE_NAME_MAX).contains(&name.len()) && !name.starts_with(['.', '-']) && name.bytes().all(is_allowed)
}

/// The host on which a storage client runs.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Origin {
    /// A node name or host name. Empty for a client that no node fence affects.
    pub name: String,
    /// `None` if the client's release does not report it.
    pub boot: Option<BootId>,
}

/// What an agent reports about its host.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeIdentity {
    pub name: String,
    /// The name under which clients appear that do not know the node's name. May be empty.
    pub host_name: String,
    /// In order of preference.
    pub addresses: Vec<IpAddr>,
    pub boot: BootId,
}

impl NodeIdentity {
    pub fn is_valid(&self) -> bool {
        is_valid_node_name(&self.name)
            && self.host_name.len() <= NODE_NAME_MAX
            && (1..=ADDRESSES_MAX).contains(&self.addresses.len())
    }
}

/// Each node has two independent streams of requests and notices, so that lock traffic cannot delay a view change.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Channel {
    Groups,
    Locks,
}

/// The former name of [`Channel`], kept for existing programs.
#[doc(hidden)]
pub use self::Channel as Lane;

impl Channel {
    pub const ALL: [Channel; 2] = [Channel::Groups, Channel::Locks];
}

/// One value for each channel.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct PerChannel<T>(pub [T; 2]);

impl<T> core::ops::Index<Channel> for PerChannel<T> {
    type Output = T;
    fn index(&self, channel: Channel) -> &T {
        &self.0[channel as usize]
    }
}

impl<T> core::ops::IndexMut<Channel> for PerChannel<T> {
    fn index_mut(&mut self, channel: Channel) -> &mut T {
        &mut self.0[channel as usize]
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Op {
    Group(GroupOp),
    Lock(LockOp),
    /// The program has disconnected. Only the agent sends this, in each channel, until the reply is not [`Reply::More`].
    Exit(Channel),
}

impl Op {
    /// The former name of [`Op::channel`], kept for existing programs.
    #[doc(hidden)]
    pub fn lane(&self) -> Channel {
        self.channel()
    }

    pub fn channel(&self) -> Channel {
        match self {
            Op::Group(_) => Channel::Groups,
            Op::Lock(_) => Channel::Locks,
            Op::Exit(channel) => *channel,
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Request {
    pub program: ProgramId,
    /// The program's process id, for display.
    pub pid: u32,
    /// Chosen by the program, and echoed in the reply.
    pub number: u64,
    pub op: Op,
}

/// Requests that are applied together, exactly once.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Batch {
    pub host: HostId,
    pub epoch: Epoch,
    pub channel: Channel,
    /// Counts the channel's batches in this epoch, from 1.
    pub seq: u64,
    /// The number of the channel's deliveries that the agent has received.
    pub received: u64,
    pub requests: Vec<Request>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Reply {
    Done,
    /// Part of the work remains, and the request must be repeated.
    More,
    Space {
        id: SpaceId,
        value_len: u32,
    },
    Granted(Grant),
    /// A [`Notice::Completed`] follows.
    Queued,
    /// The program must bind this port on these addresses before it joins.
    Reserved {
        port: u16,
        addresses: Vec<IpAddr>,
    },
    Resolved(Vec<SocketAddr>),
}

/// Why a request failed. Nothing has changed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    #[error("the lock is held in a conflicting mode")]
    WouldBlock,
    #[error("waiting for the lock would cause a deadlock; release other locks and try again")]
    Deadlock,
    #[error("the request was cancelled")]
    Cancelled,
    #[error("the conversion was cancelled, and the lock stays in NL, to which it was demoted")]
    Demoted,
    #[error("another request for this lock is still waiting; cancel it first")]
    Busy,
    #[error("no request for this lock is waiting")]
    NotWaiting,
    #[error("this program has no such lock")]
    NoLock,
    #[error("the lockspace is not open; open it first")]
    NoSpace,
    #[error("the resource has no orphan lock")]
    NoOrphan,
    #[error("the orphan locks of the resource have other modes; see `pstorage lock dump`")]
    OrphanMode,
    #[error("the flags are not valid for this request")]
    Flags,
    #[error("the value blocks of the lockspace hold {0} bytes")]
    ValueLength(u32),
    #[error("a name must have between 1 and {0} bytes")]
    Name(u32),
    #[error("{0}")]
    Limit(Limit),
    #[error("this program is not a member of the group")]
    NotMember,
    #[error("this program already belongs to the group or watches it")]
    AlreadyMember,
    #[error("the group allows one member per node, and process {pid} is the member on this one")]
    NodeTaken { pid: u32 },
    #[error("the group exists with other options ({0}); join it with the same ones")]
    Options(groups::GroupOptions),
    #[error("the group has no member on that node; see `pstorage group members`")]
    NotServed,
    #[error("there is no such node; see `pstorage node list`")]
    NoNode,
    #[error("there is no such group; see `pstorage group list`")]
    NoGroup,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum Limit {
    #[error("a program can have at most {} locks; release some", locks::PROGRAM_LOCKS_MAX)]
    ProgramLocks,
    #[error(
        "a resource can have at most {} locks, and fewer with value blocks above 4 KiB; release some",
        locks::RESOURCE_LOCKS_MAX
    )]
    ResourceLocks,
    #[error("a cluster can have at most {} lockspaces; see `pstorage lock list`", locks::SPACES_MAX)]
    Spaces,
    #[error("the length of a value block must be a multiple of 8 and at most {}", locks::VALUE_LEN_MAX)]
    ValueLength,
    #[error("a cluster can have at most {} groups; see `pstorage group list`", groups::GROUPS_MAX)]
    Groups,
    #[error("a group can have at most {} members and watchers", groups::MEMBERS_MAX)]
    Members,
    #[error("no port is free for a new group; widen the range from mds.group.first_port to mds.group.last_port")]
    Ports,
    #[error("the metadata is at its memory limit; delete files, release locks or raise mds.memory.limit")]
    Memory,
}

impl From<Limit> for Refusal {
    fn from(limit: Limit) -> Refusal {
        Refusal::Limit(limit)
    }
}

/// A message for a program. Those of one channel arrive in the order in which they were caused.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Notice {
    /// Every request gets exactly one.
    Reply {
        number: u64,
        result: Result<Reply, Refusal>,
    },
    /// A queued request was granted or cancelled.
    Completed {
        lock: LockId,
        result: Result<Grant, Refusal>,
    },
    /// The lock blocks a request for `mode`.
    Blocking {
        lock: LockId,
        mode: Mode,
    },
    Group {
        group: String,
        event: GroupEvent,
    },
}

/// Notices that are stored and sent as a unit.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Delivery(pub Vec<(ProgramId, Notice)>);

/// Why an agent cannot join yet.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum JoinRefusal {
    #[error("agents need feature level {COORDINATION_LEVEL}; upgrade the servers and run `pstorage upgrade finalize`")]
    Level,
    #[error("the node's name or addresses are not valid")]
    Invalid,
    #[error("a cluster can have at most {NODES_MAX} nodes; remove some with `pstorage node remove`")]
    TooManyNodes,
    #[error("the agent at {0} is running under this name; stop it, or give this host another name with --node")]
    NameInUse(IpAddr),
    #[error("the node's previous agent did not stop cleanly, and its lease has yet to expire")]
    PreviousLease,
    #[error("the node is being fenced; see `pstorage node list`")]
    Fencing,
    #[error("an operator has fenced the node; run `pstorage node unfence` to admit it")]
    Fenced,
}

/// What an earlier agent of the same boot has left behind, apart from the HA manager. The default matches no agent.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Predecessor {
    pub agent: Incarnation,
    /// The processes that have locks or memberships, in ascending order.
    pub pids: Vec<u32>,
}

/// Why the cluster opens no session for a storage client.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum SessionDenial {
    #[error(
        "node `{0}` was fenced, so this process can no longer access the cluster and its unacknowledged writes are \
         discarded; stop the guests and programs that used it, and start it again once `pstorage node list` shows the \
         node online"
    )]
    Evicted(String),
    #[error(
        "an operator has fenced node `{0}`, so it cannot access the cluster; run `pstorage node unfence {0}` to admit it"
    )]
    Fenced(String),
    #[error(
        "node `{0}` failed and was fenced, so it cannot access the cluster; start its agent, or run `pstorage node unfence {0}`"
    )]
    Failed(String),
}

/// These messages belong to [`Features::COORDINATION`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CoordinationMsg {
    /// Storage client → leader, before each `Attach`.
    Origin(Origin),
    /// Leader → storage client, instead of `AttachOk`.
    SessionDenied(SessionDenial),
    /// Agent → metadata server. `after` is the latest epoch that the agent knows to have ended.
    Join {
        identity: NodeIdentity,
        after: Epoch,
        stamp: Nanos,
    },
    /// Agent → metadata server. `received` counts deliveries.
    Heartbeat {
        host: HostId,
        epoch: Epoch,
        stamp: Nanos,
        received: PerChannel<u64>,
    },
    /// Agent → leader.
    Batch(Batch),
    /// Agent → metadata server: all its programs have disconnected. The reply is `Ended`.
    Leave {
        host: HostId,
        epoch: Epoch,
    },
    /// The reply to `Join` and `Heartbeat`. The lease runs from `stamp`, on the agent's clock.
    Lease {
        term: Term,
        host: HostId,
        epoch: Epoch,
        stamp: Nanos,
        timing: Timing,
        mds: Vec<(MdsId, String)>,
    },
    JoinRefused(JoinRefusal),
    /// The epoch is over, along with its locks and memberships.
    Ended(Epoch),
    /// Leader → agent: the channel's deliveries after the first `skipped`, and the number of its applied batches.
    Deliveries {
        epoch: Epoch,
        channel: Channel,
        applied: u64,
        skipped: u64,
        deliveries: Vec<Delivery>,
    },
    /// The reply of any other metadata server, with those that it knows.
    NotLeader {
        mds: Vec<(MdsId, String)>,
    },
    Query(query::Query),
    Answer(query::Answer),
    /// Leader → agent, instead of [`JoinRefusal::PreviousLease`].
    Predecessor(Predecessor),
    /// Agent → metadata server: like `Join`, once the predecessor's processes have exited. It never ends a fence.
    Succeed {
        identity: NodeIdentity,
        after: Epoch,
        stamp: Nanos,
        predecessor: Predecessor,
    },
}

impl CoordinationMsg {
    pub(crate) fn required_features(&self) -> Features {
        match self {
            CoordinationMsg::Query(query) => query.required_features(),
            CoordinationMsg::Answer(query::Answer::Version(_)) => Features::SERVICES,
            CoordinationMsg::Answer(query::Answer::WasUnfenced(_)) => query::LIFTED_FENCES,
            CoordinationMsg::Answer(query::Answer::WasFenced(_)) => query::PAST_FENCES,
            CoordinationMsg::Predecessor(_) | CoordinationMsg::Succeed { .. } => Features::NODE_RECOVERY,
            _ => Features::COORDINATION,
        }
    }
}
