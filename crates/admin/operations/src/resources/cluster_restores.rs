//! Restores several volumes and directories, and the definitions around them.

use super::background;
use super::backup_targets::{InBackupTarget, with_open};
use crate::caller::Needs;
use crate::input::{Body, Path, Retry};
use crate::output::Accepted;
use crate::values::{BackupId, BackupPattern, BackupTargetName, SourceId, VolumeName};
use crate::{Call, Error};
use manage::backups::{self, Filter, PlannedRestore, Target};
use manage::definitions::{self, RestoredDefinition, SavedMetadata};
use manage::{Cluster, ErrorKind, Observer};
use schemars::JsonSchema;
use serde::Deserialize;
use std::sync::{Mutex, PoisonError, TryLockError};

const PATTERNS_MAX: usize = 1024;

/// Each of these restores needs several hundred MiB of memory, so a server runs one at a time.
static RUNNING: Mutex<()> = Mutex::new(());

/// Opens the backups of one cluster for an operation in the background.
fn start(
    call: Call,
    (target, cluster_id): (BackupTargetName, Option<SourceId>),
    retry: Retry,
    work: impl FnOnce(&Cluster, Target) -> Result<Vec<String>, Error> + Send + 'static,
) -> Result<Accepted, Error> {
    background::start(call, (Needs::NoScope, None), retry, move |cluster| {
        let _running = match RUNNING.try_lock() {
            Ok(guard) => guard,
            Err(TryLockError::Poisoned(poisoned)) => poisoned.into_inner(),
            Err(TryLockError::WouldBlock) => {
                let message =
                    "this server is already restoring several volumes or the definitions; wait until that has ended";
                return Err(Error::of(ErrorKind::Busy, message));
            }
        };
        with_open(cluster, &target, |mut target| {
            target.set_filter(Filter { cluster: cluster_id.map(|id| id.0), ..Filter::default() });
            work(cluster, target)
        })
    })
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Restorations {
    /// The names of volumes and the paths of directories, in which `*` stands for any text.
    #[schemars(length(min = 1, max = PATTERNS_MAX))]
    names: Option<Vec<BackupPattern>>,
    /// Instead of `names`, restores everything of which the target has backups.
    #[serde(default)]
    all: bool,
    /// The patterns of those to leave out.
    #[serde(default)]
    #[schemars(length(max = PATTERNS_MAX))]
    exclude: Vec<BackupPattern>,
    /// Also restores what was backed up together with them.
    #[serde(default)]
    group: bool,
    /// Uses only the backups with this `cluster_id`, or its start.
    cluster_id: Option<SourceId>,
    /// Uses only this backup.
    backup: Option<BackupId>,
    /// Restores each as `NAME-SUFFIX`.
    suffix: Option<VolumeName>,
}

pub fn restore_several(
    call: Call,
    (Path(at), Body(how), retry): (Path<InBackupTarget>, Body<Restorations>, Retry),
) -> Result<Accepted, Error> {
    let Restorations { names, all, exclude, group, cluster_id, backup, suffix } = how;
    let names = match (names, all) {
        (Some(names), false) if (1..=PATTERNS_MAX).contains(&names.len()) => names,
        (Some(_), false) => return Err(Error::malformed(format!("`names` must have 1 to {PATTERNS_MAX} patterns"))),
        (None, true) => Vec::new(),
        _ => return Err(Error::of(ErrorKind::InvalidInput, "give either `names` or `all`")),
    };
    if exclude.len() > PATTERNS_MAX {
        return Err(Error::malformed(format!("`exclude` may have at most {PATTERNS_MAX} patterns")));
    }
    let [patterns, excluded] = [names, exclude].map(super::mirror_peers::texts);
    let wanted = backups::Wanted { patterns, excluded, with_groups: group, backup: backup.map(|id| id.0) };
    let monitor = call.monitor.clone();
    start(call, (at.target, cluster_id), retry, move |cluster, mut target| {
        target.set_restore_options(backups::RestoreOptions { is_one_of_several: true, ..Default::default() });
        let settings = manage::volumes::Settings::default();
        let plan = cluster.backups().plan_restore(&target, &wanted, suffix.as_deref(), &settings)?;
        plan.warnings.iter().for_each(|warning| monitor.warn(warning));
        for entry in plan.entries.iter().filter(|entry| entry.presence == backups::Presence::Other) {
            monitor.warn(&format!("`{}` exists, and is left as it is", entry.destination));
        }
        plan.space.as_ref().map(|need| need.announce(&*monitor));
        let restored = Mutex::new(Vec::new());
        let add = |entry: &PlannedRestore, _: Option<&manage::Error>| {
            restored.lock().unwrap_or_else(PoisonError::into_inner).push(entry.destination.clone())
        };
        cluster.backups().restore_several(&target, &plan, (&settings, backups::JOBS_DEFAULT), &add)?;
        Ok(restored.into_inner().unwrap_or_else(PoisonError::into_inner))
    })
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DefinitionRestoration {
    /// Uses only the backups with this `cluster_id`, or its start.
    cluster_id: Option<SourceId>,
    /// Only lists what it would do.
    #[serde(default)]
    dry_run: bool,
}

pub fn restore_definitions(
    call: Call,
    (Path(at), Body(how), retry): (Path<InBackupTarget>, Body<DefinitionRestoration>, Retry),
) -> Result<Accepted, Error> {
    let monitor = call.monitor.clone();
    start(call, (at.target, how.cluster_id), retry, move |cluster, target| {
        let (_, saved) = SavedMetadata::download(&target, &*monitor)?;
        let all = cluster.restore_definitions(&saved, how.dry_run)?;
        for warning in definitions::warnings(&all).into_iter().chain(definitions::next_steps(&all)) {
            monitor.warn(&warning);
        }
        definitions::check_complete(&all)?;
        let describe = |own: &RestoredDefinition| format!("{}: {} {}", own.state.name(), own.kind.name(), own.name);
        Ok(all.iter().map(describe).collect())
    })
}
