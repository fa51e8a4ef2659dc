//! Puts the steps that are needed into an order in which they can run.

use super::graph::{Adjacency, Edge, Graph, Link, Obstacle, Verb};
use crate::ids::{IdVec, StepId};
use crate::plan::Blocked;
use std::collections::BTreeSet;

/// A step, and the steps before it that it waits for and that run.
pub struct Sorted {
    pub step: StepId,
    pub after: Vec<StepId>,
}

#[derive(Clone, Copy, Default)]
struct Waiting {
    firm: u32,
    soft: u32,
}

/// Also blocks the steps that wait for a blocked one, and those that are on or behind a cycle.
pub fn sort(graph: &mut Graph) -> Vec<Sorted> {
    let count = graph.steps.len();
    let is_live: IdVec<StepId, bool> =
        graph.steps.values().map(|step| step.is_needed() || matches!(step.verb, Verb::Join(_))).collect();
    // A blocked step has no place in time, so it cannot be part of a cycle.
    let edges = || {
        graph
            .edges
            .iter()
            .copied()
            .filter(|edge| is_live[edge.first] && is_live[edge.then] && !graph.steps[edge.then].is_blocked())
    };
    let outgoing = Adjacency::new(count, edges(), |edge| edge.first);
    let incoming = Adjacency::new(count, edges(), |edge| edge.then);
    let mut waiting = IdVec::filled(Waiting::default(), count);
    edges().for_each(|edge| *waiting[edge.then].of(edge) += 1);

    // The steps without firm predecessors left. Those that still have soft ones come last.
    let live = || is_live.iter().filter(|(_, live)| **live).map(|(step, _)| step);
    let mut ready: BTreeSet<(bool, StepId)> =
        live().filter(|&step| waiting[step].firm == 0).map(|step| (waiting[step].soft > 0, step)).collect();
    let mut is_done = IdVec::filled(false, count);
    let mut sorted = Vec::new();
    while let Some((_, step)) = ready.pop_first() {
        if std::mem::replace(&mut is_done[step], true) {
            continue;
        }
        let mut after = Vec::new();
        for edge in incoming.of(step).iter().filter(|edge| is_done[edge.first]) {
            let is_binding = !matches!(edge.link, Link::Soft | Link::Sequence | Link::AnyOf);
            if !graph.steps[edge.first].is_blocked() {
                after.push(edge.first);
            } else if is_binding {
                graph.steps[step].obstacle.get_or_insert(Obstacle::WaitsFor(edge.first));
            }
        }
        sorted.push(Sorted { step, after });
        for &edge in outgoing.of(step) {
            let next = &mut waiting[edge.then];
            *next.of(edge) -= 1;
            if next.firm == 0 {
                ready.insert((next.soft > 0, edge.then));
            }
        }
    }
    for step in live().filter(|&step| !is_done[step]) {
        graph.block(step, Blocked::Cycle);
        sorted.push(Sorted { step, after: Vec::new() });
    }
    sorted
}

impl Waiting {
    fn of(&mut self, edge: Edge) -> &mut u32 {
        if edge.link == Link::Soft { &mut self.soft } else { &mut self.firm }
    }
}
