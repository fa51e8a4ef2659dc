//! What a node has to report: its operation history, its attributes, the outcomes of orders, and events.

use super::jobs::Invocation;
use crate::attributes::APPLIED_REQUEST;
use crate::documents::{AttributeChange, OrderId, Outcome, Report};
use crate::work::{CallResult, Fence, Power};
use ha_policy::model::value::parse_bool;
use ha_policy::model::{
    AgentClass, Configuration, Millis, NodeState, OperationRecord, ReturnCode, Task, Timestamp, first_value,
};
use ha_policy::recorder::{Recorder, has_failed, new_record, primitive_of};
use ha_policy::{Instance, restart_digest};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use wire::ha::{EVENTS_MAX, Event};

/// A longer reason is cut, so that the report stays within its size limit.
const REASON_BYTES: usize = 200;
/// Beyond this many unreported events the oldest are dropped.
const BACKLOG_MAX: usize = 1024;

#[derive(Debug, Default)]
pub struct History {
    /// Its attributes are those that the executor sets.
    state: NodeState,
    external_attributes: BTreeMap<String, String>,
    outcomes: BTreeMap<OrderId, Outcome>,
    surprises: BTreeMap<String, u64>,
    never_ran: BTreeSet<String>,
    events: VecDeque<Event>,
    primitives: BTreeSet<String>,
    is_start_failure_fatal: bool,
    has_changed: bool,
}

fn shortened(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(REASON_BYTES));
    text
}

impl History {
    pub fn new(node: &str) -> History {
        let attributes = BTreeMap::from([(APPLIED_REQUEST.into(), "0".into())]);
        History { state: NodeState { attributes, ..NodeState::online(node) }, ..History::default() }
    }

    pub fn configure(&mut self, configuration: &Configuration) {
        self.primitives = configuration.primitives().map(|primitive| primitive.id.clone()).collect();
        let is_fatal = first_value(&configuration.properties, "start-failure-is-fatal").and_then(parse_bool);
        self.is_start_failure_fatal = is_fatal.unwrap_or(true);
    }

    /// Drops what is known about resources that are neither configured nor in use. Returns their names.
    pub fn forget_orphans(&mut self, is_in_use: impl Fn(&str) -> bool) -> Vec<String> {
        let names = self.state.resources.iter().map(|history| &history.id);
        let is_orphan = |name: &&String| !self.primitives.contains(primitive_of(name)) && !is_in_use(name);
        let orphans: Vec<String> = names.filter(is_orphan).cloned().collect();
        if !orphans.is_empty() {
            self.forget(|name| orphans.iter().any(|orphan| orphan == name));
            self.surprises.retain(|primitive, _| self.primitives.contains(primitive));
        }
        orphans
    }

    /// Whether the resource is neither configured nor recorded.
    pub fn is_lost_orphan(&self, name: &str) -> bool {
        !self.primitives.contains(primitive_of(name)) && self.state.resources.iter().all(|history| history.id != name)
    }

    pub fn attributes(&self) -> BTreeMap<String, String> {
        self.external_attributes.clone().into_iter().chain(self.state.attributes.clone()).collect()
    }

    pub fn set_attribute(&mut self, name: &str, value: &str) {
        self.has_changed |= self.state.attributes.insert(name.into(), value.into()).is_none_or(|old| old != value);
    }

    pub fn set_external_attributes(&mut self, attributes: BTreeMap<String, String>) {
        self.has_changed |= self.external_attributes != attributes;
        self.external_attributes = attributes;
    }

    pub fn apply_attribute_request(&mut self, id: u64, change: &AttributeChange) {
        change.apply(&mut self.external_attributes);
        self.set_attribute(APPLIED_REQUEST, &id.to_string());
    }

    pub fn set_outcome(&mut self, order: OrderId, outcome: Outcome) {
        self.outcomes.insert(order, outcome);
        self.has_changed = true;
    }

    /// This needs no report of its own.
    pub fn retain_outcomes(&mut self, is_open: impl Fn(OrderId) -> bool) {
        self.outcomes.retain(|order, _| is_open(*order));
    }

    pub fn count_surprise(&mut self, primitive: &str) {
        *self.surprises.entry(primitive.into()).or_default() += 1;
    }

    pub fn set_never_ran(&mut self, primitive: &str, applies: bool) {
        if applies {
            self.never_ran.insert(primitive.into());
        } else {
            self.never_ran.remove(primitive);
        }
    }

