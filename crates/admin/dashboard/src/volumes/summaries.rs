//! The body of `/api/v1/volume-summaries`. It is serialized directly, because a tree of JSON values would take longer to build
//! than the list takes to read.

use super::usage::Measured;
use manage::volumes::{CloneBase, ListedVolume, Load};
use serde::Serialize;
use std::time::Duration;

#[derive(Serialize)]
struct Body<'a> {
    age: f64,
    volumes: Vec<Summary<'a>>,
}

#[derive(Serialize)]
struct Summary<'a> {
    name: &'a str,
    id: String,
    size: u64,
    used: Option<u64>,
    used_is_exact: bool,
    health: &'static str,
    health_reason: Option<&'a str>,
    owner: Option<&'a str>,
    open_by: Vec<String>,
    clone_of: Option<&'a str>,
    base_deleted: bool,
    snapshots: u64,
    load: Option<Load>,
    last_backup: Option<u64>,
    backup_overdue: bool,
    mirror: Option<&'a str>,
}

/// Returns the volume with this name, and those that read from it at any depth.
pub fn with_clones<'a>(all: &'a [ListedVolume], name: &str) -> Vec<&'a ListedVolume> {
    let Some(ino) = all.iter().find(|volume| volume.name == name).map(|volume| volume.summary.ino) else {
        return Vec::new();
    };
    all.iter().filter(|volume| volume.summary.ino == ino || volume.bases.contains(&ino)).collect()
}

fn summarize<'a>(volume: &'a ListedVolume, measured: &'a Measured) -> Summary<'a> {
    let (clone_of, base_deleted) = match (&volume.clone_of, &measured.base) {
        (Some(CloneBase::Snapshot { name, is_deleted }), _)
        | (Some(_), Some(CloneBase::Snapshot { name, is_deleted })) => (Some(name.as_str()), *is_deleted),
        _ => (None, false),
    };
    Summary {
        name: &volume.name,
        id: volume.summary.ino.0.to_string(),
        size: volume.summary.size,
        used: measured.usage.map(|usage| usage.bytes.min(volume.summary.size)),
        used_is_exact: measured.usage.is_some_and(|usage| usage.is_exact),
        health: volume.status.health.name(),
        health_reason: volume.status.reason.as_deref(),
        owner: volume.summary.attachment.owner.as_ref().map(|owner| owner.name.as_str()),
        open_by: volume.summary.users.iter().map(overview::volumes::describe_user).collect(),
        clone_of,
        base_deleted,
        snapshots: volume.snapshots,
        load: volume.status.load,
        last_backup: volume.last_backup,
        backup_overdue: volume.is_backup_overdue,
        mirror: volume.mirror.as_deref(),
    }
}

/// `measured` has an entry for each volume.
pub fn render(age: Duration, volumes: &[&ListedVolume], measured: &[Measured]) -> serde_json::Result<String> {
    let volumes = volumes.iter().zip(measured).map(|(volume, measured)| summarize(volume, measured)).collect();
    serde_json::to_string(&Body { age: age.as_secs_f64(), volumes }).map(|body| body + "\n")
}
