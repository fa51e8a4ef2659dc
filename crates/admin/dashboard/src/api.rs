//! Turns a request into a query or an action. `docs/reference/web-api.md` describes the routes.

use crate::actions::Action;
use crate::audience::Audience;
use crate::history::RANGES;
use crate::http::{Failure, Request};
use crate::queries::{EventParameter, Query};
use serde::Deserialize;
use serde_json::Value;
use std::time::Duration;
use terminal::escape;
use web_access::users::WebRole;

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

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewDisk {
    path: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ConfirmedDisk {
    path: String,
    disk: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewToken {
    role: String,
}

/// Sizes and counts may be JSON strings or numbers.
fn as_typed(value: Value) -> String {
    if let Value::String(text) = value { text } else { value.to_string() }
}

/// Other dashboards count in GiB, so `10` is unlikely to mean ten bytes.
fn volume_size(value: Value) -> Result<String, Failure> {
    let text = as_typed(value);
    match text.trim().parse::<f64>() {
        Ok(bytes) if bytes < f64::from(1 << 20) => {
            Err(Failure::new(400, format!("a size without a unit is in bytes; for GiB, write `{}G`", text.trim())))
        }
        _ => Ok(text),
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

pub fn check_text(text: &str) -> Result<&str, Failure> {
    if text.contains('\0') { Err(Failure::new(400, "a value contains a NUL character")) } else { Ok(text) }
}

/// Refuses a value in the words of the command that takes it as `option`. `why` is a cause, or a list of values in brackets.
pub fn invalid_value(value: &str, option: &str, why: &str) -> Failure {
    let separator = if why.starts_with('[') { "" } else { ":" };
    Failure::new(400, escape::text(&format!("invalid value '{value}' for '{option}'{separator} {why}")))
}

pub fn query(path: &[&str], request: &Request, audience: Audience) -> Result<Query, Failure> {
    let event_parameter = |(name, value): (String, String)| {
        let known = || EventParameter::ALL.map(|(name, _)| name).join(", ");
        let found = EventParameter::ALL.into_iter().find(|(known, _)| *known == name);
        found
            .map(|(_, parameter)| (parameter, value))
            .ok_or_else(|| Failure::new(400, format!("unknown parameter `{name}`; use {}", known())))
    };
    Ok(match *path {
        ["volumes"] => Query::Volumes,
        ["volumes", name] => Query::Volume(name.into()),
        ["volumes", name, "snapshots"] => Query::Snapshots(name.into()),
        ["volumes", name, "placement"] => Query::VolumePlacement(name.into()),
        ["iscsi", "targets"] => Query::Targets,
        ["ha"] => Query::Ha,
        ["ha", "resources", name, "placement"] => Query::Placement(name.into()),
        ["jobs"] => Query::Jobs,
        ["disks"] => Query::Disks,
        ["hosts"] => Query::Hosts,
        ["hosts", name, "ok-to-stop"] => Query::OkToStop(name.into()),
        ["events"] => Query::Events(request.parameters().map(event_parameter).collect::<Result<_, _>>()?, audience),
        _ => return Err(not_found(request)),
    })
}

/// Returns the least role for the actions below a path. A new path is for administrators until it is listed here.
pub fn role_for_action(path: &[&str]) -> WebRole {
    match path {
        ["volumes" | "maintenance" | "ha" | "jobs", ..] => WebRole::Operator,
        _ => WebRole::Administrator,
    }
}

pub fn action(path: &[&str], request: &Request) -> Result<Action, Failure> {
    let (is_on, without_body) = (request.method == "POST", |action| request.json().map(|Empty {}| action));
    match (request.method.as_str(), path) {
        ("POST" | "DELETE", &["maintenance", target]) => {
            without_body(Action::Maintenance { target: target.into(), is_on })
        }
        ("POST" | "DELETE", &["chunk-servers", id, "drain"]) => without_body(Action::Drain { id: id.into(), is_on }),
        ("POST" | "DELETE", &["ha", "nodes", node, "standby"]) => {
            without_body(Action::Standby { node: node.into(), is_on })
        }
        ("POST" | "DELETE", &["jobs", job, "pause"]) => without_body(Action::Pause { job: job.into(), is_on }),
        ("POST", &["disks", id, "check"]) => {
            request.json().map(|NewDisk { path }| Action::CheckDisk { id: id.into(), path })
        }
        ("POST", &["disks", id, "replace"]) => {
            request.json().map(|ConfirmedDisk { path, disk }| Action::ReplaceDisk { id: id.into(), path, disk })
        }
        ("POST", ["join-tokens"]) => request.json().map(|NewToken { role }| Action::CreateToken { role }),
        ("POST", ["volumes"]) => request.json().and_then(|NewVolume { name, size, replicas }| {
            Ok(Action::CreateVolume { name, size: volume_size(size)?, replicas: replicas.map(as_typed) })
        }),
        ("POST", &["volumes", name, "resize"]) => request
            .json()
            .and_then(|NewSize { size }| Ok(Action::ResizeVolume { name: name.into(), size: volume_size(size)? })),
        ("POST", ["volumes", volume, "snapshots"]) => {
            request.json().map(|NewSnapshot { name }| Action::TakeSnapshot(format!("{volume}@{name}")))
        }
        ("POST", &["ha", "resources", name, "move"]) => {
            request.json().map(|Move { node }| Action::Move { resource: name.into(), node })
        }
        _ => Err(not_found(request)),
    }
}

/// Returns the path of an action with a placeholder for the name in it.
pub fn route_of_action(path: &[&str]) -> String {
    let mut route = path.to_vec();
    if let Some(name) = route.get_mut(if path.starts_with(&["ha"]) { 2 } else { 1 }) {
        *name = "{name}";
    }
    format!("/{}", route.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::tests::{LOCAL, request};

    #[test]
    fn values_never_become_options() {
        let post = |body| request(LOCAL, "POST /", &[], body);
        let create =
            action(&["volumes"], &post(r#"{"name": "--help", "size": "1G --tier 3", "replicas": 2}"#)).unwrap();
        assert!(
            matches!(&create, Action::CreateVolume { name, size, .. } if name == "--help" && size == "1G --tier 3")
        );
        assert_eq!(create.to_string(), "volume create --size=1G --tier 3 --replicas=2 -- --help");
        let shrink = action(&["volumes", "a", "resize"], &post(r#"{"size": 1, "shrink": true}"#));
        assert!(shrink.unwrap_err().message.contains("unknown field `shrink`"));
        assert!(action(&["volumes", "a", "resize"], &post(r#"{"size": "+5"}"#)).unwrap_err().message.contains("`+5G`"));
        assert_eq!(
            query(&["events"], &request(LOCAL, "GET /?follow=1", &[], ""), Audience::Full).unwrap_err().status,
            400
        );
    }
}
