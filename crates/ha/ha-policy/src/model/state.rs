//! The observed state: membership, transient node attributes, fail counts and operation history.

use super::keyword::keywords;
use super::{Agent, Millis, Primitive, Score, Task, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    pub has_quorum: bool,
    /// Set when a node is to fence itself because it has lost quorum (`no-quorum-panic`).
    pub quorum_panic: bool,
    /// The name of the node that plans (the designated controller).
    pub dc: Option<String>,
    /// The time at which the state was recorded for planning (`execution-date`).
    pub recorded_at: Option<Timestamp>,
    /// At most one entry per configured node. A node without an entry has never been seen.
    pub nodes: Vec<NodeState>,
}

impl State {
    pub fn node(&self, name: &str) -> Option<&NodeState> {
        self.nodes.iter().find(|node| node.name == name)
    }

    pub fn node_mut(&mut self, name: &str) -> Option<&mut NodeState> {
        self.nodes.iter_mut().find(|node| node.name == name)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeState {
    pub name: String,
    /// Whether the membership layer sees the node (`in_ccm`). `None` if it has never reported on the node.
    pub member: Option<bool>,
    /// Whether the node's controller runs (`crmd`).
    pub controller_online: bool,
    pub join: Option<JoinState>,
    /// The join state that the cluster expects. A lost node that is expected to be a member must be fenced.
    pub expected: Option<JoinState>,
    /// Transient attributes, such as `shutdown`, `terminate` and promotion scores. They override configured ones.
    pub attributes: BTreeMap<String, String>,
    pub fail_counts: Vec<FailCount>,
    pub resources: Vec<ResourceHistory>,
    pub probed: Probed,
}

/// Which resources without an entry in [`NodeState::resources`] are known to be stopped on a node.
///
/// Every resource is probed on every node, so a record for each result would make the state quadratic in size.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Probed {
    #[default]
    None,
    /// All configured primitives outside clones, except these. A primitive that is added to the configuration must
    /// be added here, too. Clone instances always have their own records.
    AllExcept(BTreeSet<String>),
}

impl Probed {
    /// Whether this covers a primitive that is not cloned and has no history on the node.
    pub fn covers(&self, primitive: &str) -> bool {
        matches!(self, Probed::AllExcept(unprobed) if !unprobed.contains(primitive))
    }
}

impl NodeState {
    /// A full member without history.
    pub fn online(name: impl Into<String>) -> NodeState {
        NodeState {
            name: name.into(),
            member: Some(true),
            controller_online: true,
            join: Some(JoinState::Member),
            expected: Some(JoinState::Member),
            ..NodeState::default()
        }
    }

    pub fn is_online(&self) -> bool {
        self.member == Some(true) && self.controller_online && self.join == Some(JoinState::Member)
    }
}

keywords! {
    JoinState {
        Down = "down",
        Pending = "pending",
        Member = "member",
        Banned = "banned",
    }
}

/// The transient attributes `fail-count-NAME` and `last-failure-NAME`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailCount {
    /// May end in a clone instance number, as in `db:1`.
    pub resource: String,
    /// The operation and its interval. Older clusters keep one count for all operations.
    pub operation: Option<(Task, Millis)>,
    pub count: Score,
    pub last_failure: Option<Timestamp>,
}

/// What one node has recorded about one resource, which may no longer be configured.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceHistory {
    /// May end in a clone instance number, as in `db:1`.
    pub id: String,
    pub agent: Agent,
    /// In the order recorded, which need not be the order of the call IDs.
    pub operations: Vec<OperationRecord>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperationRecord {
    /// A newer record replaces the one with the same ID: `NAME_last_0` for the latest one-time operation,
    /// `NAME_last_failure_0` for the latest failure, and `NAME_TASK_INTERVAL` for the others.
    pub id: String,
    pub task: Task,
    pub interval: Millis,
    /// Increases with each operation on a node. It is -1 while the operation is pending.
    pub call_id: i64,
    pub return_code: ReturnCode,
    pub status: ExecutionStatus,
    pub transition: Option<TransitionKey>,
    /// When the result last changed (`last-rc-change`).
    pub changed_at: Option<Timestamp>,
    pub exit_reason: Option<String>,
    /// Covers all parameters that the operation ran with.
    pub digest: Option<Digest>,
    /// Covers the listed parameters, a change to which needs a restart instead of a reload.
    pub restart_digest: Option<Box<PartialDigest>>,
    /// Covers all but the listed parameters, which are secret.
    pub secure_digest: Option<Box<PartialDigest>>,
    pub migrate_source: Option<String>,
    pub migrate_target: Option<String>,
}

