//! Turns orders into calls. Programs and parameters come from the configuration, and never from the order.

use crate::HaRules;
use crate::builtin::ON_MOVE_FAILURE;
use crate::documents::{Job, Order};
use crate::view::View;
use crate::work::{Call, CallResult, Fence, Power, Resource};
use ha_policy::model::{AgentClass, Digest, Millis, NodeState, ReturnCode, Role, State, Task, Timestamp, first_value};
use ha_policy::recorder::primitive_of;
use ha_policy::{Definition, Definitions, Instance, NotifyPhase, Operation, with_definitions};
use std::collections::BTreeMap;

const FENCE_TIMEOUT: Millis = Millis::from_secs(60);
/// The lists of a notification, each with the names under which agents know it.
const PEER_LISTS: [&[&str]; 8] = [
    &["start"],
    &["stop"],
    &["promote"],
    &["demote"],
    &["active"],
    &["inactive"],
    &["promoted", "master"],
    &["unpromoted", "slave"],
];

/// A call, with what its record needs.
#[derive(Clone, Debug)]
pub struct Invocation {
    pub call: Call,
    pub expected: ReturnCode,
    pub digest: Option<Digest>,
    pub start_delay: Millis,
    /// The request that a live migration serves, if that is given up when the migration fails.
    pub optional_move: Option<u64>,
}

impl Invocation {
    pub fn new(call: Call, expected: ReturnCode, digest: Option<Digest>) -> Invocation {
        Invocation { call, expected, digest, start_delay: Millis::ZERO, optional_move: None }
    }

    pub fn primitive(&self) -> &str {
        primitive_of(&self.call.resource.name)
    }

    pub fn is_recurring(&self) -> bool {
        self.call.interval != Millis::ZERO
    }

    pub fn is_probe(&self) -> bool {
        self.call.task == Task::Monitor && !self.is_recurring()
    }

    pub fn is_expected(&self, result: &CallResult) -> bool {
        let degraded = match self.expected {
            ReturnCode::OK => ReturnCode::DEGRADED,
            ReturnCode::RUNNING_PROMOTED => ReturnCode::DEGRADED_PROMOTED,
            code => code,
        };
        result.is(self.expected) || self.call.task == Task::Monitor && result.is(degraded)
    }
}

#[derive(Debug)]
pub enum Prepared {
    Invoke(Box<Invocation>),
    /// Stops a resource that the configuration no longer has.
    StopOrphan(String),
    Cancel(String, Task, Millis),
    Expect(Box<Resource>),
    ClearFailures(Instance),
    Forget(Vec<String>),
    Fence(Fence),
    Refuse,
}

impl Prepared {
    /// The primitives whose calls must have ended first.
    pub fn primitives(&self) -> impl Iterator<Item = &str> {
        let names = match self {
            Prepared::Invoke(own) => std::slice::from_ref(&own.call.resource.name),
            Prepared::StopOrphan(name) | Prepared::Cancel(name, ..) => std::slice::from_ref(name),
            Prepared::Expect(resource) => std::slice::from_ref(&resource.name),
            Prepared::ClearFailures(instance) => std::slice::from_ref(&instance.resource),
            Prepared::Forget(primitives) => primitives,
            Prepared::Fence(_) | Prepared::Refuse => &[],
        };
        names.iter().map(|name| primitive_of(name))
    }
}

pub struct Preparer<'a> {
    view: &'a View,
    node: &'a str,
    definitions: &'a Definitions<'a, 'a>,
}

/// Evaluates the view's configuration for a node that has these attributes.
pub fn with_preparer(
    view: &View,
    node: &str,
    attributes: BTreeMap<String, String>,
    now: Timestamp,
    work: impl FnOnce(Preparer),
) {
    let dc = view.controller().map(|controller| controller.row.name.clone());
    let state = State { dc, nodes: vec![NodeState { attributes, ..NodeState::online(node) }], ..State::default() };
    with_definitions(&view.configuration, &state, now, |definitions| work(Preparer { view, node, definitions }));
}

