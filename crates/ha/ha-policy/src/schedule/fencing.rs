//! Fencing, unfencing and the shutdown of nodes.

use super::Context;
use super::graph::{Graph, Link, Verb};
use crate::cluster::Cluster;
use crate::cluster::nodes::Node;
use crate::cluster::tree::Requires;
use crate::ids::{IdVec, NodeId, ResourceId, StepId};
use crate::model::OrderAction::{Demote, Promote, Start, Stop};
use crate::plan::{Reason, Warning};
use std::collections::BTreeMap;

/// Decides which of the unclean nodes are fenced.
pub fn targets(cluster: &Cluster, warnings: &mut Vec<Warning>) -> IdVec<NodeId, bool> {
    // Fencing is pointless if nothing would be recovered.
    let manages_any = cluster.status.values().any(|status| status.managed);
    let decide = |(id, node): (NodeId, &Node)| {
        let Some(cause) = node.unclean.clone() else { return false };
        let is_fenced = manages_any && cluster.can_fence(id);
        if cluster.options.fencing && !is_fenced {
            warnings.push(Warning::CannotFence { node: node.name.to_string(), cause });
        } else if !cluster.options.fencing && !cluster.options.unfenced_recovery {
            warnings.push(Warning::UnfencedNode { node: node.name.to_string() });
        }
        is_fenced
    };
    cluster.nodes.all.iter().map(decide).collect()
}

/// Fences the targets. That stands for the stops on them, and comes before every start that requires it.
pub fn add_fencing<'a>(context: &Context<'_, 'a>, graph: &mut Graph<'a>) {
    let cluster = context.cluster;
    let mut targets: Vec<NodeId> = cluster.nodes.all.ids().filter(|&node| context.is_fenced[node]).collect();
    if targets.is_empty() {
        return;
    }
    // The node that runs the plan must outlive the fencing of the others.
    let is_dc = |node: NodeId| cluster.nodes[node].attribute("#is_dc") == Some("true");
    targets.sort_by_key(|&node| is_dc(node));
    let all_fenced = graph.add(Verb::Join("all unclean nodes are fenced"), None, None, None);
    let mut fences: BTreeMap<NodeId, StepId> = BTreeMap::new();
    let mut previous = None;
    for &node in &targets {
        let fence = graph.add(Verb::Fence, None, Some(node), cluster.nodes[node].unclean.clone().map(Reason::Fence));
        if is_dc(node) {
            fences.values().for_each(|&other| graph.link(other, fence, Link::Sequence));
        } else if let Some(previous) = previous.filter(|_| !cluster.options.concurrent_fencing) {
            graph.link(previous, fence, Link::Sequence);
        }
        graph.link(fence, all_fenced, Link::Sequence);
        fences.insert(node, fence);
        previous = Some(fence);
    }
    for id in graph.steps.ids() {
        let step = &graph.steps[id];
        let (Some(resource), Some(node)) = (step.resource, step.node) else { continue };
        let requires = cluster.tree[resource].meta.requires;
        match step.verb {
            Verb::Do(Stop | Demote) => {
                let Some(&fence) = fences.get(&node) else { continue };
                graph.steps[id].implied = true;

                if requires >= Requires::Fencing {
                    graph.link(fence, id, Link::Sequence);
                }
            }
            Verb::Do(Start | Promote) => {
                let may_be_there = || targets.iter().any(|&target| !cluster.is_known(resource, target));
                if requires >= Requires::Fencing || (requires == Requires::Quorum && may_be_there()) {
                    graph.link(all_fenced, id, Link::Sequence);
                }
            }
            _ => {}
        }
    }
}

/// The unfencing step of each node. Empty unless the cluster uses unfencing.
pub struct Unfencing(BTreeMap<NodeId, StepId>);

impl Unfencing {
    /// A node is unfenced when it first needs it, and again when the definition of a fence device changes.
    pub fn add<'a>(context: &Context<'_, 'a>, graph: &mut Graph<'a>) -> Unfencing {
        let (cluster, tree) = (context.cluster, &context.cluster.tree);
        let mut unfencing = Unfencing(BTreeMap::new());
        if !tree.unfencing {
            return unfencing;
        }
        let changed = context.changes.outdated.iter().filter(|&&(id, _)| tree[id].is_fence_device());
        let changed: Vec<NodeId> = changed.map(|&(_, node)| node).collect();
        for (id, node) in cluster.nodes.all.iter().filter(|(_, node)| node.is_responsive() && !node.shutting_down) {
            let reason = changed.contains(&id).then_some(Reason::DefinitionChanged);
            let never = node.attribute("#node-unfenced").is_none_or(|time| time == "0").then_some(Reason::NotUnfenced);
            unfencing.0.insert(id, graph.add(Verb::Unfence, None, Some(id), reason.or(never)));
        }
        for id in tree.all.ids().filter(|&id| tree[id].is_primitive() && cluster.status[id].managed) {
            for step in Vec::from_iter(graph.find(id, Verb::Do(Start))) {
                unfencing.order_before(cluster, graph, id, step, Link::Repeats);
            }
            for stop in Vec::from_iter(graph.find(id, Verb::Do(Stop)).filter(|_| Unfencing::concerns(cluster, id))) {
                let unfence = graph.steps[stop].node.and_then(|node| unfencing.0.get(&node));
                unfence.into_iter().for_each(|&unfence| graph.link(stop, unfence, Link::Soft));
            }
        }
        unfencing
    }

    fn concerns(cluster: &Cluster, id: ResourceId) -> bool {
        cluster.tree[id].meta.requires == Requires::Unfencing || cluster.tree[id].is_fence_device()
    }

    /// Makes a step of a resource that requires unfencing wait for that of its node.
    pub fn order_before(&self, cluster: &Cluster, graph: &mut Graph, id: ResourceId, step: StepId, link: Link) {
        if let Some(&unfence) = graph.steps[step].node.and_then(|node| self.0.get(&node))
            && Unfencing::concerns(cluster, id)
        {
            graph.link(unfence, step, link);
        }
    }
}

/// A node that asked to shut down may do so once its resources have stopped.
pub fn add_shutdowns<'a>(context: &Context<'_, 'a>, graph: &mut Graph<'a>) {
    let leaving = context.cluster.nodes.all.iter().filter(|(_, node)| node.shutting_down && node.is_responsive());
    let shutdowns: BTreeMap<NodeId, StepId> = leaving
        .map(|(node, _)| (node, graph.add(Verb::Shutdown, None, Some(node), Some(Reason::ShutdownRequested))))
        .collect();
    for id in graph.steps.ids().filter(|_| !shutdowns.is_empty()) {
        let step = &graph.steps[id];
        if let (Verb::Do(Stop), Some(&shutdown)) = (step.verb, step.node.and_then(|node| shutdowns.get(&node))) {
            graph.link(id, shutdown, Link::Waits);
        }
    }
}
