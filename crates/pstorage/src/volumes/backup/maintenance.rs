//! `backup verify`, `delete`, `prune` and `unlock`.

use super::policy::{parse_minimum_age, parse_retention, parse_share};
use super::{Output, TargetChoice, list_json, table};
use crate::observer::Terminal;
use anyhow::{Result, ensure};
use manage::backups::{Backup, Depth, LockInfo, Policy, Retention, advice_on_damage, short_id};
use manage::{Cluster, ClusterSpec, Observer};
use operations::destructive;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use terminal::{escape, units};
use types::plural;

/// Check that all backups in a target can be restored.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage backup verify
  pstorage backup verify --read-data
  pstorage backup verify --read-back 10%

It names each damaged object and each affected backup, and then exits with 1.")]
pub struct Verify {
    /// Download and check all data. Otherwise only its presence and size are checked.
    #[arg(long)]
    read_data: bool,
    /// Download and check the new data and this share of all, starting with what was read longest ago.
    #[arg(long, value_name = "PERCENT", value_parser = parse_share, conflicts_with = "read_data")]
    read_back: Option<u8>,
    #[command(flatten)]
    target: TargetChoice,
}

pub(super) fn verify(at: &ClusterSpec, a: &Verify, output: Output) -> Result<()> {
    let target = a.target.open(at, Arc::default())?;
    let report = crate::observer::cluster(at).backups().verify(&target, Depth::new(a.read_data, a.read_back))?;
    let (objects, backups) = (report.damaged_objects.iter(), report.unrestorable.iter());
    if !output.is_json {
        objects.clone().for_each(|(object, cause)| println!("Object {object} is damaged: {cause}."));
        backups.clone().for_each(|(id, cause)| println!("Backup {} cannot be restored: {cause}.", short_id(id)));
    }
    let json = json!({
        "backups": report.snapshots,
        "read_data": a.read_data,
        "read": report.bytes_read,
        "damaged_objects": Value::from_iter(objects.map(|(name, cause)| json!({ "name": name, "cause": cause.to_string() }))),
        "unrestorable": Value::from_iter(backups.map(|(id, cause)| json!({ "id": id, "cause": cause.to_string() }))),
    });
    let what = match a.read_back {
        Some(_) => format!("the structure and {}", units::bytes(report.bytes_read)),
        None if a.read_data => "all data".into(),
        None => "the structure".into(),
    };
    let result = if report.is_healthy() { ", and found no damage" } else { "" };
    output.line(json, &format!("Checked {what} of {}{result}.", count(report.snapshots)));
    ensure!(report.is_healthy(), "target `{}` is damaged; {}", target.name(), advice_on_damage(&report));
    Ok(())
}

/// Delete backups. The other backups stay complete.
#[derive(clap::Args)]
#[command(
    after_help = "Example:\n  pstorage backup delete 4f1c09ab\n\n`pstorage backup prune` then frees their space."
)]
pub struct Delete {
    #[arg(required = true, value_name = "ID")]
    ids: Vec<String>,
    #[command(flatten)]
    target: TargetChoice,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
}

pub(super) fn delete(at: &ClusterSpec, a: &Delete, output: Output) -> Result<()> {
    let observer = Arc::new(Terminal::default().assuming_yes(a.yes));
    let target = a.target.open(at, observer.clone())?;
    let (ids, backups) = target.find(&a.ids)?;
    list_to_be_deleted(&backups, output);
    let cluster = Cluster::new(at.clone()).with_observer(observer);
    destructive::backups::deletion_of_found(target.name(), &ids, &backups)
        .run(&cluster, a.yes, |_| target.delete(&ids))?;
    cluster.observer().check_cancelled()?;
    let text = format!("Deleted {}. `pstorage backup prune` frees the space.", count(ids.len()));
    output.line(json!({ "deleted": list_json(&backups), "ids": ids }), &text);
    Ok(())
}

/// Delete old backups, and free the space that no backup needs.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage backup prune --keep 24h,14d,12mo --dry-run
  pstorage backup prune --keep 24h,14d,12mo --keep-within 7d
  pstorage backup prune                                  delete no backup, only unused data

