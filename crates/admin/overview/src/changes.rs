//! What the commands and the dashboard say about a change that both can make.

use crate::servers::format_ids;
use anyhow::Result;
use manage::config::{Change, Values};
use manage::disks::{Candidate, Disk};
use manage::hosts::MetadataServerAfterCancel;
use manage::servers::{Cancelled, CsId, Maintenance, Obstacle, StopCheck};
use manage::volumes::{Resized, VolumeFile};
use serde_json::{Value, json};
use terminal::units;

pub fn describe_created(volume: &VolumeFile) -> String {
    format!("Created volume `{}` of {}.", volume.name, units::bytes(volume.size))
}

pub fn describe_resized(Resized { volume, old_size }: &Resized) -> String {
    let (name, old, new) = (&volume.name, units::bytes(*old_size), units::bytes(volume.size));
    match volume.size == *old_size {
        true => format!("Volume `{name}` already has {old}."),
        false => format!("Resized volume `{name}` from {old} ({old_size} bytes) to {new}."),
    }
}

pub fn describe_taken(snapshots: &[&str]) -> String {
    format!("Took snapshot {}.", snapshots.iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", "))
}

pub fn describe_draining(cluster: &str, ids: &[CsId]) -> Vec<String> {
    vec![
        format!("Draining chunk servers: {}.", format_ids(ids)),
        format!("Run `pstorage -c {cluster} jobs` to see the progress, or use --wait to wait for completion."),
    ]
}

pub fn describe_cancelled(Cancelled { cancelled, were_not_draining, maintenance_ended }: &Cancelled) -> Vec<String> {
    let lines = [
        (
            cancelled,
            format!("Removal cancelled for chunk servers: {}. They accept replicas again.", format_ids(cancelled)),
        ),
        (
            were_not_draining,
            format!("No removal was in progress for chunk servers: {}.", format_ids(were_not_draining)),
        ),
        (maintenance_ended, describe_maintenance_ended(maintenance_ended)),
    ];
    lines.into_iter().filter(|(ids, _)| !ids.is_empty()).map(|(_, line)| line).collect()
}

/// Returns the lines, and a warning if stopping a server is a risk. `which` is how the user has named the servers.
pub fn describe_maintenance(
    cluster: &str,
    which: &[&str],
    started: &Maintenance,
) -> Result<(Vec<String>, Option<String>)> {
    let lines = vec![
        format!("Chunk servers in maintenance: {}.", format_ids(&started.servers)),
        format!(
            "When finished, run: pstorage -c {cluster} maintenance end {}",
            shlex::try_join(which.iter().copied())?
        ),
    ];
    let warning = format!(
        "some chunks are already degraded or have only one replica; check `pstorage -c {cluster} status` before stopping a server"
    );
    Ok((lines, started.is_degraded.then_some(warning)))
}

pub fn describe_maintenance_ended(ids: &[CsId]) -> String {
    format!("Maintenance ended for chunk servers: {}.", format_ids(ids))
}

pub fn describe_added(path: &str, id: CsId) -> String {
    format!("Added {path} as chunk server {id}.")
}

pub fn describe_candidate(candidate: &Candidate, old: CsId) -> String {
    format!("{} on {} can replace the disk of chunk server {old}.", candidate.disk, candidate.host)
}

pub fn describe_replacing(path: &str, new: CsId, old: CsId) -> String {
    format!("{} Chunk server {old} is removed once its data has moved.", describe_added(path, new))
}

/// For a disk that its host has yet to unregister.
pub fn describe_disk_removed(disk: &Disk) -> String {
    let id = disk.server.id;
    match disk.record {
        Some(_) => format!("Removed chunk server {id}. The disk monitor on {} unregisters it.", disk.host()),
        None => format!("Removed chunk server {id}. To unregister it, run `pstorage disk remove {id}` on its host."),
    }
}

pub fn describe_host_removed(name: &str) -> String {
    format!("Host `{name}` is removed.")
}

pub fn describe_host_kept(name: &str, server: MetadataServerAfterCancel) -> String {
    let kept = format!("Host `{name}` stays in the cluster.");
    let remedy = match server {
        MetadataServerAfterCancel::Kept => return kept,
        MetadataServerAfterCancel::AddedIfNeeded => "The cluster adds one if it has too few; check `pstorage status`",
        MetadataServerAfterCancel::Absent => "To replace it, run `pstorage mds create` on that host",
    };
    format!("{kept} If it had a metadata server, that server is already removed. {remedy}.")
}

pub fn describe_preferred_site(site: Option<&str>) -> String {
    match site {
        Some(site) => {
            format!("Site `{site}` is preferred. It gets the metadata leader as soon as it has all recent writes.")
        }
        None => "No site is preferred. The metadata leader stays where it is.".into(),
    }
}

pub fn describe_finalized(cluster: &str, before: u8, level: u8) -> String {
    format!("Cluster `{cluster}` is {} at feature level {level}.", if before < level { "now" } else { "already" })
}

pub fn describe_settings(changes: &[Change], values: &Values) -> Vec<String> {
    let line = |Change { setting, .. }: &Change| format!("{} = {}", setting.name, setting.show(values.get(setting)));
    changes.iter().map(line).chain([format!("Settings are now at version {}.", values.version)]).collect()
}

/// The result of `host ok-to-stop`. `describe` gives the message for an obstacle.
pub fn stop_check_json(check: &StopCheck, describe: fn(&Obstacle) -> String) -> Value {
    let obstacle = |obstacle: &Obstacle| json!({ "code": obstacle.code(), "message": describe(obstacle) });
    json!({
        "ok_to_stop": check.obstacles.is_empty(), "obstacles": check.obstacles.iter().map(obstacle).collect::<Value>(),
        "chunk_servers": check.chunk_servers, "metadata_servers": check.metadata_servers,
    })
}
