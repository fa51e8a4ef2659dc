//! The JSON of the `node` commands.

use super::with_released;
use crate::resources::nodes::Node;
use manage::nodes::Overview;
use serde_json::{Value, json};

pub fn list(overview: &Overview) -> Value {
    let nodes = Vec::from_iter(overview.nodes.iter().map(|node| Node::new(overview, node)));
    with_released(json!({ "nodes": nodes }), overview::nodes::to_json(overview))
}
