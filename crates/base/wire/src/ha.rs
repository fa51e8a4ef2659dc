//! The HA store: the configuration, the current plan and each node's report. See `docs/internals/protocols/ha.md`.
//!
//! The metadata servers decide who may replace which document, and do not read the documents. The messages need no
//! session, and belong to [`Features::HA`]. The rows and changes are also stored formats.

use crate::admin::BackupToken;
use crate::coordination::HostId;
use crate::hello::Features;
use serde::{Deserialize, Serialize};
use types::{Incarnation, MdsId};

/// The feature level that the HA store needs.
pub const HA_LEVEL: u16 = 4;
/// The size limit of the configuration, of the plan and of a report, in bytes.
pub const DOCUMENT_MAX: usize = 1 << 20;
/// The most events in one report.
pub const EVENTS_MAX: usize = 64;

/// Counts the changes of the store.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Revision(pub u64);

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Configuration {
    /// Zero while the cluster has no configuration.
    pub revision: Revision,
    /// A CIB without status.
    pub xml: String,
    /// What operators have asked the controller to do once.
    pub requests: Vec<u8>,
    /// The ids of the latest edits, by which their authors recognize them.
    pub edits: Vec<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Plan {
    pub generation: Revision,
    pub data: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum NodeState {
    /// The node may run resources, so it is fenced if it fails.
    Active,
    /// Its manager has stopped all resources, and has exited.
    Left,
    /// The node is being fenced.
    Lost,
    /// Its lease is over, and it cannot write to the cluster. `is_powered_off` is an operator's word.
    Fenced { is_powered_off: bool },
}

/// A node's latest manager.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Node {
    pub host: HostId,
    pub name: String,
    /// The client id of the manager's process.
    pub manager: Incarnation,
    pub state: NodeState,
    /// The active node with the lowest value is the controller.
    pub enrolled: Revision,
    /// The latest change of this row.
    pub revision: Revision,
    /// The number of the manager's reports so far.
    pub reports: u64,
    pub report: Vec<u8>,
}

/// Something that a manager has done, for the event log and the alert agents.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Event {
    /// `code` and `expected` are exit codes of an OCF agent.
    Operation {
        resource: String,
        operation: String,
        code: i32,
        expected: i32,
        failure: Option<String>,
    },
    Fence {
        target: String,
        operation: String,
        failure: Option<String>,
    },
}

/// A manager's change. It is repeated until an [`Update`] shows its result, and takes effect at most once.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Change {
    /// Makes the sender the node's manager, if the node is online and its row is still at the revision `replaces`.
    Enrol { host: HostId, replaces: Revision },
    /// Replaces the node's report, if `number` is the next one. After the last, the node has left.
    Report { host: HostId, number: u64, data: Vec<u8>, events: Vec<Event>, is_last: bool },
    /// Replaces the plan of the generation `parent`, if the sender is the controller and the basis is still current.
    Plan { parent: Revision, basis: Revision, data: Vec<u8> },
    /// Like `Report`. The node runs nothing, and begins nothing until its next report is stored, so it needs no fence.
    Idle { host: HostId, number: u64, data: Vec<u8>, events: Vec<Event> },
}

/// Replaces the configuration, if it is still at the revision `parent`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Edit {
    pub parent: Revision,
    pub id: u64,
    pub xml: String,
    pub requests: Vec<u8>,
    /// What has changed, for the event log.
    pub summary: String,
}

/// The store at `revision`, without the documents that have not changed since `after`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Update {
    pub after: Revision,
    pub revision: Revision,
    /// The latest change of the configuration, or of a node's manager or state.
    pub basis: Revision,
    /// The number of nodes whose agents are online.
    pub agents: u32,
    pub configuration: Option<Configuration>,
    pub plan: Option<Plan>,
    /// All nodes. The report of one whose revision is not above `after` is empty.
    pub nodes: Vec<Node>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum HaMsg {
    /// Client → leader. The reply is an update.
    Read {
        after: Revision,
    },
    /// Manager → leader: like `Read`, and further updates follow for a while. It also shows that the manager runs.
    Watch {
        after: Revision,
    },
    Update(Update),
    /// Manager → leader. There is no reply.
    Change(Change),
    /// Client → any metadata server. A cluster without a password needs the token from that server's directory.
    Edit {
        token: BackupToken,
        edit: Edit,
    },
    /// The edit is on its way to the log. The configuration will show whether it took effect.
    Accepted,
    NeedsToken {
        directory: String,
    },
    /// Metadata server → leader: an edit whose sender has proved its right.
    Forward(Edit),
    /// The reply of any other metadata server, with those that it knows.
    NotLeader {
        mds: Vec<(MdsId, String)>,
    },
    Refused(String),
    /// Leader → manager, with the reply to `Watch`: the cluster's feature level.
    Level(u16),
}

impl HaMsg {
    pub(crate) fn required_features(&self) -> Features {
        match self {
            HaMsg::Level(_) | HaMsg::Change(Change::Idle { .. }) => Features::NODE_RECOVERY,
            _ => Features::HA,
        }
    }
}
