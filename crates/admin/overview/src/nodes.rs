//! Presents nodes, groups and locks in `node list`, `status`, the web page and the metrics.

use crate::Verdict;
use crate::advice::{Advice, on_host, quote};
use crate::warning::{Part, Warning};
use manage::hosts::is_silent;
use serde_json::{Value, json};
use session::leader::explain_delay;
use terminal::prometheus::Metrics;
use terminal::table::{Cell, Table};
use terminal::units;
use types::plural;
use warning_codes::WarningCode;
use wire::coordination::query::{FenceDelay, NodeInfo, NodeState, Overview};

const COLUMNS: &[&str] = &["ID", "NAME", "STATE", "SINCE", "SESSIONS", "GROUPS", "LOCKS", "ADDRESSES"];
const STATES: [(NodeState, &str); 5] = [
    (NodeState::Online, "online"),
    (NodeState::Offline, "offline"),
    (NodeState::Failed, "failed"),
    (NodeState::Fencing, "fencing"),
    (NodeState::Fenced, "fenced"),
];

/// Whether the node is a member from which the current leader has not heard yet.
fn is_unconfirmed(node: &NodeInfo) -> bool {
    node.state == NodeState::Online && node.silent_ms.is_none()
}

pub fn state_name(node: &NodeInfo) -> &'static str {
    STATES.iter().find(|(state, _)| *state == node.state).map_or("", |(_, name)| name)
}

fn state(o: &Overview, node: &NodeInfo) -> String {
    let name = state_name(node);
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
    let silent = detail(o.nodes.iter().filter(|node| is_silent(o, node)).count() as u64, "not responding");
    format!(
        "{}{silent}{unconfirmed}; {}{changing}, {}{waiting}",
        states.join(", "),
        plural::count(o.groups, "service group"),
        plural::count(o.locks, "lock")
    )
}

/// Adds the findings about the nodes to a verdict.
pub(crate) fn evaluate(advice: Advice, o: &Overview, verdict: &mut Verdict) {
    let hosts = crate::hosts::hosts_of(advice.snapshot);
    for node in &o.nodes {
        let (name, word, part) = (&node.name, quote(&node.name), [Part::Node(node.name.clone())]);
        if let Some(delay) = &node.fence_delay {
            verdict.limit(&match delay {
                FenceDelay::ChunkServers(_) if node.locks + node.memberships == 0 => {
                    format!("the files without a reachable replica wait for the fence of node {name}")
                }
                _ => format!("the locks and groups of node {name} wait for its fence"),
            });
            let cause = explain_delay(delay).replace("fence NODE", &format!("fence {word}"));
            let warning = Warning::new(WarningCode::Fencing, format!("node {name} is not fenced yet, because {cause}"))
                .with_subject(name);
            // A fence that waits for chunk servers has a remedy of its own.
            verdict.warn(if matches!(delay, FenceDelay::ChunkServers(_)) {
                warning
            } else {
                warning.about(part.clone())
            });
        }
        let has_servers = hosts.iter().any(|host| host.name == *name && host.is_storage_host());
        let has_failed = matches!(node.state, NodeState::Failed | NodeState::Fenced) && !node.fenced_by_operator;
        let is_down = has_failed || is_silent(o, node);
        // `join` makes the agent part of a storage host, so `host list` shows that host as degraded without it.
        if is_down || (node.state == NodeState::Offline && has_servers && advice.has_joined_hosts()) {
            verdict.healthy &= !is_down;
            let mut remedy = format!("Check its network, and run {} {}", advice.start_agent(), on_host(name));
            if has_failed && !has_servers {
                let noun = if advice.has_joined_hosts() { "host" } else { "node" };
                remedy += &format!(". If the host is gone, run {}", advice.command(&format!("{noun} remove {word}")));
            }
            verdict.warn(
                Warning::new(WarningCode::NodeDown, format!("no agent responds on {name}"))
                    .with_subject(name)
                    .advise(remedy)
                    .about(part),
            );
        }
        if node.state == NodeState::Fenced && node.fenced_by_operator {
            let unfence = advice.command(&format!("node unfence {word}"));
            verdict.warn(
                Warning::new(
                    WarningCode::NodeFenced,
                    format!("an operator has fenced {name}: {unfence} lifts the fence"),
                )
                .with_subject(name),
            );
        }
    }
    if o.nodes.len() > 1 && advice.snapshot.report.mds.iter().filter(|mds| mds.voter).count() < 3 {
        verdict.warn(Warning::new(
            WarningCode::NoWitness,
            format!(
                "with fewer than three voting metadata servers, losing the host of one stops the locks and groups on all nodes: \
                 {}; any third machine can be a witness",
                advice.add_metadata_servers()
            ),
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
