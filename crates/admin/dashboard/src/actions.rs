//! The actions of the API. Each has the effect and the message of a command.

use crate::api::{check_text, invalid_value};
use crate::error::Error;
use crate::http::Failure;
use input::duration::HOUR;
use manage::access::{Role, TokenOptions};
use manage::ha::NodeMode;
use manage::jobs::parse_job;
use manage::layout::Change;
use manage::servers::CsId;
use manage::volumes::{Settings, parse_new_size, parse_size};
use manage::{Cluster, Observer};
use overview::changes::{
    describe_cancelled, describe_candidate, describe_created, describe_draining, describe_maintenance,
    describe_maintenance_ended, describe_replacing, describe_resized, describe_taken,
};
use serde_json::{Value, json};
use std::fmt;
use std::time::Duration;

const MOVE_TIMEOUT: Duration = Duration::from_secs(90);

/// The values are as they were sent, so that the log also shows the requests that are invalid.
#[derive(Clone, Debug)]
pub enum Action {
    Maintenance {
        target: String,
        is_on: bool,
    },
    Drain {
        id: String,
        is_on: bool,
    },
    /// The first step of a replacement. It changes nothing.
    CheckDisk {
        id: String,
        path: String,
    },
    /// `disk` is the description that the check has returned, and serves as the confirmation.
    ReplaceDisk {
        id: String,
        path: String,
        disk: String,
    },
    CreateToken {
        role: String,
    },
    CreateVolume {
        name: String,
        size: String,
        replicas: Option<String>,
    },
    ResizeVolume {
        name: String,
        size: String,
    },
    /// With `VOLUME@NAME`.
    TakeSnapshot(String),
    Move {
        resource: String,
        node: Option<String>,
    },
    Standby {
        node: String,
        is_on: bool,
    },
    Pause {
        job: String,
        is_on: bool,
    },
}

/// The command that has the same effect, for the log.
impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let optional =
            |prefix, value: &Option<String>| value.as_ref().map_or(String::new(), |value| format!("{prefix}{value}"));
        match self {
            Action::Maintenance { target, is_on: true } => write!(f, "maintenance start -- {target}"),
            Action::Maintenance { target, is_on: false } => write!(f, "maintenance end -- {target}"),
            Action::Drain { id, is_on: true } => write!(f, "cs remove -- {id}"),
            Action::Drain { id, is_on: false } => write!(f, "cs remove --undo -- {id}"),
            Action::CheckDisk { id, path } => write!(f, "disk replace -- {id} {path} # only its checks"),
            Action::ReplaceDisk { id, path, disk } => write!(f, "disk replace --yes -- {id} {path} # {disk}"),
            Action::CreateToken { role } => write!(f, "token create --expires=1h --uses=1 --role={role}"),
            Action::CreateVolume { name, size, replicas } => {
                write!(f, "volume create --size={size}{} -- {name}", optional(" --replicas=", replicas))
            }
            Action::ResizeVolume { name, size } => write!(f, "volume resize --size={size} -- {name}"),
            Action::TakeSnapshot(name) => write!(f, "volume snapshot -- {name}"),
            Action::Move { resource, node } => {
                write!(f, "ha move --timeout={}s -- {resource}{}", MOVE_TIMEOUT.as_secs(), optional(" ", node))
            }
            Action::Standby { node, is_on: true } => write!(f, "ha node standby --no-wait -- {node}"),
            Action::Standby { node, is_on: false } => write!(f, "ha node online --no-wait -- {node}"),
            Action::Pause { job, is_on: true } => write!(f, "jobs pause -- {job}"),
            Action::Pause { job, is_on: false } => write!(f, "jobs resume -- {job}"),
        }
    }
}

/// The result of an action.
pub struct Outcome {
    /// The lines of the message.
    pub lines: Vec<String>,
    /// An object with further keys for the response.
    pub details: Value,
}

fn parse_id(id: &str, option: &str) -> Result<CsId, Failure> {
    id.parse::<u32>().map(CsId).map_err(|e| invalid_value(id, option, &e.to_string()))
}

