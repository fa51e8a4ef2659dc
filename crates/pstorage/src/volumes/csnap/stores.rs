//! `csnap mksnapstore`, `rmsnapstore`, `status` and `check`.

use super::{Policy, parse_limit};
use crate::observer::Terminal;
use crate::volumes::volume::Outcome;
use anyhow::Result;
use manage::stores::{NewStore, Overview, RemoveOptions, Removed, Report, Status};
use manage::{Cluster, ClusterSpec};
use overview::snapshots::{growth, store_json};
use overview::stores::Stores;
use serde_json::json;
use std::io::IsTerminal;
use std::process::ExitCode;
use terminal::{exit, units};
use types::plural;

/// Create a snapshot store for an origin.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl csnap mksnapstore --origin /dev/sdb --store /dev/sdc
  pstorage -c mycl volume create db-snapshots --size 100G --tier 1
  pstorage -c mycl csnap mksnapstore --origin db --store db-snapshots --chunk-size 64K

Each device is a volume, or the path of a file or disk that the hosts share. A volume that becomes a store is no longer a volume.")]
pub struct Make {
    /// The device of which snapshots are taken.
    #[arg(long, value_name = "DEV")]
    origin: String,
    /// The device that holds them.
    #[arg(long, value_name = "DEV")]
    store: String,
    /// The unit of copying, a power of two from 4K to 1M.
    #[arg(long, value_parser = input::size::bytes, default_value = "16K")]
    chunk_size: u64,
    /// The size up to which the store grows, or `unlimited`. The default is its present size.
    #[arg(long, value_parser = parse_limit)]
    size: Option<u64>,
    #[arg(long, value_name = "POLICY", ignore_case = true, default_value = "fail")]
    when_full: Policy,
    /// Overwrite a store device that is not empty.
    #[arg(long)]
    force: bool,
}

/// Remove a snapshot store with all its snapshots, even if it is damaged.
#[derive(clap::Args)]
#[command(after_help = "Example:
  pstorage -c mycl csnap rmsnapstore vm1

The origin keeps its content. Stop the servers and gateways of a shared disk first.")]
pub struct Remove {
    store: String,
    /// Remove it even if it has clones or open snapshots, which become unreadable.
    #[arg(long)]
    force: bool,
    /// Do not ask. Required without a terminal.
    #[arg(short, long)]
    yes: bool,
}

/// Check a snapshot store for inconsistencies.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl csnap check vm1
  pstorage csnap check /dev/sdc --data

The check changes nothing, and can run beside a server. The exit code is 3 if it finds a problem.")]
pub struct Check {
    store: String,
    /// Also verify the checksum of every chunk.
    #[arg(long)]
    data: bool,
}

pub fn make(cluster: &Cluster, a: &Make) -> Result<Outcome> {
    let (origin, store, when_full) = (a.origin.clone(), a.store.clone(), a.when_full.into());
    let new = NewStore { origin, store, chunk_size: a.chunk_size, size_limit: a.size, when_full, force: a.force };
    let id = cluster.stores().create(&new)?;
    let next =
        if a.store.contains('/') { " Run `pstorage csnap agent` for it on the hosts that share it." } else { "" };
    Ok(Outcome { text: format!("Created snapshot store {id}.{next}"), json: json!({ "id": id.to_string() }) })
}

pub fn remove(at: &ClusterSpec, a: &Remove) -> Result<Outcome> {
    let options = RemoveOptions { destroy_snapshots: a.yes || std::io::stdin().is_terminal(), force: a.force };
    let cluster = Terminal::default().assuming_yes(a.yes).manage(at);
    let Removed { id, snapshots, lost_clones } = cluster.stores().remove(&a.store, &options)?;
    let mut text = format!("Removed snapshot store {id} with {}.", plural::count(snapshots, "snapshot"));
    if !lost_clones.is_empty() {
        text += &format!(" Delete its clones, which can no longer be read: {}.", lost_clones.join(", "));
    }
    Ok(Outcome { text, json: json!({ "id": id.to_string(), "snapshots": snapshots, "lost_clones": lost_clones }) })
}

pub fn status(cluster: &Cluster, store: Option<&str>, as_json: bool) -> Result<ExitCode> {
    let Overview { stores, volumes, details } = cluster.stores().overview(store)?;
    let stores = Stores::new(&stores, &volumes);
    if as_json {
        let details = details.as_ref().map(|(store, status)| store_json(*store, status));
        println!("{}", json!({ "stores": stores, "details": details }));
    } else if stores.0.is_empty() {
        println!("No snapshot stores. Native snapshots need none; `pstorage volume snapshots VOLUME` lists those.");
    } else {
        stores.table().print();
        if let Some((_, Status { epoch, chunk_size, size, catalog, .. })) = &details {
            let (chunk_size, size) = (units::bytes(u64::from(*chunk_size)), units::bytes(*size));
            println!(
                "The store has {size} in chunks of {chunk_size}. {}. Its server has epoch {epoch}.",
                growth(catalog)
            );
            catalog.writers.iter().for_each(|writer| println!("Writer: {}", writer.description));
        }
        stores.0.iter().for_each(|row| row.problem.iter().for_each(|problem| println!("`{}`: {problem}", row.label())));
    }
    Ok(if stores.0.iter().all(|row| row.problem.is_none()) { ExitCode::SUCCESS } else { exit::UNHEALTHY.into() })
}

pub fn check(cluster: &Cluster, a: &Check, as_json: bool) -> Result<ExitCode> {
    let Report { snapshots, exceptions, unreplayed, problems, .. } = cluster.stores().check(&a.store, a.data)?;
    let problems: Vec<String> = problems.iter().map(ToString::to_string).collect();
    if as_json {
        println!(
            "{}",
            json!({ "snapshots": snapshots, "exceptions": exceptions, "unreplayed": unreplayed, "problems": problems })
        );
    } else {
        problems.iter().for_each(|problem| println!("{problem}"));
        println!(
            "Snapshots: {snapshots}, exceptions: {exceptions}, transactions in the journal: {unreplayed}, problems: {}.",
            problems.len()
        );
    }
    Ok(if problems.is_empty() { ExitCode::SUCCESS } else { exit::UNHEALTHY.into() })
}
