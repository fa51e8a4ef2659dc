//! Turns order constraints into edges, and adds the order that anti-colocation and capacities imply.

use super::Context;
use super::graph::{Graph, Link, Verb, completion};
use crate::cluster::options::Strategy;
use crate::constraints::order::{Event, Order, Strength};
use crate::ids::{IdVec, NodeId, ResourceId, StepId};
use crate::model::OrderAction::{self, Demote, Promote, Start, Stop};
use crate::model::{Role, Score};
use crate::plan::Blocked;
use std::collections::BTreeMap;

pub fn add_constraints<'a>(context: &Context<'_, 'a>, graph: &mut Graph<'a>) {
    for order in &context.constraints.orders.pairs {
        let link = match order.strength {
            Strength::Optional => Link::Sequence,
            Strength::Serial => Link::Soft,
            Strength::Repeats => Link::Repeats,
            Strength::Requires => Link::Requires,
            Strength::Mirror => Link::Waits,
            Strength::OneWay => Link::OneWay,
        };
        let is_interleaved = is_interleaved(context, order);
        if is_interleaved {
            interleave(context, graph, order, link);
        }
        connect(context, graph, order.first, order.then, if is_interleaved { Link::Sequence } else { link });
    }
    for threshold in &context.constraints.orders.thresholds {
        let join = graph.add(Verb::Join(threshold.id), None, None, None);
        graph.steps[join].quota = threshold.needed;
        for &(resource, action) in &threshold.first {
            let steps = Vec::from_iter(graph.find(resource, completion(context.cluster, resource, action)));
            steps.into_iter().for_each(|step| graph.link(step, join, Link::AnyOf));
        }
        for &(resource, action) in &threshold.then {
            let steps = Vec::from_iter(graph.find(resource, Verb::Do(action)));
            steps.into_iter().for_each(|step| graph.link(join, step, Link::Gates));
        }
    }
}

fn connect<'a>(context: &Context<'_, 'a>, graph: &mut Graph<'a>, first: Event, then: Event, link: Link) {
    let (cluster, tree) = (context.cluster, &context.cluster.tree);
    // A group cannot complete an action before one of its members begins.
    let contains = tree.lineage(then.0).skip(1).any(|ancestor| ancestor == first.0);
    let verb = if contains { Verb::Do(first.1) } else { completion(cluster, first.0, first.1) };
    if first.1 == Promote && graph.find(first.0, verb).next().is_none() {
        let impossible = graph.add_lifecycle(verb, first.0, None, None);
        graph.block(impossible, Blocked::NoNode);
    }
    // For Pacemaker, a clone in which no instance can stop or demote never completes that action.
    let has_no_step = |&instance: &ResourceId| graph.first(instance, first.1).is_none();
    if link == Link::OneWay
        && !cluster.options.is_native()
        && tree[first.0].is_clone()
        && tree[first.0].children.iter().all(has_no_step)
    {
        Vec::from_iter(graph.find(first.0, verb)).into_iter().for_each(|end| graph.block(end, Blocked::NoNode));
    }
    graph.link_all((first.0, verb), (then.0, Verb::Do(then.1)), link);
}

/// The setting of the dependent clone decides, which is the first one when the clones stop.
fn is_interleaved(context: &Context, order: &Order) -> bool {
    let tree = &context.cluster.tree;
    let clones = tree[order.first.0].as_clone().zip(tree[order.then.0].as_clone());
    let decides = |(first, then)| if matches!(order.then.1, Stop | Demote) { first } else { then };
    order.first.0 != order.then.0 && clones.map(decides).is_some_and(|options| options.interleave)
}

/// Orders each instance only after the instance of the other clone on the same node.
fn interleave<'a>(context: &Context<'_, 'a>, graph: &mut Graph<'a>, order: &Order, link: Link) {
    let (cluster, tree) = (context.cluster, &context.cluster.tree);
    let is_about_present = matches!(order.first.1, Stop | Demote);
    let node_of = |instance: ResourceId| match is_about_present {
        true => cluster.current_node(instance),
        false => context.location(instance),
    };
    let mut peers: BTreeMap<NodeId, ResourceId> = BTreeMap::new();
    for &instance in tree[order.first.0].children.iter().rev() {
        let is_usable = !cluster.any_primitive(instance, |status| status.blocked);
        peers.extend(node_of(instance).filter(|_| is_usable).map(|node| (node, instance)));
    }
    for &instance in &tree[order.then.0].children {
        match node_of(instance).and_then(|node| peers.get(&node)) {
            Some(&peer) => connect(context, graph, (peer, order.first.1), (instance, order.then.1), link),
            None if !is_about_present && matches!(link, Link::Requires | Link::Repeats) => {
                for start in Vec::from_iter(tree.primitives(instance).filter_map(|id| graph.first(id, Start))) {
                    graph.block(start, Blocked::NoLocalInstance(tree[order.first.0].name.to_string()));
                }
            }
            None => {}
        }
    }
}

/// A resource must have left a node before one that may not share it arrives.
pub fn separate<'a>(context: &Context<'_, 'a>, graph: &mut Graph<'a>) {
    let running = |graph: &Graph, id: ResourceId, action: OrderAction| -> Vec<(Option<NodeId>, StepId)> {
        let steps = context.cluster.tree.primitives(id).flat_map(|id| graph.running(id, action));
        steps.map(|step| (graph.steps[step].node, step)).collect()
    };
    for tie in context.constraints.colocations.all.values().filter(|tie| tie.score == Score::NEG_INFINITY) {
        let (dependent, primary) = ((tie.dependent, tie.dependent_role), (tie.primary, tie.primary_role));
        for ((leaver, old_role), (comer, new_role)) in [(dependent, primary), (primary, dependent)] {
            let arrivals = running(graph, comer, if new_role == Some(Role::Promoted) { Promote } else { Start });
            for (node, departure) in
                running(graph, leaver, if old_role == Some(Role::Promoted) { Demote } else { Stop })
            {
                for &(_, arrival) in arrivals.iter().filter(|arrival| arrival.0 == node) {
                    graph.link(departure, arrival, Link::Sequence);
                }
            }
        }
    }
}

/// Resources should release a node's capacity before others claim it.
pub fn make_room<'a>(context: &Context<'_, 'a>, graph: &mut Graph<'a>) {
    if context.cluster.options.strategy == Strategy::Default {
        return;
    }
    let nodes = context.cluster.nodes.all.ids();
    let joins: IdVec<NodeId, StepId> =
        nodes.map(|node| graph.add(Verb::Join("has released capacity"), None, Some(node), None)).collect();
    for id in graph.steps.ids() {
        let step = &graph.steps[id];
        match (step.verb, step.node.filter(|_| step.runs() && !step.implied)) {
            (Verb::Do(Stop), Some(node)) => graph.link(id, joins[node], Link::Soft),
            (Verb::Do(Start), Some(node)) | (Verb::MigrateTo(node), Some(_)) => graph.link(joins[node], id, Link::Soft),
            _ => {}
        }
    }
}
