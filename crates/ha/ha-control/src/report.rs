//! The state of HA resources as text and as JSON, for the commands, the dashboard and the REST API.

use crate::operations::{Outcome, describe_failure, is_unmanaged};
use ha::status::{Code, Failure, Member, Node, Service, State, Status};
use ha_policy::{Explanation, NodeScore};
use serde_json::{Value, json};

/// A longer cell pushes the rest of its row to the right instead of widening the whole column.
const MAX_WIDTH: usize = 48;

/// Returns the rows with aligned columns, and with an indent of two spaces.
pub fn align<const N: usize>(rows: &[[String; N]]) -> Vec<String> {
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).filter(|w| *w <= MAX_WIDTH).max();
    let widths: [usize; N] = std::array::from_fn(|column| width(column).unwrap_or(0));
    let line = |row: &[String; N]| {
        let cells = row.iter().zip(widths).filter(|(cell, width)| *width > 0 || !cell.is_empty());
        cells.map(|(cell, width)| format!("  {cell:width$}")).collect::<String>().trim_end().to_owned()
    };
    rows.iter().map(line).collect()
}

pub fn describe_outcome(id: &str, Outcome { state, nodes, .. }: &Outcome) -> String {
    let place = if nodes.is_empty() { String::new() } else { format!(" on {}", nodes.join(", ")) };
    format!("{id}: {}{place}", state.name())
}

pub fn service_json(service: &Service) -> Value {
    let member = |member: &Member| {
        json!({
            "name": member.name,
            "state": member.state.name(),
            "node": member.nodes.first(),
            "agent": member.agent.to_string(),
            "role": member.role.to_string(),
            "managed": member.is_managed,
        })
    };
    json!({
        "name": service.name,
        "state": service.state.name(),
        "node": service.nodes.first(),
        "nodes": service.nodes,
        "settled": service.is_settled,
        "members": service.members.iter().map(member).collect::<Value>(),
    })
}

pub fn status_json(status: &Status) -> Value {
    let node = |node: &Node| json!({"name": node.name, "state": node.state(), "spare": node.is_spare});
    let failure = |Failure { resource, node, operation, code, reason, count, time, .. }: &Failure| {
        json!({
            "resource": resource,
            "node": node,
            "operation": operation.as_str(),
            "code": code,
            "reason": reason,
            "count": count.to_string(),
            "time": time.map(|time| time.0),
        })
    };
    let warning = |(code, message): &(Code, String)| json!({"code": code.name(), "message": message});
    json!({
        "controller": status.controller,
        "resources": status.services.iter().map(service_json).collect::<Value>(),
        "nodes": status.nodes.iter().map(node).collect::<Value>(),
        "failures": status.failures.iter().map(failure).collect::<Value>(),
        "warnings": status.warnings.iter().map(warning).collect::<Value>(),
    })
}

/// Returns what `ha status` prints.
pub fn status_lines(status: &Status) -> Vec<String> {
    let mut rows = Vec::new();
    for service in &status.services {
        let state = format!("{}{}", service.state.name(), if is_unmanaged(service) { " (unmanaged)" } else { "" });
        rows.push([service.name.clone(), state, service.nodes.join(", ")]);
        let is_notable = |member: &&Member| {
            member.state != service.state && (member.state != State::Running || service.state == State::Stopped)
        };
        for member in service.members.iter().filter(is_notable) {
            rows.push([format!("  {}", member.name), member.state.name().into(), member.nodes.join(", ")]);
        }
    }
    let title = if rows.is_empty() { "No resources; add one with `pstorage ha add`." } else { "Resources:" };
    let mut lines = vec![title.to_owned()];
    lines.extend(align(&rows));
    let row = |node: &Node| {
        let roles = [(status.controller.as_ref() == Some(&node.name), "controller"), (node.is_spare, "spare")];
        let roles: Vec<&str> = roles.into_iter().filter_map(|(applies, role)| applies.then_some(role)).collect();
        [node.name.clone(), node.state().into(), roles.join(", ")]
    };
    let failure = |failure: &Failure| [describe_failure(failure), String::new(), String::new()];
    let warning = |(_, message): &(Code, String)| [message.clone(), String::new(), String::new()];
    for (title, rows) in [
        ("Nodes:", Vec::from_iter(status.nodes.iter().map(row))),
        ("Failures, which `pstorage ha cleanup` clears:", status.failures.iter().map(failure).collect()),
        ("Warnings:", status.warnings.iter().map(warning).collect()),
    ] {
        if !rows.is_empty() {
            lines.push(title.into());
            lines.extend(align(&rows));
        }
    }
    lines
}

pub fn placement_json(resource: &str, explanations: &[Explanation]) -> Value {
    json!({"resource": resource, "instances": explanations.iter().map(explanation_json).collect::<Value>()})
}

fn explanation_json(explanation: &Explanation) -> Value {
    let node = |node: &NodeScore| {
        let terms = node.terms.iter().map(|term| json!({"source": term.source.to_string(), "score": term.score.get()}));
        json!({
            "node": node.node,
            "score": node.total.get(),
            "terms": terms.collect::<Value>(),
            "eligible": node.eligible,
            "spare": node.spare,
            "load": node.load,
            "moves_avoided": node.moves_avoided,
        })
    };
    json!({
        "resource": explanation.instance.to_string(),
        "winner": explanation.winner,
        "runner_up": explanation.runner_up,
        "decided_by": explanation.decided_by.to_string(),
        "promotion_score": explanation.promotion_score.map(|score| score.get()),
        "nodes": explanation.nodes.iter().map(node).collect::<Value>(),
    })
}
