//! `fs snapshot`, `fs snapshots`, `fs schedule`, `fs clone` and `fs rollback`.

use crate::observer::{Terminal, cluster};
use crate::volumes::volume::snapshot::parse_keep;
use anyhow::Result;
use manage::snapshots::{Retention, interval_text, parse_interval};
use manage::{Cluster, ClusterSpec, Observer};
use operations::{destructive, printed};
use overview::file_snapshots::listing_lines;
use serde_json::{Value, json};
use session::link::Link;
use terminal::units;
use transfer::directory_snapshots;
use transfer::snapshots::{self, SnapshotName};
use transfer::tree::TreeSummary;
use volume_admin::snapshots::damage;

/// Take snapshots of files or of directories, all at the same instant, or delete snapshots.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl fs snapshot /projects@monday
  pstorage -c mycl fs snapshot /images/vm.img@monday
  pstorage -c mycl fs snapshot --delete /images/vm.img@monday

The files may be in use. A snapshot holds at least what has been closed or flushed. The name follows the last `@`.

A directory's snapshot holds its whole tree, and is read under DIR/.snapshots/NAME. While a directory has snapshots, it cannot be
removed, and files are copied instead of moved into or out of it. Such directories cannot be nested.

A file's snapshot is read with `fs clone`. Removing or replacing a file deletes its own snapshots.")]
pub struct Take {
    /// Delete the snapshots. Their clones keep their content.
    #[arg(short, long)]
    delete: bool,
    /// Do not ask before a deletion, and do not warn in a script.
    #[arg(short, long)]
    yes: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    /// Paths in the cluster, each with a snapshot's name.
    #[arg(required = true, value_name = "PATH@NAME")]
    names: Vec<String>,
}

/// List the snapshots and schedules of a file or directory.
#[derive(clap::Args)]
#[command(after_help = "Example:
  pstorage -c mycl fs snapshots /images/vm.img

USED is the space in one replica that only this snapshot needs. A deleted snapshot remains for as long as it has clones.")]
pub struct List {
    /// Print JSON.
    #[arg(long)]
    json: bool,
    /// Path in the cluster.
    path: String,
}

/// Take snapshots of a directory or file regularly, and delete the oldest ones.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl fs schedule /projects --every 1h --keep 24h,14d,12mo
  pstorage -c mycl fs schedule /projects --every 1h --remove

The first snapshot is taken at once. There can be one schedule for each interval. `pstorage status` warns if one fails.")]
pub struct SetSchedule {
    /// The interval, such as 15m, 1h, 1d or 1w.
    #[arg(long, value_name = "INTERVAL", value_parser = parse_interval)]
    every: u64,
    /// The number of snapshots to keep, from 1 to 254, or a policy in the units h, d, w, mo and y.
    #[arg(long, value_name = "N|POLICY", required_unless_present = "remove", value_parser = parse_keep)]
    keep: Option<Retention>,
    /// End the schedule. Its snapshots stay.
    #[arg(long, conflicts_with = "keep")]
    remove: bool,
    /// Do not ask or warn if the schedule keeps fewer snapshots than it has.
    #[arg(short, long)]
    yes: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    /// Path in the cluster.
    path: String,
}

/// Return a directory to the content of one of its snapshots.
#[derive(clap::Args)]
#[command(after_help = "Example:
  pstorage -c mycl fs rollback /projects@monday

All snapshots stay, including newer ones, but what has changed since the newest one is lost. Stop the programs that use the
directory first: changed files are replaced, and an open file keeps its newer content. If the command fails or
is interrupted, run it again.")]
pub struct Rollback {
    /// Do not ask for confirmation, and do not warn in a script.
    #[arg(short, long)]
    yes: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    /// Path of the directory in the cluster, with a snapshot's name.
    #[arg(value_name = "DIR@NAME")]
    snapshot: String,
}

/// Create a writable file or directory from another or from its snapshot. Large files share their data with the source.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl fs clone /images/debian.img /images/vm2.img
  pstorage -c mycl fs clone /images/vm.img@monday /images/monday.img
  pstorage -c mycl fs clone /projects@monday /projects-monday

A file's clone gets its mode and owner, and copies no data. A directory's clone gets all attributes, and copies the files below 1 MiB.
The source can then be changed or removed. Without a name, the command takes a snapshot `clone-…` and deletes it again.")]
pub struct MakeClone {
    /// The snapshot to clone. The source is then only a path, even if it contains `@`.
    #[arg(long, value_name = "NAME")]
    snapshot: Option<String>,
    /// Clone the current content. The source is then only a path.
    #[arg(long, conflicts_with = "snapshot")]
    current: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    /// Path in the cluster, optionally with a snapshot's name.
    #[arg(value_name = "PATH[@NAME]")]
    source: String,
    /// Path of the clone, which must not exist. If it is a directory, the clone is placed inside it.
    #[arg(value_name = "NEW")]
    target: String,
}