impl OperationRecord {
    /// Whether this is the copy of the latest failure, which later successes do not replace.
    pub fn is_last_failure(&self) -> bool {
        self.id.ends_with("_last_failure_0")
    }

    /// A completed operation without digests.
    pub fn new(id: String, task: Task, interval: Millis, call_id: i64, return_code: ReturnCode) -> OperationRecord {
        OperationRecord {
            id,
            task,
            interval,
            call_id,
            return_code,
            status: ExecutionStatus::Done,
            transition: None,
            changed_at: None,
            exit_reason: None,
            digest: None,
            restart_digest: None,
            secure_digest: None,
            migrate_source: None,
            migrate_target: None,
        }
    }
}

impl ResourceHistory {
    /// The history that [`Probed`] stands for.
    pub fn clean_probe(primitive: &Primitive) -> ResourceHistory {
        let expected = ReturnCode::NOT_RUNNING;
        let record = OperationRecord {
            transition: Some(TransitionKey { action: 0, transition: 0, expected, controller: 0 }),
            ..OperationRecord::new(format!("{}_last_0", primitive.id), Task::Monitor, Millis::ZERO, 1, expected)
        };
        ResourceHistory { id: primitive.id.clone(), agent: primitive.agent.clone(), operations: vec![record] }
    }

    /// Whether the history holds nothing but a probe that found the resource stopped, as expected.
    pub fn is_clean_probe(&self) -> bool {
        matches!(&self.operations[..], [record] if record.task == Task::Monitor
            && record.interval == Millis::ZERO
            && record.status == ExecutionStatus::Done
            && record.return_code == ReturnCode::NOT_RUNNING
            && record.transition.is_some_and(|key| key.expected == ReturnCode::NOT_RUNNING)
            && !record.is_last_failure())
    }
}

/// An agent's exit status, as the OCF resource agent API defines it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ReturnCode(pub i32);

impl ReturnCode {
    pub const OK: ReturnCode = ReturnCode(0);
    pub const ERROR: ReturnCode = ReturnCode(1);
    pub const INVALID_PARAMETER: ReturnCode = ReturnCode(2);
    pub const UNIMPLEMENTED: ReturnCode = ReturnCode(3);
    pub const INSUFFICIENT_PRIVILEGE: ReturnCode = ReturnCode(4);
    pub const NOT_INSTALLED: ReturnCode = ReturnCode(5);
    pub const NOT_CONFIGURED: ReturnCode = ReturnCode(6);
    pub const NOT_RUNNING: ReturnCode = ReturnCode(7);
    pub const RUNNING_PROMOTED: ReturnCode = ReturnCode(8);
    pub const FAILED_PROMOTED: ReturnCode = ReturnCode(9);
    pub const DEGRADED: ReturnCode = ReturnCode(190);
    pub const DEGRADED_PROMOTED: ReturnCode = ReturnCode(191);
}

/// Whether the agent could be run at all (`op-status`). The discriminants are the numbers in a CIB.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExecutionStatus {
    Unknown = -2,
    Pending = -1,
    Done = 0,
    Cancelled = 1,
    Timeout = 2,
    NotSupported = 3,
    Error = 4,
    HardError = 5,
    FatalError = 6,
    NotInstalled = 7,
    NotConnected = 8,
    Invalid = 9,
    NoFenceDevice = 10,
    NoSecrets = 11,
}

impl ExecutionStatus {
    pub fn from_code(code: i64) -> ExecutionStatus {
        match code {
            -1 => Self::Pending,
            0 => Self::Done,
            1 => Self::Cancelled,
            2 => Self::Timeout,
            3 => Self::NotSupported,
            4 => Self::Error,
            5 => Self::HardError,
            6 => Self::FatalError,
            7 => Self::NotInstalled,
            8 => Self::NotConnected,
            9 => Self::Invalid,
            10 => Self::NoFenceDevice,
            11 => Self::NoSecrets,
            _ => Self::Unknown,
        }
    }
}

/// Identifies the planned action that a record answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransitionKey {
    pub action: i32,
    pub transition: i32,
    /// Any other result is a failure or, for a probe, a discovery.
    pub expected: ReturnCode,
    /// The UUID of the controller that planned it. Transition numbers compare only within one controller.
    pub controller: u128,
}

/// An MD5 digest of parameters, as a big-endian number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest(pub u128);

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// A digest that covers only some parameters. The field that holds it says what the list means.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartialDigest {
    /// `None` if the record has the digest but no list.
    pub parameters: Option<Vec<String>>,
    pub digest: Digest,
}
