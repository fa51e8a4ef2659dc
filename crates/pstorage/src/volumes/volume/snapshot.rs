//! `volume snapshot`, `snapshots`, `schedule`, `clone`, `rollback`, `clear-damage`, `diff` and `convert`.

use super::Outcome;
use super::settings::NewSettings;
use crate::observer::Terminal;
use anyhow::Result;
use manage::snapshots::{Engine, Retention, interval_text, parse_interval};
use manage::{Cluster, ClusterSpec, ErrorKind};
use operations::{destructive, printed};
use overview::changes::describe_taken;
use overview::snapshots::listing_lines;
use serde_json::{Value, json};
use std::time::Duration;
use terminal::units;
use types::plural;

#[derive(clap::Args)]
pub struct EngineChoice {
    /// The kind of snapshots: `native` or `csnap`. A volume keeps the kind that it has. The default is native if the cluster and
    /// the volume's users support it.
    #[arg(long)]
    pub engine: Option<Engine>,
}

/// Take snapshots of one or more volumes, all at the same instant.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl volume snapshot vm1@before-upgrade
  pstorage -c mycl volume snapshot db-data@monday db-log@monday

The volumes may be in use. A snapshot holds what a power failure at that instant would have left, and every acknowledged write.
Gateways and `export` take VOLUME@NAME as a read-only volume.
Native snapshots need feature level 10. Those of csnap need a running agent, and agents on two hosts to survive a failure. All
volumes of one command must use the same engine.")]
pub struct Take {
    #[arg(required = true, value_name = "VOLUME@NAME")]
    names: Vec<String>,
    #[command(flatten)]
    choice: EngineChoice,
}

/// Take snapshots of a volume regularly, and delete the old ones.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl volume schedule vm1 --every 1h --keep 24
  pstorage -c mycl volume schedule vm1 --every 1h --keep 24h,14d,12mo
  pstorage -c mycl volume schedule vm1 --every 1h --remove

A volume has one schedule for each interval. The first snapshot is taken at once, and the others at multiples of the interval in
UTC. One that is open or has clones is kept until that has ended.

The second policy above keeps the last snapshot of each of 24 hours, 14 days and 12 months.")]
pub struct SetSchedule {
    volume: String,
    /// The interval, such as 15m, 1h, 1d or 1w.
    #[arg(long, value_name = "INTERVAL", value_parser = parse_interval)]
    every: u64,
    /// The number of snapshots to keep, from 1 to 254, or a policy in the units h, d, w, mo and y.
    #[arg(long, value_name = "N|POLICY", required_unless_present = "remove", value_parser = parse_keep)]
    keep: Option<Retention>,
    /// End the schedule. Its snapshots stay.
    #[arg(long, conflicts_with = "keep")]
    remove: bool,
    #[command(flatten)]
    choice: EngineChoice,
    /// Do not ask or warn if the schedule would delete existing snapshots.
    #[arg(short, long)]
    yes: bool,
}

/// Create a writable volume from a snapshot, without copying it.
#[derive(clap::Args)]
#[command(after_help = "Example:
  pstorage -c mycl volume clone debian@installed vm2

The clone reads from the snapshot whatever it has not written itself. A native snapshot and its volume can be deleted while clones
live, and their data then remains for the clones. A csnap snapshot cannot be deleted until its clones are deleted or flattened.

For an independent copy of a volume, take a snapshot, clone it, and run `volume flatten` on the clone.")]
pub struct MakeClone {
    #[arg(value_name = "VOLUME@NAME")]
    snapshot: String,
    new_name: String,
    #[command(flatten)]
    settings: NewSettings,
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
    /// Do not ask for confirmation, and do not warn in a script.
    #[arg(short, long)]
    yes: bool,
}

/// Declare the content of a damaged volume intact, after you have checked or repaired it.
#[derive(clap::Args)]
#[command(after_help = "Example:
  pstorage -c mycl volume clear-damage vm1

A volume is damaged after `metadata accept-loss`, or if it was cloned, rolled back or received from a damaged snapshot. Its new
snapshots are then marked as damaged too. This command changes no data, and the existing snapshots keep their marks. A clone of a
damaged snapshot must be flattened first. The volume may be attached.")]
pub struct ClearDamage {
    name: String,
}

