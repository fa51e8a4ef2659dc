//! The operations that remove HA resources and nodes.

use super::{list, missing};
use crate::{Destruction, Impact};
use manage::Cluster;

pub fn resource_removal(name: &str) -> Destruction {
    let resource = name.to_owned();
    let examine = move |cluster: &Cluster| {
        let found = cluster.ha().resource(&resource)?;
        let members = found.primitives();
        let agents = list(&Vec::from_iter(members.iter().map(|member| member.agent.to_string())));
        let loss = format!("the definition of HA resource `{resource}` ({agents}) with its constraints, but no volume");
        // Stopping or moving it changes its other attributes.
        let facts = Vec::from_iter(members.iter().map(|member| (&member.id, &member.parameters)));
        Ok(Impact::new(facts, Some(loss)))
    };
    Destruction::new("remove_resource", format!("Stop and remove HA resource `{name}`"), examine)
}

pub fn node_removal(name: &str) -> Destruction {
    let node = name.to_owned();
    let examine = move |cluster: &Cluster| {
        let found = cluster.nodes().list()?.nodes.into_iter().find(|found| found.name == node);
        let id = found.ok_or_else(|| missing(&format!("node `{node}`")))?.id;
        Ok(Impact::new(id, Some(format!("node `{node}` with its id {}, which is never used again", id.0))))
    };
    Destruction::new("remove_node", format!("Remove node `{name}`"), examine)
}
