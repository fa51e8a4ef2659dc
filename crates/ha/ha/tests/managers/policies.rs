//! Which failure policy the executor gives to a call. It decides whether an agent may detach a volume by force.

use ha::documents::{Job, Order, OrderId, Orders, encode};
use ha::work::{Call, CallResult};
use ha::{HaRules, Manager, ManagerConfig, Work};
use ha_policy::Instance;
use ha_policy::model::{
    self, Agent, AttributeSet, Condition, Millis, OnFail, Operation, OperationTest, Primitive, Resource, Role, Rule,
    Task, set_value,
};
use host::node::{Effects, Input, Node as _};
use types::{Incarnation, MdsId, Nanos, NodeId};
use wire::coordination::HostId;
use wire::ha::{Configuration, HaMsg, Node, NodeState, Plan, Revision, Update};

const MANAGER: Incarnation = Incarnation(10);
const INTERVAL: Millis = Millis::from_secs(2);

/// The words are `TASK:block`, `TASK:disabled` and `TASK:rule` for `on-fail=block` in an operation, in a disabled one and
/// in the defaults, and `maintenance`.
fn parse(text: &str, nodes: &[&str]) -> Result<model::Configuration, String> {
    let (mut configuration, mut disk) =
        (model::Configuration::default(), Primitive::new("disk", Agent::ocf("test", "Dummy")));
    for (name, kind) in text.split(' ').filter_map(|word| word.split_once(':')) {
        if kind == "rule" {
            let test = OperationTest { id: String::new(), name: name.into(), interval: None };
            let rule = Some(Rule { conditions: vec![Condition::Operation(test)], ..Rule::default() });
            configuration.operation_defaults.push(AttributeSet { rule, ..AttributeSet::of([("on-fail", "block")]) });
        } else {
            let interval = if name == "monitor" { INTERVAL } else { Millis::ZERO };
            let operation = Operation::new("", Task::from_name(name), interval);
            disk.operations.push(Operation {
                on_fail: Some(OnFail::Block),
                enabled: Some(kind == "block"),
                ..operation
            });
        }
    }
    set_value(&mut configuration.properties, "maintenance-mode", &text.contains("maintenance").to_string());
    configuration.resources.push(Resource::Primitive(disk));
    ha::add_nodes(&mut configuration, nodes);
    Ok(configuration)
}

/// The manager of a node that is not the controller.
struct Executor {
    manager: Manager,
    revision: u64,
}

impl Executor {
    /// Returns a node that has started `disk`.
    fn running(words: &str) -> Executor {
        let (host, node, mds) = (HostId(1), "n1".into(), vec![MdsId(1)]);
        let config = ManagerConfig { incarnation: MANAGER, host, node, mds, parse, rules: HaRules::ALL };
        let mut executor = Executor { manager: Manager::new(config, 0), revision: 0 };
        executor.manager.set_lease(Nanos::NEVER);
        assert_eq!(executor.step(words, Some(ha_policy::Operation::Start)).task, Task::Start);
        executor
    }

    /// Shows the manager a configuration and an order ten seconds later. Returns its next call, which succeeds.
    fn step(&mut self, words: &str, operation: Option<ha_policy::Operation>) -> Call {
        self.revision += 1;
        let (revision, last, now) =
            (Revision(self.revision), OrderId(self.revision), Nanos::from_secs(10 * self.revision));
        let instance = Instance { resource: "disk".into(), number: None, unique: true, recorded_as: None };
        let job = operation.map(|operation| Job::Operate { instance, operation, digest: None, peers: [].into() });
        let open = Vec::from_iter(job.map(|job| Order { id: last, manager: MANAGER, configuration: revision, job }));
        let row = |index: u32| Node {
            host: HostId(index),
            name: format!("n{index}"),
            manager: Incarnation(9 + u64::from(index)),
            state: NodeState::Active,
            enrolled: Revision(index.into()),
            revision,
            reports: 0,
            report: Vec::new(),
        };
        let update = Update {
            after: Revision(0),
            revision,
            basis: revision,
            agents: 2,
            configuration: Some(Configuration { revision, xml: words.into(), ..Configuration::default() }),
            plan: Some(Plan { generation: revision, data: encode(&Orders { last, open, ..Orders::default() }) }),
            nodes: vec![row(0), row(1)],
        };
        let mut fx = Effects::default();
        self.manager.input(now, Input::Message(NodeId::Mds(MdsId(1)), HaMsg::Update(update).into()), &mut fx);
        self.manager.settle(now, &mut fx);
        let as_call = |work| if let Work::Call(id, call) = work { Some((id, call)) } else { None };
        let (id, call) = self.manager.take_work().into_iter().find_map(as_call).unwrap();
        self.manager.finish(now, id, CallResult::OK);
        call
    }
}

#[test]
fn a_stop_has_the_policy_that_the_planner_sees() {
    for (words, is_left) in [("", false), ("stop:block", true), ("stop:disabled", false), ("stop:rule", true)] {
        let stop = Executor::running(words).step(words, Some(ha_policy::Operation::Stop));
        assert_eq!((stop.task.clone(), stop.is_left_after_failure()), (Task::Stop, is_left), "{words}");
    }
}

#[test]
fn a_stop_without_an_order_has_the_current_policy_of_the_stop() {
    for (before, after, is_left) in
        [("start:block", "start:block", false), ("", "stop:block", true), ("stop:rule", "start:rule", false)]
    {
        let mut executor = Executor::running(before);
        executor.manager.stop(Nanos::ZERO);
        let stop = executor.step(after, None);
        assert_eq!((stop.task.clone(), stop.is_left_after_failure()), (Task::Stop, is_left), "{before}, {after}");
    }
}

#[test]
fn a_running_monitor_follows_the_configuration() {
    let monitor = ha_policy::Operation::Monitor { interval_ms: INTERVAL.0, role: Role::Started };
    let mut executor = Executor::running("");
    assert!(!executor.step("", Some(monitor)).is_left_after_failure());
    for (words, is_left) in [("monitor:block", true), ("", false), ("maintenance", true)] {
        let call = executor.step(words, None);
        assert_eq!((call.interval, call.is_left_after_failure()), (INTERVAL, is_left), "{words}");
    }
}
