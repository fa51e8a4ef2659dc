//! Records the results of operations in a node's state, for scenarios and for a running node.

use crate::Instance;
use crate::model::{
    Agent, Configuration, ExecutionStatus, FailCount, Millis, NodeState, OperationRecord, Probed, ResourceHistory,
    ReturnCode, Score, Task, Timestamp, TransitionKey,
};
use std::collections::{BTreeMap, BTreeSet};

/// Removes the instance number from the ID of a history.
pub fn primitive_of(history_id: &str) -> &str {
    history_id.split_once(':').map_or(history_id, |(primitive, _)| primitive)
}

/// A record that [`Recorder::record`] completes with its ID and call ID.
pub fn new_record(task: Task, interval: Millis, expected: ReturnCode, now: Timestamp) -> OperationRecord {
    OperationRecord {
        transition: Some(TransitionKey { action: 0, transition: 0, expected, controller: 0 }),
        changed_at: Some(now),
        ..OperationRecord::new(String::new(), task, interval, 0, expected)
    }
}

pub fn has_failed(record: &OperationRecord) -> bool {
    use ReturnCode as Code;
    let expected = record.transition.map_or(Code::OK, |key| key.expected);
    let is_probe = record.task == Task::Monitor && record.interval == Millis::ZERO;
    match (record.status, record.return_code) {
        (ExecutionStatus::Pending | ExecutionStatus::Cancelled, _) => false,
        (ExecutionStatus::Done, Code::OK | Code::NOT_RUNNING | Code::RUNNING_PROMOTED) if is_probe => false,
        (ExecutionStatus::Done, Code::DEGRADED) => expected != Code::OK && !is_probe,
        (ExecutionStatus::Done, Code::DEGRADED_PROMOTED) => expected != Code::RUNNING_PROMOTED && !is_probe,
        (ExecutionStatus::Done, code) => code != expected,
        _ => true,
    }
}

/// Indexes one node's history for the duration of a transition.
pub struct Recorder<'a> {
    pub node: &'a mut NodeState,
    by_id: BTreeMap<String, usize>,
    last_call: i64,
}

impl<'a> Recorder<'a> {
    pub fn new(node: &'a mut NodeState) -> Self {
        let by_id = node.resources.iter().enumerate().map(|(i, history)| (history.id.clone(), i)).collect();
        let calls = node.resources.iter().flat_map(|history| &history.operations).map(|record| record.call_id);
        // Call 1 is the probe that `Probed` stands for.
        Recorder { last_call: calls.max().unwrap_or(0).max(1), by_id, node }
    }

    /// An anonymous instance is recorded with a number only where it already is.
    pub fn id_of(&self, instance: &Instance) -> String {
        Some(instance.history_id()).filter(|id| self.by_id.contains_key(id)).unwrap_or_else(|| instance.name())
    }

    pub fn records(&self, id: &str) -> &[OperationRecord] {
        self.by_id.get(id).map_or(&[], |i| &self.node.resources[*i].operations)
    }

    pub fn record(&mut self, id: &str, agent: &Agent, mut record: OperationRecord, start_failure_is_fatal: bool) {
        let resources = &mut self.node.resources;
        let index = *self.by_id.entry(id.to_string()).or_insert_with(|| {
            resources.push(ResourceHistory { id: id.to_string(), agent: agent.clone(), operations: Vec::new() });
            resources.len() - 1
        });
        let history = &mut resources[index];
        // A stop still uses the agent that started the resource.
        if record.task == Task::Start {
            history.agent = agent.clone();
        }
        self.last_call += 1;
        record.call_id = self.last_call;
        record.id = match record.interval {
            Millis::ZERO => format!("{id}_last_0"),
            Millis(interval) => format!("{id}_{}_{interval}", record.task),
        };
        // A node ends the recurring operations of a resource before it changes the resource's role.
        let ends_recurring = record.interval == Millis::ZERO && record.task != Task::Monitor;
        let failed = has_failed(&record);
        history.operations.retain(|old| match old.is_last_failure() {
            true => !failed,
            false if old.interval == Millis::ZERO => old.id != record.id && old.status != ExecutionStatus::Pending,
            false => !ends_recurring && (&old.task, old.interval) != (&record.task, record.interval),
        });
        history.operations.push(record.clone());
        if failed {
            let is_fatal = record.task == Task::Stop || (record.task == Task::Start && start_failure_is_fatal);
            history.operations.push(OperationRecord { id: format!("{id}_last_failure_0"), ..record.clone() });
            self.count_failure(id, record, if is_fatal { Score::INFINITY } else { Score::new(1) });
        }
    }

    fn count_failure(&mut self, id: &str, record: OperationRecord, amount: Score) {
        let (operation, last_failure) = (Some((record.task, record.interval)), record.changed_at);
        let counts = &mut self.node.fail_counts;
        match counts.iter_mut().find(|failure| failure.resource == id && failure.operation == operation) {
            Some(failure) => (failure.count, failure.last_failure) = (failure.count + amount, last_failure),
            None => counts.push(FailCount { resource: id.to_string(), operation, count: amount, last_failure }),
        }
    }

    pub fn cancel(&mut self, id: &str, task: &Task, interval: Millis) {
        if let Some(i) = self.by_id.get(id) {
            let is_cancelled = |old: &OperationRecord| old.task == *task && old.interval == interval;
            self.node.resources[*i].operations.retain(|old| !is_cancelled(old) || old.is_last_failure());
        }
    }

    pub fn clear_failures(&mut self, instance: &Instance) {
        let name = instance.name();
        let is_own = |id: &str| id == name || (!instance.unique && primitive_of(id) == instance.resource);
        self.node.fail_counts.retain(|failure| !is_own(&failure.resource));
        for history in self.node.resources.iter_mut().filter(|history| is_own(&history.id)) {
            history.operations.retain(|record| !has_failed(record));
        }
    }

    /// Drops empty histories, whose resources need a new probe, and folds clean probes into [`Probed`].
    pub fn finish(self, configuration: &Configuration) {
        let node = self.node;
        let is_uncloned: BTreeSet<&str> = configuration.uncloned_primitives().map(|p| p.id.as_str()).collect();
        let can_fold = |history: &ResourceHistory| history.is_clean_probe() && is_uncloned.contains(&*history.id);
        if node.probed == Probed::None && 2 * node.resources.iter().filter(|h| can_fold(h)).count() > is_uncloned.len()
        {
            node.probed = Probed::AllExcept(is_uncloned.iter().map(|id| id.to_string()).collect());
        }
        node.resources.retain(|history| match &mut node.probed {
            Probed::AllExcept(unprobed) if history.operations.is_empty() => {
                unprobed.insert(history.id.clone());
                false
            }
            Probed::AllExcept(unprobed) => {
                unprobed.remove(&history.id);
                !can_fold(history)
            }
            Probed::None => !history.operations.is_empty(),
        });
    }
}
