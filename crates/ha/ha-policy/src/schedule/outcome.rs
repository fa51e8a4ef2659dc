//! Writes the result of planning in terms of names.

use super::Context;
use super::devices::Devices;
use super::graph::{Graph, Need, Obstacle, Step, Verb};
use super::sort::Sorted;
use crate::cluster::digest::Parameters;
use crate::ids::{IdVec, NodeId, ResourceId, StepId};
use crate::model::{self, Millis, OrderAction, Role};
use crate::plan::{Action, Blocked, Location, Operation, Reason, ResourcePlan, Task, Warning};

/// The role of a primitive on a node once the runnable steps have succeeded.
pub fn role_after(context: &Context, graph: &Graph, id: ResourceId, node: NodeId) -> Role {
    let (cluster, status) = (context.cluster, &context.cluster.status[id]);
    let mut role = if status.active.contains(&node) && !context.is_fenced[node] { status.role } else { Role::Stopped };
    let steps = graph.lifecycle(id).iter().map(|&step| &graph.steps[step]);
    for step in steps.filter(|step| status.managed && step.runs() && step.node == Some(node)) {
        role = match step.verb {
            Verb::Do(OrderAction::Demote) => role.min(Role::Unpromoted),
            Verb::Do(OrderAction::Stop) => Role::Stopped,
            Verb::Do(OrderAction::Start) if cluster.tree.is_in_promotable(id) => role.max(Role::Unpromoted),
            Verb::Do(OrderAction::Start) => Role::Started,
            Verb::Do(OrderAction::Promote) => Role::Promoted,
            _ => role,
        };
    }
    role
}

pub fn resources(context: &Context, graph: &Graph) -> Vec<ResourcePlan> {
    let cluster = context.cluster;
    let location = |node: NodeId, role| Location { node: cluster.nodes[node].name.to_string(), role };
    let mut roots = cluster.tree.roots.clone();
    roots.sort_unstable();
    let describe = |id: ResourceId| {
        let (resource, status, target) = (&cluster.tree[id], &cluster.status[id], context.targets[id]);
        if resource.orphan && status.active.is_empty() && !status.has_history {
            return None;
        }
        let nodes = status.active.iter().copied().chain(target.node.filter(|node| !status.active.contains(node)));
        let expected = nodes.map(|node| location(node, role_after(context, graph, id, node)));
        Some(ResourcePlan {
            instance: cluster.instance(id),
            agent: resource.agent()?.clone(),
            parent: resource.parent.map(|_| cluster.tree[resource.top].name.to_string()),
            orphan: resource.orphan,
            managed: status.managed,
            failed: status.failed,
            has_history: status.has_history,
            current: status.active.iter().map(|&node| location(node, status.role)).collect(),
            target: target.node.map(|node| location(node, target.role)),
            expected: expected.filter(|location| location.role != Role::Stopped).collect(),
        })
    };
    let plans = roots.into_iter().flat_map(|root| cluster.tree.primitives(root)).filter_map(describe);
    plans.filter(|plan| !plan.orphan || !plan.current.is_empty() || plan.parent.is_some()).collect()
}

pub fn actions(context: &Context, graph: &Graph, sorted: Vec<Sorted>, warnings: &mut Vec<Warning>) -> Vec<Action> {
    let writer = Writer { context, graph, devices: Devices::new(context.cluster) };
    let mut actions = Vec::new();
    // A barrier that waits for at most one action is left out, and that action stands for it.
    let mut position: IdVec<StepId, Option<usize>> = IdVec::filled(None, graph.steps.len());
    let mut has_cycle = false;
    for Sorted { step: id, after } in sorted {
        let step = &graph.steps[id];
        let mut after: Vec<usize> = after.into_iter().filter_map(|earlier| position[earlier]).collect();
        after.sort_unstable();
        after.dedup();
        let task = match writer.task(step) {
            Some(task) => task,
            None if after.len() > 1 && !step.is_blocked() => {
                Task::Barrier { label: graph.describe(context.cluster, id) }
            }
            None => {
                position[id] = after.pop();
                continue;
            }
        };
        let blocked = writer.obstacle(id);
        if blocked == Some(Blocked::Cycle) && !std::mem::replace(&mut has_cycle, true) {
            warnings.push(Warning::OrderCycle { action: task.to_string() });
        }
        if let Task::Fence { node, .. } = &task
            && step.node.is_some_and(|host| !writer.devices.can_fence(host))
        {
            warnings.push(Warning::NoDeviceForNode { node: node.clone() });
        }
        let reason = if matches!(task, Task::Barrier { .. }) { Reason::Ordering } else { writer.reason(step) };
        position[id] = blocked.is_none().then_some(actions.len());
        actions.push(Action { task, after, reason, blocked });
    }
    actions
}