    pub fn record(&mut self, own: &Invocation, result: &CallResult, now: Timestamp) {
        let (resource, task) = (&own.call.resource, &own.call.task);
        let is_active = result.is(ReturnCode::OK) || result.is(ReturnCode::RUNNING_PROMOTED);
        let restart_parameters = result.restart_parameters.clone().filter(|_| is_active);
        let record = OperationRecord {
            restart_digest: restart_parameters.map(|names| Box::new(restart_digest(&resource.parameters, names))),
            return_code: result.code,
            status: result.status,
            exit_reason: result.reason.clone().filter(|_| !own.is_expected(result)).map(shortened),
            digest: own.digest,
            migrate_source: resource.meta.get("migrate_source").cloned(),
            migrate_target: resource.meta.get("migrate_target").cloned(),
            ..new_record(task.clone(), own.call.interval, own.expected, now)
        };
        let is_routine = own.is_recurring() || own.is_probe() || resource.agent.class == AgentClass::Stonith;
        if has_failed(&record) || !is_routine {
            self.add_event(Event::Operation {
                resource: resource.name.clone(),
                operation: if own.is_probe() { "probe".into() } else { task.to_string() },
                code: result.code.0,
                expected: own.expected.0,
                failure: has_failed(&record).then(|| shortened(result.describe())),
            });
        }
        Recorder::new(&mut self.state).record(&resource.name, &resource.agent, record, self.is_start_failure_fatal);
        self.has_changed = true;
    }

    /// Updates the record that shows the resource's role. After a failure it no longer allows a reload, so the planner
    /// restarts the resource.
    pub fn record_reload(&mut self, own: &Invocation, result: &CallResult) {
        let (name, has_succeeded) = (&own.call.resource.name, own.is_expected(result));
        for history in self.state.resources.iter_mut().filter(|history| history.id == *name) {
            for record in history.operations.iter_mut().filter(|record| record.interval == Millis::ZERO) {
                match has_succeeded {
                    true => record.digest = own.digest,
                    false => record.restart_digest = None,
                }
            }
        }
        self.record_without_role_change(Task::Reload, own, result);
    }

    /// Reports the failed migration only as an event, so that the planner finds the resource running as before.
    pub fn record_abandoned_move(&mut self, own: &Invocation, result: &CallResult) {
        self.record_without_role_change(Task::MigrateTo, own, result);
    }

    fn record_without_role_change(&mut self, task: Task, own: &Invocation, result: &CallResult) {
        let name = &own.call.resource.name;
        for history in self.state.resources.iter_mut().filter(|history| history.id == *name) {
            // The call has ended the monitors, and the controller orders them again.
            history.operations.retain(|record| record.interval == Millis::ZERO || record.is_last_failure());
        }
        self.add_event(Event::Operation {
            resource: name.clone(),
            operation: task.to_string(),
            code: result.code.0,
            expected: own.expected.0,
            failure: (!own.is_expected(result)).then(|| shortened(result.describe())),
        });
    }

    /// Returns whether the fence has succeeded.
    pub fn record_fence(&mut self, fence: &Fence, result: &CallResult, now: Timestamp) -> bool {
        let has_succeeded = result.is(ReturnCode::OK);
        let (target, operation) = match fence {
            Fence::Storage { target } => (target.clone(), "storage".into()),
            Fence::Devices { power: Power::On, .. } if has_succeeded => {
                self.set_attribute("#node-unfenced", &now.0.max(1).to_string());
                return true;
            }
            Fence::Devices { target, power, .. } => (target.clone(), power.to_string()),
        };
        self.add_event(Event::Fence {
            target,
            operation,
            failure: (!has_succeeded).then(|| shortened(result.describe())),
        });
        has_succeeded
    }

    fn add_event(&mut self, event: Event) {
        self.events.drain(..self.events.len().saturating_sub(BACKLOG_MAX));
        self.events.push_back(event);
    }

    pub fn has_record(&self, own: &Invocation) -> bool {
        let histories = self.state.resources.iter().filter(|history| history.id == own.call.resource.name);
        let mut records = histories.flat_map(|history| &history.operations);
        records.any(|record| (&record.task, record.interval) == (&own.call.task, own.call.interval))
    }

    pub fn cancel(&mut self, name: &str, task: &Task, interval: Millis) {
        Recorder::new(&mut self.state).cancel(name, task, interval);
    }

    pub fn clear_failures(&mut self, instance: &Instance) {
        Recorder::new(&mut self.state).clear_failures(instance);
        self.state.resources.retain(|history| !history.operations.is_empty());
        self.never_ran.remove(&instance.resource);
    }

    /// Makes the resource's state unknown, and keeps its fail counts.
    pub fn forget_state(&mut self, name: &str) {
        self.state.resources.retain(|history| history.id != name);
    }

    pub fn forget(&mut self, is_meant: impl Fn(&str) -> bool) {
        self.state.resources.retain(|history| !is_meant(&history.id));
        self.state.fail_counts.retain(|failures| !is_meant(&failures.resource));
        self.never_ran.retain(|primitive| !is_meant(primitive));
        self.has_changed = true;
    }

    pub fn take_report(&mut self, is_forced: bool) -> Option<(Report, Vec<Event>)> {
        if !std::mem::take(&mut self.has_changed) && self.events.is_empty() && !is_forced {
            return None;
        }
        let report = Report {
            attributes: self.attributes(),
            fail_counts: self.state.fail_counts.clone(),
            resources: self.state.resources.clone(),
            outcomes: self.outcomes.clone(),
            surprises: self.surprises.clone(),
            never_ran: self.never_ran.clone(),
        };
        Some((report, self.events.drain(..self.events.len().min(EVENTS_MAX)).collect()))
    }
}
