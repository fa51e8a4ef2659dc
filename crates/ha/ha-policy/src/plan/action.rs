//! The actions of a plan, with the reason for each and the reason why one cannot run.

use super::{FenceCause, Instance};
use crate::model::{self, Digest, FenceAction, Millis, OrderAction, Role};
use serde::{Deserialize, Serialize};
use std::fmt;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Action {
    pub task: Task,
    /// The indices of the actions that must have succeeded first. They are smaller than this action's index, and
    /// none of them is blocked.
    pub after: Vec<usize>,
    pub reason: Reason,
    /// Set if the action is needed but must not run.
    pub blocked: Option<Blocked>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Task {
    /// Calls the resource's agent. `digest` is to be recorded with the result, to detect changed parameters later.
    Resource { instance: Instance, node: String, operation: Operation, timeout_ms: u64, digest: Option<Digest> },
    /// Tries each level in turn until all devices of one succeed. Success implies that the node's resources stopped.
    Fence { node: String, action: FenceAction, levels: Vec<Vec<String>>, delay_ms: u64 },
    /// Restores the node's access to shared devices. `attributes` are to be set on the node afterwards.
    Unfence { node: String, devices: Vec<String>, attributes: Vec<(String, String)> },
    /// Drops the fail counts and the records of failed operations.
    ClearFailures { instance: Instance, node: String },
    /// Lets a node that asked to shut down leave the cluster.
    Shutdown { node: String },
    /// Does no work, but joins the dependencies of other actions.
    Barrier { label: String },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    /// Finds out whether the resource is active.
    Probe,
    Start,
    Stop,
    Promote,
    Demote,
    /// Applies changed parameters without a restart.
    Reload,
    /// Starts a recurring monitor that expects this role.
    Monitor {
        interval_ms: u64,
        role: Role,
    },
    /// Starts a recurring operation other than a monitor.
    Recurring {
        name: String,
        interval_ms: u64,
    },
    /// Ends a recurring operation.
    Cancel {
        name: String,
        interval_ms: u64,
    },
    /// The half of a live migration that runs on the source.
    MigrateTo {
        target: String,
    },
    /// The half of a live migration that runs on the target.
    MigrateFrom {
        source: String,
    },
    /// Tells a clone instance about an action on the instances of its clone.
    Notify {
        when: NotifyPhase,
        of: OrderAction,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NotifyPhase {
    Pre,
    Post,
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Operation::Probe => f.write_str("probe"),
            Operation::Start => f.write_str("start"),
            Operation::Stop => f.write_str("stop"),
            Operation::Promote => f.write_str("promote"),
            Operation::Demote => f.write_str("demote"),
            Operation::Reload => f.write_str("reload"),
            Operation::Monitor { interval_ms, .. } => write!(f, "monitor ({})", Millis(*interval_ms)),
            Operation::Recurring { name, interval_ms } => write!(f, "{name} ({})", Millis(*interval_ms)),
            Operation::Cancel { name, interval_ms } => write!(f, "cancel {name} ({})", Millis(*interval_ms)),
            Operation::MigrateTo { .. } => model::Task::MigrateTo.fmt(f),
            Operation::MigrateFrom { .. } => model::Task::MigrateFrom.fmt(f),
            Operation::Notify { when: NotifyPhase::Pre, of } => write!(f, "notify (pre-{of})"),
            Operation::Notify { when: NotifyPhase::Post, of } => write!(f, "notify (post-{of})"),
        }
    }
}

impl fmt::Display for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Task::Resource { instance, node, operation, .. } => write!(f, "{operation} {instance} on {node}"),
            Task::Fence { node, action, .. } => write!(f, "fence {node} ({action})"),
            Task::Unfence { node, .. } => write!(f, "unfence {node}"),
            Task::ClearFailures { instance, node } => write!(f, "clear the failures of {instance} on {node}"),
            Task::Shutdown { node } => write!(f, "shut down {node}"),
            Task::Barrier { label } => f.write_str(label),
        }
    }
}

/// Why an action is needed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Reason {
    #[error("the resource is not active")]
    Inactive,
    #[error("an earlier start has not reported its result")]
    StartPending,
    #[error("the resource moves to another node")]
    Move,
    #[error("the resource's role changes")]
    RoleChange,
    #[error("the resource has failed")]
    Failed,
    #[error("the resource is active on more than one node")]
    MultipleActive,
    #[error("the resource's definition has changed")]
    DefinitionChanged,
    #[error("target-role is Stopped")]
    Disabled,
    #[error("no node may run the resource")]
    NoNode,
    #[error("the resource is no longer configured")]
    Orphan,
    #[error("the cluster has no quorum")]
    NoQuorum,
    #[error("an earlier live migration is incomplete")]
    IncompleteMigration,
    /// Another action, described here, makes this one necessary.
    #[error("required by {0}")]
    RequiredBy(String),
    /// The described action cannot run, so the resource may not remain active.
    #[error("{0} cannot run")]
    Unrunnable(String),
    #[error("the resource's state on the node is unknown")]
    StateUnknown,
    #[error("the operation is configured for the resource's role")]
    Configured,
    #[error("the operation is not configured for the resource's role")]
    NotConfigured,
    #[error("the resource is in maintenance")]
    Maintenance,
    #[error("failure-timeout has passed")]
    FailureExpired,
    #[error("{0}")]
    Fence(FenceCause),
    #[error("the node has not been unfenced with the current devices")]
    NotUnfenced,
    #[error("the node asked to shut down")]
    ShutdownRequested,
    #[error("the clone has notify=true")]
    Notification,
    #[error("other actions are ordered around it")]
    Ordering,
}

/// Why an action must not run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Blocked {
    #[error("no node may run the resource")]
    NoNode,
    #[error("the node is offline and has not been fenced")]
    NodeOffline,
    #[error("the node has not finished joining the cluster")]
    NodePending,
    #[error("the cluster has no quorum")]
    NoQuorum,
    #[error("the resource is not managed")]
    Unmanaged,
    /// The described action must come first.
    #[error("it waits for {0}, which cannot run")]
    WaitsFor(String),
    #[error("too few of the resources that it is ordered after can run")]
    TooFewPredecessors,
    #[error("no instance of {0} runs on the same node")]
    NoLocalInstance(String),
    #[error("the order constraints form a cycle")]
    Cycle,
}
