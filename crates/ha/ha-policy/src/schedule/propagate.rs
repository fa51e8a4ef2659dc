//! Spreads "needed" and "blocked" along the edges until nothing changes.
//!
//! Neither is ever taken back, so each step changes at most twice.

use super::Context;
use super::graph::{Adjacency, Edge, Graph, Link, Need, Obstacle, Step, Verb, completion};
use crate::cluster::tree::Kind;
use crate::constraints::colocation::Colocation;
use crate::ids::{IdVec, NodeId, ResourceId, StepId};
use crate::model::OrderAction::{self, Promote, Start, Stop};
use crate::model::{Role, Score};
use crate::placement::is_same_place;
use crate::plan::{Blocked, Reason};
use std::collections::{BTreeSet, VecDeque};

struct Propagator<'p, 'c, 'a> {
    context: &'p Context<'c, 'a>,
    graph: &'p mut Graph<'a>,
    seamless: &'p BTreeSet<StepId>,
    queue: VecDeque<StepId>,
    queued: IdVec<StepId, bool>,
    /// The nodes on which a member will perform the action that a `Done` step stands for, and `None` for any node.
    needed_on: BTreeSet<(StepId, Option<NodeId>)>,
}

/// `seamless` holds the starts that do not make other steps necessary.
pub fn run<'a>(context: &Context<'_, 'a>, graph: &mut Graph<'a>, mut seamless: BTreeSet<StepId>) {
    spread(context, graph, &seamless);
    if !context.cluster.options.is_native() {
        return;
    }
    // An action that will not run is no reason to restart others, or every plan would restart them again.
    let is_futile = |step: &Step| {
        let is_unmanaged = step.resource.is_some_and(|id| !context.cluster.status[id].managed);
        step.is_needed() && step.node.is_some() && (step.is_blocked() || is_unmanaged)
    };
    let before = seamless.len();
    seamless.extend(graph.steps.iter().filter(|(_, step)| is_futile(step)).map(|(id, _)| id));
    if seamless.len() > before {
        for step in graph.steps.values_mut() {
            step.need.take_if(|need| !matches!(need, Need::Own(_)));
            step.obstacle.take_if(|obstacle| !matches!(obstacle, Obstacle::Own(_)));
        }
        spread(context, graph, &seamless);
    }
}

fn spread<'a>(context: &Context<'_, 'a>, graph: &mut Graph<'a>, seamless: &BTreeSet<StepId>) {
    let count = graph.steps.len();
    let binding = || graph.edges.iter().copied().filter(|edge| !matches!(edge.link, Link::Soft | Link::Sequence));
    let outgoing = Adjacency::new(count, binding(), |edge| edge.first);
    let incoming = Adjacency::new(count, binding(), |edge| edge.then);
    let queue = VecDeque::new();
    let mut propagator =
        Propagator { context, graph, seamless, queue, queued: IdVec::filled(false, count), needed_on: BTreeSet::new() };
    for id in propagator.graph.steps.ids() {
        let step = &propagator.graph.steps[id];
        if step.is_needed() || step.is_blocked() || step.quota > 0 || matches!(step.verb, Verb::Done(Start | Promote)) {
            propagator.enqueue(id);
        }
    }
    while let Some(step) = propagator.queue.pop_front() {
        propagator.check_members(step);
        propagator.check_quota(step, incoming.of(step));
        propagator.queued[step] = false;
        propagator.inform_parent(step);
        propagator.hold_back_dependents(step);
        propagator.hold_back_local_dependents(step);
        outgoing.of(step).iter().for_each(|&edge| propagator.apply(edge));
        incoming.of(step).iter().filter(|edge| edge.link != Link::AnyOf).for_each(|&edge| propagator.apply(edge));
    }
}

