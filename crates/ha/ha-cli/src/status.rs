//! `pstorage ha status` and `history`.

use crate::{Console, edits};
use anyhow::Result;
use ha::status::Status;
use ha_control::report::{status_json, status_lines};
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

pub fn print(console: &mut dyn Console, status: &Status, as_json: bool) {
    if as_json {
        return console.print(&status_json(status).to_string());
    }
    for line in status_lines(status) {
        console.print(&line);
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
