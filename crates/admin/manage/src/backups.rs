//! Backups of volumes and directories in a local directory or an S3 bucket. What needs no cluster is a method of [`Target`] or
//! [`VolumeBackup`].

mod parents;
mod provisioning;
mod schedule_changes;
pub(crate) mod schedules;
mod several;

use crate::layout::{Change, FailureDomain, Layout};
use crate::shares::SharedDirectories;
use crate::volumes::{AccessMode, Settings, VolumeFile};
use crate::{Cluster, Observer, Result};
use backup_volumes::{Origin, Resumption, VolumeSource};
use csnap_engine::ENGINES;
use session::ensure_as;
use session::link::Link;
use volume_admin::properties::{Operation, carry_layout};

pub use backup_schedule::{Attempt, Cause, Definition, Failure, Health, Progress, ReadBack, Runs, Schedule, Totals};
pub use backup_scheduler::store::Listing as ScheduleListing;
pub use backup_volumes::paths::is_path;
pub use backup_volumes::{
    Added, Backup, Created, Depth, DirectorySummary, Filter, Id, Labels, LockInfo, METADATA, NewTarget, Newest,
    PathBackup, Placement, Policy, PruneReport, Restored, SaveMetadata, Secret, Target, TargetSummary, Targets,
    UnlockReport, VerifyReport, VolumeBackup, VolumeSettings, cluster_id_of, cluster_of, contains, is_damaged,
    names_in, newest_by_source, schedule_of, short_id, source_id,
};
pub use backup_volumes::{Exclusions, Losses, OnDamage, PrunedSpace, RestoreOptions, Skipped, Wanted, is_incomplete};
pub use parents::RestoredChild;
pub use provisioning::Defaults;
pub use schedule_changes::{ScheduleChange, ScheduleOptions};
pub use schedules::ScheduleName;
pub use several::{JOBS_DEFAULT, JOBS_MAX, PlannedRestore, Presence, RestorePlan};
pub use types::retention::Retention;

/// What to do if no host runs a schedule.
pub const NO_SCHEDULER_ADVICE: &str = "check that a host with a server key runs its agent and the unit pstorage-backups, and is not busy with two other schedules";

/// Returns why a schedule is held, and what to do about it.
pub fn advice_on_hold(schedule: &str) -> String {
    format!(
        "it is held since the metadata was restored, so that backups of inconsistent volumes displace no good ones. Recover and check \
         its volumes, check its options, and run `pstorage backup schedule resume {schedule}`"
    )
}

/// Returns what to do about a target in which verification has found damage.
pub fn advice_on_damage(report: &VerifyReport) -> &'static str {
    match report.is_damage_recorded {
        _ if report.has_archived() => {
            "restore the archived objects from their storage class with the provider's tools, and exclude data/ from the bucket's lifecycle rules"
        }
        _ if report.damaged_objects.is_empty() && report.unrestorable.values().all(|error| error.is_alteration()) => {
            "back up its volumes and directories again, and then delete the altered backups"
        }
        true => "back up its volumes and directories again, which replaces the damaged data that they still have",
        false => "it cannot be written, so new backups may share the damaged data; back up to a new target now",
    }
}

/// Checks the patterns of what a backup of these directories leaves out. See [`Target::set_exclusions`].
pub fn exclusions(patterns: &[String], directories: &[&str]) -> Result<Exclusions> {
    ensure_as!(
        InvalidInput,
        patterns.is_empty() || directories.iter().all(|name| is_path(name)),
        "only a backup of directories can leave out files"
    );
    let directories = directories.iter().filter_map(|path| backup_volumes::paths::normalize(path).ok());
    let directories = Vec::from_iter(directories);
    let patterns = Vec::from_iter(patterns.iter().map(|pattern| pattern.strip_suffix('/').unwrap_or(pattern)));
    let checked = Exclusions::new(&patterns, &Vec::from_iter(directories.iter().map(String::as_str)));
    Ok(checked.map_err(|e| session::error_as!(InvalidInput, "{e}"))?)
}

/// See [`Cluster::backups`].
pub struct Backups<'a>(pub(crate) &'a Cluster);

