//! Nodes: the hosts that run an agent.

use super::action_result::ActionResult;
use super::ha::{InNode, WAIT};
use crate::input::{Body, Path, Query};
use crate::output::Json;
use crate::paging::{Page, Paging};
use crate::values::Time;
use crate::{Call, Destruction, Error, destructive};
use manage::hosts::is_silent;
use manage::nodes::{FenceOptions, NodeInfo, NodeState, Overview};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Serialize, JsonSchema)]
pub struct Node {
    name: String,
    addresses: Vec<String>,
    /// One of `online`, `offline`, `failed`, `fencing` and `fenced`.
    state: &'static str,
    state_since: Time,
    /// Its agent sends heartbeats to the current leader.
    responding: bool,
    /// It stays fenced until that is lifted.
    fenced_by_operator: bool,
    /// What its fence is waiting for.
    waiting_for: Option<String>,
    sessions: u64,
    locks: u64,
    /// The service groups of which it is a member.
    groups: u64,
}

impl Node {
    pub(crate) fn new(overview: &Overview, node: &NodeInfo) -> Node {
        Node {
            name: node.name.clone(),
            addresses: node.addresses.iter().map(ToString::to_string).collect(),
            state: overview::nodes::state_name(node),
            state_since: Time::of_nanoseconds(node.since),
            responding: node.state == NodeState::Online && node.silent_ms.is_some() && !is_silent(overview, node),
            fenced_by_operator: node.fenced_by_operator,
            waiting_for: node.fence_delay.as_ref().map(ToString::to_string),
            sessions: node.sessions,
            locks: node.locks,
            groups: node.memberships,
        }
    }
}

pub fn list(call: Call, Query(paging): Query<Paging>) -> Result<Json<Page<Node>>, Error> {
    let overview = call.cluster.nodes().list()?;
    Ok(Json(paging.page(overview.nodes.iter().map(|node| Node::new(&overview, node)), |node| &node.name)))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Fence {
    /// Confirms that the host is off, so that the fence waits neither for its lease nor for chunk servers. If it is still
    /// running, this can corrupt data.
    #[serde(default)]
    powered_off: bool,
}

pub fn fence(call: Call, (Path(at), Body(how)): (Path<InNode>, Body<Fence>)) -> Result<Json<ActionResult>, Error> {
    call.cluster.nodes().fence(&at.node, FenceOptions { is_powered_off: how.powered_off, timeout: Some(WAIT) })?;
    Ok(Json(ActionResult::new(&call, &[format!("Node `{}` is fenced.", at.node.0)])))
}

pub fn unfence(call: Call, Path(at): Path<InNode>) -> Result<Json<ActionResult>, Error> {
    call.cluster.nodes().unfence(&at.node)?;
    Ok(Json(ActionResult::new(&call, &[format!("Node `{}` is unfenced.", at.node.0)])))
}

pub fn removal(Path(at): &Path<InNode>) -> Destruction {
    destructive::ha::node_removal(&at.node)
}

pub fn remove(call: Call, Path(at): Path<InNode>) -> Result<(), Error> {
    Ok(call.cluster.nodes().remove(&at.node)?)
}
