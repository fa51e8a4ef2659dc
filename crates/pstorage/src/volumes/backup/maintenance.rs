//! `backup verify`, `delete` and `prune`.

use super::{Output, TargetChoice, list_json, table};
use crate::observer::Terminal;
use anyhow::{Result, ensure};
use manage::Observer;
use manage::backups::{Backup, Depth, Retention, Target, short_id};
use serde_json::{Value, json};
use std::sync::Arc;
use terminal::units;

/// Check that all backups in a target can be restored.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage backup verify
  pstorage backup verify --read-data

It names each damaged object and each affected backup, and then exits with 1.")]
pub struct Verify {
    /// Download and check all data. Otherwise only its presence and size are checked.
    #[arg(long)]
    read_data: bool,
    #[command(flatten)]
    target: TargetChoice,
}

pub(super) fn verify(a: &Verify, output: Output) -> Result<()> {
    let target = a.target.open(Arc::default())?;
    let report = target.verify(if a.read_data { Depth::Data } else { Depth::Structure })?;
    let (objects, backups) = (report.damaged_objects.iter(), report.unrestorable.iter());
    if !output.is_json {
        objects.clone().for_each(|(object, cause)| println!("Object {object} is damaged: {cause}."));
        backups.clone().for_each(|(id, cause)| println!("Backup {} cannot be restored: {cause}.", short_id(id)));
    }
    let json = json!({
        "backups": report.snapshots,
        "read_data": a.read_data,
        "damaged_objects": Value::from_iter(objects.map(|(name, cause)| json!({ "name": name, "cause": cause.to_string() }))),
        "unrestorable": Value::from_iter(backups.map(|(id, cause)| json!({ "id": id, "cause": cause.to_string() }))),
    });
    let what = if a.read_data { "all data" } else { "the structure" };
    let result = if report.is_healthy() { ", and found no damage" } else { "" };
    output.line(json, &format!("Checked {what} of {}{result}.", count(report.snapshots)));
    ensure!(
        report.is_healthy(),
        "target `{}` is damaged, and new backups may share the damaged data; back up to a new target now",
        target.name()
    );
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

pub(super) fn delete(a: &Delete, output: Output) -> Result<()> {
    let observer = Arc::new(Terminal::default().assuming_yes(a.yes));
    let target = a.target.open(observer.clone())?;
    let backups = target.find(&a.ids)?;
    confirm_and_delete(&target, &backups, &*observer, output)?;
    let text = format!("Deleted {}. `pstorage backup prune` frees the space.", count(backups.len()));
    output.line(json!({ "deleted": list_json(&backups) }), &text);
    Ok(())
}

/// Delete old backups, and free the space that no backup needs.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage backup prune --keep 24h,14d,12mo --dry-run
  pstorage backup prune --keep 24h,14d,12mo
  pstorage backup prune                                  delete no backup, only unused data

The policy above keeps a volume's last backup of each of 24 hours, 14 days and 12 months. It counts back from that volume's newest
backup, which always stays. It applies to all clusters that use the target. Other commands cannot use the target meanwhile.")]
pub struct Prune {
    /// The backups to keep, in the units h, d, w, mo and y.
    #[arg(long, value_name = "POLICY")]
    keep: Option<Retention>,
    /// Only list the backups that would be deleted.
    #[arg(short = 'n', long, requires = "keep")]
    dry_run: bool,
    #[command(flatten)]
    target: TargetChoice,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
}

pub(super) fn prune(a: &Prune, output: Output) -> Result<()> {
    let observer = Arc::new(Terminal::default().assuming_yes(a.yes));
    let target = a.target.open(observer.clone())?;
    let expired = a.keep.as_ref().map_or(Ok(Vec::new()), |policy| target.expired(policy))?;
    if a.dry_run {
        if !output.is_json && !expired.is_empty() {
            println!("Would delete {}:", count(expired.len()));
        }
        output.table(json!({ "expired": list_json(&expired) }), &table(&expired), "No backup has expired.");
        return Ok(());
    }
    confirm_and_delete(&target, &expired, &*observer, output)?;
    let report = target.prune()?;
    let freed = report.bytes_deleted.saturating_sub(report.bytes_uploaded);
    let text = format!("Deleted {}, and freed {}.", count(expired.len()), units::bytes(freed));
    output.line(json!({ "deleted": list_json(&expired), "freed": freed }), &text);
    Ok(())
}

fn confirm_and_delete(target: &Target, backups: &[Backup], observer: &dyn Observer, output: Output) -> Result<()> {
    if backups.is_empty() {
        return Ok(());
    } else if !output.is_json {
        println!("To be deleted:");
        table(backups).print();
    }
    observer.confirm(&format!("Delete {} for good?", count(backups.len())))?;
    target.delete(backups)?;
    observer.check_cancelled()
}

fn count(backups: usize) -> String {
    format!("{backups} backup{}", if backups == 1 { "" } else { "s" })
}
