//! Separates the CSI controllers once a cluster has grown beyond one node. Failover needs a controller on a node that survives,
//! and the scheduler never moves a running pod.

use super::View;
use crate::objects::Pod;
use crate::release::{PODS, Release};
use anyhow::Result;
use kube_api::Method;
use serde_json::json;

#[derive(Default)]
pub struct Controllers {
    /// The number of usable nodes at the last check. The values may confine the controllers to one node, so only a further node
    /// leads to another attempt.
    nodes: usize,
}

impl Controllers {
    pub fn separate(&mut self, release: &mut Release, view: &View) -> Result<()> {
        let nodes = view.nodes.values().filter(|node| node.is_ready() && !node.is_cordoned()).count();
        if nodes > self.nodes.max(1)
            && let [first, others @ ..] = &release.list::<Pod>(PODS, "controller")?[..]
            && !first.spec.node_name.is_empty()
            && !others.is_empty()
            && others
                .iter()
                .all(|pod| pod.spec.node_name == first.spec.node_name && pod.metadata.deletion_timestamp.is_none())
        {
            release.api.change(Method::DELETE, &release.path(PODS, &first.metadata.name), &json!({}))?;
            let message =
                "All CSI controllers were on this node. One has been deleted, so that it starts on another node.";
            release.announce(&first.spec.node_name, "ControllerMoved", message);
        }
        self.nodes = nodes;
        Ok(())
    }
}
