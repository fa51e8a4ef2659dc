//! `backup restore` for a group, a pattern or everything.

use super::super::{Output, backup_json, time_of};
use super::Restore;
use anyhow::{Result, ensure};
use manage::backups::{JOBS_DEFAULT, JOBS_MAX, PlannedRestore, Presence, RestorePlan, Target, Wanted, short_id};
use manage::volumes::Settings;
use manage::{Cluster, Observer};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use terminal::table::{Cell, Table};
use terminal::{escape, units};

#[derive(clap::Args)]
pub(super) struct Several {
    /// Restore all volumes and directories of which the target has backups.
    #[arg(long, conflicts_with_all = ["names", "metadata"])]
    pub all: bool,
    /// Also restore what was backed up together with the named ones.
    #[arg(long)]
    group: bool,
    /// Leave out the volumes or directories that match.
    #[arg(long, value_name = "PATTERN")]
    exclude: Vec<String>,
    /// Restore each as NAME-SUFFIX, beside its original.
    #[arg(long)]
    suffix: Option<String>,
    /// How many to restore at a time. The default is 4.
    #[arg(long, value_name = "1..16", value_parser = clap::value_parser!(u8).range(1..=JOBS_MAX as i64))]
    jobs: Option<u8>,
    /// Only show the plan and the space that it needs.
    #[arg(long)]
    pub dry_run: bool,
}

impl Restore {
    pub(super) fn is_for_several(&self) -> bool {
        let Several { all, group, exclude, suffix, dry_run, .. } = &self.several;
        // A directory can have a `*` in its name, and one path has always meant itself.
        let is_pattern = |name: &String| name.contains('*') && !manage::backups::is_path(name);
        *all || *group
            || *dry_run
            || suffix.is_some()
            || !exclude.is_empty()
            || self.definitions.is_some()
            || self.names.len() > 1
            || self.names.iter().any(is_pattern)
    }
}

fn action(entry: &PlannedRestore) -> &'static str {
    match entry.presence {
        Presence::Missing => "restore",
        Presence::Restored => "done",
        Presence::Other => "exists",
    }
}

fn table(plan: &RestorePlan) -> Table {
    let row = |entry: &PlannedRestore| {
        vec![
            Cell::text(&entry.destination),
            Cell::text(short_id(entry.backup.id)),
            Cell::text(time_of(&entry.backup)),
            Cell::number(units::bytes(entry.bytes), entry.bytes as f64),
            Cell::text(action(entry)),
        ]
    };
    Table { columns: &["NAME", "BACKUP", "TIME", "DATA", "ACTION"], rows: plan.entries.iter().map(row).collect() }
}

/// `errors` has each entry that was attempted, by its destination.
fn to_json(plan: &RestorePlan, errors: &BTreeMap<String, Option<String>>) -> Value {
    let describe = |entry: &PlannedRestore| {
        let error = errors.get(&entry.destination);
        json!({
            "source": entry.source, "name": entry.destination, "backup": backup_json(&entry.backup), "data": entry.bytes,
            "action": action(entry), "restored": error == Some(&None), "error": error,
        })
    };
    let space =
        plan.space.as_ref().map(|need| json!({ "needed": need.estimate.needed, "available": need.estimate.available }));
    json!({ "restores": Value::from_iter(plan.entries.iter().map(describe)), "space": space, "warnings": plan.warnings })
}

fn warn_of_existing(a: &Restore, plan: &RestorePlan, observer: &dyn Observer) -> Result<()> {
    let existing = Vec::from_iter(plan.entries.iter().filter(|entry| entry.presence == Presence::Other));
    if let Some(named) = existing.iter().find(|entry| a.names.contains(&entry.source)) {
        let name = escape::text(&named.destination);
        ensure!(
            a.several.dry_run || manage::backups::is_path(&name),
            "`{name}` already exists; restore beside it with --suffix, or rename it first"
        );
    }
    if !existing.is_empty() {
        observer.warn("those that are listed as `exists` are left as they are; restore beside them with --suffix");
    }
    Ok(())
}

/// Returns the JSON of the plan and its results, and whether all of it has succeeded.
pub(super) fn restore(
    a: &Restore,
    (cluster, observer): (&Cluster, &dyn Observer),
    target: &mut Target,
    settings: &Settings,
    output: Output,
) -> Result<(Value, Result<()>)> {
    let Several { group, exclude, suffix, jobs, dry_run, .. } = &a.several;
    let backup = a.selection.backup.clone();
    let wanted = Wanted { patterns: a.names.clone(), excluded: exclude.clone(), with_groups: *group, backup };
    let plan = cluster.backups().plan_restore(target, &wanted, suffix.as_deref(), settings)?;
    if !output.is_json {
        output.table(Value::Null, &table(&plan), "");
    }
    plan.warnings.iter().for_each(|warning| observer.warn(&escape::text(warning)));
    warn_of_existing(a, &plan, observer)?;
    plan.space.as_ref().map(|need| need.announce(observer));
    let count = plan.missing().count();
    if *dry_run || count == 0 {
        return Ok((to_json(&plan, &BTreeMap::new()), Ok(())));
    }
    observer.confirm("Start the restore?")?;
    let jobs = plan.jobs(jobs.map_or(JOBS_DEFAULT, usize::from));
    target.set_rate(a.rate.map(|rate| rate.div_ceil(jobs as u64)));
    let errors = Mutex::new(BTreeMap::new());
    let result = cluster.backups().restore_several(target, &plan, (settings, jobs), &|entry, error| {
        let mut errors = errors.lock().unwrap_or_else(PoisonError::into_inner);
        errors.insert(entry.destination.clone(), error.map(|error| format!("{error:#}")));
        if error.is_none() && !output.is_json {
            println!("Restored `{}` ({} of {count}).", escape::text(&entry.destination), errors.len());
        }
    });
    let errors = errors.into_inner().unwrap_or_else(PoisonError::into_inner);
    Ok((to_json(&plan, &errors), result.map_err(Into::into)))
}
