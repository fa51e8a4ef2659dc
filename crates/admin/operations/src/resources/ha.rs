//! HA resources, and the nodes that run them.

use super::action_result::ActionResult;
use crate::input::{Body, Path, Query};
use crate::output::Json;
use crate::paging::{Page, Paging};
use crate::values::{NodeName, ResourceName};
use crate::{Call, Destruction, Error, destructive};
use manage::ha::{Member, NodeMode, Outcome, Service};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Less than the time limit of an action, so that the response can name the cause.
pub(super) const WAIT: Duration = Duration::from_secs(90);

#[derive(Deserialize, JsonSchema)]
pub struct InResource {
    resource: ResourceName,
}

#[derive(Deserialize, JsonSchema)]
pub struct InNode {
    pub node: NodeName,
}

#[derive(Serialize, JsonSchema)]
pub struct HaResource {
    name: String,
    /// Such as `running`, `stopped` or `failed`, as in `pstorage ha status`.
    state: &'static str,
    /// The nodes on which it runs.
    nodes: Vec<String>,
    /// The HA manager has nothing left to do for it.
    settled: bool,
    members: Vec<HaMember>,
}

#[derive(Serialize, JsonSchema)]
struct HaMember {
    name: String,
    agent: String,
    state: &'static str,
    nodes: Vec<String>,
    managed: bool,
}

impl From<Member> for HaMember {
    fn from(Member { name, agent, state, nodes, is_managed, .. }: Member) -> HaMember {
        HaMember { name, agent: agent.to_string(), state: state.name(), nodes, managed: is_managed }
    }
}

impl From<Service> for HaResource {
    fn from(Service { name, state, nodes, members, is_settled, .. }: Service) -> HaResource {
        let members = members.into_iter().map(HaMember::from).collect();
        HaResource { name, state: state.name(), nodes, settled: is_settled, members }
    }
}

type Reply = Result<Json<ActionResult>, Error>;

pub(super) fn describe(call: &Call, resource: &str, outcome: &Outcome) -> Json<ActionResult> {
    Json(ActionResult::new(call, &[ha_control::report::describe_outcome(resource, outcome)]))
}

pub fn list(call: Call, Query(paging): Query<Paging>) -> Result<Json<Page<HaResource>>, Error> {
    let all = call.cluster.ha().status()?.services.into_iter().map(HaResource::from);
    Ok(Json(paging.page(all, |resource| &resource.name)))
}

pub fn start(call: Call, Path(at): Path<InResource>) -> Reply {
    Ok(describe(&call, &at.resource, &call.cluster.ha().start(&at.resource, Some(WAIT))?))
}

pub fn stop(call: Call, Path(at): Path<InResource>) -> Reply {
    Ok(describe(&call, &at.resource, &call.cluster.ha().stop(&at.resource, Some(WAIT))?))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct OnNode {
    /// By default, on all nodes.
    node: Option<NodeName>,
}

pub fn restart(call: Call, (Path(at), Body(on)): (Path<InResource>, Body<OnNode>)) -> Reply {
    // The limit applies to the stop, and again to the start.
    let outcome = call.cluster.ha().restart(&at.resource, on.node.as_deref(), WAIT / 2)?;
    Ok(describe(&call, &at.resource, &outcome))
}

pub fn clean_up(call: Call, (Path(at), Body(on)): (Path<InResource>, Body<OnNode>)) -> Reply {
    let status = call.cluster.ha().cleanup(Some(&at.resource), on.node.as_deref(), Some(WAIT))?;
    Ok(Json(ActionResult::new(&call, &ha_control::report::status_lines(&status))))
}

pub fn removal(Path(at): &Path<InResource>) -> Destruction {
    destructive::ha::resource_removal(&at.resource)
}

pub fn remove(call: Call, Path(at): Path<InResource>) -> Result<(), Error> {
    call.cluster.ha().remove(&at.resource, Some(WAIT))?;
    Ok(())
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ResourceMove {
    /// By default, the best other node.
    node: Option<NodeName>,
}

pub fn move_resource(
    call: Call,
    (Path(at), Body(to)): (Path<InResource>, Body<ResourceMove>),
) -> Result<Json<ActionResult>, Error> {
    let outcome = call.cluster.ha().move_to(&at.resource, to.node.as_deref(), Some(WAIT))?;
    Ok(describe(&call, &at.resource, &outcome))
}

fn set_mode(call: &Call, node: &str, mode: NodeMode) -> Result<Json<ActionResult>, Error> {
    let status = call.cluster.ha().set_node_mode(node, mode, None)?;
    Ok(Json(ActionResult::new(call, &ha_control::report::status_lines(&status))))
}

pub fn start_standby(call: Call, Path(at): Path<InNode>) -> Result<Json<ActionResult>, Error> {
    set_mode(&call, &at.node, NodeMode::Standby)
}

pub fn end_standby(call: Call, Path(at): Path<InNode>) -> Result<Json<ActionResult>, Error> {
    set_mode(&call, &at.node, NodeMode::Online)
}