impl Backups<'_> {
    /// Returns the targets of the cluster and of this host. The operations on an open target report to the cluster's observer.
    /// This also works if the cluster is down or has no name.
    pub fn targets(&self) -> Targets {
        Targets::new(&self.0.at, self.0.observer.clone())
    }

    /// Returns a filter for a target's backups. `cluster` is a name, an id or `self`, and `source` the id of a volume or directory.
    pub fn filter(&self, target: &Target, cluster: Option<&str>, source: Option<&str>) -> Filter {
        // A restore must not wait for a cluster that is gone, unless it needs the id.
        let is_needed = target.is_shared() || cluster == Some(Filter::OWN_CLUSTER);
        let own_cluster = is_needed.then(|| self.0.with_link(|link| Ok(link.cluster)).ok()).flatten();
        Filter { cluster: cluster.map(String::from), source: source.map(String::from), own_cluster }
    }

    /// Like [`Targets::add`]. The target's schedules run at once if they have failed, or if their backups are gone.
    pub fn add_target(&self, new: &NewTarget) -> Result<Added> {
        let added = self.targets().add(new)?;
        if added.target.is_shared {
            self.change_schedules_of(new.name, |schedule, next| {
                let old = schedule.definition.clone();
                match added.has_other_repository {
                    true => Some(Definition { requested: next, since: next, repository_since: next, ..old }),
                    false => (!schedule.runs.failed.is_empty()).then_some(Definition { requested: next, ..old }),
                }
            })?;
        }
        Ok(added)
    }

    /// Like [`Target::verify`]. If the target's schedules know otherwise, they back up at once, which repairs what it can, and then
    /// verify the target themselves.
    pub fn verify(&self, target: &Target, depth: Depth) -> Result<VerifyReport> {
        let report = target.verify(depth)?;
        // Verifying must work without the cluster.
        if target.is_shared() {
            let request = |schedule: &Schedule, next| {
                let is_news = report.is_healthy() == schedule.runs.maintenance.damage.is_some();
                is_news.then(|| Definition { requested: next, verify_requested: next, ..schedule.definition.clone() })
            };
            if let Err(e) = self.change_schedules_of(target.name(), request) {
                self.0.observer().warn(&format!("the target's schedules have not learned of the result: {e:#}"));
            }
        }
        Ok(report)
    }

    /// Like [`Targets::remove`], but fails with [`crate::ErrorKind::InUse`] if a schedule needs the target.
    pub fn remove_target(&self, name: &str, placement: Placement) -> Result<()> {
        if placement != Placement::Host && self.0.at.name().is_ok() {
            let user = self.schedules()?.schedules.into_iter().find(|schedule| schedule.definition.target == name);
            let user = user.map(|schedule| schedule.name).unwrap_or_default();
            ensure_as!(
                InUse,
                user.is_empty(),
                "backup schedule `{user}` uses target `{name}`; remove the schedule first"
            );
        }
        Ok(self.targets().remove(name, placement)?)
    }

    /// Backs up the volumes as they are at one instant. Each keeps a snapshot, so that its next backup reads only the changes.
    ///
    /// The names can instead be the paths of directories, which keep no snapshot.
    pub fn create(&self, target: &Target, volumes: &[&str]) -> Result<Created> {
        Ok(backup_volumes::create(&self.source(), target, volumes, &Origin::Command)?)
    }

    /// Stores the file that `save` writes as a backup of the cluster's metadata.
    pub fn create_metadata(&self, target: &Target, save: SaveMetadata) -> Result<Created> {
        Ok(backup_volumes::create_metadata(&self.0.at, target, save, &Origin::Command)?)
    }

    fn source(&self) -> VolumeSource {
        VolumeSource { engines: ENGINES, at: self.0.at.clone(), attributes }
    }

    /// Creates the directory or file `destination` from a backup. It gets the storage attributes of its parent.
    pub fn restore_path(&self, backup: &PathBackup, destination: &str) -> Result<Restored> {
        let observer = self.0.observer();
        let shared = self.0.with_link(|link| Ok(SharedDirectories::below(link, &[destination])))?;
        let restored = backup.restore(&self.0.at, destination, observer);
        let restored = restored.map_err(|e| self.explain_settings(destination, shared.explain_refusal(e)))?;
        if !shared.is_empty() {
            // The restore has succeeded, whether or not the cluster still answers.
            let _ = self.0.with_link(|link| {
                shared.report_changes(link, observer);
                Ok(())
            });
        }
        Ok(restored)
    }

    /// Adds what a rename would take along, if a restore has failed because its destination exists.
    fn explain_settings(&self, destination: &str, error: anyhow::Error) -> anyhow::Error {
        if session::error::ErrorKind::of(&error) != session::error::ErrorKind::Exists {
            return error;
        }
        let titles = self.0.with_link(|link| crate::definitions::settings_of_directory(link, destination));
        match titles.unwrap_or_default().join(", ") {
            titles if titles.is_empty() => error,
            titles => session::error_as!(
                Exists,
                "{error:#}. A backup has no quotas or snapshot schedules, so after a rename, set these again on the restored \
                 directory: {titles}"
            ),
        }
    }

    /// Creates the volume `name` from a backup. It gets the backup's settings, except for those in `settings` and those that this
    /// cluster has too few servers for. It continues an interrupted restore to that name.
    pub fn restore(&self, backup: &VolumeBackup, name: &str, settings: &Settings) -> Result<(VolumeFile, Losses)> {
        let observer = self.0.observer();
        let configure =
            |link: &mut Link, file: &VolumeFile| configure(link, file, &backup.settings, settings, observer);
        Ok(backup.restore(ENGINES, &self.0.at, name, &configure, Resumption::Enabled, observer)?)
    }

    /// Deletes what an interrupted restore of the volume `name` has written.
    pub fn discard_restore(&self, name: &str) -> Result<()> {
        Ok(backup_volumes::discard_restore(&self.0.at, name)?)
    }
}

