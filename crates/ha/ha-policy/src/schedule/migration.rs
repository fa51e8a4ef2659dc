//! Replaces the stop and start of a moving resource by a live migration, where the order of actions allows one.

use super::Context;
use super::graph::{Adjacency, Edge, Graph, Link, Verb};
use crate::ids::{NodeId, ResourceId, StepId};
use crate::model::OrderAction::{Start, Stop};
use crate::plan::Reason;
use std::collections::{BTreeMap, BTreeSet};

/// A resource whose stop delays more steps than this is restarted, which is always safe.
const MAX_SEARCH: usize = 2000;

#[derive(Clone, Copy)]
struct Move {
    resource: ResourceId,
    source: NodeId,
    target: NodeId,
    stop: StepId,
    start: StepId,
}

/// The resources that are to migrate, by their stop on the source.
pub struct Migrations(BTreeMap<StepId, Move>);

impl Migrations {
    /// All resources that could migrate if no other action were in the way.
    pub fn candidates(context: &Context, graph: &Graph) -> Migrations {
        let candidates = context.cluster.tree.all.ids().filter_map(|id| candidate(context, graph, id));
        Migrations(candidates.map(|candidate| (candidate.stop, candidate)).collect())
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// The starts that interrupt no service, and so restart nothing that is ordered after them.
    pub fn starts(&self) -> BTreeSet<StepId> {
        self.0.values().map(|candidate| candidate.start).collect()
    }

    /// Drops the candidates that must stop and start after all. Returns whether there were any.
    pub fn drop_impossible(&mut self, graph: &Graph) -> bool {
        let before = self.0.len();
        if before == 0 {
            return false;
        }
        let firm = live_edges(graph).filter(|edge| edge.link != Link::Soft);
        let outgoing = Adjacency::new(graph.steps.len(), firm, |edge| edge.first);
        for candidate in Vec::from_iter(self.0.values().copied()) {
            let can_run = graph.steps[candidate.stop].runs() && graph.steps[candidate.start].runs();
            if !can_run || must_stop_first(graph, candidate, &self.0, &outgoing) {
                self.0.remove(&candidate.stop);
            }
        }
        self.0.len() < before
    }
}

fn live_edges<'g>(graph: &'g Graph) -> impl Iterator<Item = Edge> + 'g {
    let is_live = |step: StepId| graph.steps[step].runs() || matches!(graph.steps[step].verb, Verb::Join(_));
    graph.edges.iter().copied().filter(move |edge| is_live(edge.first) && is_live(edge.then))
}

pub fn add<'a>(context: &Context<'_, 'a>, graph: &mut Graph<'a>, Migrations(moves): Migrations) {
    if moves.is_empty() {
        return;
    }
    let incoming = Adjacency::new(graph.steps.len(), live_edges(graph), |edge| edge.then);
    graph.edges.retain(|edge| moves.get(&edge.first).is_none_or(|m| m.start != edge.then));
    for &Move { resource, source, target, stop, start } in moves.values() {
        let arrive = graph.add(Verb::MigrateFrom(source), Some(resource), Some(target), Some(Reason::Move));
        let mut begin = arrive;
        if context.cluster.status[resource].half_migrated.is_some() {
            for other in Vec::from_iter(graph.find(resource, Verb::Do(Stop)).filter(|&other| other != stop)) {
                graph.steps[other].need = None;
            }
        } else {
            begin = graph.add(Verb::MigrateTo(target), Some(resource), Some(source), Some(Reason::Move));
            graph.link(begin, arrive, Link::Waits);
        }
        let mut waits = Vec::new();
        // The migration takes the place of both steps, so it waits for what either would have waited for.
        let others = |edge: &&Edge| {
            graph.steps[edge.first].resource != Some(resource) || matches!(graph.steps[edge.first].verb, Verb::Join(_))
        };
        for edge in incoming.of(start).iter().filter(others) {
            let link = if edge.link == Link::Soft { Link::Soft } else { Link::Sequence };
            waits.push(Edge { first: edge.first, then: begin, link });
        }
        // Dependents that migrate themselves follow this resource, and stop later.
        for edge in incoming.of(stop).iter().filter(others).filter(|edge| !moves.contains_key(&edge.first)) {
            waits.push(Edge { first: edge.first, then: begin, link: Link::Soft });
        }
        graph.edges.append(&mut waits);
        graph.link(arrive, stop, Link::Waits);
        graph.link(arrive, start, Link::Waits);
        graph.steps[start].implied = true;
    }
}

fn candidate(context: &Context, graph: &Graph, resource: ResourceId) -> Option<Move> {
    let (cluster, status) = (context.cluster, &context.cluster.status[resource]);
    if !cluster.tree[resource].meta.allow_migrate || !status.managed || status.failed || status.start_pending {
        return None;
    }
    let (source, target) = (cluster.current_node(resource)?, context.targets[resource].node?);
    let is_single = match status.half_migrated {
        Some(pair) => pair == (source, target) && status.active.len() == 2,
        None => status.active.len() == 1,
    };
    let stop = graph.running(resource, Stop).find(|&stop| graph.steps[stop].node == Some(source))?;
    let start = graph.running(resource, Start).next()?;
    (is_single && source != target && cluster.nodes[source].is_responsive()).then_some(Move {
        resource,
        source,
        target,
        stop,
        start,
    })
}

/// Whether the start waits for something that in turn waits for the stop, such as the restart of what it depends on.
fn must_stop_first(graph: &Graph, candidate: Move, moves: &BTreeMap<StepId, Move>, outgoing: &Adjacency) -> bool {
    let mut seen = BTreeSet::new();
    let mut stack = vec![candidate.stop];
    while let Some(step) = stack.pop() {
        let own_start = moves.get(&step).map(|other| other.start);
        for edge in outgoing.of(step).iter().filter(|edge| Some(edge.then) != own_start) {
            if edge.then == candidate.start || seen.len() > MAX_SEARCH {
                return true;
            }
            // What delays another migration also delays the stop that ends it.
            let other = graph.steps[edge.then]
                .resource
                .and_then(|id| graph.running(id, Stop).find_map(|stop| moves.get(&stop)));
            let delayed = other.filter(|other| other.start == edge.then).map(|other| other.stop);
            stack.extend([edge.then].into_iter().chain(delayed).filter(|&next| seen.insert(next)));
        }
    }
    false
}
