//! The JSON of the commands for hosts, maintenance, settings and upgrades.

use super::with_released;
use crate::resources::action_result::ActionResult;
use crate::resources::cluster_settings::ClusterSetting;
use crate::resources::hosts::Host;
use crate::resources::upgrade::Upgrade;
use manage::config::{ALL, Setting, Values};
use manage::hosts::Machine;
use manage::servers::CsId;
use manage::upgrade::MetadataStatus;
use overview::space::Rebuilds;
use serde_json::{Map, Value, json};

pub fn host(machine: &Machine, rebuilds: &Rebuilds) -> Value {
    with_released(Host::new(machine, rebuilds), overview::hosts::listed_json(&machine.host, rebuilds))
}

/// `lines` are what the command prints without `--json`.
pub fn maintenance(servers: &[CsId], lines: &[String], warnings: Vec<String>) -> Value {
    let mut output = json!(ActionResult::with_warnings(lines, warnings));
    output["chunk_servers"] = json!(servers);
    output
}

pub fn setting(setting: &'static Setting, values: &Values) -> Value {
    json!(ClusterSetting::new(setting, values))
}

/// The released `settings` maps names to values, so the output's list has a key of its own.
pub fn settings(values: &Values) -> Value {
    let items = Value::from_iter(ALL.iter().map(|one| setting(one, values)));
    let released = Map::from_iter(ALL.iter().map(|one| (one.name.to_owned(), values.json(one))));
    json!({ "version": values.version, "settings": released, "items": items })
}

pub fn upgrade(status: &MetadataStatus) -> Value {
    json!(Upgrade::new(status))
}
