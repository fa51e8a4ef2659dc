//! Presents nodes, groups and locks in `node list`, `status`, the web page and the metrics.

use crate::Verdict;
use connect::leader::explain_delay;
use serde_json::{Value, json};
use terminal::prometheus::Metrics;
use terminal::table::{Cell, Table};
use terminal::units;
use wire::coordination::query::{NodeInfo, NodeState, Overview};
use wire::status::ClusterReport;

const COLUMNS: &[&str] = &["ID", "NAME", "STATE", "SINCE", "SESSIONS", "GROUPS", "LOCKS", "ADDRESSES"];
const STATES: [(NodeState, &str); 5] = [
    (NodeState::Online, "online"),
    (NodeState::Offline, "offline"),
    (NodeState::Failed, "failed"),
    (NodeState::Fencing, "fencing"),
    (NodeState::Fenced, "fenced"),
];

/// Whether the node is a member whose programs have had to stop, or soon will.
fn is_silent(o: &Overview, node: &NodeInfo) -> bool {
    let interval = o.timing.heartbeat_interval().as_millis();
    node.state == NodeState::Online && node.silent_ms.is_some_and(|ms| ms > 5 * interval)
}

/// Whether the node is a member from which the current leader has not heard yet.
fn is_unconfirmed(node: &NodeInfo) -> bool {
    node.state == NodeState::Online && node.silent_ms.is_none()
}

fn state(o: &Overview, node: &NodeInfo) -> String {
    let name = STATES.iter().find(|(state, _)| *state == node.state).map_or("", |(_, name)| name);
    if node.fenced_by_operator {
        format!("{name} (operator)")
    } else if is_silent(o, node) {
        format!("{name} (not responding)")
    } else if is_unconfirmed(node) {
        format!("{name} (unconfirmed)")
    } else {
        name.into()
    }
}

pub fn table(o: &Overview) -> Table {
    let row = |node: &NodeInfo| {
        let addresses: Vec<String> = node.addresses.iter().map(ToString::to_string).collect();
        let count = |n: u64| Cell::number(n, n as f64);
        vec![
            count(node.id.0.into()),
            Cell::text(&node.name),
            Cell::text(state(o, node)),
            Cell::text(units::time(node.since)),
            count(node.sessions),
            count(node.memberships),
            count(node.locks),
            Cell::text(addresses.join(", ")),
        ]
    };
    Table { columns: COLUMNS, rows: o.nodes.iter().map(row).collect() }
}

pub fn to_json(o: &Overview) -> Value {
    let node = |node: &NodeInfo| {
        json!({
            "id": node.id, "name": node.name, "state": node.state, "fenced_by_operator": node.fenced_by_operator,
            "addresses": node.addresses, "epoch": node.epoch, "since": node.since, "silent_ms": node.silent_ms,
            "sessions": node.sessions, "groups": node.memberships, "locks": node.locks,
            "waiting_for": node.fence_delay.as_ref().map(ToString::to_string),
        })
    };
    json!({
        "nodes": o.nodes.iter().map(node).collect::<Value>(),
        "failover_budget_ms": o.timing.0, "failure_timeout_ms": o.timing.failure_timeout().as_millis(),
        "lease_ms": o.timing.lease().as_millis(), "stop_after_ms": o.timing.stop_after().as_millis(),
        "groups": o.groups, "changing_groups": o.changing_groups,
        "lockspaces": o.spaces, "locks": o.locks, "waiting_locks": o.waiting_locks,
    })
}

/// Summarizes the nodes, groups and locks in one line.
pub fn summary(o: &Overview) -> String {
    let count = |(state, name)| (o.nodes.iter().filter(|node| node.state == state).count(), name);
    let states: Vec<String> =
        STATES.map(count).iter().filter(|(n, _)| *n > 0).map(|(n, name)| format!("{n} {name}")).collect();
    let detail = |n: u64, what: &str| if n > 0 { format!(" ({n} {what})") } else { String::new() };
    let (changing, waiting) = (detail(o.changing_groups, "changing"), detail(o.waiting_locks, "waiting"));
    let unconfirmed = detail(o.nodes.iter().filter(|node| is_unconfirmed(node)).count() as u64, "unconfirmed");
    format!("{}{unconfirmed}; {} service groups{changing}, {} locks{waiting}", states.join(", "), o.groups, o.locks)
}

/// Adds the findings about the nodes to a verdict.
pub fn evaluate(cluster: &str, report: &ClusterReport, o: &Overview, verdict: &mut Verdict) {
    let names = |is_listed: &dyn Fn(&NodeInfo) -> bool| {
        let names: Vec<&str> = o.nodes.iter().filter(|node| is_listed(node)).map(|node| &*node.name).collect();
        (!names.is_empty()).then(|| names.join(", "))
    };
    for (node, delay) in o.nodes.iter().filter_map(|node| Some((node, node.fence_delay.as_ref()?))) {
        verdict.limit(&format!("the locks and groups of node {} wait for its fence", node.name));
        verdict.next.push(format!("[fencing] node {} is not fenced yet, because {}", node.name, explain_delay(delay)));
    }
    let has_failed =
        |node: &NodeInfo| matches!(node.state, NodeState::Failed | NodeState::Fenced) && !node.fenced_by_operator;
    if let Some(names) = names(&|node| has_failed(node) || is_silent(o, node)) {
        verdict.healthy = false;
        verdict.next.push(format!(
            "[node-down] no agent responds on {names}: run `service pstorage-agent start` there or check \
             the network; `pstorage -c {cluster} node remove NODE` forgets a host that is gone"
        ));
    }
    if let Some(names) = names(&|node| node.state == NodeState::Fenced && node.fenced_by_operator) {
        verdict.next.push(format!(
            "[node-fenced] an operator has fenced {names}: `pstorage -c {cluster} node unfence NODE` lifts a fence"
        ));
    }
    if o.nodes.len() > 1 && report.mds.iter().filter(|mds| mds.voter).count() < 3 {
        verdict.next.push(format!(
            "[no-witness] with fewer than three voting metadata servers, losing the host of one stops the locks and groups \
             on all nodes: run `pstorage -c {cluster} make-mds` on more hosts; any third machine can be a witness"
        ));
    }
}

pub fn add_metrics(m: &mut Metrics, o: &Overview) {
    let count =
        |(state, name)| (format!(",state=\"{name}\""), o.nodes.iter().filter(|n| n.state == state).count() as f64);
    m.gauge("nodes", "Nodes by state.", STATES.map(count));
    let is_up = |node: &NodeInfo| f64::from(node.state == NodeState::Online && !is_silent(o, node));
    let each = o
        .nodes
        .iter()
        .filter(|node| !is_unconfirmed(node))
        .map(|node| (format!(",node=\"{}\"", node.name), is_up(node)));
    m.gauge("node_up", "1 if the node is a member and its agent responds.", each);
    m.single_gauge("service_groups", "Number of service groups.", o.groups as f64);
    m.single_gauge(
        "service_groups_changing",
        "Service groups that are in a membership change.",
        o.changing_groups as f64,
    );
    m.single_gauge("lockspaces", "Number of lockspaces.", o.spaces as f64);
    m.single_gauge("dlm_locks", "Locks of the lock manager, granted or waiting.", o.locks as f64);
    m.single_gauge("dlm_waiting_locks", "Locks of the lock manager that wait for a grant.", o.waiting_locks as f64);
}