struct Writer<'w, 'c, 'a> {
    context: &'w Context<'c, 'a>,
    graph: &'w Graph<'a>,
    devices: Devices<'c, 'a>,
}

impl Writer<'_, '_, '_> {
    fn reason(&self, step: &Step) -> Reason {
        let describe = |step| self.graph.describe(self.context.cluster, step);
        match &step.need {
            Some(Need::Own(reason)) => reason.clone(),
            Some(Need::RequiredBy(other)) => Reason::RequiredBy(describe(*other)),
            Some(Need::Unrunnable(other)) => match self.graph.steps[*other].obstacle {
                Some(Obstacle::Own(Blocked::NoQuorum)) => Reason::NoQuorum,
                Some(Obstacle::WaitsFor(cause)) => Reason::Unrunnable(describe(cause)),
                _ => Reason::Unrunnable(describe(*other)),
            },
            None => Reason::Ordering,
        }
    }

    fn obstacle(&self, id: StepId) -> Option<Blocked> {
        let (cluster, step) = (self.context.cluster, &self.graph.steps[id]);
        Some(match step.obstacle.as_ref()? {
            Obstacle::Own(blocked) => blocked.clone(),
            Obstacle::WaitsFor(other) => match &self.graph.steps[*other] {
                Step { verb: Verb::Join(_), obstacle: Some(Obstacle::Own(blocked)), .. } => blocked.clone(),
                Step { verb: Verb::Join(_), obstacle: Some(Obstacle::WaitsFor(cause)), .. } => {
                    Blocked::WaitsFor(self.graph.describe(cluster, *cause))
                }
                _ => Blocked::WaitsFor(self.graph.describe(cluster, *other)),
            },
        })
    }

    /// `None` for a step that only orders others.
    fn task(&self, step: &Step) -> Option<Task> {
        let cluster = self.context.cluster;
        let name = |node: NodeId| cluster.nodes[node].name.to_string();
        let host = step.node.filter(|_| !step.implied)?;
        let node = name(host);
        let Some(id) = step.resource else {
            return match step.verb {
                Verb::Fence => {
                    let (levels, delay_ms) = (self.devices.levels(host), self.devices.delay(host).0);
                    Some(Task::Fence { node, action: cluster.options.fence_action, levels, delay_ms })
                }
                Verb::Unfence => {
                    let attributes = vec![("#node-unfenced".to_string(), cluster.now().0.max(1).to_string())];
                    Some(Task::Unfence { node, devices: self.devices.unfencers(host), attributes })
                }
                Verb::Shutdown => Some(Task::Shutdown { node }),
                _ => None,
            };
        };
        let once = |operation, task| (operation, task, Millis::ZERO);
        let (operation, task, interval) = match step.verb {
            Verb::Do(_) if !cluster.status[id].managed => return None,
            Verb::Do(OrderAction::Start) => once(Operation::Start, &model::Task::Start),
            Verb::Do(OrderAction::Stop) => once(Operation::Stop, &model::Task::Stop),
            Verb::Do(OrderAction::Promote) => once(Operation::Promote, &model::Task::Promote),
            Verb::Do(OrderAction::Demote) => once(Operation::Demote, &model::Task::Demote),
            Verb::Probe => once(Operation::Probe, &model::Task::Monitor),
            Verb::Reload => once(Operation::Reload, &model::Task::ReloadAgent),
            Verb::MigrateTo(target) => once(Operation::MigrateTo { target: name(target) }, &model::Task::MigrateTo),
            Verb::MigrateFrom(source) => {
                once(Operation::MigrateFrom { source: name(source) }, &model::Task::MigrateFrom)
            }
            Verb::Notify(when, of) => once(Operation::Notify { when, of }, &model::Task::Notify),
            Verb::Recur(model::Operation { task, interval, .. }, role) => match task {
                model::Task::Monitor => (Operation::Monitor { interval_ms: interval.0, role }, task, *interval),
                _ => (Operation::Recurring { name: task.to_string(), interval_ms: interval.0 }, task, *interval),
            },
            Verb::Cancel(task, interval) => {
                (Operation::Cancel { name: task.to_string(), interval_ms: interval.0 }, task, interval)
            }
            Verb::ClearFailures => return Some(Task::ClearFailures { instance: cluster.instance(id), node }),
            Verb::Done(_) | Verb::Join(_) | Verb::Fence | Verb::Unfence | Verb::Shutdown => return None,
        };
        let is_recorded = !matches!(operation, Operation::Cancel { .. } | Operation::Notify { .. });
        let digest = is_recorded.then(|| Parameters::new(cluster, id, host, task, interval).digest());
        let timeout_ms = cluster.operations(id).timeout(task, interval).0;
        Some(Task::Resource { instance: cluster.instance(id), node, operation, timeout_ms, digest })
    }
}
