//! Requests and events of service groups.

use super::{Epoch, Owner};
use core::fmt;
use serde::{Deserialize, Serialize};

/// The longest name of a group, in bytes.
pub const NAME_MAX: usize = 128;
pub const GROUPS_MAX: usize = 4096;
/// The most members and watchers of one group.
pub const MEMBERS_MAX: usize = 256;

/// The first member sets these, and all others must name the same.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct GroupOptions {
    pub one_per_node: bool,
    /// The oldest candidate is the active member until it leaves or fails.
    pub elect: bool,
}

impl fmt::Display for GroupOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match (self.one_per_node, self.elect) {
            (false, false) => "none",
            (true, false) => "one-per-node",
            (false, true) => "elect",
            (true, true) => "one-per-node, elect",
        })
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Member {
    pub owner: Owner,
    pub node: String,
    pub pid: u32,
}

/// The membership that a change leads to. Its lists of changes reach back to the last change that finished.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct View {
    /// Oldest first.
    pub members: Vec<Member>,
    pub joined: Vec<Member>,
    pub left: Vec<Member>,
    /// Members whose program exited without leaving, or whose node was fenced.
    pub failed: Vec<Member>,
    pub active: Option<(Owner, Epoch)>,
    pub port: u16,
}

/// The steps of a membership change. Changes are numbered per group. One that has started may be superseded by the
/// next `Stop` before it finishes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum GroupEvent {
    /// Stop using the shared state, then confirm with [`GroupOp::Stopped`].
    Stop { change: u64 },
    /// All members have stopped, and failed nodes are fenced. Recover, then confirm with [`GroupOp::Started`].
    Start { change: u64, view: View },
    /// All members have recovered, and may resume.
    Finish { change: u64 },
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum GroupOp {
    /// Creates the group if necessary, and returns its port. The other members notice nothing yet.
    Reserve {
        group: String,
        options: GroupOptions,
    },
    /// Turns a reservation into a membership.
    Join {
        group: String,
        is_candidate: bool,
    },
    /// Receives the group's events without being a member.
    Watch {
        group: String,
    },
    /// Ends a reservation, membership or watch. A member must have stopped using the shared state.
    Leave {
        group: String,
    },
    Stopped {
        group: String,
        change: u64,
    },
    Started {
        group: String,
        change: u64,
    },
    /// Returns the addresses of the group's member on a node.
    Resolve {
        node: String,
        group: String,
    },
}

impl GroupOp {
    pub fn group(&self) -> &str {
        let (GroupOp::Reserve { group, .. }
        | GroupOp::Join { group, .. }
        | GroupOp::Watch { group }
        | GroupOp::Leave { group }
        | GroupOp::Stopped { group, .. }
        | GroupOp::Started { group, .. }
        | GroupOp::Resolve { group, .. }) = self;
        group
    }
}
