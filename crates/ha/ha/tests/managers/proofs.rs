//! What the controller orders in given states of the store. It runs on `n0`, and `n1` is the node in doubt.

use crate::configuration::{SERVICES, parse};
use ha::documents::{Job, Orders, Outcome, Report, decode, encode};
use ha::status::Status;
use ha::{HaRules, Manager, ManagerConfig};
use ha_policy::Operation;
use ha_policy::model::{self, Agent, Millis, OperationRecord, ReturnCode, Task, Timestamp};
use ha_policy::recorder::{Recorder, new_record};
use host::node::{Effects, Input, Node as _};
use types::{Incarnation, MdsId, Nanos, NodeId};
use wire::Msg;
use wire::coordination::HostId;
use wire::ha::{Change, Configuration, HaMsg, Node, NodeState, Plan, Revision, Update};

/// Later than all steps, so that no failure expires.
const NOW: Timestamp = Timestamp(1000);
const FENCED: NodeState = NodeState::Fenced { is_powered_off: false };

struct Store {
    manager: Manager,
    revision: u64,
    words: &'static str,
    orders: Orders,
    /// Those of `n1`, and of `n2`, which carries out fences.
    nodes: [(NodeState, Report); 2],
}

/// A node that has found all resources stopped, and has then run these operations of `address`.
fn report(operations: &[(Task, ReturnCode)]) -> Report {
    let (mut state, agent) = (model::NodeState::online("n"), Agent::ocf("test", "Dummy"));
    let mut record = |id: &str, task: Task, expected, return_code| {
        let record = OperationRecord { return_code, ..new_record(task, Millis::ZERO, expected, NOW) };
        Recorder::new(&mut state).record(id, &agent, record, true);
    };
    for id in SERVICES.iter().flat_map(|(_, members)| *members) {
        record(id, Task::Monitor, ReturnCode::NOT_RUNNING, ReturnCode::NOT_RUNNING);
    }
    operations.iter().for_each(|(task, code)| record("address", task.clone(), ReturnCode::OK, *code));
    Report { resources: state.resources, fail_counts: state.fail_counts, ..Report::default() }
}

impl Store {
    fn new(words: &'static str, state: NodeState, doubtful: Report) -> Store {
        let (incarnation, host, node, mds) = (Incarnation(10), HostId(0), "n0".into(), vec![MdsId(1)]);
        let manager = Manager::new(ManagerConfig { incarnation, host, node, mds, parse, rules: HaRules::ALL }, 0);
        let nodes = [(state, doubtful), (NodeState::Active, report(&[]))];
        let mut store = Store { manager, revision: 0, words, orders: Orders::default(), nodes };
        // A first controller waits for the other nodes.
        store.step();
        store.step();
        store
    }

    /// Shows the store to the controller ten seconds later, and stores its plan.
    fn step(&mut self) {
        self.step_with_lease(Nanos::from_secs(2));
    }

    fn step_with_lease(&mut self, lease: Nanos) {
        self.revision += 1;
        let (revision, now) = (Revision(self.revision), Nanos::from_secs(10 * self.revision));
        self.manager.set_lease(now + lease);
        let own = (NodeState::Active, report(&[]));
        let row = |(index, (state, report)): (u32, &(NodeState, Report))| Node {
            host: HostId(index),
            name: format!("n{index}"),
            manager: Incarnation(10 + u64::from(index)),
            state: *state,
            enrolled: Revision(index.into()),
            revision,
            reports: 0,
            report: encode(report),
        };
        let update = Update {
            after: Revision(0),
            revision,
            basis: revision,
            agents: 3,
            configuration: Some(Configuration { revision, xml: self.words.into(), ..Configuration::default() }),
            plan: Some(Plan { generation: revision, data: encode(&self.orders) }),
            nodes: (0..).zip([&own].into_iter().chain(&self.nodes)).map(row).collect(),
        };
        let mut fx = Effects::default();
        self.manager.input(now, Input::Message(NodeId::Mds(MdsId(1)), HaMsg::Update(update).into()), &mut fx);
        self.manager.settle(now, &mut fx);
        for (_, message) in fx.send {
            if let Msg::Ha(message) = message
                && let HaMsg::Change(Change::Plan { data, .. }) = *message
            {
                self.orders = decode(&data).unwrap();
            }
        }
    }

    /// Ends all open orders, and gives the fences this outcome.
    fn finish(&mut self, outcome: Outcome) {
        for order in &mut self.orders.open {
            order.manager = Incarnation(12);
            let is_fence = matches!(order.job, Job::Fence { .. });
            self.nodes[1].1.outcomes.insert(order.id, if is_fence { outcome } else { Outcome::NotRun });
        }
        self.step();
    }

    fn starts(&self) -> bool {
        self.orders.open.iter().any(|order| match &order.job {
            Job::Operate { instance, operation, .. } => *operation == Operation::Start && instance.resource != "switch",
            _ => false,
        })
    }

    /// The number of levels of the open fence, which is 0 for the storage.
    fn fence(&self) -> Option<usize> {
        let levels = |job: &Job| if let Job::Fence { levels, .. } = job { Some(levels.len()) } else { None };
        self.orders.open.iter().find_map(|order| levels(&order.job))
    }