pub fn take(at: &ClusterSpec, a: &Take) -> Result<()> {
    let names = a.names.iter().map(|text| SnapshotName::parse(text)).collect::<Result<Vec<_>>>()?;
    let cluster = cluster(at);
    let delete = |name: &SnapshotName| {
        let work = |cluster: &Cluster| Ok(cluster.files().delete_snapshot(*name)?);
        destructive::directories::snapshot_deletion(*name).run(&cluster, a.yes, work)
    };
    let verb = if a.delete { "deleted" } else { "took" };
    let all = match a.delete {
        true => names.iter().map(delete).collect::<Result<_>>()?,
        false => cluster.files().take_snapshots(&names)?,
    };
    for (name, _) in names.iter().zip(&all).filter(|(_, snapshot)| snapshot.is_damaged && !a.delete) {
        let remedy = format!("Check the file, and run `pstorage metadata clear-damage {}`", name.path);
        Terminal::default().warn(&format!("{}. {remedy}", damage::describe(&name.to_string())));
    }
    if a.json {
        let all = names.iter().zip(&all).map(|(name, snapshot)| printed::directories::snapshot(name.path, snapshot));
        println!("{}", json!({ "snapshots": Vec::from_iter(all) }));
    } else {
        names.iter().for_each(|name| println!("{verb} snapshot {name}"));
    }
    Ok(())
}

pub fn list(at: &ClusterSpec, a: &List) -> Result<()> {
    let all = cluster(at).files().snapshots(&a.path)?;
    match a.json {
        true => println!("{}", printed::directories::snapshots(&a.path, &all)),
        false => listing_lines(&all).iter().for_each(|line| println!("{line}")),
    }
    Ok(())
}

pub fn clone(link: &mut Link, a: &MakeClone) -> Result<()> {
    let (path, snapshot) = match a.current || a.snapshot.is_some() {
        true => (a.source.as_str(), a.snapshot.as_deref()),
        false => snapshots::resolve_source(link, &a.source)?,
    };
    if directory_snapshots::is_directory(link, path)? {
        return clone_directory(link, a, path, snapshot);
    }
    let cloned = snapshots::clone(link, path, snapshot, &a.target)?;
    if cloned.is_damaged {
        Terminal::default().warn(&damage::describe(&cloned.path));
    }
    match a.json {
        true => {
            println!(
                "{}",
                json!({ "path": cloned.path, "size": cloned.size, "source": path, "snapshot": snapshot, "damaged": cloned.is_damaged })
            )
        }
        false => println!("created the clone {} of {}", cloned.path, units::bytes(cloned.size)),
    }
    Ok(())
}

fn clone_directory(link: &mut Link, a: &MakeClone, source: &str, snapshot: Option<&str>) -> Result<()> {
    let terminal = Terminal::default().quiet(a.json);
    terminal.enable_cancellation()?;
    let (path, summary) = directory_snapshots::clone(link, source, snapshot, &a.target, &terminal)?;
    let mut json = summary_json(&summary);
    (json["path"], json["source"], json["snapshot"]) = (json!(path), json!(source), json!(snapshot));
    match a.json {
        true => println!("{json}"),
        false => println!("created the clone {path}: {}", describe(&summary)),
    }
    Ok(())
}

pub fn schedule(at: &ClusterSpec, a: &SetSchedule) -> Result<()> {
    let path = &a.path;
    let set = |cluster: &Cluster| Ok(cluster.files().set_schedule(path, a.every, a.keep)?);
    match a.keep {
        Some(keep) => destructive::directories::schedule_change(path, a.every, keep).run(&cluster(at), a.yes, set)?,
        None => set(&cluster(at))?,
    }
    let every = interval_text(a.every);
    match a.keep {
        _ if a.json => println!("{}", printed::directories::schedule(path, a.every, a.keep)),
        Some(keep) => println!("{path} gets a snapshot every {every}, and keeps {keep}"),
        None => println!("{path} no longer gets a snapshot every {every}"),
    }
    Ok(())
}

pub fn rollback(at: &ClusterSpec, a: &Rollback) -> Result<()> {
    let name = SnapshotName::parse(&a.snapshot)?;
    let cluster = Terminal::default().quiet(a.json).assuming_yes(a.yes).manage(at);
    // The user must not be asked in vain.
    if cluster.observer().can_ask() {
        cluster.files().check_rollback(name)?;
    }
    let work = |cluster: &Cluster| Ok(cluster.files().roll_back(name)?);
    let summary = destructive::directories::rollback(name).run(&cluster, a.yes, work)?;
    let mut json = summary_json(&summary);
    (json["path"], json["snapshot"], json["removed"]) = (json!(name.path), json!(name.name), json!(summary.removed));
    match a.json {
        true => println!("{json}"),
        false => println!(
            "rolled {} back to {name}: removed {}, restored {}",
            name.path,
            summary.removed,
            describe(&summary)
        ),
    }
    Ok(())
}

fn describe(summary: &TreeSummary) -> String {
    let count = |count: u64, one: &str, many: &str| format!("{count} {}", if count == 1 { one } else { many });
    let (files, directories) =
        (count(summary.files, "file", "files"), count(summary.directories, "directory", "directories"));
    let (shared, copied) = (units::bytes(summary.shared_bytes), units::bytes(summary.copied_bytes));
    format!("{files} and {directories}, {shared} shared and {copied} copied")
}

fn summary_json(summary: &TreeSummary) -> Value {
    let TreeSummary { files, directories, shared_bytes, copied_bytes, damaged, .. } = *summary;
    json!({
        "files": files, "directories": directories, "size": shared_bytes + copied_bytes, "shared_bytes": shared_bytes,
        "copied_bytes": copied_bytes, "damaged": damaged > 0,
    })
}
