//! One attempt to restore the claims' data and records. It can take hours, and can be repeated after any interruption.

use crate::plan::restore::{Metadata, Restore, Saved, Selection, Source};
use anyhow::{Context, Result, anyhow};
use manage::backups::{Backup, Filter, RestoreOptions, Target, Wanted, cluster_id_of, cluster_of, names_in};
use manage::definitions::{self, Kind, SavedMetadata, State};
use manage::volumes::Settings;
use manage::{Cluster, Observer};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use terminal::units;

/// The directory below the root that has the ReadWriteMany claims.
const DIRECTORIES: &str = "kubernetes";
/// The CSI driver renames a deleted claim's volume, for as long as that has snapshots.
const DELETED_SUFFIX: &str = ".deleted";
/// Each needs over 100 MiB of the pod's memory.
const JOBS: usize = 2;
/// Further warnings of one round are only logged.
const WARNINGS_MAX: usize = 100;

/// What the operator learns of a running attempt.
#[derive(Default)]
pub struct Monitor {
    warnings: Mutex<Vec<String>>,
    done: AtomicU64,
    total: AtomicU64,
    is_interrupted: AtomicBool,
}

impl Monitor {
    pub fn interrupt(&self) {
        self.is_interrupted.store(true, Relaxed);
    }

    pub fn is_interrupted(&self) -> bool {
        self.is_interrupted.load(Relaxed)
    }

    pub fn take_warnings(&self) -> Vec<String> {
        std::mem::take(&mut *self.warnings.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub fn describe_progress(&self) -> String {
        let [done, total] = [&self.done, &self.total].map(|bytes| units::bytes(bytes.load(Relaxed)));
        format!("The restore has written {done} of {total}.")
    }
}

impl Observer for Monitor {
    fn warn(&self, message: &str) {
        tracing::warn!("{message}");
        let mut warnings = self.warnings.lock().unwrap_or_else(PoisonError::into_inner);
        if warnings.len() < WARNINGS_MAX {
            warnings.push(message.into());
        }
    }

    fn progress(&self, _: &'static str, done: u64, total: u64) {
        self.done.store(done, Relaxed);
        self.total.store(total, Relaxed);
    }

    fn is_cancelled(&self) -> bool {
        self.is_interrupted()
    }

    fn is_terminated(&self) -> bool {
        self.is_interrupted()
    }
}

pub enum Outcome {
    Restored { source: String, count: usize },
    NoBackups,
    NotNew,
}

pub struct Attempt {
    /// Its observer is `monitor`.
    pub cluster: Cluster,
    pub monitor: Arc<Monitor>,
    pub cluster_name: String,
    pub cluster_id: String,
    pub prefix: String,
    /// The backup schedules that the values declare.
    pub schedules: Vec<String>,
    pub values: Restore,
}

/// Returns each volume and directory by its name or path, and whether it has the record of a claim.
fn list(cluster: &Cluster, prefix: &str) -> Result<Vec<(String, bool)>> {
    let (start, mut all) = (format!("{prefix}-"), Vec::new());
    for volume in cluster.volumes().states(&start)? {
        let has_claim = cluster.volumes().claim(&volume.name)?.is_some();
        all.push((volume.name, has_claim));
    }
    for directory in cluster.files().subdirectories(DIRECTORIES, &start)? {
        let has_claim = cluster.files().subdirectory_claim(DIRECTORIES, &directory.name)?.is_some();
        all.push((format!("/{DIRECTORIES}/{}", directory.name), has_claim));
    }
    Ok(all)
}

/// The records are restored last, so the volumes of an interrupted restore do not count.
pub fn has_claims(cluster: &Cluster, prefix: &str) -> Result<bool> {
    Ok(list(cluster, prefix)?.iter().any(|(_, has_claim)| *has_claim))
}

impl Attempt {
    pub fn run(&self) -> Result<Outcome> {
        let mut target = self.cluster.backups().targets().open(Some(&self.values.target))?;
        let mut backups = target.list()?;
        // A schedule may have backed up what an earlier attempt has restored.
        if !list(&self.cluster, &self.prefix)?.is_empty() {
            backups.retain(|backup| cluster_id_of(backup) != self.cluster_id);
        }
        let all = Vec::from_iter(backups.iter().flat_map(|backup| self.claims_in(backup)));
        let source = match self.values.source(&all, &self.cluster_name, &self.cluster_id).map_err(|e| anyhow!(e))? {
            Source::Cluster(id) => id,
            Source::None => return Ok(Outcome::NoBackups),
            Source::Own => return Ok(Outcome::NotNew),
        };
        target.set_filter(Filter { cluster: Some(source.into()), ..Filter::default() });
        target.set_restore_options(RestoreOptions { is_one_of_several: true, ..RestoreOptions::default() });
        let (backup, saved) = SavedMetadata::download(&target, &*self.monitor)
            .with_context(|| format!("only the metadata of cluster {source} says which claim had which volume"))?;
        let metadata = self.claims_of(&backup, &saved);
        let Selection { restored, lost } = self.values.select(&all, source, &metadata).map_err(|e| anyhow!(e))?;
        for name in lost {
            self.monitor.warn(&format!("`{name}` has no backup, so its claim gets a new, empty volume"));
        }
        self.restore_data(&target, &restored)?;
        self.restore_definitions(&saved)?;
        for (name, _) in list(&self.cluster, &self.prefix)?.iter().filter(|(_, has_claim)| !has_claim) {
            self.monitor.warn(&format!(
                "`{name}` gets no PersistentVolume, because the backup of the metadata does not name its claim; write one"
            ));
        }
        Ok(Outcome::Restored { source: source.into(), count: restored.len() })
    }

    fn is_claim(&self, name: &str) -> bool {
        let name = name.strip_prefix(&format!("/{DIRECTORIES}/")).unwrap_or(name);
        name.starts_with(&format!("{}-", self.prefix)) && !name.contains('/') && !name.ends_with(DELETED_SUFFIX)
    }

    fn claims_in<'a>(&self, backup: &'a Backup) -> impl Iterator<Item = Saved<'a>> {
        names_in(backup).filter(|name| self.is_claim(name)).map(move |name| Saved {
            cluster_id: cluster_id_of(backup),
            cluster: cluster_of(backup),
            name,
            time: backup.time.as_second(),
        })
    }