The policy above keeps a volume's last backup of each of 24 hours, 14 days and 12 months. Only those in which the volume has a
backup count, so its newest backup always stays. The policy applies to all clusters and schedules that use the target. Pruning waits
for running backups, and new ones wait for it.")]
pub struct Prune {
    /// The backups to keep, in the units h, d, w, mo and y.
    #[arg(long, value_name = "POLICY", value_parser = parse_retention)]
    keep: Option<Retention>,
    /// Also keep every backup that is younger than this, such as 30d.
    #[arg(long, value_name = "AGE", requires = "keep", value_parser = parse_minimum_age)]
    keep_within: Option<Duration>,
    /// Only list the backups that would be deleted.
    #[arg(short = 'n', long, requires = "keep")]
    dry_run: bool,
    #[command(flatten)]
    target: TargetChoice,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
}

pub(super) fn prune(at: &ClusterSpec, a: &Prune, output: Output) -> Result<()> {
    let observer = Arc::new(Terminal::default().assuming_yes(a.yes));
    let target = a.target.open(at, observer.clone())?;
    let minimum_age = a.keep_within.unwrap_or_default().as_secs();
    let expired = a.keep.map_or(Ok(Vec::new()), |keep| target.expired(&Policy { keep, minimum_age }))?;
    if a.dry_run {
        if !output.is_json && !expired.is_empty() {
            println!("Would delete {}:", count(expired.len()));
        }
        output.table(json!({ "expired": list_json(&expired) }), &table(&expired), "No backup has expired.");
        return Ok(());
    }
    if !expired.is_empty() {
        list_to_be_deleted(&expired, output);
        let cluster = Cluster::new(at.clone()).with_observer(observer);
        let ids = Vec::from_iter(expired.iter().map(|backup| backup.id));
        destructive::backups::pruning_of_found(target.name(), &expired)
            .run(&cluster, a.yes, |_| target.delete(&ids))?;
        cluster.observer().check_cancelled()?;
    }
    let space = target.space_after(&target.prune()?);
    let text = match space.in_old_versions {
        0 => format!("Deleted {}, and freed {}.", count(expired.len()), units::bytes(space.freed)),
        kept => format!(
            "Deleted {} and {} of data. The bucket is versioned, so it frees that space only when a lifecycle rule expires the \
             old versions.",
            count(expired.len()),
            units::bytes(kept)
        ),
    };
    let json =
        json!({ "deleted": list_json(&expired), "freed": space.freed, "in_old_versions": space.in_old_versions });
    output.line(json, &text);
    Ok(())
}

/// Remove the locks that ended commands have left in a target, and list the others.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage backup unlock
  pstorage backup unlock --all

pstorage's locks expire by themselves, so this only saves waiting after a host has crashed. The locks of a killed restic stay
until you run this command.")]
pub struct Unlock {
    /// Also remove the locks that may be in use. If a backup is still running, pruning can then damage it.
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    target: TargetChoice,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
}

pub(super) fn unlock(at: &ClusterSpec, a: &Unlock, output: Output) -> Result<()> {
    let observer = Arc::new(Terminal::default().assuming_yes(a.yes));
    let target = a.target.open(at, observer.clone())?;
    if a.all {
        observer.confirm("Have all backups, schedules and prunes that use this target stopped?")?;
    }
    let report = target.unlock(a.all)?;
    let as_json = |lock: &LockInfo| json!({ "host": lock.hostname, "pid": lock.pid, "exclusive": lock.is_exclusive, "time": format!("{:.0}", lock.time) });
    let describe = |verb: &str, lock: &LockInfo| {
        format!("{verb} the lock of process {} on {}, from {:.0}.", lock.pid, escape::text(&lock.hostname), lock.time)
    };
    let removed = report.removed.iter().map(|lock| describe("Removed", lock));
    let lines = Vec::from_iter(removed.chain(report.kept.iter().map(|lock| describe("Kept", lock))));
    let [removed, kept] = [&report.removed, &report.kept].map(|all| Value::from_iter(all.iter().map(as_json)));
    let lines = if lines.is_empty() { vec!["The target has no locks.".into()] } else { lines };
    output.lines(json!({ "removed": removed, "kept": kept }), lines);
    Ok(())
}

fn list_to_be_deleted(backups: &[Backup], output: Output) {
    if !output.is_json && !backups.is_empty() {
        println!("To be deleted:");
        table(backups).print();
    }
}

fn count(backups: usize) -> String {
    plural::count(backups, "backup")
}
