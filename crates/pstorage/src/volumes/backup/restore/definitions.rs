//! `backup restore --definitions`: brings back what a lost cluster had defined around its data.

use super::super::time_of;
use anyhow::Result;
use manage::Observer;
use manage::backups::{Target, short_id};
use manage::definitions::{RestoredDefinition, SavedMetadata, State};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::Path;
use terminal::escape;
use terminal::table::{Cell, Table};

/// Reads the metadata from a file, or else from the newest backup in the target.
pub(super) fn open(
    file: Option<&Path>,
    target: impl FnOnce() -> Result<Target>,
    observer: &dyn Observer,
) -> Result<impl SavedMetadata> {
    let read = |path: &Path| meta_recovery::saved::open(path, observer);
    if let Some(path) = file {
        return read(path);
    }
    let (backup, saved) = target()?.read_metadata(read)?;
    observer.status(&format!("The definitions are those of backup {} of {}.", short_id(backup.id), time_of(&backup)));
    Ok(saved)
}

fn state_name(state: &State) -> &'static str {
    match state {
        State::Restored => "restored",
        State::Planned => "planned",
        State::Exists => "exists",
        State::Skipped => "skipped",
        State::Failed(_) => "failed",
    }
}

pub(super) fn to_json(all: &[RestoredDefinition]) -> Value {
    let describe = |RestoredDefinition { kind, name, state }: &RestoredDefinition| {
        let error = if let State::Failed(cause) = state { Some(cause) } else { None };
        json!({ "kind": kind.name(), "name": name, "state": state_name(state), "error": error })
    };
    all.iter().map(describe).collect()
}

pub(super) fn print(all: &[RestoredDefinition], observer: &dyn Observer) {
    if all.is_empty() {
        return println!("The metadata has no definitions to restore.");
    }
    let row = |own: &RestoredDefinition| {
        vec![Cell::text(own.kind.name()), Cell::text(&own.name), Cell::text(state_name(&own.state))]
    };
    Table { columns: &["DEFINITION", "NAME", "STATE"], rows: all.iter().map(row).collect() }.print();
    for RestoredDefinition { kind, name, state } in all {
        if let State::Failed(cause) = state {
            observer.warn(&escape::text(&format!("{} `{name}` is not restored: {cause}", kind.name())));
        }
    }
    if all.iter().any(|own| own.state == State::Skipped) {
        observer.warn("the `skipped` ones belong to volumes or directories that this cluster lacks; restore or rename those, and repeat the command");
    }
    for kind in BTreeSet::from_iter(all.iter().filter(|own| own.state == State::Restored).map(|own| own.kind)) {
        kind.start_command()
            .inspect(|command| println!("Each {} stays stopped until you run `{command}`.", kind.name()));
    }
}