/// List the ranges that have changed between two snapshots, without reading them.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl volume diff vm1@monday vm1@tuesday
  pstorage -c mycl volume diff vm1@monday @tuesday --json
  pstorage -c mycl volume diff vm1@monday vm1

Each line has an offset and a length in bytes. The ranges cover every difference, and may include blocks that were written with
the same content. Native snapshots track blocks of 4 KiB, and csnap the chunks of its store.")]
pub struct Diff {
    #[arg(value_name = "VOLUME@NAME")]
    first: String,
    /// Another snapshot of the volume, for which `@NAME` is enough, or the volume itself if it is not attached.
    #[arg(value_name = "VOLUME[@NAME]")]
    second: String,
}

/// Move a volume, its snapshots and its clones from csnap to native snapshots.
#[derive(clap::Args)]
#[command(after_help = "Example:
  pstorage -c mycl volume convert debian

The volume and its clones must not be attached, nor their snapshots open or LUNs. The agents must be running, and the cluster needs
space for a second copy. The originals stay until all copies are durable, and an interrupted command can be run again. A clone
that is converted without its base gets its own copy of the base's data.")]
pub struct Convert {
    name: String,
    /// Do not show a progress bar.
    #[arg(short, long)]
    quiet: bool,
    /// Do not ask if the space is lacking.
    #[arg(short, long)]
    yes: bool,
}

pub fn convert(at: &ClusterSpec, a: &Convert) -> Result<Outcome> {
    let all = Terminal::default().quiet(a.quiet).assuming_yes(a.yes).manage(at).snapshots().convert(&a.name)?;
    let parts = all
        .iter()
        .map(|c| format!("Converted volume `{}` with {}.", c.volume.name, plural::count(c.snapshots, "snapshot")));
    let text = match all.is_empty() {
        true => format!("Volume `{}` does not use csnap, so there is nothing to convert.", a.name),
        false => Vec::from_iter(parts).join(" "),
    };
    let volumes = all.iter().map(|c| json!({ "name": c.volume.name, "size": c.volume.size, "snapshots": c.snapshots }));
    Ok(Outcome { text, json: json!({ "converted": volumes.collect::<Value>() }) })
}

