//! The graph of everything that could happen, in which propagation decides what must and what cannot.

use crate::cluster::Cluster;
use crate::ids::{Id, IdVec, NodeId, ResourceId, StepId};
use crate::model::{self, Millis, OrderAction};
use crate::plan::{Blocked, NotifyPhase, Reason};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Verb<'a> {
    /// An action of a primitive, or the point at which a group or clone begins that action.
    Do(OrderAction),
    /// The point at which a group or clone has completed an action. Its members decide its state.
    Done(OrderAction),
    Probe,
    Reload,
    MigrateTo(NodeId),
    MigrateFrom(NodeId),
    Recur(&'a model::Operation, model::Role),
    Cancel(&'a model::Task, Millis),
    Notify(NotifyPhase, OrderAction),
    ClearFailures,
    Fence,
    Unfence,
    Shutdown,
    /// Waits for other steps. The text says for what, after the name of the step's resource or node if it has one.
    Join(&'a str),
}

/// Why a step is needed.
#[derive(Clone)]
pub enum Need {
    Own(Reason),
    RequiredBy(StepId),
    Unrunnable(StepId),
}

/// Why a step cannot run.
#[derive(Clone)]
pub enum Obstacle {
    Own(Blocked),
    WaitsFor(StepId),
}

pub struct Step<'a> {
    pub verb: Verb<'a>,
    pub resource: Option<ResourceId>,
    pub node: Option<NodeId>,
    pub need: Option<Need>,
    pub obstacle: Option<Obstacle>,
    /// The step takes effect without a call of the agent, for example through fencing.
    pub implied: bool,
    /// For a `Join`, how many of its `AnyOf` predecessors must be able to run.
    pub quota: u32,
}

impl Step<'_> {
    pub fn is_needed(&self) -> bool {
        self.need.is_some()
    }

    pub fn is_blocked(&self) -> bool {
        self.obstacle.is_some()
    }

    pub fn runs(&self) -> bool {
        self.is_needed() && !self.is_blocked()
    }
}

/// What an edge implies. If both of its steps run, they run in order.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Link {
    /// The order is only desirable, and gives way in a cycle.
    Soft,
    Sequence,
    /// If the first step is needed but cannot run, neither can the second.
    Waits,
    /// If the first step cannot run, whether needed or not, neither can the second.
    Gates,
    /// If the first step is needed, so is the second.
    Repeats,
    /// Both `Gates` and `Repeats`.
    Requires,
    /// As `Gates`, except that it does not stop a resource that needs no action.
    OneWay,
    /// If the second step is needed, so is the first.
    Prepares,
    /// From a resource's stop to its start: each needs the other, and a start that cannot run needs the stop.
    Restart,
    /// Counts towards the quota of the second step.
    AnyOf,
}

#[derive(Clone, Copy)]
pub struct Edge {
    pub first: StepId,
    pub then: StepId,
    pub link: Link,
}

pub struct Graph<'a> {
    pub steps: IdVec<StepId, Step<'a>>,
    pub edges: Vec<Edge>,
    /// The `Do` and `Done` steps of each resource.
    lifecycle: IdVec<ResourceId, Vec<StepId>>,
}

