//! Creates the definitions of a lost cluster again, from a backup of its metadata. Nothing that exists is changed, and whatever
//! serves clients or makes backups is stopped.

mod saved;
mod services;
mod settings;

use crate::{Cluster, Result};
use session::ensure_as;

pub use saved::SavedMetadata;

/// The kinds of definition, in the order in which they are restored.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Kind {
    BackupSchedule,
    /// A quota, a snapshot schedule, a snapshot limit, a Kubernetes claim, or the backup schedule that a volume names.
    Setting,
    IscsiTarget,
    Share,
    HaResource,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Kind::BackupSchedule => "backup-schedule",
            Kind::Setting => "setting",
            Kind::IscsiTarget => "iscsi-target",
            Kind::Share => "share",
            Kind::HaResource => "ha-resource",
        }
    }

    /// Returns how to start a restored definition, unless it is in effect at once.
    pub fn start_command(self) -> Option<&'static str> {
        match self {
            Kind::BackupSchedule => Some("pstorage backup schedule resume NAME"),
            Kind::Setting => None,
            Kind::IscsiTarget => Some("pstorage iscsi start -t NAME"),
            Kind::Share | Kind::HaResource => Some("pstorage ha start NAME"),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum State {
    Restored,
    /// A dry run has found that the cluster lacks it.
    Planned,
    Exists,
    /// Its volume or directory does not exist in this cluster.
    Skipped,
    Failed(String),
}

#[derive(Clone, Debug)]
pub struct RestoredDefinition {
    pub kind: Kind,
    pub name: String,
    pub state: State,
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
    saved: &'a dyn SavedMetadata,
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
    pub fn restore_definitions(&self, saved: &dyn SavedMetadata, is_dry_run: bool) -> Result<Vec<RestoredDefinition>> {
        self.require_server_key()?;
        let mut restorer = Restorer { cluster: self, saved, is_dry_run, results: Vec::new() };
        restorer.restore_backup_schedules()?;
        restorer.restore_settings()?;
        restorer.restore_targets();
        restorer.restore_shares();
        restorer.restore_ha();
        Ok(restorer.results)
    }
}