    fn claims_of(&self, backup: &Backup, saved: &SavedMetadata) -> Metadata {
        let volumes = saved.files_in(wire::volume::DIRECTORY).into_iter().map(|(name, _)| name);
        let directories = saved.files_in(DIRECTORIES).into_iter().map(|(name, _)| format!("/{DIRECTORIES}/{name}"));
        let names = volumes.chain(directories).filter(|name| self.is_claim(name)).collect();
        Metadata { time: backup.time.as_second(), names }
    }

    fn restore_data(&self, target: &Target, names: &[&str]) -> Result<()> {
        // Without a pattern, everything would be restored.
        if names.is_empty() {
            return Ok(());
        }
        let wanted = Wanted { patterns: names.iter().map(|name| name.to_string()).collect(), ..Wanted::default() };
        let (backups, settings) = (self.cluster.backups(), Settings::default());
        let plan = backups.plan_restore(target, &wanted, None, &settings)?;
        plan.warnings.iter().for_each(|warning| self.monitor.warn(warning));
        if let Some(need) = &plan.space {
            need.announce(&*self.monitor);
        }
        Ok(backups.restore_several(target, &plan, (&settings, JOBS), &|_, _| ())?)
    }

    /// Only a failed setting is fatal, because the records of the claims are among those.
    fn restore_definitions(&self, saved: &SavedMetadata) -> Result<()> {
        let mut all = self.cluster.restore_definitions(saved, false)?;
        // A schedule comes back paused, but the values say that it runs.
        let is_declared = |kind, name: &String| kind == Kind::BackupSchedule && self.schedules.contains(name);
        for schedule in all.extract_if(.., |own| is_declared(own.kind, &own.name)) {
            if matches!(schedule.state, State::Restored | State::Exists) {
                self.cluster.backups().pause_schedule(&schedule.name, false)?;
            }
        }
        // The volumes that are left out have been reported, or were excluded.
        all.retain(|own| own.state != State::Skipped);
        for message in definitions::warnings(&all).into_iter().chain(definitions::next_steps(&all)) {
            self.monitor.warn(&message);
        }
        all.retain(|own| own.kind == Kind::Setting);
        Ok(definitions::check_complete(&all)?)
    }
}
