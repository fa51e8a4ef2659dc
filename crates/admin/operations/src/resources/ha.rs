//! HA resources, and the nodes that run them.

use super::action_result::ActionResult;
use crate::input::{Body, Path};
use crate::output::Json;
use crate::values::{NodeName, ResourceName};
use crate::{Call, Error};
use manage::ha::NodeMode;
use schemars::JsonSchema;
use serde::Deserialize;
use std::time::Duration;

/// Less than the time limit of an action, so that the response can name the cause.
const MOVE_TIMEOUT: Duration = Duration::from_secs(90);

#[derive(Deserialize, JsonSchema)]
pub struct InResource {
    resource: ResourceName,
}

#[derive(Deserialize, JsonSchema)]
pub struct InNode {
    node: NodeName,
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
    let outcome = call.cluster.ha().move_to(&at.resource, to.node.as_deref(), Some(MOVE_TIMEOUT))?;
    Ok(Json(ActionResult::new(&call, &[ha_control::report::describe_outcome(&at.resource, &outcome)])))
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
