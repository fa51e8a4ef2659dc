//! Carries out a plan on the observed state.

use super::{OperationResult, Simulation};
use crate::model::value::parse_bool;
use crate::model::{self, Agent, Digest, Millis, OperationRecord, ReturnCode, Role, Timestamp};
use crate::recorder::{Recorder, has_failed, new_record};
use crate::{Instance, Operation, Plan, Task};
use std::collections::BTreeMap;

/// A plan that has been carried out.
#[derive(Clone, Debug)]
pub struct Transition {
    pub plan: Plan,
    /// One for each action.
    pub outcomes: Vec<Outcome>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Succeeded,
    /// The agent returned this code instead of the expected one.
    Failed(ReturnCode),
    /// The action is blocked, or waits for one that did not succeed.
    NotRun,
}

impl Simulation {
    /// The plan must have been made for the current state.
    pub fn execute(&mut self, plan: Plan) -> Transition {
        let start_failure_is_fatal = self.start_failure_is_fatal();
        let mut executor = Executor { armed: &mut self.armed, now: self.now, start_failure_is_fatal };
        let agents: BTreeMap<&Instance, &Agent> = plan.resources.iter().map(|r| (&r.instance, &r.agent)).collect();
        let nodes = self.cluster.state.nodes.iter_mut();
        let mut recorders: BTreeMap<String, Recorder> = nodes.map(|n| (n.name.clone(), Recorder::new(n))).collect();
        let mut departed = Vec::new();
        let mut outcomes: Vec<Outcome> = Vec::with_capacity(plan.actions.len());
        for action in &plan.actions {
            let is_ready = action.after.iter().all(|before| outcomes.get(*before) == Some(&Outcome::Succeeded));
            if action.blocked.is_some() || !is_ready {
                outcomes.push(Outcome::NotRun);
                continue;
            }
            let mut outcome = Outcome::Succeeded;
            match &action.task {
                Task::Resource { instance, node, operation, digest, .. } => {
                    if let (Some(recorder), Some(agent)) = (recorders.get_mut(node), agents.get(instance)) {
                        outcome = executor.run(recorder, instance, agent, operation, *digest);
                    }
                }
                Task::ClearFailures { instance, node } => {
                    recorders.get_mut(node).into_iter().for_each(|recorder| recorder.clear_failures(instance));
                }
                Task::Unfence { node, attributes, .. } => {
                    recorders.get_mut(node).into_iter().for_each(|r| r.node.attributes.extend(attributes.clone()));
                }
                Task::Fence { node, .. } | Task::Shutdown { node } => departed.push(node),
                Task::Barrier { .. } => {}
            }
            outcomes.push(outcome);
        }
        recorders.into_values().for_each(|recorder| recorder.finish(&self.cluster.configuration));
        departed.into_iter().for_each(|node| self.mark_down(node));
        Transition { plan, outcomes }
    }

    pub(super) fn start_failure_is_fatal(&self) -> bool {
        self.property("start-failure-is-fatal").and_then(parse_bool).unwrap_or(true)
    }
}

/// Stands in for the resource agents.
struct Executor<'a> {
    armed: &'a mut Vec<OperationResult>,
    now: Timestamp,
    start_failure_is_fatal: bool,
}

impl Executor<'_> {
    fn run(
        &mut self,
        recorder: &mut Recorder,
        instance: &Instance,
        agent: &Agent,
        operation: &Operation,
        digest: Option<Digest>,
    ) -> Outcome {
        let id = recorder.id_of(instance);
        if let Operation::Cancel { name, interval_ms } = operation {
            recorder.cancel(&id, &model::Task::from_name(name), Millis(*interval_ms));
        }
        let Some(mut record) = success(operation, &recorder.node.name, self.now) else { return Outcome::Succeeded };
        let expected = record.return_code;
        let applies = |result: &OperationResult| {
            result.node == recorder.node.name
                && result.is_for(instance)
                && result.has_operation(&record.task, record.interval)
        };
        if let Some(position) = self.armed.iter().position(applies) {
            record.return_code = self.armed.remove(position).code;
        }
        record.digest = digest;
        if *operation == Operation::Reload {
            record.restart_digest = recorder.records(&id).iter().find_map(|old| old.restart_digest.clone());
        }
        // A probe that finds the resource active has not failed, but the actions after it no longer make sense.
        let is_surprise = has_failed(&record) || (*operation == Operation::Probe && record.return_code != expected);
        let outcome = if is_surprise { Outcome::Failed(record.return_code) } else { Outcome::Succeeded };
        recorder.record(&id, agent, record, self.start_failure_is_fatal);
        outcome
    }
}

/// The record of an operation that succeeded, if it leaves one.
fn success(operation: &Operation, node: &str, now: Timestamp) -> Option<OperationRecord> {
    let once = |task| new_record(task, Millis::ZERO, ReturnCode::OK, now);
    let migration = |task, source: &str, target: &str| OperationRecord {
        migrate_source: Some(source.to_string()),
        migrate_target: Some(target.to_string()),
        ..once(task)
    };
    Some(match operation {
        Operation::Probe => new_record(model::Task::Monitor, Millis::ZERO, ReturnCode::NOT_RUNNING, now),
        // A reload is recorded as a start with the new parameters.
        Operation::Start | Operation::Reload => once(model::Task::Start),
        Operation::Stop => once(model::Task::Stop),
        Operation::Promote => once(model::Task::Promote),
        Operation::Demote => once(model::Task::Demote),
        Operation::Monitor { interval_ms, role } => {
            let expected = match role {
                Role::Stopped => ReturnCode::NOT_RUNNING,
                Role::Promoted => ReturnCode::RUNNING_PROMOTED,
                Role::Started | Role::Unpromoted => ReturnCode::OK,
            };
            new_record(model::Task::Monitor, Millis(*interval_ms), expected, now)
        }
        Operation::Recurring { name, interval_ms } => {
            new_record(model::Task::from_name(name), Millis(*interval_ms), ReturnCode::OK, now)
        }
        Operation::MigrateTo { target } => migration(model::Task::MigrateTo, node, target),
        Operation::MigrateFrom { source } => migration(model::Task::MigrateFrom, source, node),
        Operation::Cancel { .. } | Operation::Notify { .. } => return None,
    })
}