impl Preparer<'_> {
    pub fn order(&self, order: &Order, rules: HaRules) -> Prepared {
        // These only report what has already happened.
        let is_harmless = matches!(
            order.job,
            Job::Forget(_)
                | Job::Operate {
                    operation: Operation::MigrateFrom { .. } | Operation::Notify { when: NotifyPhase::Post, .. },
                    ..
                }
        );
        let is_stale =
            order.configuration != self.view.stored.revision && !is_harmless && rules.stale_orders_are_refused;
        self.job(&order.job).filter(|_| !is_stale).unwrap_or(Prepared::Refuse)
    }

    /// A resource that has left the configuration keeps its last policy.
    pub fn update_policy(&self, call: &mut Call) {
        if let Some(own) = self.definitions.get(primitive_of(&call.resource.name), self.node, &call.task, call.interval)
        {
            (call.on_fail, call.is_managed) = (own.on_fail, own.is_managed);
        }
    }

    pub fn update_stop_policy(&self, resource: &mut Resource) {
        if let Some(stop) = self.definitions.get(primitive_of(&resource.name), self.node, &Task::Stop, Millis::ZERO) {
            resource.stop_on_fail = stop.on_fail;
        }
    }

    fn job(&self, job: &Job) -> Option<Prepared> {
        let devices = |ids: &Vec<String>| ids.iter().map(|id| self.device(id)).collect::<Option<Vec<_>>>();
        let timeout = first_value(&self.view.configuration.properties, "stonith-timeout").and_then(Millis::parse);
        let timeout = timeout.filter(|timeout| *timeout > Millis::ZERO).unwrap_or(FENCE_TIMEOUT);
        Some(match job {
            Job::Operate { instance, operation, digest, peers } => {
                self.operation(instance, operation, *digest, peers)?
            }
            Job::ExpectMigration(instance) => {
                Prepared::Expect(Box::new(self.resource(instance, &Task::Start, Millis::ZERO)?.0))
            }
            Job::ClearFailures(instance) => Prepared::ClearFailures(instance.clone()),
            Job::Forget(primitives) => Prepared::Forget(primitives.clone()),
            Job::Fence { target, levels, .. } if levels.is_empty() => {
                Prepared::Fence(Fence::Storage { target: self.known_node(target)? })
            }
            Job::Fence { target, action, levels, .. } => {
                let (target, power) = (self.known_node(target)?, Power::Fence(*action));
                Prepared::Fence(Fence::Devices {
                    target,
                    power,
                    levels: levels.iter().filter_map(devices).collect(),
                    timeout,
                })
            }
            Job::Unfence { devices: ids } => Prepared::Fence(Fence::Devices {
                target: self.node.into(),
                power: Power::On,
                levels: vec![devices(ids)?],
                timeout,
            }),
        })
    }

    fn known_node(&self, name: &str) -> Option<String> {
        self.view.nodes.contains_key(name).then(|| name.into())
    }

    fn device(&self, id: &str) -> Option<Resource> {
        let instance = Instance { resource: id.into(), number: None, unique: true, recorded_as: None };
        let (device, _) = self.resource(&instance, &Task::Start, Millis::ZERO)?;
        (device.agent.class == AgentClass::Stonith).then_some(device)
    }

    fn resource(&self, instance: &Instance, task: &Task, interval: Millis) -> Option<(Resource, Definition)> {
        let definition = self.definitions.get(&instance.resource, self.node, task, interval)?;
        let Definition { agent, service, parameters, mut meta, .. } = definition.clone();
        let Definition { timeout: stop_timeout, on_fail: stop_on_fail, .. } =
            self.definitions.get(&instance.resource, self.node, &Task::Stop, Millis::ZERO)?;
        meta.extend(instance.number.map(|number| ("clone".into(), number.to_string())));
        let members =
            self.view.configuration.resources.iter().find(|top| top.id() == service).map(|top| top.primitives());
        let position = members.and_then(|all| all.iter().position(|p| p.id == instance.resource)).unwrap_or(0);
        let name = instance.name();
        Some((Resource { name, service, position, agent, parameters, meta, stop_timeout, stop_on_fail }, definition))
    }

    fn operation(
        &self,
        instance: &Instance,
        operation: &Operation,
        digest: Option<Digest>,
        peers: &BTreeMap<String, Vec<(Instance, String)>>,
    ) -> Option<Prepared> {
        let mut meta: Vec<(String, String)> = Vec::new();
        let mut set = |name: &str, value: String| meta.push((name.into(), value));
        let once = |task| (task, 0, ReturnCode::OK);
        let (task, interval, expected) = match operation {
            Operation::Probe => (Task::Monitor, 0, ReturnCode::NOT_RUNNING),
            Operation::Start => once(Task::Start),
            Operation::Stop => once(Task::Stop),
            Operation::Promote => once(Task::Promote),
            Operation::Demote => once(Task::Demote),
            Operation::Reload => once(Task::ReloadAgent),
            Operation::Monitor { interval_ms, role } => {
                let expected = match role {
                    Role::Stopped => ReturnCode::NOT_RUNNING,
                    Role::Promoted => ReturnCode::RUNNING_PROMOTED,
                    Role::Started | Role::Unpromoted => ReturnCode::OK,
                };
                set("role", role.to_string());
                (Task::Monitor, *interval_ms, expected)
            }
            Operation::Recurring { name, interval_ms } => (Task::from_name(name), *interval_ms, ReturnCode::OK),
            Operation::Cancel { name, interval_ms } => {
                return Some(Prepared::Cancel(instance.name(), Task::from_name(name), Millis(*interval_ms)));
            }
            Operation::MigrateTo { target } => {
                set("migrate_source", self.node.into());
                set("migrate_target", self.known_node(target)?);
                once(Task::MigrateTo)
            }
            Operation::MigrateFrom { source } => {
                set("migrate_source", self.known_node(source)?);
                set("migrate_target", self.node.into());
                once(Task::MigrateFrom)
            }
            Operation::Notify { when, of } => {
                set("notify_type", if *when == NotifyPhase::Pre { "pre" } else { "post" }.into());
                set("notify_operation", of.to_string());
                once(Task::Notify)
            }
        };
        let interval = Millis(interval);
        let Some((mut resource, definition)) = self.resource(instance, &task, interval) else {
            return (task == Task::Stop).then(|| Prepared::StopOrphan(instance.history_id()));
        };
        let Definition { timeout, start_delay, is_listed, is_managed, on_fail, .. } = definition;
        if matches!(operation, Operation::Recurring { .. }) && !is_listed {
            return None;
        }
        resource.meta.extend(meta.into_iter().chain(self.peer_lists(instance, peers)));
        // An agent of OCF 1.0 has this action under another name.
        let legacy = (task == Task::ReloadAgent && !is_listed)
            .then(|| self.definitions.get(&instance.resource, self.node, &Task::Reload, interval));
        let timeout = legacy.flatten().map_or(timeout, |reload| reload.timeout);
        let optional_move = self.optional_move(&resource, operation);
        let call = Call { resource, task, interval, timeout, on_fail, is_managed, is_held: false };
        let invocation = Invocation { start_delay, optional_move, ..Invocation::new(call, expected, digest) };
        Some(Prepared::Invoke(Box::new(invocation)))
    }

    fn optional_move(&self, resource: &Resource, operation: &Operation) -> Option<u64> {
        let Operation::MigrateTo { target } = operation else { return None };
        let may_stay = resource.meta.get(ON_MOVE_FAILURE).is_some_and(|response| response == "stay");
        self.view.requests.find_move(&resource.service, target).filter(|_| may_stay)
    }

    /// Agents expect a blank for an empty list.
    fn peer_lists(&self, own: &Instance, peers: &BTreeMap<String, Vec<(Instance, String)>>) -> Vec<(String, String)> {
        let join = |words: Vec<String>| if words.is_empty() { " ".into() } else { words.join(" ") };
        let mut lists = Vec::new();
        for names in PEER_LISTS.into_iter().filter(|_| !peers.is_empty()) {
            let entries = peers.get(names[0]).into_iter().flatten().filter(|(peer, _)| peer.resource == own.resource);
            let instances = join(entries.clone().map(|(peer, _)| peer.to_string()).collect());
            let nodes = join(entries.filter_map(|(_, node)| self.known_node(node)).collect());
            for name in names {
                lists.push((format!("notify_{name}_resource"), instances.clone()));
                lists.push((format!("notify_{name}_uname"), nodes.clone()));
            }
        }
        let all = || join(self.view.nodes.keys().cloned().collect());
        lists.extend(
            ["all", "available"]
                .iter()
                .filter(|_| !peers.is_empty())
                .map(|name| (format!("notify_{name}_uname"), all())),
        );
        lists
    }
}
