//! What the planner returns: where each resource is to run, and the actions that take it there.

mod action;
mod explanation;
mod summary;
mod warning;

pub use action::{Action, Blocked, NotifyPhase, Operation, Reason, Task};
pub use explanation::{Decision, Explanation, NodeScore, Source, Term};
pub use summary::Summary;
pub use warning::{FenceCause, Warning};

use crate::model::{Agent, PlacementRules, Role, Timestamp};
use serde::{Deserialize, Serialize};
use std::fmt;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    pub rules: PlacementRules,
    /// Every instance of every primitive in configuration order, followed by the active orphans.
    pub resources: Vec<ResourcePlan>,
    /// Sorted so that each action comes after those that it waits for.
    pub actions: Vec<Action>,
    pub warnings: Vec<Warning>,
    /// The next time at which a date rule or a failure timeout may change the plan.
    pub recheck_at: Option<Timestamp>,
}

impl Plan {
    /// The actions that are not blocked.
    pub fn runnable(&self) -> impl Iterator<Item = &Action> {
        self.actions.iter().filter(|action| action.blocked.is_none())
    }
}

/// A primitive, or one of its instances in a clone.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Instance {
    pub resource: String,
    /// The number of the clone instance. Those of an anonymous clone mean nothing outside one plan.
    pub number: Option<u32>,
    /// False for the interchangeable instances of an anonymous clone.
    pub unique: bool,
    /// The ID in the operation history, if the history of an anonymous clone has an instance number.
    pub recorded_as: Option<String>,
}

impl Instance {
    /// The name in a status display: `ID:NUMBER` in a unique clone, and `ID` otherwise.
    pub fn name(&self) -> String {
        match self.number {
            Some(number) if self.unique => format!("{}:{number}", self.resource),
            _ => self.resource.clone(),
        }
    }

    /// The ID under which nodes record the instance's operations.
    pub fn history_id(&self) -> String {
        self.recorded_as.clone().unwrap_or_else(|| self.name())
    }
}

impl fmt::Display for Instance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.number {
            Some(number) => f.pad(&format!("{}:{number}", self.resource)),
            None => f.pad(&self.resource),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourcePlan {
    pub instance: Instance,
    pub agent: Agent,
    /// The outermost group or clone that contains the primitive.
    pub parent: Option<String>,
    /// The configuration no longer has the resource, or the clone has more active instances than it should.
    pub orphan: bool,
    pub managed: bool,
    pub failed: bool,
    /// Whether any node has recorded an operation under the primitive's plain ID.
    pub has_history: bool,
    /// Where the resource is active now.
    pub current: Vec<Location>,
    /// Where the planner wants it. The actions that lead there may be blocked.
    pub target: Option<Location>,
    /// Where it is active once all runnable actions have succeeded.
    pub expected: Vec<Location>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Location {
    pub node: String,
    pub role: Role,
}
