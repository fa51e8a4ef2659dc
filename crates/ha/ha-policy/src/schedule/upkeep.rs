//! The actions that change no resource's state: recurring operations, reloads and the clearing of failures.

use super::Context;
use super::changes::Recurring;
use super::graph::{Graph, Link, Verb};
use crate::ids::{Id, NodeId, ResourceId, StepId};
use crate::model::OrderAction::{self, Demote, Promote, Start, Stop};
use crate::model::{Millis, Operation, Role, Task};
use crate::plan::Reason;
use std::collections::BTreeSet;

pub fn add<'a>(context: &Context<'_, 'a>, graph: &mut Graph<'a>) {
    let cluster = context.cluster;
    for id in cluster.tree.all.ids().filter(|&id| cluster.tree[id].is_primitive()) {
        let is_recurring = |operation: &&Operation| {
            operation.interval != Millis::ZERO
                && !matches!(operation.task, Task::Start | Task::Stop | Task::Promote | Task::Demote)
        };
        let operations: Vec<&Operation> = cluster.operations(id).enabled().filter(is_recurring).collect();
        let recorded = context.changes.recurring.range((id, NodeId::new(0))..).take_while(|(key, _)| key.0 == id);
        let mut nodes: BTreeSet<NodeId> = recorded.map(|(key, _)| key.1).chain(context.targets[id].node).collect();
        if cluster.tree[id].unique && operations.iter().any(|operation| operation.role == Some(Role::Stopped)) {
            nodes.extend(cluster.nodes.all.ids());
        }
        for node in
            nodes.into_iter().filter(|&node| cluster.nodes[node].is_responsive() && !cluster.nodes[node].pending)
        {
            Upkeep { context, graph, id, node }.run(&operations);
        }
    }

    let outdated = context.changes.outdated.iter().filter(|&&(id, node)| cluster.has_failures(id, node));
    let outdated = outdated
        .filter(|key| !cluster.findings.to_clear.contains_key(key))
        .map(|key| (key, &Reason::DefinitionChanged));
    for (&(id, node), reason) in cluster.findings.to_clear.iter().chain(outdated) {
        if cluster.nodes[node].is_responsive() {
            let clear = graph.add(Verb::ClearFailures, Some(id), Some(node), Some(reason.clone()));
            // Clearing first would hide a failed stop, and clearing last would hide a new failure.
            Vec::from_iter(graph.running(id, Stop)).into_iter().for_each(|stop| graph.link(stop, clear, Link::Soft));
            graph.link_all_after(clear, (id, Verb::Do(Start)), Link::Soft);
        }
    }
}

/// One primitive on one node.
struct Upkeep<'u, 'c, 'a> {
    context: &'u Context<'c, 'a>,
    graph: &'u mut Graph<'a>,
    id: ResourceId,
    node: NodeId,
}

impl<'a> Upkeep<'_, '_, 'a> {
    fn running(&self, action: OrderAction) -> Option<StepId> {
        let is_managed = self.context.cluster.status[self.id].managed;
        self.graph.running(self.id, action).find(|&step| is_managed && self.graph.steps[step].node == Some(self.node))
    }

    fn add(&mut self, verb: Verb<'a>, reason: Reason) -> StepId {
        self.graph.add(verb, Some(self.id), Some(self.node), Some(reason))
    }

    fn run(&mut self, operations: &[&'a Operation]) {
        let (context, cluster) = (self.context, self.context.cluster);
        let status = &cluster.status[self.id];
        let [demote, stop, start, promote] = [Demote, Stop, Start, Promote].map(|action| self.running(action));
        let role = super::outcome::role_after(context, self.graph, self.id, self.node);
        let is_unique = cluster.tree[self.id].unique;
        let is_paused = status.maintenance || cluster.nodes[self.node].maintenance;
        let applies = |operation: &Operation| match operation.role {
            _ if is_paused => false,
            None | Some(Role::Started | Role::Unpromoted) => matches!(role, Role::Started | Role::Unpromoted),
            Some(Role::Promoted) => role == Role::Promoted,
            // The instances of an anonymous clone share one history, so none of them is stopped on its own.
            Some(Role::Stopped) => role == Role::Stopped && is_unique,
        };

        // A stop ends the recurring operations.
        let active: &[Recurring] = context
            .changes
            .recurring
            .get(&(self.id, self.node))
            .filter(|_| stop.is_none())
            .map_or(&[], |active| active);
        let mut cancelled = BTreeSet::new();
        for record in active.iter().map(|active| active.record) {
            let defined = operations
                .iter()
                .find(|operation| operation.task == record.task && operation.interval == record.interval);
            let is_wanted =
                defined.map_or(!is_paused && !cluster.options.cancel_orphan_operations, |operation| applies(operation));
            if !is_wanted && cancelled.insert((&record.task, record.interval)) {
                let reason = if is_paused { Reason::Maintenance } else { Reason::NotConfigured };
                let cancel = self.add(Verb::Cancel(&record.task, record.interval), reason);
                [demote, start, promote]
                    .into_iter()
                    .flatten()
                    .for_each(|step| self.graph.link(cancel, step, Link::Sequence));
            }
        }

        let reloads = context.changes.reload.contains(&self.id)
            && status.managed
            && status.active == [self.node]
            && stop.is_none();
        let reload = reloads.then(|| self.add(Verb::Reload, Reason::DefinitionChanged));
        let before = [demote, stop, start, promote, reload];
        for &operation in operations.iter().filter(|operation| applies(operation)) {
            let mut records = active
                .iter()
                .filter(|active| active.record.task == operation.task && active.record.interval == operation.interval);
            let is_current = records.next_back().is_some_and(|latest| !latest.is_stale);
            if !is_current || before.iter().any(Option::is_some) {
                let step = self.add(Verb::Recur(operation, role), Reason::Configured);
                before.into_iter().flatten().for_each(|earlier| self.graph.link(earlier, step, Link::Waits));
            }
        }
    }
}
