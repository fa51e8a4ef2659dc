//! Why a resource is placed where it is.

use super::Instance;
use crate::model::Score;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Explanation {
    pub instance: Instance,
    /// All nodes, the best first.
    pub nodes: Vec<NodeScore>,
    pub winner: Option<String>,
    /// The best of the other nodes that may run the resource.
    pub runner_up: Option<String>,
    pub decided_by: Decision,
    /// For an instance of a promotable clone, its rank for promotion. A negative one rules promotion out.
    pub promotion_score: Option<Score>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeScore {
    pub node: String,
    /// The sum of the terms.
    pub total: Score,
    pub terms: Vec<Term>,
    /// Whether the node may run the resource.
    pub eligible: bool,
    /// Under the native rules, how many active resources this node saves from moving. It outranks a finite total.
    pub moves_avoided: i32,
    pub spare: bool,
    /// The number of resources that the node had been given when this one was placed.
    pub load: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Term {
    pub source: Source,
    pub score: Score,
}

/// Where a term comes from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Source {
    #[error("location {constraint}")]
    Location { constraint: String },
    #[error("the score of the node itself")]
    NodeScore,
    #[error("stickiness")]
    Stickiness,
    /// The resource is the dependent. For the members of a group, the constraint is the group.
    #[error("colocation {constraint} with {primary}")]
    Colocation { constraint: String, primary: String },
    /// The resource is the primary, directly or through other resources.
    #[error("preference of {resource}, through colocation {constraint}")]
    Dependent { constraint: String, resource: String },
    #[error("no location constraint allows the node, and symmetric-cluster is false")]
    NotOptedIn,
    #[error("resource-discovery is exclusive to other nodes")]
    ExclusiveDiscovery,
    #[error("node health")]
    Health,
    #[error("the node is offline")]
    Offline,
    #[error("the node needs fencing")]
    Unclean,
    #[error("the node is in standby")]
    Standby,
    #[error("the node is in maintenance")]
    Maintenance,
    #[error("the node is shutting down")]
    ShuttingDown,
    #[error("migration-threshold reached")]
    Threshold,
    #[error("failed operation")]
    Failure,
    #[error("active on more than one node, and multiple-active is stop_only")]
    MultipleActive,
    #[error("the resource is to be stopped")]
    Disabled,
    #[error("the resource is not managed")]
    Unmanaged,
    #[error("the resource is no longer configured")]
    Orphan,
    #[error("the node has too little free capacity")]
    Capacity,
    #[error("clone-max or clone-node-max reached")]
    CloneLimit,
    #[error("the clone as a whole may not run there")]
    CloneBanned,
    #[error("promotion score")]
    Promotion,
}

/// What separates the winner from the runner-up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Decision {
    #[error("no node may run the resource")]
    NoNode,
    #[error("the resource is not managed, so it stays as it is")]
    Unmanaged,
    #[error("only one node may run the resource")]
    OnlyNode,
    #[error("it has the highest score")]
    Score,
    #[error("another node would make an active resource move")]
    Disruption,
    #[error("the scores are equal, and the resource is active there")]
    CurrentNode,
    #[error("the scores are equal, and it is an idle spare")]
    Spare,
    #[error("the scores are equal, and spares are kept for failover")]
    SpareReserved,
    #[error("the scores are equal, and it has the most free capacity")]
    Capacity,
    #[error("the scores are equal, and it has the lowest load")]
    Load,
    #[error("the nodes are equal, and its name sorts first")]
    Name,
}