fn attributes(layout: &Layout) -> Vec<String> {
    let all = Change {
        replicas: Some((layout.norm, layout.min)),
        tier: Some(layout.tier),
        failure_domain: FailureDomain::of(layout),
        durability: Some(layout.durability),
        chunk_log2: Some(layout.chunk_log2),
        ..Change::between(layout, layout)
    };
    all.to_string().split(' ').map(String::from).collect()
}

/// Returns the layout of a restored volume, and the saved replicas if the cluster has too few servers for them.
fn restored_layout(
    link: &mut Link,
    default: Layout,
    saved: &[String],
    given: &Settings,
) -> anyhow::Result<(Layout, Option<(u8, u8)>)> {
    let mut wanted = carry_layout(Operation::Restore, Change::parse(saved)?.of(default), default);
    let servers = link.status()?.cs.len();
    // The restore could not even write with those.
    let lacks_servers = given.layout.replicas.is_none() && servers < wanted.norm.into() && wanted.norm > default.norm;
    let lacking = lacks_servers.then_some((wanted.norm, wanted.min));
    if lacks_servers {
        (wanted.norm, wanted.min) = (default.norm, default.min);
    }
    Ok((given.layout.of(wanted), lacking))
}

fn configure(
    link: &mut Link,
    file: &VolumeFile,
    saved: &VolumeSettings,
    given: &Settings,
    observer: &dyn Observer,
) -> anyhow::Result<()> {
    let (wanted, lacking) = restored_layout(link, file.layout, &saved.attributes, given)?;
    if let Some((norm, min)) = lacking {
        observer.warn(&format!(
            "this cluster has too few chunk servers for replicas={norm}:{min}, so volume `{}` gets replicas={}:{}",
            file.name, wanted.norm, wanted.min
        ));
    }
    // The encoding comes last, because it must suit the other attributes.
    let layout = Change::between(&file.layout, &wanted.with_encoding(None));
    let access = given.access.or(AccessMode::from_name(&saved.access));
    let (iops, bandwidth) = (given.iops.or(saved.iops), given.bandwidth.or(saved.bandwidth));
    Settings { layout, access, iops, bandwidth, ..*given }.apply(link, file, observer)?;

    given.layout.check_quiet_period(wanted, &format!("volume `{}`", file.name))?;
    let Some(encoding) = wanted.encoding() else { return Ok(()) };
    let is_saved = given.layout.encoding.is_none();
    let allows_less_redundancy = is_saved || given.layout.allows_less_redundancy;
    let layout = Change { allows_less_redundancy, ..Change::between(&wanted, &wanted) };
    match (Settings { layout, ..Settings::default() }).apply(link, file, observer) {
        Err(e) if is_saved => {
            observer.warn(&format!("volume `{}` does not get encoding={}: {e:#}", file.name, encoding.scheme))
        }
        result => result?,
    }
    Ok(())
}