impl<'a> Graph<'a> {
    pub fn new(resources: usize) -> Graph<'a> {
        Graph { steps: IdVec::default(), edges: Vec::new(), lifecycle: IdVec::filled(Vec::new(), resources) }
    }

    /// Adds a step that order constraints do not refer to.
    pub fn add(
        &mut self,
        verb: Verb<'a>,
        resource: Option<ResourceId>,
        node: Option<NodeId>,
        reason: Option<Reason>,
    ) -> StepId {
        let need = reason.map(Need::Own);
        self.steps.push(Step { verb, resource, node, need, obstacle: None, implied: false, quota: 0 })
    }

    /// Adds a `Do` or `Done` step.
    pub fn add_lifecycle(
        &mut self,
        verb: Verb<'a>,
        resource: ResourceId,
        node: Option<NodeId>,
        reason: Option<Reason>,
    ) -> StepId {
        let step = self.add(verb, Some(resource), node, reason);
        self.lifecycle[resource].push(step);
        step
    }

    pub fn lifecycle(&self, resource: ResourceId) -> &[StepId] {
        &self.lifecycle[resource]
    }

    /// A primitive has one stop and one demotion for each node on which it is active.
    pub fn find(&self, resource: ResourceId, verb: Verb<'a>) -> impl Iterator<Item = StepId> {
        self.lifecycle[resource].iter().copied().filter(move |&step| self.steps[step].verb == verb)
    }

    pub fn first(&self, resource: ResourceId, action: OrderAction) -> Option<StepId> {
        self.find(resource, Verb::Do(action)).next()
    }

    /// The steps of a primitive with this action that will run.
    pub fn running(&self, resource: ResourceId, action: OrderAction) -> impl Iterator<Item = StepId> {
        self.find(resource, Verb::Do(action)).filter(|&step| self.steps[step].runs())
    }

    pub fn link(&mut self, first: StepId, then: StepId, link: Link) {
        if first != then {
            self.edges.push(Edge { first, then, link });
        }
    }

    /// Links every step of the one kind to every step of the other.
    pub fn link_all(&mut self, first: (ResourceId, Verb<'a>), then: (ResourceId, Verb<'a>), link: Link) {
        let Graph { steps, edges, lifecycle } = self;
        let find = |(resource, verb): (ResourceId, Verb<'a>)| {
            let steps = &*steps;
            lifecycle[resource].iter().copied().filter(move |&step| steps[step].verb == verb)
        };
        for first in find(first) {
            edges.extend(find(then).filter(|&then| then != first).map(|then| Edge { first, then, link }));
        }
    }

    /// Links one step to every step of a kind.
    pub fn link_all_after(&mut self, first: StepId, then: (ResourceId, Verb<'a>), link: Link) {
        let thens = self.lifecycle[then.0].iter().filter(|&&step| self.steps[step].verb == then.1);
        self.edges.extend(thens.map(|&then| Edge { first, then, link }));
    }

    pub fn block(&mut self, step: StepId, blocked: Blocked) {
        self.steps[step].obstacle.get_or_insert(Obstacle::Own(blocked));
    }

    /// A short text such as `start db on node1`.
    pub fn describe(&self, cluster: &Cluster, step: StepId) -> String {
        let Step { verb, resource, node, .. } = self.steps[step];
        let name = resource.map(|id| cluster.tree[id].label()).unwrap_or_default();
        let host = node.map_or("", |node| cluster.nodes[node].name);
        let on = if node.is_some() { " on " } else { "" };
        match verb {
            Verb::Do(action) => format!("{action} {name}{on}{host}"),
            Verb::Done(action) => format!("the {action} of {name}"),
            Verb::Probe => format!("probe {name}{on}{host}"),
            Verb::Fence => format!("fence {host}"),
            Verb::Unfence => format!("unfence {host}"),
            Verb::Join(text) => format!("{name}{host} {text}").trim_start().to_string(),
            Verb::MigrateTo(_) | Verb::MigrateFrom(_) => format!("the migration of {name}"),
            _ => format!("an operation of {name}{on}{host}"),
        }
    }
}

/// The verb of the step that marks the completion of an action.
pub fn completion<'a>(cluster: &Cluster, resource: ResourceId, action: OrderAction) -> Verb<'a> {
    if cluster.tree[resource].is_primitive() { Verb::Do(action) } else { Verb::Done(action) }
}

/// The edges of each step on one side, in one allocation.
pub struct Adjacency {
    starts: Vec<usize>,
    edges: Vec<Edge>,
}

impl Adjacency {
    pub fn new(steps: usize, edges: impl Iterator<Item = Edge>, side: impl Fn(&Edge) -> StepId) -> Adjacency {
        let mut edges: Vec<Edge> = edges.collect();
        edges.sort_by_key(&side);
        let mut starts = vec![0; steps + 1];
        edges.iter().for_each(|edge| starts[side(edge).index() + 1] += 1);
        (0..steps).for_each(|step| starts[step + 1] += starts[step]);
        Adjacency { starts, edges }
    }

    pub fn of(&self, step: StepId) -> &[Edge] {
        let index = step.index();
        &self.edges[self.starts[index]..self.starts[index + 1]]
    }
}
