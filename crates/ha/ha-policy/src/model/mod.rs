//! What the planner works on: the configuration and the observed state of a cluster.
//!
//! The vocabulary is that of Pacemaker's cluster information base (CIB), and lists keep the order of the file, because
//! it breaks ties. The `cib` crate reads and writes the XML form. Its reader resolves everything that is only syntax:
//!
//! * `id-ref` is replaced by a copy of what it refers to.
//! * Cluster properties and meta attributes have their current names (`promoted-max`, never `master_max`), and
//!   options that have moved are in their current place (`default-resource-stickiness` in the resource defaults,
//!   an operation's `requires` in its resource's meta attributes, `<master>` as a clone with `promotable=true`).
//! * Every reference names something that exists, and regular expressions come with their matches.
//!
//! Templates, tags and patterns remain, so that a configuration is written back as its author structured it.
//! [`Configuration::expanded`] removes them for the planner.
//!
//! The values of attribute sets remain text, because rules decide which of them apply. [`value`] interprets them.

mod attributes;
mod configuration;
mod constraint;
mod expand;
mod keyword;
mod resource;
mod rule;
mod score;
mod state;
mod time;
pub mod value;

pub use attributes::{Attribute, AttributeSet, first_value, set_value};
pub use configuration::{
    Alert, AlertFilter, Configuration, FenceAction, FencingLevel, FencingTarget, NoQuorumPolicy, Node, NodeKind,
    PlacementRules, Recipient, Tag, Version,
};
pub use constraint::{
    Colocation, ColocationSubject, Discovery, Location, LocationSubject, Order, OrderAction, OrderKind, OrderSubject,
    PatternMatch, Preference, ResourceSet, SetOrdering,
};
pub use keyword::Keyword;
pub use resource::{Agent, AgentClass, CloneSet, Cloned, Group, OnFail, Operation, Primitive, Resource, Role, Task};
pub use rule::{
    AttributeTest, BooleanOp, Comparison, Condition, DateRange, DateSpec, DateTest, OperationTest, ResourceTest, Rule,
    RuleScore, ValueSource, ValueType,
};
pub use score::Score;
pub use state::{
    Digest, ExecutionStatus, FailCount, JoinState, NodeState, OperationRecord, PartialDigest, Probed, ResourceHistory,
    ReturnCode, State, TransitionKey,
};
pub use time::{CalendarDuration, Civil, Millis, Timestamp};

use serde::{Deserialize, Serialize};

/// A configuration together with the state observed under it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    pub configuration: Configuration,
    pub state: State,
}
