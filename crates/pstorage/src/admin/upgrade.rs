//! `upgrade`: shows the versions in a cluster, and raises its feature level.

use anyhow::{Result, bail};
use connect::cluster::ClusterSpec;
use connect::leader::{self, Leader};
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use types::NodeId;
use wire::admin::{MetadataStatus, ProcessVersion, Request};
use wire::hello::FEATURE_LEVEL;

/// How long a server may take to become known to the leader, for example after its restart.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// How long the new level may take to be committed.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Show the versions in the cluster, or finish an upgrade.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl upgrade status
  pstorage -c mycl upgrade finalize

Install the new release and restart the servers one at a time, in any order. Until `upgrade finalize`, each of them can be
rolled back. Mounts of an older release keep working afterwards.")]
pub struct Upgrade {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// List the version of every server and client, and what blocks `upgrade finalize`.
    #[command(after_help = "Example:\n  pstorage -c mycl upgrade status")]
    Status {
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Raise the feature level to that of this release. Older releases can then no longer run a metadata server.
    #[command(after_help = "Example:\n  pstorage -c mycl upgrade finalize")]
    Finalize {
        /// Do not ask for confirmation on a terminal.
        #[arg(short, long)]
        yes: bool,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
}

pub fn upgrade(at: &ClusterSpec, a: &Upgrade) -> Result<()> {
    let (name, mut leader) = (at.name()?, Leader::open(at)?);
    match a.command {
        Command::Status { json: true } => println!("{}", to_json(&leader.status(&Request::Status)?)),
        Command::Status { json: false } => print_status(name, &leader.status(&Request::Status)?),
        Command::Finalize { yes, json } => {
            let (before, status) = finalize(name, &mut leader, yes)?;
            match (json, before < status.level) {
                (true, _) => println!("{}", to_json(&status)),
                (false, true) => println!("Cluster `{name}` is now at feature level {}.", status.level),
                (false, false) => println!("Cluster `{name}` is already at feature level {}.", status.level),
            }
        }
    }
    Ok(())
}

/// Returns the level before the step, and the status after it.
fn finalize(name: &str, leader: &mut Leader, yes: bool) -> Result<(u8, MetadataStatus)> {
    leader::require_server_key(name)?;
    let (mut started, mut request) = (Instant::now(), Request::Status);
    let mut status = leader.status(&request)?;
    let before = status.level;
    while status.level < FEATURE_LEVEL {
        let blockers = blockers(&status);
        if !blockers.is_empty() && started.elapsed() > SETTLE_TIME {
            bail!("cannot raise the feature level to {FEATURE_LEVEL}: {}", blockers.join("; "));
        } else if started.elapsed() > COMMIT_TIMEOUT {
            bail!("timed out waiting for the new feature level; check `pstorage -c {name} status` and try again");
        } else if blockers.is_empty() && request == Request::Status {
            let question = format!(
                "Raise cluster `{name}` to feature level {FEATURE_LEVEL}? It cannot be rolled back afterwards."
            );
            terminal::confirm::confirm(&question, yes)?;
            (started, request) = (Instant::now(), Request::Finalize { level: FEATURE_LEVEL });
        } else {
            std::thread::sleep(leader::POLL_INTERVAL);
        }
        status = leader.status(&request)?;
    }
    Ok((before, status))
}

fn role(node: NodeId) -> (&'static str, Option<u32>) {
    match node {
        NodeId::Mds(id) => ("metadata server", Some(id.0)),
        NodeId::Cs(id) => ("chunk server", Some(id.0)),
        NodeId::Client(_) => ("client", None),
    }
}

fn label(process: &ProcessVersion) -> String {
    match role(process.node) {
        (role, Some(id)) => format!("{role} {id}"),
        (role, None) => role.into(),
    }
}

/// Describes each server that keeps the cluster from this release's level, with the remedy.
fn blockers(status: &MetadataStatus) -> Vec<String> {
    let describe = |p: &ProcessVersion| match p.support {
        Some(s) => format!("{} ({}) runs release {}: upgrade and restart it", label(p), p.location, s.release),
        None => format!("{} ({}) is not responding: start it, or remove it", label(p), p.location),
    };
    status.blockers(FEATURE_LEVEL).filter(|_| status.level < FEATURE_LEVEL).map(describe).collect()
}

fn to_json(status: &MetadataStatus) -> Value {
    let process = |p: &ProcessVersion| {
        let ((role, id), version) = (role(p.node), p.support.map(|s| s.release.to_string()));
        json!({ "role": role, "id": id, "location": p.location, "version": version, "feature_level": p.support.map(|s| s.level) })
    };
    let blockers = blockers(status);
    json!({
        "feature_level": status.level,
        "newest_level": FEATURE_LEVEL,
        "can_finalize": status.level < FEATURE_LEVEL && blockers.is_empty(),
        "blockers": blockers,
        "processes": status.processes.iter().map(process).collect::<Value>(),
    })
}

fn print_status(name: &str, status: &MetadataStatus) {
    println!("cluster {name}: feature level {}; this release supports up to {FEATURE_LEVEL}", status.level);
    println!("\n  process                version   level  location");
    for p in &status.processes {
        let (version, level) =
            p.support.map_or(("unknown".into(), "-".into()), |s| (s.release.to_string(), s.level.to_string()));
        println!("  {:<22} {version:<9} {level:<6} {}", label(p), p.location);
    }
    let blockers = blockers(status);
    if !blockers.is_empty() {
        println!("\nThe feature level cannot be raised yet:");
        blockers.iter().for_each(|blocker| println!("  {blocker}"));
    } else if status.level < FEATURE_LEVEL {
        println!(
            "\nAll servers support feature level {FEATURE_LEVEL}. Raise it with `pstorage -c {name} upgrade finalize`."
        );
    } else {
        println!("\nThere is nothing to finalize.");
    }
}
