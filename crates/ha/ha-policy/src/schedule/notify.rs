//! Tells the instances of a clone with `notify=true` before and after any of them changes its state.

use super::Context;
use super::graph::{Edge, Graph, Link, Verb};
use crate::ids::{NodeId, ResourceId, StepId};
use crate::model::OrderAction::{self, Demote, Promote, Start, Stop};
use crate::plan::{NotifyPhase, Reason};
use std::collections::{BTreeMap, BTreeSet};

pub fn add<'a>(context: &Context<'_, 'a>, graph: &mut Graph<'a>) {
    let cluster = context.cluster;
    // The edges between a clone and its instances are moved to these steps, which have the notifications behind them.
    let mut inner: BTreeMap<StepId, StepId> = BTreeMap::new();
    let old_edges = graph.edges.len();
    for (clone, _) in
        cluster.tree.all.iter().filter(|(_, clone)| clone.as_clone().is_some_and(|options| options.notify))
    {
        let managed = || cluster.tree.primitives(clone).filter(|&id| cluster.status[id].managed);
        let mut active: BTreeSet<(ResourceId, NodeId)> =
            managed().flat_map(|id| cluster.status[id].active.iter().map(move |&node| (id, node))).collect();
        active.retain(|&(_, node)| cluster.nodes[node].is_responsive());
        for action in [Demote, Stop, Start, Promote] {
            let steps = managed().flat_map(|id| graph.running(id, action)).map(|step| &graph.steps[step]);
            let changed: Vec<(ResourceId, NodeId)> = steps.filter_map(|step| step.resource.zip(step.node)).collect();
            let frame = graph.first(clone, action).zip(graph.find(clone, Verb::Done(action)).next());
            let Some((begin, end)) = frame.filter(|_| !changed.is_empty()) else { continue };
            let informed = graph.add(Verb::Join("has been notified"), Some(clone), None, None);
            let finished = graph.add(Verb::Join("is ready to be notified"), Some(clone), None, None);
            send(graph, &active, (NotifyPhase::Pre, action), begin, informed);
            match action {
                Stop => changed.iter().for_each(|instance| _ = active.remove(instance)),
                Start => active.extend(changed),
                Demote | Promote => {}
            }
            send(graph, &active, (NotifyPhase::Post, action), finished, end);
            inner.extend([(begin, informed), (end, finished)]);
        }
    }
    let Graph { steps, edges, .. } = graph;
    for Edge { first, then, .. } in edges.iter_mut().take(if inner.is_empty() { 0 } else { old_edges }) {
        let (earlier, later) = (steps[*first].resource, steps[*then].resource);
        let is_child =
            |child: Option<ResourceId>, parent| child.is_some_and(|child| cluster.tree[child].parent == parent);
        if let (Verb::Do(_), Some(&informed)) =
            (steps[*first].verb, inner.get(first).filter(|_| is_child(later, earlier)))
        {
            *first = informed;
        } else if let (Verb::Done(_), Some(&finished)) =
            (steps[*then].verb, inner.get(then).filter(|_| is_child(earlier, later)))
        {
            *then = finished;
        }
    }
}

fn send(
    graph: &mut Graph,
    recipients: &BTreeSet<(ResourceId, NodeId)>,
    what: (NotifyPhase, OrderAction),
    after: StepId,
    before: StepId,
) {
    graph.link(after, before, Link::Sequence);
    for &(id, node) in recipients {
        let step = graph.add(Verb::Notify(what.0, what.1), Some(id), Some(node), Some(Reason::Notification));
        graph.link(after, step, Link::Sequence);
        graph.link(step, before, Link::Sequence);
    }
}
