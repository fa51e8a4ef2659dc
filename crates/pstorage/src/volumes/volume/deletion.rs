//! `volume delete`, `deleted`, `undelete` and `purge`.

use super::Outcome;
use crate::invocation::cause_of;
use anyhow::{Result, bail, ensure};
use manage::snapshots::interval_text;
use manage::volumes::{DeleteOptions, Deleted, DeletedVolume, Purged, Selection, Volumes};
use manage::{Cluster, ErrorKind};
use operations::{Destruction, destructive, printed};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use terminal::table::{Cell, Table};
use terminal::units;
use types::plural;

/// Delete volumes or snapshots, unless they are in use.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl volume delete vm1@monday
  pstorage -c mycl volume delete vm1 vm2
  pstorage -c mycl volume delete debian --with-snapshots
  pstorage -c mycl volume delete scratch --purge

The cluster keeps a deleted volume for the time of the setting volume.keep_deleted, which `init` sets to a day, and `pstorage volume
undelete` restores it. Its name is free at once. A snapshot that is deleted by itself cannot be restored. A cluster from `dev` keeps
nothing until you change that setting.

Several names are deleted in their order, after one question. If one of them fails, the others are still deleted.

Space returns in the background. The clones of a native snapshot keep their content, and the space that it needs; see
`pstorage volume retained`.")]
pub struct Delete {
    #[arg(required = true, value_name = "VOLUME[@NAME]")]
    names: Vec<String>,
    /// Also delete the volume's snapshots and schedules.
    #[arg(long)]
    with_snapshots: bool,
    /// Free the space now, so that the volume cannot be restored.
    #[arg(long)]
    purge: bool,
    /// Do not ask or warn if the deletion cannot be undone.
    #[arg(short, long)]
    yes: bool,
}

/// Restore a deleted volume, with its snapshots.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl volume undelete vm1
  pstorage -c mycl volume undelete vm1 --as vm1-old
  pstorage -c mycl volume undelete vm1 --id 17

The volume gets back its content, snapshots, schedules, settings and serial number. If the name was deleted several times, the last of
those volumes is restored. `pstorage volume deleted` lists them with their ids.")]
pub struct Undelete {
    name: String,
    /// Restore the volume with this id.
    #[arg(long)]
    id: Option<u64>,
    /// Give it another name.
    #[arg(long = "as", value_name = "NEW_NAME")]
    new_name: Option<String>,
}

/// Free the space of deleted volumes now, so that they cannot be restored.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl volume purge vm1
  pstorage -c mycl volume purge vm1 --id 17
  pstorage -c mycl volume purge --all

It removes every deleted volume that had the name, and never an existing one. Space returns in the background.")]
pub struct Purge {
    #[arg(required_unless_present = "all")]
    name: Option<String>,
    /// Purge only the volume with this id.
    #[arg(long)]
    id: Option<u64>,
    /// Purge all deleted volumes.
    #[arg(long, conflicts_with_all = ["name", "id"])]
    all: bool,
    /// Do not ask for confirmation, and do not warn in a script.
    #[arg(short, long)]
    yes: bool,
}

pub fn delete(cluster: &Cluster, a: &Delete, as_json: bool) -> Result<()> {
    let [name] = &a.names[..] else { return delete_several(cluster, a, as_json) };
    a.destruction(name).run(cluster, a.yes, |cluster| delete_one(cluster, a, name))?.print(as_json);
    Ok(())
}

impl Delete {
    fn is_snapshot(&self, name: &str) -> bool {
        !self.with_snapshots && volume::split_name(name).is_some()
    }

    fn options(&self) -> DeleteOptions {
        DeleteOptions { with_snapshots: self.with_snapshots, purge: self.purge, ..DeleteOptions::default() }
    }

    fn destruction(&self, name: &str) -> Destruction {
        match self.is_snapshot(name) {
            true => destructive::snapshots::deletion(name),
            false => destructive::volumes::deletion(name, self.options()),
        }
    }
}

fn delete_several(cluster: &Cluster, a: &Delete, as_json: bool) -> Result<()> {
    // A missing cluster would otherwise be reported once for each name.
    cluster.name()?;
    let mut seen = BTreeSet::new();
    let names = Vec::from_iter(a.names.iter().filter(|name| seen.insert(*name)));
    let destructions = Vec::from_iter(names.iter().map(|name| a.destruction(name)));
    let listed = Vec::from_iter(names.iter().map(|name| format!("`{name}`"))).join(", ");
    let answers = Destruction::confirm_all(&destructions, cluster, a.yes, &format!("Delete {listed}?"))?;

    let mut deleted = Vec::new();
    let mut failed = Vec::new();
    for ((name, destruction), answer) in names.iter().zip(&destructions).zip(answers) {
        let result = answer.and_then(|confirmed| {
            let outcome = delete_one(&confirmed.cluster, a, name)?;
            confirmed.warn();
            destruction.record(cluster);
            Ok(outcome)
        });
        match result {
            Ok(outcome) if as_json => deleted.push(outcome.json),
            Ok(outcome) => outcome.print(false),
            Err(e) => {
                eprintln!("pstorage: `{name}` was not deleted: {e:#}");
                failed.push(json!({ "name": name, "cause": cause_of(&e).name(), "error": format!("{e:#}") }));
            }
        }
    }
    if as_json {
        println!("{}", json!({ "deleted": deleted, "failed": failed }));
    }
    ensure!(
        failed.is_empty(),
        "{} of {} failed",
        failed.len(),
        plural::phrase(names.len(), "deletion has", "deletions have")
    );
    Ok(())
}

