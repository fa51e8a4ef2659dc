//! The order of actions within groups and clones.

use super::Context;
use super::graph::{Graph, Link, Verb, completion};
use crate::cluster::tree::Kind;
use crate::ids::ResourceId;
use crate::model::OrderAction::{Demote, Promote, Start, Stop};

/// Frames the actions of the members with the `Do` and `Done` steps of their group or clone.
pub fn add<'a>(context: &Context<'_, 'a>, graph: &mut Graph<'a>, id: ResourceId) {
    let (cluster, members) = (context.cluster, &context.cluster.tree[id].children);
    let phases: &[_] = if cluster.tree.is_in_promotable(id) { &[Demote, Stop, Start, Promote] } else { &[Stop, Start] };
    for (index, &action) in phases.iter().enumerate() {
        let begin = graph.add_lifecycle(Verb::Do(action), id, None, None);
        let end = graph.add_lifecycle(Verb::Done(action), id, None, None);
        graph.link(begin, end, Link::Sequence);
        for &member in members {
            graph.link_all((id, Verb::Do(action)), (member, Verb::Do(action)), Link::Sequence);
            graph.link_all((member, completion(cluster, member, action)), (id, Verb::Done(action)), Link::Sequence);
        }
        for &earlier in &phases[..index] {
            // The members of a group order themselves, and may migrate, in which case they stop last.
            let link = if cluster.tree[id].is_group() { Link::Soft } else { Link::Sequence };
            graph.link_all((id, Verb::Done(earlier)), (id, Verb::Do(action)), link);
        }
    }
    match cluster.tree[id].kind {
        Kind::Group { ordered: true, .. } => order_group(context, graph, members),
        Kind::Clone(options) if options.ordered => order_instances(context, graph, members),
        _ => {}
    }
}

fn order_group<'a>(context: &Context<'_, 'a>, graph: &mut Graph<'a>, members: &[ResourceId]) {
    let mut last_active = None;
    for (&earlier, &later) in members.iter().zip(members.iter().skip(1)) {
        for action in [Start, Promote] {
            graph.link_all((earlier, Verb::Do(action)), (later, Verb::Do(action)), Link::Requires);
        }
        graph.link_all((later, Verb::Do(Demote)), (earlier, Verb::Do(Demote)), Link::Sequence);
        if !context.cluster.status[earlier].active.is_empty() {
            last_active = Some(earlier);
            graph.link_all((later, Verb::Do(Stop)), (earlier, Verb::Do(Stop)), Link::Prepares);
        } else if let Some(active) = last_active {
            graph.link_all((later, Verb::Do(Stop)), (active, Verb::Do(Stop)), Link::Sequence);
        }
    }
}

/// Only the instances that already have something to do take part, or one that does not would break the chain.
fn order_instances<'a>(context: &Context<'_, 'a>, graph: &mut Graph<'a>, instances: &[ResourceId]) {
    let cluster = context.cluster;
    for action in [Demote, Stop, Start, Promote] {
        let has_step = |&id: &ResourceId| graph.first(id, action).is_some_and(|step| graph.steps[step].node.is_some());
        let mut chain: Vec<ResourceId> =
            instances.iter().copied().filter(|&id| cluster.tree.primitives(id).any(|id| has_step(&id))).collect();
        if matches!(action, Demote | Stop) {
            chain.reverse();
        }
        for (&first, &then) in chain.iter().zip(chain.iter().skip(1)) {
            graph.link_all((first, completion(cluster, first, action)), (then, Verb::Do(action)), Link::Sequence);
        }
    }
}
