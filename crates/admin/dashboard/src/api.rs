//! The routes of the API that are commands. `docs/reference/web-api.md` describes them.

use crate::commands::CommandLine;
use crate::history::RANGES;
use crate::http::{Failure, Request};
use serde::Deserialize;
use serde_json::Value;
use std::time::Duration;

#[derive(Debug, PartialEq, Eq)]
pub enum Query {
    Object(CommandLine),
    /// It needs a login, except on this host.
    Sensitive(CommandLine),
    /// It prints one object per line, and works without a leader.
    Events(CommandLine),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Empty {}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewVolume {
    name: String,
    size: Value,
    replicas: Option<Value>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewSize {
    size: Value,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewSnapshot {
    name: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Move {
    node: Option<String>,
}

/// Sizes and counts may be JSON strings or numbers.
fn as_typed(value: Value) -> String {
    if let Value::String(text) = value { text } else { value.to_string() }
}

/// Other dashboards count in GiB, so `10` is unlikely to mean ten bytes.
fn volume_size(value: Value) -> Result<Option<String>, Failure> {
    let text = as_typed(value);
    match text.trim().parse::<f64>() {
        Ok(bytes) if bytes < f64::from(1 << 20) => {
            Err(Failure::new(400, format!("a size without a unit is in bytes; for GiB, write `{}G`", text.trim())))
        }
        _ => Ok(Some(text)),
    }
}

pub fn history_range(request: &Request) -> Result<Duration, Failure> {
    request.parameters().try_fold(input::duration::HOUR, |_, (name, value)| {
        if name != "range" {
            return Err(Failure::new(400, format!("unknown parameter `{name}`; use range")));
        }
        let range = input::duration::seconds(&value).ok().filter(|range| RANGES.contains(&range.as_secs()));
        range.ok_or_else(|| Failure::new(400, format!("invalid range `{value}`: expected a duration from 1m to 30d")))
    })
}

fn not_found(request: &Request) -> Failure {
    Failure::new(404, format!("the API has no route {} {}; see pstorage-web(1)", request.method, request.path))
}

pub fn query(path: &[&str], request: &Request) -> Result<Query, Failure> {
    let command = CommandLine::new;
    Ok(match path {
        ["volumes"] => Query::Object(command("volume list --json")),
        ["volumes", name] => Query::Object(command("volume info --json").operand(name)),
        ["volumes", name, "snapshots"] => Query::Object(command("volume snapshots --json").operand(name)),
        ["iscsi", "targets"] => Query::Sensitive(command("iscsi list --json")),
        ["ha"] => Query::Object(command("ha status --json")),
        ["ha", "resources", name, "placement"] => Query::Object(command("ha explain --json").operand(name)),
        ["jobs"] => Query::Object(command("jobs --json")),
        ["events"] => {
            Query::Events(request.parameters().try_fold(command("get-event --json"), |line, (name, value)| {
                let known = ["severity", "kind", "since", "until", "lines"];
                let unknown = || Failure::new(400, format!("unknown parameter `{name}`; use {}", known.join(", ")));
                Ok(line.option(known.into_iter().find(|option| *option == name).ok_or_else(unknown)?, Some(value)))
            })?)
        }
        _ => return Err(not_found(request)),
    })
}

pub fn action(path: &[&str], request: &Request) -> Result<CommandLine, Failure> {
    let command = CommandLine::new;
    let without_body = |words, operand: &str| request.json().map(|Empty {}| command(words).operand(operand));
    match (request.method.as_str(), path) {
        ("POST", ["maintenance", target]) => without_body("maintenance", target),
        ("DELETE", ["maintenance", target]) => without_body("maintenance --end", target),
        ("POST", ["chunk-servers", id, "drain"]) => without_body("rm-cs", id),
        ("DELETE", ["chunk-servers", id, "drain"]) => without_body("rm-cs --undo", id),
        ("POST", ["volumes"]) => request.json().and_then(|NewVolume { name, size, replicas }| {
            let line = command("volume create").option("size", volume_size(size)?);
            Ok(line.option("replicas", replicas.map(as_typed)).operand(name))
        }),
        ("POST", ["volumes", name, "resize"]) => request
            .json()
            .and_then(|NewSize { size }| Ok(command("volume resize").option("size", volume_size(size)?).operand(name))),
        ("POST", ["volumes", volume, "snapshots"]) => {
            request.json().map(|NewSnapshot { name }| command("volume snapshot").operand(format!("{volume}@{name}")))
        }
        ("POST", ["ha", "resources", name, "move"]) => request.json().map(|Move { node }| {
            node.into_iter().fold(command("ha move --timeout=90s").operand(name), CommandLine::operand)
        }),
        ("POST", ["ha", "nodes", name, "standby"]) => without_body("ha node standby --no-wait", name),
        ("DELETE", ["ha", "nodes", name, "standby"]) => without_body("ha node online --no-wait", name),
        ("POST", ["jobs", job, "pause"]) => without_body("jobs pause", job),
        ("DELETE", ["jobs", job, "pause"]) => without_body("jobs resume", job),
        _ => Err(not_found(request)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::tests::{LOCAL, request};

    #[test]
    fn values_never_become_options() {
        let post = |body| request(LOCAL, "POST /", &[], body);
        let line = action(&["volumes"], &post(r#"{"name": "--help", "size": "1G --tier 3", "replicas": 2}"#)).unwrap();
        assert_eq!(line.words(), ["volume", "create", "--size=1G --tier 3", "--replicas=2", "--", "--help"]);
        let shrink = action(&["volumes", "a", "resize"], &post(r#"{"size": 1, "shrink": true}"#));
        assert!(shrink.unwrap_err().message.contains("unknown field `shrink`"));
        assert!(action(&["volumes", "a", "resize"], &post(r#"{"size": "+5"}"#)).unwrap_err().message.contains("`+5G`"));
        assert_eq!(query(&["events"], &request(LOCAL, "GET /?follow=1", &[], "")).unwrap_err().status, 400);
    }
}