fn delete_one(cluster: &Cluster, a: &Delete, name: &str) -> Result<Outcome> {
    if a.is_snapshot(name) {
        let size = cluster.snapshots().delete(name)?.size;
        return Ok(Outcome {
            text: format!("Deleted snapshot `{name}`."),
            json: json!({ "name": name, "size": size }),
        });
    }
    let with_snapshots = a.with_snapshots;
    let Deleted { volume, kept_for } = match cluster.volumes().delete_with(name, a.options()) {
        Err(e) if e.is_due_to_snapshots() && !with_snapshots => {
            return Err(e.kind().error(format!("{e:#}. To delete them with the volume, add --with-snapshots")));
        }
        result => result?,
    };
    let mut text = format!("Deleted volume `{name}`{}.", if with_snapshots { " with its snapshots" } else { "" });
    if let Some(period) = kept_for.map(|period| interval_text(period.as_secs())) {
        text += &format!(
            "\n`pstorage volume undelete {name}` restores it within {period}, unless the cluster needs its space. \
             `pstorage volume purge {name}` frees that space now."
        );
    }
    let kept = kept_for.map_or(0, |period| period.as_secs());
    Ok(Outcome { text, json: json!({ "name": name, "size": volume.size, "kept_seconds": kept }) })
}

pub fn list(volumes: &Volumes, as_json: bool) -> Result<()> {
    let all = volumes.deleted(|_| true)?;
    match (as_json, all.is_empty()) {
        (true, _) => println!("{}", json!({ "deleted": Value::from_iter(all.iter().map(printed::volumes::deleted)) })),
        (false, true) => {
            println!("No deleted volume is kept. The setting volume.keep_deleted says for how long they are.")
        }
        (false, false) => table(&all).print(),
    }
    Ok(())
}

pub fn undelete(volumes: &Volumes, a: &Undelete) -> Result<Outcome> {
    let restored = match volumes.undelete(Selection { name: &a.name, id: a.id }, a.new_name.as_deref()) {
        Err(e) if e.kind() == ErrorKind::NotFound && matches!(volumes.keep_deleted(), Ok(None)) => {
            return Err(e.kind().error(format!(
                "{e:#}. In this cluster a deletion is final, which is the default unless `init` has created it; to keep \
                 the volumes that you delete from now on, run `pstorage config set volume.keep_deleted=1d`"
            )));
        }
        result => result?,
    };
    let (name, deleted) = (a.new_name.as_ref().unwrap_or(&a.name), units::time(restored.name.time));
    Ok(Outcome {
        text: format!("Restored volume `{name}`, which was deleted at {deleted}."),
        json: json!({ "name": name, "size": restored.size, "id": restored.ino, "snapshots": restored.snapshots }),
    })
}

pub fn purge(cluster: &Cluster, a: &Purge) -> Result<Outcome> {
    let destruction = match &a.name {
        Some(name) if !a.all => destructive::volumes::purge(name, a.id),
        _ => destructive::volumes::purge_of_all(),
    };
    destruction.run(cluster, a.yes, |cluster| purge_selected(&cluster.volumes(), a))
}

fn purge_selected(volumes: &Volumes, a: &Purge) -> Result<Outcome> {
    let selected = match &a.name {
        Some(name) if !a.all => volumes.find_deleted(Selection { name, id: a.id })?,
        _ => volumes.all_deleted()?,
    };
    let total = selected.len();
    let Purged { volumes: purged, mut failures } = volumes.purge(selected)?;
    if total > 1 && !failures.is_empty() {
        failures.iter().for_each(|error| eprintln!("pstorage: {error:#}"));
        bail!("{} of {} could not be purged", failures.len(), plural::count(total, "deleted volume"));
    } else if let Some(error) = failures.pop() {
        return Err(error.into());
    }
    Ok(Outcome {
        text: format!("Purged {}.", plural::count(purged.len(), "deleted volume")),
        json: json!({ "purged": purged.iter().map(printed::volumes::deleted_summary).collect::<Value>() }),
    })
}

fn table(all: &[DeletedVolume]) -> Table {
    let has_keys = all.iter().any(|volume| volume.summary.encryption_key.is_some());
    let row = |DeletedVolume { name, summary, usage }: &DeletedVolume| {
        let used = format!("{}{}", if usage.is_exact { "" } else { "<= " }, units::bytes(usage.bytes));
        let mut cells = vec![
            Cell::text(name),
            Cell::number(summary.ino, summary.ino.0 as f64),
            Cell::number(units::bytes(summary.size), summary.size as f64),
            Cell::number(used, usage.bytes as f64),
            Cell::number(summary.snapshots, summary.snapshots),
            Cell::text(units::time(summary.name.time)),
            Cell::text(units::time(summary.expires)),
        ];
        cells.extend(has_keys.then(|| Cell::text(summary.encryption_key.as_deref().unwrap_or("-"))));
        cells
    };
    const COLUMNS: &[&str] = &["VOLUME", "ID", "SIZE", "USED", "SNAPSHOTS", "DELETED", "EXPIRES", "ENCRYPTION KEY"];
    Table { columns: &COLUMNS[..COLUMNS.len() - usize::from(!has_keys)], rows: all.iter().map(row).collect() }
}
