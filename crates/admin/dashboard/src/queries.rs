//! The queries of the API. Each returns what a command prints with `--json`.

use crate::api::{check_text, invalid_value};
use crate::audience::Audience;
use crate::error::Error;
use crate::http::Failure;
use manage::Cluster;
use manage::events::{Filter, Kind, Severity, parse_kind, parse_severity};
use manage::servers::Obstacle;
use overview::{changes, disks, jobs, snapshots, targets, volumes};
use serde_json::{Value, json};
use terminal::compat::{self, EVENT_KINDS};
use terminal::units;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Query {
    Volumes,
    Volume(String),
    Snapshots(String),
    VolumePlacement(String),
    Targets,
    Ha,
    Placement(String),
    Jobs,
    Disks,
    Hosts,
    OkToStop(String),
    /// The parameters stay as they were sent, because a time may be relative.
    Events(Vec<(EventParameter, String)>, Audience),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EventParameter {
    Severity,
    Kind,
    Since,
    Until,
    Lines,
    Volume,
    Audit,
}

impl EventParameter {
    pub const ALL: [(&str, EventParameter); 7] = [
        ("severity", Self::Severity),
        ("kind", Self::Kind),
        ("since", Self::Since),
        ("until", Self::Until),
        ("lines", Self::Lines),
        ("volume", Self::Volume),
        ("audit", Self::Audit),
    ];
}

impl Query {
    /// A volume's servers are shown beside its health, which is never cached.
    pub fn is_cacheable(&self) -> bool {
        !matches!(self, Query::VolumePlacement(_))
    }

    pub fn run(&self, cluster: &Cluster) -> Result<Value, Error> {
        Ok(match self {
            Query::Volumes => volumes::list_json(&cluster.volumes().list()?),
            Query::Volume(name) => volumes::details_json(&cluster.volumes().info(check_text(name)?)?),
            Query::Snapshots(name) => snapshots::volume_json(name, &cluster.snapshots().list(check_text(name)?)?),
            Query::VolumePlacement(name) => json!(cluster.volumes().placement(check_text(name)?)?),
            Query::Targets => targets::list_json(&cluster.targets().list()?),
            Query::Ha => ha_control::report::status_json(&cluster.ha().status()?),
            Query::Placement(name) => {
                ha_control::report::placement_json(name, &cluster.ha().explain(check_text(name)?)?)
            }
            Query::Jobs => jobs::to_json(&cluster.jobs().status()?),
            Query::Disks => json!({ "disks": disks::to_json(&cluster.disks().list()?) }),
            Query::Hosts => operations::hosts_and_upgrade(cluster)?,
            // A query may need no login.
            Query::OkToStop(host) => changes::stop_check_json(
                &cluster.servers().check_stop(&[check_text(host)?])?,
                Obstacle::without_file_name,
            ),
            Query::Events(parameters, audience) => {
                let filter = event_filter(parameters)?;
                // The events that the reader cannot see must not count.
                let last = filter.last.filter(|_| *audience == Audience::Full);
                let mut events = cluster.events().list(&Filter { last, ..filter.clone() })?;
                events.retain(|event| audience.sees(&event.kind));
                let events = filter.select(events);
                json!({ "events": events.iter().map(|event| compat::json("events", event)).collect::<Value>() })
            }
        })
    }
}

/// Sets an option that may be given once. `option` is its name in `event list`.
fn set_once<T>(slot: &mut Option<T>, option: &str, text: &str, parsed: Result<T, String>) -> Result<(), Failure> {
    match slot.replace(parsed.map_err(|why| invalid_value(text, option, &why))?) {
        Some(_) => Err(Failure::new(400, format!("the argument '{option}' cannot be used multiple times"))),
        None => Ok(()),
    }
}

fn event_filter(parameters: &[(EventParameter, String)]) -> Result<Filter, Failure> {
    let (mut filter, one_of) = (Filter::default(), |names: &[&str]| format!("[possible values: {}]", names.join(", ")));
    for (parameter, text) in parameters {
        let text = check_text(text)?;
        match parameter {
            EventParameter::Severity => {
                let parsed = parse_severity(text).ok_or_else(|| one_of(&Severity::ALL.map(Severity::name)));
                set_once(&mut filter.severity, "--severity <SEVERITY>", text, parsed)?
            }
            EventParameter::Kind => {
                let all = || one_of(&Vec::from_iter(Kind::ALL.iter().map(|kind| EVENT_KINDS.standard(kind.name()))));
                for name in text.split(',') {
                    filter.kinds.push(parse_kind(name).ok_or_else(|| invalid_value(name, "--kind <KIND>", &all()))?);
                }
            }
            EventParameter::Since => set_once(&mut filter.since, "--since <TIME>", text, units::parse_time(text))?,
            EventParameter::Until => set_once(&mut filter.until, "--until <TIME>", text, units::parse_time(text))?,
            EventParameter::Volume => set_once(&mut filter.volume, "--volume <NAME>", text, Ok(text.into()))?,
            EventParameter::Audit => {
                filter.is_audit =
                    text.parse().map_err(|_| invalid_value(text, "--audit", &one_of(&["true", "false"])))?
            }
            EventParameter::Lines => {
                set_once(&mut filter.last, "--lines <COUNT>", text, text.parse::<usize>().map_err(|e| e.to_string()))?
            }
        }
    }
    Ok(filter)
}
