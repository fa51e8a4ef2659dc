//! `backup restore --definitions`: brings back what a lost cluster had defined around its data.

use super::super::time_of;
use anyhow::Result;
use manage::Observer;
use manage::backups::{Target, short_id};
use manage::definitions::{RestoredDefinition, SavedMetadata, State, next_steps, warnings};
use serde_json::{Value, json};
use std::path::Path;
use terminal::escape;
use terminal::table::{Cell, Table};

/// Reads the metadata from a file, or else from the newest backup in the target.
pub(super) fn open(
    file: Option<&Path>,
    target: impl FnOnce() -> Result<Target>,
    observer: &dyn Observer,
) -> Result<SavedMetadata> {
    if let Some(path) = file {
        return Ok(SavedMetadata::open(path, observer)?);
    }
    let (backup, saved) = SavedMetadata::download(&target()?, observer)?;
    observer.status(&format!("The definitions are those of backup {} of {}.", short_id(backup.id), time_of(&backup)));
    Ok(saved)
}

pub(super) fn to_json(all: &[RestoredDefinition]) -> Value {
    let describe = |RestoredDefinition { kind, name, state }: &RestoredDefinition| {
        let error = if let State::Failed(cause) = state { Some(cause) } else { None };
        json!({ "kind": kind.name(), "name": name, "state": state.name(), "error": error })
    };
    all.iter().map(describe).collect()
}

pub(super) fn print(all: &[RestoredDefinition], observer: &dyn Observer) {
    if all.is_empty() {
        return println!("The metadata has no definitions to restore.");
    }
    let row = |own: &RestoredDefinition| {
        vec![Cell::text(own.kind.name()), Cell::text(&own.name), Cell::text(own.state.name())]
    };
    Table { columns: &["DEFINITION", "NAME", "STATE"], rows: all.iter().map(row).collect() }.print();
    warnings(all).iter().for_each(|warning| observer.warn(&escape::text(warning)));
    next_steps(all).iter().for_each(|step| println!("{step}"));
}
