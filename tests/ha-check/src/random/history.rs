//! A random state: resources are active on arbitrary nodes, and some operations and nodes have failed.

use super::{Control, MONITOR_INTERVAL, NOW, Rng};
use ha_policy::model::{
    Agent, Configuration, Digest, FailCount, JoinState, Millis, NodeState, OperationRecord, Primitive, Resource,
    ResourceHistory, ReturnCode, Score, State, Task, Timestamp, TransitionKey,
};

/// The MD5 digests of `<parameters/>` and of `<parameters CRM_meta_timeout="20000"/>`.
const NO_PARAMETERS: Digest = Digest(0xf2317cad3d54cec5d7d7aa7d0bf35cf8);
const DEFAULT_TIMEOUT: Digest = Digest(0x4811cef7f7f94e3a35a70be7916cb2fd);
const LAST_CHANGE: Timestamp = Timestamp(NOW.0 - 600);

pub fn state(rng: &mut Rng, configuration: &Configuration, control: Control) -> State {
    let mut nodes: Vec<NodeState> = configuration.nodes.iter().map(|node| NodeState::online(&node.name)).collect();
    if rng.percent(80) {
        for resource in &configuration.resources {
            run_somewhere(rng, resource, &mut nodes);
        }
        if rng.percent(8) {
            let node = rng.below(nodes.len());
            start(rng, &Primitive::new("orphan", Agent::ocf("pacemaker", "Dummy")), &mut nodes[node]);
        }
    }
    // The first node plans, and stays.
    for node in &mut nodes[1..] {
        let down = Some(JoinState::Down);
        match rng.below(100) {
            0..10 => (node.member, node.controller_online, node.join) = (Some(false), false, down),
            10..15 => {
                let name = node.name.clone();
                *node = NodeState { name, member: Some(false), join: down, expected: down, ..NodeState::default() };
            }
            15..17 => drop(node.attributes.insert("shutdown".into(), LAST_CHANGE.0.to_string())),
            _ => {}
        }
    }
    let has_quorum = control == Control::Full || rng.percent(88);
    State { has_quorum, dc: Some(nodes[0].name.clone()), recorded_at: Some(NOW), nodes, ..State::default() }
}

fn run_somewhere(rng: &mut Rng, resource: &Resource, nodes: &mut [NodeState]) {
    let home = rng.percent(85).then(|| rng.below(nodes.len()));
    let members = resource.primitives();
    let active_members = if rng.percent(90) { members.len() } else { 1 + rng.below(members.len()) };
    for (index, node) in nodes.iter_mut().enumerate() {
        let is_active = match resource {
            Resource::Clone(_) => home.is_some() && rng.percent(75),
            Resource::Primitive(_) => home == Some(index) || rng.percent(1),
            Resource::Group(_) => home == Some(index),
        };
        let is_probed = rng.percent(95);
        for (position, primitive) in members.iter().enumerate() {
            if is_active && position < active_members {
                start(rng, primitive, node);
            } else if is_probed {
                node.resources.push(ResourceHistory::clean_probe(primitive));
            }
        }
    }
}

fn record(id: String, task: Task, interval: Millis, call: i32, code: i32) -> OperationRecord {
    OperationRecord {
        transition: Some(TransitionKey { action: call, transition: 1, expected: ReturnCode::OK, controller: 0 }),
        changed_at: Some(LAST_CHANGE),
        digest: Some(if interval == Millis::ZERO { NO_PARAMETERS } else { DEFAULT_TIMEOUT }),
        ..OperationRecord::new(id, task, interval, call.into(), ReturnCode(code))
    }
}

/// Records a start and what followed it.
fn start(rng: &mut Rng, primitive: &Primitive, node: &mut NodeState) {
    let id = &primitive.id;
    let mut operations = vec![record(format!("{id}_last_0"), Task::Start, Millis::ZERO, 2, 0)];
    let is_monitored = primitive.operations.iter().any(|operation| operation.interval == MONITOR_INTERVAL);
    if is_monitored {
        operations.push(record(format!("{id}_monitor_{}", MONITOR_INTERVAL.0), Task::Monitor, MONITOR_INTERVAL, 3, 0));
    }
    let failure = match rng.below(100) {
        0..8 if is_monitored => Some((Task::Monitor, MONITOR_INTERVAL, rng.pick(&[1, 1, 7, 7, 7, 2, 5, 6]))),
        8..10 => Some((Task::Start, Millis::ZERO, rng.pick(&[1, 1, 5]))),
        10 => Some((Task::Stop, Millis::ZERO, 1)),
        _ => None,
    };
    if let Some((task, interval, code)) = failure {
        let mut count = Score::new(rng.pick(&[1, 1, 2, 3]));
        if interval == Millis::ZERO {
            operations = vec![record(format!("{id}_last_0"), task.clone(), interval, 4, code)];
            count = Score::INFINITY;
        }
        operations.push(record(format!("{id}_last_failure_0"), task.clone(), interval, 4, code));
        let (resource, operation) = (id.clone(), Some((task, interval)));
        node.fail_counts.push(FailCount { resource, operation, count, last_failure: Some(LAST_CHANGE) });
    }
    node.resources.push(ResourceHistory { id: id.clone(), agent: primitive.agent.clone(), operations });
}
