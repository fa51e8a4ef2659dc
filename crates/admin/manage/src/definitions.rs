//! Creates the definitions of a lost cluster again, from a backup of its metadata. Nothing that exists is changed, and whatever
//! serves clients or makes backups is stopped.

mod kind;
mod manual;
mod saved;
mod services;
mod settings;

pub(crate) use settings::settings_of_directory;

use crate::{Cluster, Result};
use session::ensure_as;
use std::collections::BTreeSet;

pub use kind::{Kind, ManualKind};
pub use saved::SavedMetadata;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum State {
    Restored,
    /// A dry run has found that the cluster lacks it.
    Planned,
    Exists,
    /// Its volume or directory does not exist in this cluster.
    Skipped,
    Failed(String),
    /// The cluster lacks it, and its kind is never restored.
    Manual,
}

impl State {
    pub fn name(&self) -> &'static str {
        match self {
            State::Restored => "restored",
            State::Planned => "planned",
            State::Exists => "exists",
            State::Skipped => "skipped",
            State::Failed(_) => "failed",
            State::Manual => "manual",
        }
    }
}

#[derive(Clone, Debug)]
pub struct RestoredDefinition {
    pub kind: Kind,
    pub name: String,
    pub state: State,
}

/// Returns why definitions are not restored, and what to do about them.
pub fn warnings(all: &[RestoredDefinition]) -> Vec<String> {
    let mut warnings = Vec::new();
    let mut commands = BTreeSet::new();
    for RestoredDefinition { kind, name, state } in all {
        if let State::Failed(cause) = state {
            warnings.push(format!("{} `{name}` is not restored: {cause}", kind.name()));
        } else if let Kind::Manual(kind) = kind {
            commands.insert(format!("`{}`", kind.command()));
        }
    }
    if all.iter().any(|own| own.state == State::Skipped) {
        warnings.push(
            "the `skipped` ones belong to volumes or directories that this cluster lacks; restore or rename those, and repeat the command"
                .into(),
        );
    }
    if !commands.is_empty() {
        let commands = Vec::from_iter(commands).join(", ");
        warnings.push(format!("the `manual` ones are never restored; if you still need them, see {commands}"));
    }
    warnings
}

/// Returns a sentence for each kind that was restored and has yet to be started.
pub fn next_steps(all: &[RestoredDefinition]) -> Vec<String> {
    let kinds = BTreeSet::from_iter(all.iter().filter(|own| own.state == State::Restored).map(|own| own.kind));
    let step =
        |kind: Kind| Some(format!("Each {} stays stopped until you run `{}`.", kind.name(), kind.start_command()?));
    kinds.into_iter().filter_map(step).collect()
}

/// Fails if a definition has failed.
pub fn check_complete(all: &[RestoredDefinition]) -> Result<()> {
    let failures = all.iter().filter(|definition| matches!(definition.state, State::Failed(_))).count();
    ensure_as!(Other, failures == 0, "not all definitions were restored; remove the causes, and repeat the command");
    Ok(())
}

/// One run. A definition that fails stops no other.
struct Restorer<'a> {
    cluster: &'a Cluster,
    saved: &'a SavedMetadata,
    is_dry_run: bool,
    results: Vec<RestoredDefinition>,
}

impl Restorer<'_> {
    fn record(&mut self, kind: Kind, name: &str, result: Result<State>) {
        let state = result.unwrap_or_else(|e| State::Failed(format!("{e:#}")));
        self.results.push(RestoredDefinition { kind, name: name.into(), state });
    }

    /// Calls `create`, unless the definition exists or this is a dry run.
    fn unless_present(&self, exists: bool, create: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<State> {
        match (exists, self.is_dry_run) {
            (true, _) => Ok(State::Exists),
            (false, true) => Ok(State::Planned),
            (false, false) => create().map(|()| State::Restored),
        }
    }
}

impl Cluster {
    /// The volumes and directories must have been restored. Repeating the call adds what is still missing.
    pub fn restore_definitions(&self, saved: &SavedMetadata, is_dry_run: bool) -> Result<Vec<RestoredDefinition>> {
        self.require_server_key()?;
        let mut restorer = Restorer { cluster: self, saved, is_dry_run, results: Vec::new() };
        restorer.restore_backup_schedules()?;
        restorer.restore_settings()?;
        restorer.restore_targets();
        restorer.restore_shares();
        restorer.restore_ha();
        restorer.list_manual()?;
        Ok(restorer.results)
    }
}
