//! `pstorage ha status` and `history`.

use crate::{Console, columns, edits};
use anyhow::Result;
use ha::status::{Code, Failure, Member, Node, Service, State, Status};
use ha_control::operations::{describe_failure, is_unmanaged};
use ha_policy::model::{Resource, Timestamp};
use ha_policy::recorder::primitive_of;
use serde_json::{Value, json};
use session::link::Link;
use std::time::Duration;
use wire::events::Kind;

/// Show where the resources run, and what has failed.
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  pstorage ha status\n  pstorage ha status --json")]
pub struct ShowStatus {
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

impl ShowStatus {
    pub fn run(&self, console: &mut dyn Console) -> Result<()> {
        let mut store = console.store()?;
        let mut status = store.status();
        status.warnings.extend(store.node_warnings());
        print(console, &status, self.json);
        Ok(())
    }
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

pub fn print(console: &mut dyn Console, status: &Status, as_json: bool) {
    if as_json {
        return console.print(&status_json(status).to_string());
    }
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
    console.print(if rows.is_empty() { "No resources; add one with `pstorage ha add`." } else { "Resources:" });
    columns::print(console, &rows);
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
            console.print(title);
            columns::print(console, &rows);
        }
    }
}

/// Show the changes, operations and fences that the event log still has.
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  pstorage ha history\n  pstorage ha history web")]
pub struct History {
    /// Only the operations of this resource, or the fences of this node.
    name: Option<String>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

impl History {
    pub fn run(&self, console: &mut dyn Console) -> Result<()> {
        let store = console.store()?;
        let resource = store.view.configuration.resources.iter().find(|r| Some(r.id()) == self.name.as_deref());
        let names: Vec<&str> = resource.into_iter().flat_map(Resource::ids).chain(self.name.as_deref()).collect();
        let mut link = Link::open_for_queries(&console.cluster()?, Duration::from_secs(15))?;
        let mut events: Vec<wire::status::EventReport> = Vec::new();
        loop {
            let page = link.events(events.last().map_or(0, |event| event.seq))?;
            if page.is_empty() {
                break;
            }
            events.extend(page);
        }
        events
            .retain(|event| [Kind::Ha, Kind::HaFailed, Kind::NodeFailed].iter().any(|kind| kind.name() == event.kind));
        // `ha add` names the members after their service, which may have been removed since.
        let was_member = |id: &str| {
            let is_named = |name: &str| id.strip_prefix(name).is_some_and(|rest| rest.starts_with('-'));
            self.name.as_deref().is_some_and(is_named) && edits::find(&store.view.configuration, id).is_err()
        };
        events.retain(|event| {
            names.is_empty() || names.contains(&primitive_of(&event.about)) || was_member(&event.about)
        });
        if let Some(name) =
            self.name.as_deref().filter(|name| events.is_empty() && !store.view.nodes.contains_key(*name))
        {
            edits::find(&store.view.configuration, name)?;
        }
        if self.json {
            let events =
                events.iter().map(|e| json!({"time_ns": e.time, "kind": e.kind, "about": e.about, "text": e.text}));
            console.print(&json!({"events": events.collect::<Value>()}).to_string());
        } else {
            events.iter().for_each(|e| console.print(&format!("{}  {}", Timestamp(e.time / 1_000_000_000), e.text)));
        }
        Ok(())
    }
}