impl Action {
    /// Returns the start of its audit record.
    pub fn in_words(&self) -> String {
        match self {
            Action::Maintenance { target, is_on: true } => format!("Start the maintenance of `{target}`"),
            Action::Maintenance { target, is_on: false } => format!("End the maintenance of `{target}`"),
            Action::Drain { id, is_on: true } => format!("Drain disk {id}"),
            Action::Drain { id, is_on: false } => format!("End the draining of disk {id}"),
            Action::CheckDisk { id, path } => format!("Check device {path} as a replacement of disk {id}"),
            Action::ReplaceDisk { id, path, .. } => format!("Replace disk {id} with {path}"),
            Action::CreateToken { role } => format!("Create a join token for a {role} host"),
            Action::CreateVolume { name, .. } => format!("Create volume `{name}`"),
            Action::ResizeVolume { name, size } => format!("Resize volume `{name}` to {size}"),
            Action::TakeSnapshot(name) => format!("Take snapshot `{name}`"),
            Action::Move { resource, .. } => format!("Move HA resource `{resource}`"),
            Action::Standby { node, is_on: true } => format!("Put node `{node}` in standby"),
            Action::Standby { node, is_on: false } => format!("End the standby of node `{node}`"),
            Action::Pause { job, is_on: true } => format!("Pause job `{job}`"),
            Action::Pause { job, is_on: false } => format!("Resume job `{job}`"),
        }
    }

    /// `observer` is that of `cluster`.
    pub fn run(&self, cluster: &Cluster, observer: &dyn Observer) -> Result<Outcome, Error> {
        check_text(&self.to_string())?;
        let mut details = json!({});
        let lines = match self {
            Action::Maintenance { target, is_on: true } => {
                let started = cluster.servers().start_maintenance(&[target])?;
                let (lines, warning) =
                    describe_maintenance(cluster.name()?, &[target], &started).map_err(manage::Error::from)?;
                warning.inspect(|warning| observer.note(warning));
                lines
            }
            Action::Maintenance { target, is_on: false } => {
                vec![describe_maintenance_ended(&cluster.servers().end_maintenance(&[target])?)]
            }
            Action::Drain { id, is_on } => {
                let ids = [parse_id(id, "<ID>...")?];
                if *is_on {
                    cluster.servers().drain(&ids, false)?;
                    describe_draining(cluster.name()?, &ids)
                } else {
                    describe_cancelled(&cluster.servers().cancel_drain(&ids)?)
                }
            }
            Action::CheckDisk { id, path } => {
                let old = parse_id(id, "<DISK>")?;
                let candidate = cluster.disks().check_on_host(old, path)?;
                details = json!(candidate);
                vec![describe_candidate(&candidate, old)]
            }
            Action::ReplaceDisk { id, path, disk } => {
                let old = parse_id(id, "<DISK>")?;
                let new = cluster.disks().replace_on_host(old, path, disk)?;
                details = json!({ "id": new });
                vec![describe_replacing(path, new, old)]
            }
            Action::CreateToken { role } => {
                let (role, disk) = match role.as_str() {
                    "storage" => (Role::Server, " --disk PATH"),
                    "client" => (Role::Client, ""),
                    _ => Err(invalid_value(role, "--role <ROLE>", "[possible values: storage, client]"))?,
                };
                let token = cluster.tokens().create(&TokenOptions { role, expires: Some(HOUR), uses: Some(1) })?;
                details = json!({ "token": token.to_string(), "command": format!("pstorage join {token}{disk}") });
                vec![format!("Created token {}, with which one host can join within an hour.", token.id())]
            }
            Action::CreateVolume { name, size, replicas } => {
                let size = parse_size(size).map_err(|why| invalid_value(size, "--size <SIZE>", &why))?;
                let layout = Change::parse(replicas.as_ref().map(|value| format!("replicas={value}")).as_slice())?;
                vec![describe_created(&cluster.volumes().create(
                    name,
                    size,
                    &Settings { layout, ..Settings::default() },
                )?)]
            }
            Action::ResizeVolume { name, size } => {
                let size = parse_new_size(size).map_err(|why| invalid_value(size, "--size <SIZE>", &why))?;
                vec![describe_resized(&cluster.volumes().resize(name, size, false)?)]
            }
            Action::TakeSnapshot(name) => cluster.snapshots().take(&[name]).map(|_| vec![describe_taken(&[name])])?,
            Action::Move { resource, node } => {
                let outcome = cluster.ha().move_to(resource, node.as_deref(), Some(MOVE_TIMEOUT))?;
                vec![ha_control::report::describe_outcome(resource, &outcome)]
            }
            Action::Standby { node, is_on } => {
                let mode = if *is_on { NodeMode::Standby } else { NodeMode::Online };
                ha_control::report::status_lines(&cluster.ha().set_node_mode(node, mode, None)?)
            }
            Action::Pause { job, is_on } => {
                let job = parse_job(job).map_err(|why| invalid_value(job, "[JOB]...", &why))?;
                overview::jobs::lines(&cluster.jobs().set_paused(&[job], *is_on)?)
            }
        };
        Ok(Outcome { lines, details })
    }
}