    fn warns(&self, code: &str) -> bool {
        Status::new(self.manager.view(), NOW).warnings.iter().any(|(other, _)| other.name() == code)
    }
}

fn failed_stop() -> Report {
    report(&[(Task::Start, ReturnCode::OK), (Task::Stop, ReturnCode::ERROR)])
}

#[test]
fn a_node_that_was_never_seen_holds_up_only_what_needs_power_fencing() {
    assert!(Store::new("listed:n9", NodeState::Active, report(&[])).starts());
    assert!(Store::new("power", NodeState::Active, report(&[])).starts());
    let store = Store::new("power listed:n9", NodeState::Active, report(&[]));
    assert!(!store.starts() && store.warns("ha-unseen-node"));
}

#[test]
fn a_fence_device_does_not_replace_the_fence_in_the_storage() {
    let mut store = Store::new("power", NodeState::Lost, report(&[(Task::Start, ReturnCode::OK)]));
    assert_eq!((store.fence(), store.starts()), (Some(1), false));
    store.finish(Outcome::AsExpected);
    assert_eq!((store.fence(), store.starts()), (None, false));
    store.nodes[0].0 = FENCED;
    store.finish(Outcome::AsExpected);
    assert!(store.starts());
}

#[test]
fn a_host_whose_restart_has_restored_the_quorum_gets_time_to_return() {
    let mut store = Store::new("power", NodeState::Active, report(&[(Task::Start, ReturnCode::OK)]));
    store.step_with_lease(Nanos::ZERO);
    store.orders.open.clear();
    store.nodes[0].0 = NodeState::Lost;
    store.step();
    assert_eq!((store.fence(), store.starts()), (None, false));
    store.step();
    assert_eq!((store.fence(), store.starts()), (Some(1), false));
}

#[test]
fn a_loss_of_the_quorum_within_a_long_lease_counts_too() {
    let is_fenced_after = |missed_steps: u64| {
        let mut store = Store::new("power", NodeState::Active, report(&[(Task::Start, ReturnCode::OK)]));
        (0..15).for_each(|_| store.step_with_lease(Nanos::from_secs(60)));
        store.orders.open.clear();
        store.revision += missed_steps;
        store.nodes[0].0 = NodeState::Lost;
        store.step_with_lease(Nanos::from_secs(60));
        store.fence().is_some()
    };
    assert!(is_fenced_after(0) && !is_fenced_after(3));
}

#[test]
fn the_storage_fences_an_online_node_whose_device_has_failed() {
    let mut store = Store::new("power", NodeState::Active, failed_stop());
    assert_eq!(store.fence(), Some(1));
    store.finish(Outcome::Unexpected);
    store.step();
    assert_eq!((store.fence(), store.starts()), (Some(0), false));
}

#[test]
fn replacing_the_resources_does_not_end_the_wait_for_a_power_fence() {
    let mut store = Store::new("power remove:db remove:vm", FENCED, report(&[(Task::Start, ReturnCode::OK)]));
    store.words = "power remove:web";
    for _ in 0..3 {
        store.finish(Outcome::Unexpected);
        assert!(!store.starts() && store.warns("ha-fencing"));
    }
    store.nodes[0].0 = NodeState::Fenced { is_powered_off: true };
    store.finish(Outcome::Unexpected);
    assert!(store.starts());
}

#[test]
fn only_recoveries_start_while_a_removed_resource_stops() {
    let starts_after = |operations: &[(Task, ReturnCode)]| {
        // The digest with which the controller would start `address`.
        let fresh = Store::new("remove:db remove:vm", NodeState::Active, report(&[]));
        let digest_of = |job: &Job| if let Job::Operate { digest, .. } = job { *digest } else { None };
        let digest = fresh.orders.open.iter().find_map(|order| digest_of(&order.job));
        let mut own = report(operations);
        own.resources.iter_mut().flat_map(|history| &mut history.operations).for_each(|record| record.digest = digest);
        let running = new_record(Task::Start, Millis::ZERO, ReturnCode::OK, NOW);
        own.resources
            .iter_mut()
            .filter(|history| history.id == "guest")
            .for_each(|h| h.operations = vec![running.clone()]);
        Store::new("remove:db remove:vm", NodeState::Active, own).starts()
    };
    assert!(!starts_after(&[]) && !starts_after(&[(Task::Start, ReturnCode::OK), (Task::Stop, ReturnCode::OK)]));
    assert!(starts_after(&[(Task::Start, ReturnCode::ERROR), (Task::Stop, ReturnCode::OK)]));
}

#[test]
fn removing_a_resource_that_never_ran_and_cannot_stop_fences_nothing() {
    let store =
        Store::new("remove:web", NodeState::Active, Report { never_ran: ["address".into()].into(), ..failed_stop() });
    assert_eq!((store.fence(), store.starts()), (None, true));
    assert_eq!(Store::new("remove:web", NodeState::Active, failed_stop()).fence(), Some(0));
}