impl Propagator<'_, '_, '_> {
    fn enqueue(&mut self, step: StepId) {
        if !std::mem::replace(&mut self.queued[step], true) {
            self.queue.push_back(step);
        }
    }

    fn require(&mut self, step: StepId, need: Need) {
        if !self.graph.steps[step].is_needed() {
            self.graph.steps[step].need = Some(need);
            self.enqueue(step);
        }
    }

    fn block(&mut self, step: StepId, obstacle: Obstacle) {
        if !self.graph.steps[step].is_blocked() {
            self.graph.steps[step].obstacle = Some(obstacle);
            self.enqueue(step);
        }
    }

    /// A group completes an action if all its members can, and a clone if any instance can.
    fn check_members(&mut self, id: StepId) {
        let (cluster, graph) = (self.context.cluster, &*self.graph);
        let (Verb::Done(action), Some(resource)) = (graph.steps[id].verb, graph.steps[id].resource) else { return };
        let members = cluster.tree[resource].children.iter();
        let steps =
            || members.clone().filter_map(|&member| graph.find(member, completion(cluster, member, action)).next());
        let blocked = steps().find(|&step| graph.steps[step].is_blocked());
        if let Some(blocked) = blocked
            && (cluster.tree[resource].is_group() || steps().all(|step| graph.steps[step].is_blocked()))
        {
            self.block(id, Obstacle::WaitsFor(blocked));
        }
    }

    fn check_quota(&mut self, id: StepId, incoming: &[Edge]) {
        let steps = &self.graph.steps;
        let runnable = incoming.iter().filter(|edge| edge.link == Link::AnyOf && !steps[edge.first].is_blocked());
        let quota = steps[id].quota as usize;
        if runnable.take(quota).count() < quota {
            self.block(id, Obstacle::Own(Blocked::TooFewPredecessors));
        }
    }

    fn inform_parent(&mut self, id: StepId) {
        let (tree, step) = (&self.context.cluster.tree, &self.graph.steps[id]);
        let (Verb::Do(action) | Verb::Done(action), Some(resource)) = (step.verb, step.resource) else { return };
        if step.verb != completion(self.context.cluster, resource, action) {
            return;
        }
        let (is_needed, is_blocked, node) = (step.is_needed(), step.is_blocked(), step.node);
        for holder in tree.lineage(resource).skip(1) {
            let begin = self.graph.first(holder, action);
            let Some((begin, end)) = begin.zip(self.graph.find(holder, Verb::Done(action)).next()) else { continue };
            if is_needed {
                self.require(begin, Need::Own(Reason::Ordering));
                self.require(end, Need::RequiredBy(id));
                // A one-way order on the holder may now apply to this member.
                self.enqueue(begin);
            }
            let triggers = is_needed && node.is_some() && !self.seamless.contains(&id);
            if triggers && self.needed_on.insert((end, node)) {
                self.needed_on.insert((end, None));
                self.enqueue(end);
            }
            if is_blocked && !self.graph.steps[end].is_blocked() {
                self.enqueue(end);
            }
        }
    }

    /// If no part of a top-level primary can start, its dependents cannot start anywhere.
    fn hold_back_dependents(&mut self, id: StepId) {
        let (context, step) = (self.context, &self.graph.steps[id]);
        let (Verb::Do(action @ (Start | Promote)), Some(resource), Some(_)) = (step.verb, step.resource, step.node)
        else {
            return;
        };
        let (tree, colocations) = (&context.cluster.tree, &context.constraints.colocations);
        let top = tree[resource].top;
        let is_blocked = |id| self.graph.first(id, action).is_none_or(|step| self.graph.steps[step].is_blocked());
        // Pacemaker does not hold back the dependents of a group.
        let is_exempt = tree[top].is_group() && !context.cluster.options.is_native();
        if is_exempt
            || !step.is_blocked()
            || colocations.ties[top].dependents.is_empty()
            || !tree.primitives(top).all(is_blocked)
        {
            return;
        }
        for tie in colocations.ties[top].dependents.iter().map(|&tie| &colocations.all[tie]) {
            if tie.score == Score::INFINITY && (action == Promote) == (tie.primary_role == Some(Role::Promoted)) {
                let held = if tie.dependent_role == Some(Role::Promoted) { Promote } else { Start };
                for step in self.steps_below(tie.dependent, held) {
                    self.block(step, Obstacle::WaitsFor(id));
                }
            }
        }
    }

    /// Under the native rules, one blocked member or instance holds back the dependents that were placed beside it.
    fn hold_back_local_dependents(&mut self, id: StepId) {
        let (context, step) = (self.context, &self.graph.steps[id]);
        let (Verb::Do(action @ (Start | Promote)), Some(resource), Some(node)) = (step.verb, step.resource, step.node)
        else {
            return;
        };
        let (cluster, colocations) = (context.cluster, &context.constraints.colocations);
        // An unmanaged resource stays active even if its start is blocked.
        if !cluster.options.is_native() || !step.is_blocked() || !cluster.status[resource].managed {
            return;
        }
        // Placement ignores a mandatory colocation with a group whose members need not share a node.
        let is_spread = |id: ResourceId| matches!(cluster.tree[id].kind, Kind::Group { colocated: false, .. });
        let primaries = cluster.tree.lineage(resource).filter(|&primary| !is_spread(primary));
        for tie in primaries.flat_map(|primary| &colocations.ties[primary].dependents).map(|&tie| &colocations.all[tie])
        {
            if tie.score != Score::INFINITY
                || (action == Promote) != (tie.primary_role == Some(Role::Promoted))
                || self.has_usable_primary(tie, action, node)
            {
                continue;
            }
            let held = if tie.dependent_role == Some(Role::Promoted) { Promote } else { Start };
            for dependent in cluster.tree.primitives(tie.dependent) {
                if cluster.status[dependent].managed
                    && self.is_placed_at(dependent, tie.dependent_role, tie.attribute, node)
                    && let Some(step) = self.graph.first(dependent, held)
                {
                    self.block(step, Obstacle::WaitsFor(id));
                }
            }
        }
    }

    /// Whether the whole primary, or a whole instance of it, can still satisfy the colocation on `node`.
    fn has_usable_primary(&self, tie: &Colocation, action: OrderAction, node: NodeId) -> bool {
        let (cluster, graph) = (self.context.cluster, &*self.graph);
        let primary = &cluster.tree[tie.primary];
        let candidates = if primary.is_clone() { &primary.children[..] } else { std::slice::from_ref(&tie.primary) };
        let is_usable = |id: ResourceId| {
            let can_run = || graph.first(id, action).is_some_and(|step| !graph.steps[step].is_blocked());
            self.is_placed_at(id, tie.primary_role, tie.attribute, node) && (!cluster.status[id].managed || can_run())
        };
        candidates.iter().any(|&candidate| cluster.tree.primitives(candidate).all(is_usable))
    }

    /// Whether a primitive is to have `role` on `node`, or on a node with the same value of `attribute`.
    fn is_placed_at(&self, id: ResourceId, role: Option<Role>, attribute: Option<&str>, node: NodeId) -> bool {
        let target = self.context.targets[id];
        role.is_none_or(|role| role == target.role)
            && target.node.is_some_and(|own| is_same_place(self.context.cluster, attribute, own, node))
    }

    fn steps_below(&self, resource: ResourceId, action: OrderAction) -> Vec<StepId> {
        let primitives = self.context.cluster.tree.primitives(resource);
        primitives.flat_map(|primitive| self.graph.find(primitive, Verb::Do(action))).collect()
    }

    /// Whether the first step makes the second one happen again. A clone counts only on the second's node.
    fn triggers(&self, edge: Edge) -> bool {
        let (tree, first, then) =
            (&self.context.cluster.tree, &self.graph.steps[edge.first], &self.graph.steps[edge.then]);
        let (Verb::Done(_), Some(holder)) = (first.verb, first.resource) else {
            return first.is_needed() && (edge.link == Link::Restart || !self.seamless.contains(&edge.first));
        };
        let group = then.resource.filter(|&resource| tree[resource].is_group() && then.verb == Verb::Do(Start));
        let node = then.node.or_else(|| self.context.location(group?)).filter(|_| tree[holder].is_clone());
        self.needed_on.contains(&(edge.first, node))
    }

    fn apply(&mut self, edge: Edge) {
        let Edge { first, then, link } = edge;
        let (cluster, steps) = (self.context.cluster, &self.graph.steps);
        let (is_needed, is_blocked) = (steps[first].is_needed(), steps[first].is_blocked());
        match link {
            Link::AnyOf if is_blocked => self.enqueue(then),
            Link::Prepares | Link::Restart if steps[then].is_needed() => self.require(first, Need::RequiredBy(then)),
            Link::Restart if steps[then].is_blocked() && !is_blocked => self.require(first, Need::Unrunnable(then)),
            _ => {}
        }
        let steps = &self.graph.steps;
        let is_stuck = is_blocked
            && steps[first].verb == Verb::Do(Stop)
            && steps[first].resource.is_some_and(|id| cluster.status[id].blocked);
        let repeats = matches!(link, Link::Repeats | Link::Requires | Link::Restart) && self.triggers(edge);
        let blocks = match link {
            Link::Soft | Link::Sequence | Link::AnyOf => false,
            Link::Gates | Link::Requires | Link::OneWay => is_blocked,
            Link::Repeats | Link::Waits | Link::Prepares | Link::Restart => is_stuck || (is_blocked && is_needed),
        };
        if !repeats && !blocks {
            return;
        }
        // What holds for a group or clone holds for each of its members.
        let affected = match (steps[then].verb, steps[then].resource) {
            (Verb::Do(action), Some(resource)) if !cluster.tree[resource].is_primitive() => {
                self.steps_below(resource, action)
            }
            _ => vec![then],
        };
        for step in affected {
            if repeats && self.graph.steps[step].node.is_some() {
                self.require(step, Need::RequiredBy(first));
            }
            if blocks && (link != Link::OneWay || !self.is_settled(step)) {
                self.block(step, Obstacle::WaitsFor(first));
            }
        }
    }

    /// Whether the step is the start of a resource that is where it should be, and that nothing restarts.
    fn is_settled(&self, id: StepId) -> bool {
        let step = &self.graph.steps[id];
        let is_there = |(resource, node)| self.context.cluster.status[resource].active == [node];
        !step.is_needed() && step.verb == Verb::Do(Start) && step.resource.zip(step.node).is_some_and(is_there)
    }
}
