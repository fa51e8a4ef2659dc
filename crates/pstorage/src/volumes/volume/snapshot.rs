//! `volume snapshot`, `snapshots`, `schedule`, `clone` and `rollback`.

use super::Outcome;
use super::settings::Settings;
use crate::observer::Terminal;
use anyhow::Result;
use manage::snapshots::{interval_text, parse_interval};
use manage::{Cluster, ClusterSpec};
use overview::changes::describe_taken;
use overview::snapshots::{listing_lines, snapshot_json, volume_json};
use serde_json::{Value, json};
use std::time::Duration;
use terminal::units;

/// Take snapshots of one or more volumes, all at the same instant.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl volume snapshot vm1@before-upgrade
  pstorage -c mycl volume snapshot db-data@monday db-log@monday

The volumes may be in use. A snapshot holds what a power failure at that instant would have left, and every acknowledged write.
Gateways and `export` take VOLUME@NAME as a read-only volume.
Snapshots need a running agent, and agents on two hosts to survive a failure.")]
pub struct Take {
    #[arg(required = true, value_name = "VOLUME@NAME")]
    names: Vec<String>,
}

/// Take snapshots of a volume regularly, and delete the old ones.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl volume schedule vm1 --every 1h --keep 24
  pstorage -c mycl volume schedule vm1 --every 1d --keep 7
  pstorage -c mycl volume schedule vm1 --every 1h --remove

A volume has one schedule for each interval. The first snapshot is taken at once, and the others at multiples of the interval in
UTC. One that is open or has clones is kept until that has ended.")]
pub struct SetSchedule {
    volume: String,
    /// The interval, such as 15m, 1h, 1d or 1w.
    #[arg(long, value_name = "INTERVAL", value_parser = parse_interval)]
    every: u64,
    /// The number of snapshots to keep.
    #[arg(long, value_name = "N", required_unless_present = "remove", value_parser = clap::value_parser!(u32).range(1..255))]
    keep: Option<u32>,
    /// End the schedule. Its snapshots stay.
    #[arg(long, conflicts_with = "keep")]
    remove: bool,
}

/// Create a writable volume from a snapshot, without copying it.
#[derive(clap::Args)]
#[command(after_help = "Example:
  pstorage -c mycl volume clone debian@installed vm2

The clone reads from the snapshot whatever it has not written itself, so the snapshot cannot be deleted until its clones are deleted
or flattened.")]
pub struct MakeClone {
    #[arg(value_name = "VOLUME@NAME")]
    snapshot: String,
    new_name: String,
    #[command(flatten)]
    settings: Settings,
}

/// Return a volume to the content of one of its snapshots.
#[derive(clap::Args)]
#[command(after_help = "Example:
  pstorage -c mycl volume rollback vm1@before-upgrade

The volume must not be attached. All its snapshots stay, including newer ones, but what was written since the last one is lost. A
volume that has grown keeps its size. If the command is interrupted, the volume cannot be attached until it is run again.")]
pub struct Rollback {
    #[arg(value_name = "VOLUME@NAME")]
    snapshot: String,
    /// Do not ask. Without a terminal, the command never does.
    #[arg(short, long)]
    yes: bool,
}

pub fn take(cluster: &Cluster, a: &Take) -> Result<Outcome> {
    let names = Vec::from_iter(a.names.iter().map(String::as_str));
    let taken = cluster.snapshots().take(&names)?.into_iter().map(|(volume, snapshot)| {
        let mut json = snapshot_json(&snapshot);
        json["volume"] = volume.into();
        json
    });
    Ok(Outcome { text: describe_taken(&names), json: json!({ "snapshots": taken.collect::<Value>() }) })
}

pub fn list(cluster: &Cluster, name: &str, as_json: bool) -> Result<()> {
    let all = cluster.snapshots().list(name)?;
    if as_json {
        println!("{}", volume_json(name, &all));
    } else {
        listing_lines(&all.listing).iter().for_each(|line| println!("{line}"));
        all.incomplete
            .inspect(|why| println!("The volume cannot be attached. Unless a command is still at work, {why}."));
    }
    Ok(())
}

pub fn schedule(cluster: &Cluster, a: &SetSchedule) -> Result<Outcome> {
    let (volume, interval, every) = (&a.volume, Duration::from_secs(a.every), interval_text(a.every));
    let text = match a.keep.filter(|_| !a.remove) {
        Some(keep) => {
            cluster.snapshots().set_schedule(volume, interval, keep)?;
            format!("Volume `{volume}` gets a snapshot every {every}, and keeps {keep}.")
        }
        None => {
            cluster.snapshots().remove_schedule(volume, interval)?;
            format!("Volume `{volume}` no longer gets a snapshot every {every}.")
        }
    };
    Ok(Outcome { text, json: json!({ "volume": volume, "every": every, "keep": a.keep }) })
}

pub fn clone(cluster: &Cluster, a: &MakeClone) -> Result<Outcome> {
    let file = cluster.snapshots().create_clone(&a.snapshot, &a.new_name, &a.settings.parse()?)?;
    Ok(Outcome::of(
        &file,
        format!("Created volume `{}` of {} from `{}`.", file.name, units::bytes(file.size), a.snapshot),
    ))
}

pub fn rollback(at: &ClusterSpec, a: &Rollback) -> Result<Outcome> {
    let file = Terminal::default().assuming_yes(a.yes).manage(at).snapshots().rollback(&a.snapshot)?;
    Ok(Outcome::of(&file, format!("Rolled volume `{}` back to `{}`.", file.name, a.snapshot)))
}