pub fn diff(cluster: &Cluster, a: &Diff, as_json: bool) -> Result<()> {
    let (mut ranges, mut changed) = (String::new(), 0);
    let size = cluster.snapshots().diff(&a.first, &a.second, |bytes| {
        let (offset, length) = (bytes.start, bytes.end - bytes.start);
        changed += length;
        match as_json {
            true => ranges += &format!(r#"{{"offset":{offset},"length":{length}}},"#),
            false => println!("{offset} {length}"),
        }
    })?;
    // Millions of ranges would take too much memory as JSON values.
    if as_json {
        println!(r#"{{"size":{size},"changed":{changed},"ranges":[{}]}}"#, ranges.trim_end_matches(','));
    }
    Ok(())
}

fn not_a_snapshot(name: &str, advice: &str) -> anyhow::Error {
    ErrorKind::InvalidInput.error(format!("`{name}` is not of the form VOLUME@NAME; {advice}"))
}

/// Other storage systems have a verb after `snapshot`. With nothing after it, the word is more likely a volume.
fn advise_on_snapshot(word: &str, has_more: bool) -> String {
    match word {
        "create" | "add" | "take" if has_more => "take a snapshot with `pstorage volume snapshot VOLUME@NAME`".into(),
        "list" | "ls" => "list snapshots with `pstorage volume snapshots VOLUME`".into(),
        "delete" | "remove" | "rm" if has_more => "delete a snapshot with `pstorage volume delete VOLUME@NAME`".into(),
        "rollback" | "restore" if has_more => "return to a snapshot with `pstorage volume rollback VOLUME@NAME`".into(),
        _ => format!("give the snapshot a name, as in `pstorage volume snapshot {word}@monday`"),
    }
}

pub fn take(cluster: &Cluster, a: &Take) -> Result<Outcome> {
    let names = Vec::from_iter(a.names.iter().map(String::as_str));
    if let Some(word) = names.iter().find(|name| !name.contains('@')) {
        return Err(not_a_snapshot(word, &advise_on_snapshot(word, names.len() > 1)));
    }
    let taken = cluster.snapshots().with_engine(a.choice.engine).take(&names)?;
    let snapshots =
        Value::from_iter(taken.iter().map(|(volume, snapshot)| printed::snapshots::taken(volume, snapshot)));
    Ok(Outcome { text: describe_taken(&names), json: json!({ "snapshots": snapshots }) })
}

pub fn list(cluster: &Cluster, name: &str, as_json: bool) -> Result<()> {
    let all = cluster.snapshots().list(name)?;
    if as_json {
        println!("{}", printed::snapshots::list(name, &all));
    } else {
        listing_lines(&all.listing).iter().for_each(|line| println!("{line}"));
        all.incomplete
            .inspect(|why| println!("The volume cannot be attached. Unless a command is still at work, {why}."));
        all.damage.inspect(|why| println!("The {why}."));
    }
    Ok(())
}

pub fn schedule(cluster: &Cluster, a: &SetSchedule) -> Result<Outcome> {
    let (volume, interval, every) = (&a.volume, Duration::from_secs(a.every), interval_text(a.every));
    let text = match a.keep.filter(|_| !a.remove) {
        Some(keep) => {
            destructive::snapshots::schedule_change(volume, a.every, keep).run(cluster, a.yes, |cluster| {
                Ok(cluster.snapshots().with_engine(a.choice.engine).set_schedule(volume, interval, keep)?)
            })?;
            format!("Volume `{volume}` gets a snapshot every {every}, and keeps {keep}.")
        }
        None => {
            cluster.snapshots().with_engine(a.choice.engine).remove_schedule(volume, interval)?;
            format!("Volume `{volume}` no longer gets a snapshot every {every}.")
        }
    };
    let (keep, retention) = (a.keep.map(|keep| keep.kept_max()), a.keep.map(|keep| keep.to_string()));
    Ok(Outcome { text, json: json!({ "volume": volume, "every": every, "keep": keep, "retention": retention }) })
}

pub fn parse_keep(text: &str) -> Result<Retention, String> {
    let policy = crate::volumes::backup::parse_retention(text)?;
    let is_valid = policy.as_count().is_none_or(|count| count < 255);
    if is_valid { Ok(policy) } else { Err("a schedule keeps 1 to 254 snapshots".into()) }
}

pub fn clone(at: &ClusterSpec, a: &MakeClone) -> Result<Outcome> {
    let MakeClone { snapshot: source, new_name, .. } = a;
    if !source.contains('@') {
        let steps = format!(
            "`pstorage volume snapshot {source}@base`, and then `pstorage volume clone {source}@base {new_name}`"
        );
        return Err(not_a_snapshot(source, &format!("a clone is made from a snapshot, so run {steps}")));
    }
    let cluster = Terminal::default().assuming_yes(a.settings.settings.yes).manage(at);
    let file = cluster.snapshots().create_clone(&a.snapshot, &a.new_name, &a.settings.parse()?)?;
    Ok(Outcome::of(
        &file,
        format!("Created volume `{}` of {} from `{}`.", file.name, units::bytes(file.size), a.snapshot),
    ))
}

pub fn clear_damage(cluster: &Cluster, ClearDamage { name }: &ClearDamage) -> Result<Outcome> {
    let was_damaged = cluster.snapshots().clear_damage(name)?;
    let text = match was_damaged {
        true => format!("Volume `{name}` is no longer marked as damaged. Its existing snapshots keep their marks."),
        false => format!("Volume `{name}` is not marked as damaged."),
    };
    Ok(Outcome { text, json: json!({ "name": name, "was_damaged": was_damaged }) })
}

pub fn rollback(at: &ClusterSpec, a: &Rollback) -> Result<Outcome> {
    let cluster = Terminal::default().assuming_yes(a.yes).manage(at);
    let roll_back = |cluster: &Cluster| Ok(cluster.snapshots().rollback(&a.snapshot)?);
    let file = destructive::snapshots::rollback(&a.snapshot).run(&cluster, a.yes, roll_back)?;
    Ok(Outcome::of(&file, format!("Rolled volume `{}` back to `{}`.", file.name, a.snapshot)))
}
