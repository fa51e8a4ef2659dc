//! Probes: a resource may start only once every node has reported whether it is active there.

use super::Context;
use super::fencing::Unfencing;
use super::graph::{Graph, Link, Verb};
use crate::ids::{NodeId, ResourceId};
use crate::model::OrderAction::{Start, Stop};
use crate::model::{Discovery, Probed};
use crate::plan::{Blocked, Reason};
use std::collections::{BTreeMap, BTreeSet};

pub fn add<'a>(context: &Context<'_, 'a>, graph: &mut Graph<'a>, unfencing: &Unfencing) {
    let (cluster, tree) = (context.cluster, &context.cluster.tree);
    if !cluster.options.startup_probes {
        return;
    }
    // Nodes that have probed everything need no look at each resource, which keeps a settled cluster cheap.
    let nodes: Vec<NodeId> = cluster.nodes.all.ids().filter(|&node| cluster.nodes[node].is_responsive()).collect();
    let mut unlisted = Vec::new();
    let mut listed: BTreeMap<ResourceId, Vec<NodeId>> = BTreeMap::new();
    for &node in &nodes {
        match cluster.nodes[node].state.map(|state| &state.probed) {
            Some(Probed::AllExcept(names)) => {
                names.iter().filter_map(|name| tree.find(name)).for_each(|id| listed.entry(id).or_default().push(node));
            }
            _ => unlisted.push(node),
        }
    }
    for (id, resource) in tree.all.iter().filter(|(_, resource)| resource.is_primitive() && !resource.orphan) {
        if cluster.representative(id) != id {
            continue;
        }
        let candidates = match resource.number {
            Some(_) => [&nodes[..], &[]],
            None => [&unlisted[..], listed.get(&id).map_or(&[][..], |nodes| nodes)],
        };
        let unknown: Vec<NodeId> =
            candidates.into_iter().flatten().copied().filter(|&node| !cluster.is_known(id, node)).collect();
        if !unknown.is_empty() {
            probe(context, graph, unfencing, id, &discoverable(context, id, unknown));
        }
    }
}

/// Applies `resource-discovery`.
fn discoverable(context: &Context, id: ResourceId, mut nodes: Vec<NodeId>) -> Vec<NodeId> {
    let mut exclusive: Option<BTreeSet<NodeId>> = None;
    let mut never = BTreeSet::new();
    for location in context.cluster.tree.lineage(id).flat_map(|holder| context.constraints.locations_of(holder)) {
        let selected = location.scores.iter().map(|&(node, _)| node);
        match location.discovery {
            Discovery::Always => {}
            Discovery::Never => never.extend(selected),
            Discovery::Exclusive => exclusive.get_or_insert_default().extend(selected),
        }
    }
    nodes.retain(|node| !never.contains(node) && exclusive.as_ref().is_none_or(|only| only.contains(node)));
    nodes
}

fn probe<'a>(
    context: &Context<'_, 'a>,
    graph: &mut Graph<'a>,
    unfencing: &Unfencing,
    id: ResourceId,
    nodes: &[NodeId],
) {
    let (cluster, resource) = (context.cluster, &context.cluster.tree[id]);
    let waiter = if resource.unique { id } else { resource.top };
    let probed = graph.add(Verb::Join("is probed"), Some(id), None, None);
    graph.link_all_after(probed, (waiter, Verb::Do(Start)), Link::Gates);
    for &node in nodes {
        let step = graph.add(Verb::Probe, Some(id), Some(node), Some(Reason::StateUnknown));
        let is_pending = cluster.nodes[node].pending;
        if is_pending {
            graph.block(step, Blocked::NodePending);
        }
        // A node that cannot answer yet holds back a start, but is no reason to stop what already runs.
        graph.link(step, probed, if cluster.status[waiter].active.is_empty() { Link::Gates } else { Link::Sequence });
        unfencing.order_before(cluster, graph, id, step, Link::Sequence);
    }
    // A probe may find a dependent that must stop first.
    if let Some(group) = resource.parent.filter(|&parent| cluster.tree[parent].is_group()) {
        graph.link_all_after(probed, (group, Verb::Do(Stop)), Link::Soft);
    }
}
