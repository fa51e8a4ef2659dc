//! Which notifications the controller still orders when a transition of a promotable clone is abandoned.

use ha::documents::{Job, Order, Orders, Outcome, Report, decode, encode};
use ha::{HaRules, Manager, ManagerConfig};
use ha_policy::model::{
    self, Agent, AttributeSet, CloneSet, Cloned, Millis, Primitive, Resource, ReturnCode, Task, Timestamp,
};
use ha_policy::recorder::{Recorder, new_record};
use host::node::{Effects, Input, Node as _};
use types::{Incarnation, MdsId, Nanos, NodeId};
use wire::Msg;
use wire::coordination::HostId;
use wire::ha::{Change, Configuration, HaMsg, Node, NodeState, Plan, Revision, Update};

fn parse(_: &str, nodes: &[&str]) -> Result<model::Configuration, String> {
    let meta = vec![AttributeSet::of([("promotable", "true"), ("notify", "true")])];
    let child = Cloned::Primitive(Primitive::new("db", Agent::ocf("test", "Dummy")));
    let clone = CloneSet { id: "dbs".into(), description: None, meta, parameters: Vec::new(), child };
    let mut configuration = model::Configuration { resources: vec![Resource::Clone(clone)], ..Default::default() };
    ha::add_nodes(&mut configuration, nodes);
    Ok(configuration)
}

/// The store as the controller on `n0` sees it.
struct Store {
    manager: Manager,
    revision: u64,
    basis: u64,
    orders: Orders,
    nodes: [(NodeState, Report); 3],
}

/// A node with this promotion score, on which this operation has succeeded last.
fn node(score: &str, task: Task) -> (NodeState, Report) {
    let mut state = model::NodeState::online("n");
    let mut record = new_record(task, Millis::ZERO, ReturnCode::OK, Timestamp(0));
    record.digest = Some(ha_policy::restart_digest(&[].into(), Vec::new()).digest);
    Recorder::new(&mut state).record("db", &Agent::ocf("test", "Dummy"), record, true);
    let attributes = [("master-db".into(), score.into())].into();
    (NodeState::Active, Report { attributes, resources: state.resources, ..Report::default() })
}

impl Store {
    fn new(nodes: [(NodeState, Report); 3]) -> Store {
        let (incarnation, host, node, mds) = (Incarnation(10), HostId(0), "n0".into(), vec![MdsId(1)]);
        let mut manager = Manager::new(ManagerConfig { incarnation, host, node, mds, parse, rules: HaRules::ALL }, 0);
        manager.set_lease(Nanos::NEVER);
        let mut store = Store { manager, revision: 0, basis: 1, orders: Orders::default(), nodes };
        // A first controller waits for the other nodes.
        store.step();
        store.step();
        store
    }

    fn step(&mut self) {
        self.revision += 1;
        let (revision, now) = (Revision(self.revision), Nanos::from_secs(10 * self.revision));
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
            basis: Revision(self.basis),
            agents: 3,
            configuration: Some(Configuration { revision: Revision(1), ..Configuration::default() }),
            plan: Some(Plan { generation: revision, data: encode(&self.orders) }),
            nodes: (0..).zip(&self.nodes).map(row).collect(),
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

    /// Gives each open order the outcome that `outcome` returns for the number of its node.
    fn finish(&mut self, outcome: impl Fn(usize) -> Outcome) {
        for order in &self.orders.open {
            let node = order.manager.0 as usize - 10;
            self.nodes[node].1.outcomes.insert(order.id, outcome(node));
        }
        self.step();
    }

    fn finish_until(&mut self, order: &str) {
        for _ in 0..10 {
            if self.open().contains(order) {
                return;
            }
            self.finish(|_| Outcome::AsExpected);
        }
        panic!("{order} is never ordered");
    }

    fn open(&self) -> String {
        let describe = |order: &Order| match &order.job {
            Job::Operate { operation, .. } => format!("{operation} on n{}", order.manager.0 - 10),
            other => format!("{other:?}"),
        };
        let mut orders = Vec::from_iter(self.orders.open.iter().map(describe));
        orders.sort();
        orders.join(", ")
    }

    /// The nodes in one of the lists of the first open order.
    fn listed(&self, list: &str) -> Vec<&str> {
        let Job::Operate { peers, .. } = &self.orders.open[0].job else { panic!("{}", self.open()) };
        let mut nodes = Vec::from_iter(peers.get(list).into_iter().flatten().map(|(_, node)| node.as_str()));
        nodes.sort_unstable();
        nodes
    }
}

fn about_to_promote() -> Store {
    let mut store = Store::new([node("1", Task::Start), node("9", Task::Start), node("1", Task::Start)]);
    store.finish_until("promote on n1");
    store
}

#[test]
fn a_promotion_is_notified_to_the_nodes_that_are_left_once_it_has_ended() {
    let mut store = about_to_promote();
    (store.basis, store.nodes[2].0) = (2, NodeState::Lost);
    store.step();
    assert_eq!(store.open(), "promote on n1");
    store.finish(|_| Outcome::AsExpected);
    assert_eq!(store.open(), "notify (post-promote) on n0, notify (post-promote) on n1");
}

#[test]
fn a_promotion_that_was_refused_is_not_notified() {
    let mut store = about_to_promote();
    store.finish(|_| Outcome::NotRun);
    assert!(store.open().starts_with("notify (pre-promote)"), "{}", store.open());
}

#[test]
fn only_the_starts_that_have_succeeded_are_notified() {
    let mut store = Store::new([node("-1", Task::Start), node("-1", Task::Stop), node("-1", Task::Stop)]);
    store.finish_until("start on n1, start on n2");
    store.finish(|node| if node == 1 { Outcome::AsExpected } else { Outcome::Unexpected });
    assert_eq!(store.open(), "notify (post-start) on n0, notify (post-start) on n1");
    assert_eq!(store.listed("start"), ["n1"]);
}

#[test]
fn the_instance_on_a_fenced_node_is_notified_as_demoted_and_stopped() {
    let fenced = (NodeState::Fenced { is_powered_off: false }, node("9", Task::Promote).1);
    let mut store = Store::new([node("1", Task::Start), node("5", Task::Start), fenced]);
    store.finish_until("notify (post-demote) on n0");
    assert_eq!([store.listed("demote"), store.listed("stop")], [["n2"], ["n2"]]);
    assert_eq!(store.listed("active"), ["n0", "n1", "n2"]);
    store.basis = 2;
    store.finish(|_| Outcome::AsExpected);
    assert_eq!(store.open(), "notify (post-stop) on n0, notify (post-stop) on n1");
}
