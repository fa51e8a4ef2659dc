//! The commands that change nodes, groups and locks. The order of the variants defines their encoding.

use serde::{Deserialize, Serialize};
use types::Incarnation;
use wire::coordination::locks::SpaceId;
use wire::coordination::{Batch, Channel, Epoch, HostId, NodeIdentity, Predecessor, Timing};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CoordinationCommand {
    /// Applies an agent's batch. A new group gets its port from the inclusive range `ports`.
    Requests {
        batch: Batch,
        ports: (u16, u16),
        is_memory_full: bool,
    },
    /// Removes the deliveries that an agent has received.
    Trim {
        host: HostId,
        epoch: Epoch,
        channel: Channel,
        received: u64,
    },
    /// Starts an epoch, if the node is at `version`. Version 0 creates it.
    Join {
        identity: NodeIdentity,
        agent: Incarnation,
        version: u64,
        timing: Timing,
        /// The agent's previous epoch. Restored metadata may not know it.
        after: Epoch,
    },
    /// Changes a node, if it is still at the `version` on which the leader based its decision.
    ChangeNode {
        host: HostId,
        version: u64,
        change: NodeChange,
    },
    SetTimingBound(Timing),
    /// Releases the orphan locks on these resources.
    PurgeOrphans {
        space: SpaceId,
        resources: Vec<String>,
    },
    /// Starts an epoch in place of one whose agent and programs have exited. The node's HA manager continues.
    Succeed {
        identity: NodeIdentity,
        agent: Incarnation,
        version: u64,
        predecessor: Predecessor,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum NodeChange {
    /// The agent has stopped, after all its programs.
    Leave,
    /// The lease has expired.
    Fail,
    /// An operator's request.
    Fence {
        is_powered_off: bool,
    },
    /// The node can neither write nor rely on its lease. Releases some of its locks, and its memberships with the last.
    FinishFence,
    Unfence,
    Remove,
    /// Like `Fail`, but a node that only stands by is not fenced.
    Expire,
    /// Like `FinishFence`, while the fence has yet to reach some chunks. The node stays in the state `Fencing`.
    Release,
    /// Lets a node rejoin that has failed and was released. The fences of its sessions continue.
    Readmit,
}
