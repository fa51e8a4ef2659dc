//! Lists, creates, restores and deletes the backups in a target.

use super::backup_maintenance::{PruneResult, VerifyResult};
use super::backup_targets::{InBackupTarget, start, with_target};
use super::settings::with_settings;
use super::volumes::with_key;
use crate::input::{Body, Path, Query, Retry};
use crate::output::{Accepted, Remote};
use crate::paging::{Limit, Page, Paging};
use crate::values::{
    BackupId, BackupTargetName, ClusterPath, Cursor, EncryptionKey, Int, Rate, SourceId, Time, VolumeName,
};
use crate::{Call, Destruction, Error, destructive};
use manage::ErrorKind;
use manage::backups::{
    self, Defaults, Filter, METADATA, cluster_id_of, cluster_of, is_damaged, schedule_of, source_id,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const VOLUMES_MAX: usize = 64;

#[derive(Deserialize, JsonSchema)]
pub struct InBackup {
    target: BackupTargetName,
    /// The id, or its start.
    backup: BackupId,
}

#[derive(Clone, Serialize, JsonSchema)]
pub struct Backup {
    /// It is also the id of restic's snapshot.
    id: String,
    time: Time,
    /// The name of the cluster that it comes from.
    cluster: String,
    /// Several clusters can have one name.
    cluster_id: String,
    /// The host that has made it.
    host: String,
    /// The schedule that has made it.
    schedule: Option<String>,
    volumes: Vec<BackedUpVolume>,
    directories: Vec<BackedUpDirectory>,
    /// It holds the cluster's metadata.
    metadata: bool,
    /// All its data has been read back at this time or later. It is null if that is unknown, and in the results of operations.
    proved: Option<Time>,
    /// restic has rewritten it, and may have removed parts. A verification finds out.
    rewritten: bool,
    /// Sorts the backups by time.
    #[serde(skip)]
    cursor: String,
}

#[derive(Clone, Serialize, JsonSchema)]
struct BackedUpVolume {
    name: String,
    /// Distinguishes it from other volumes that have had its name.
    volume_id: String,
    size: u64,
    /// The volume had lost data when it was backed up.
    damaged: bool,
}

#[derive(Clone, Serialize, JsonSchema)]
struct BackedUpDirectory {
    path: String,
    /// Distinguishes it from other directories that have had its path.
    volume_id: String,
    /// The sum of the sizes of its files.
    size: u64,
    /// The number of files, directories and other entries below it.
    files: u64,
    /// Some of its files had lost data when they were backed up.
    damaged: bool,
    /// It lacks files that could not be read or stored.
    incomplete: bool,
}

impl From<&backups::Backup> for Backup {
    fn from(backup: &backups::Backup) -> Backup {
        let volumes = backup.images.iter().filter(|image| image.name != METADATA);
        Backup {
            id: backup.id.to_string(),
            time: Time(backup.time.as_second().try_into().unwrap_or(0)),
            cluster: cluster_of(backup).into(),
            cluster_id: cluster_id_of(backup).into(),
            host: backup.hostname.clone(),
            schedule: schedule_of(backup).map(String::from),
            volumes: volumes
                .map(|image| BackedUpVolume {
                    name: image.name.clone(),
                    volume_id: source_id(backup, &image.name),
                    size: image.size,
                    damaged: is_damaged(backup, &image.name),
                })
                .collect(),
            directories: Vec::from_iter(backup.directories.iter().map(|directory| BackedUpDirectory {
                path: directory.path.clone(),
                volume_id: source_id(backup, &directory.path),
                size: directory.size,
                files: directory.files,
                damaged: is_damaged(backup, &directory.path),
                incomplete: backups::is_incomplete(backup, &directory.path),
            })),
            metadata: backup.image(METADATA).is_some(),
            proved: backup.proved.map(|time| Time(time.as_second().try_into().unwrap_or(0))),
            rewritten: backup.is_rewritten,
            cursor: format!("{:021}-{}", backup.time.as_nanosecond().max(0), backup.id),
        }
    }
}

/// The field for the kind of the operation is set, and the others are null.
#[derive(Clone, Default, Serialize, JsonSchema)]
pub struct BackupReport {
    pub created: Option<CreatedBackup>,
    pub verified: Option<VerifyResult>,
    pub pruned: Option<PruneResult>,
}

#[derive(Clone, Serialize, JsonSchema)]
pub struct CreatedBackup {
    backup: Backup,
    /// The bytes that were read from the volumes or directories.
    read: u64,
    uploaded: u64,
    /// The number of requests to the target.
    requests: u64,
    /// The first 100 files that could not be read or stored. If there are any, the operation fails, although the backup exists.
    skipped: Vec<SkippedFile>,
    skipped_count: u64,
}

#[derive(Clone, Serialize, JsonSchema)]
struct SkippedFile {
    path: String,
    cause: String,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BackupFilter {
    /// Lists only the backups that contain this volume.
    volume: Option<VolumeName>,
    /// Lists only the backups with this `cluster_id`, or its start.
    cluster_id: Option<SourceId>,
    /// Lists only the backups of the volume or directory with this `volume_id`, or its start.
    volume_id: Option<SourceId>,
    /// The `next` of the previous page.
    after: Option<Cursor>,
    /// The most items in the page. The default is 1000.
    limit: Option<Limit>,
}

pub fn list(
    call: Call,
    (Path(at), Query(query)): (Path<InBackupTarget>, Query<BackupFilter>),
) -> Result<Remote<Page<Backup>>, Error> {
    let BackupFilter { volume, cluster_id, volume_id, after, limit } = query;
    let filter = Filter { cluster: cluster_id.map(|id| id.0), source: volume_id.map(|id| id.0), own_cluster: None };
    let selected =
        with_target(&call, &at.target, |target| Ok(filter.apply(&target.list_with_proofs()?, volume.as_deref())?))?;
    Ok(Remote(Paging { after, limit }.page(selected.iter().map(Backup::from), |backup| &backup.cursor)))
}

pub fn get(call: Call, Path(InBackup { target, backup }): Path<InBackup>) -> Result<Remote<Backup>, Error> {
    let (_, found) = with_target(&call, &target, |target| Ok(target.find(std::slice::from_ref(&backup.0))?))?;
    let damaged = || Error::of(ErrorKind::Other, format!("backup {} is damaged; verify its target", backup.0));
    found.first().map(|backup| Remote(backup.into())).ok_or_else(damaged)
}

pub fn deletion(Path(at): &Path<InBackup>) -> Destruction {
    destructive::backups::deletion(&at.target, &at.backup)
}

pub fn delete(call: Call, Path(InBackup { target, backup }): Path<InBackup>) -> Result<(), Error> {
    with_target(&call, &target, |target| Ok(target.delete(&target.find(&[backup.0])?.0)?))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewBackup {
    #[schemars(length(min = 1, max = VOLUMES_MAX), extend("uniqueItems" = true))]
    volumes: Option<Vec<VolumeName>>,
    /// Instead of `volumes`.
    #[schemars(length(min = 1, max = VOLUMES_MAX), extend("uniqueItems" = true))]
    directories: Option<Vec<ClusterPath>>,
    /// The paths to leave out of the directories. `*` matches within one name, and `**` any number of names.
    #[serde(default)]
    exclude: Vec<String>,
    /// The most bytes per second to read.
    rate: Option<Rate>,
}

pub fn create(
    call: Call,
    (Path(at), Body(NewBackup { volumes, directories, exclude, rate }), retry): (
        Path<InBackupTarget>,
        Body<NewBackup>,
        Retry,
    ),
) -> Result<Accepted, Error> {
    let lengths = [volumes.as_ref().map(Vec::len), directories.as_ref().map(Vec::len)];
    let (valid, rule) = (1..=VOLUMES_MAX, format!("`volumes` or `directories` must have 1 to {VOLUMES_MAX} names"));
    // The schema limits each list, but not their sum.
    if lengths.iter().flatten().any(|length| !valid.contains(length)) {
        return Err(Error::malformed(rule));
    } else if !valid.contains(&lengths.iter().flatten().sum()) {
        return Err(Error::of(ErrorKind::InvalidInput, rule));
    }
    let (volumes, directories) = (volumes.unwrap_or_default(), directories.unwrap_or_default());
    let (monitor, only) = (call.monitor.clone(), volumes.first().filter(|_| volumes.len() == 1).cloned());
    start(call, (at.target, only), retry, move |cluster, mut target| {
        target.set_rate(rate.map(Int::get));
        let names = Vec::from_iter(volumes.iter().map(|name| &**name).chain(directories.iter().map(|path| &**path)));
        target.set_exclusions(backups::exclusions(&exclude, &names)?);
        let done = cluster.backups().create(&target, &names)?;
        let created = Some(CreatedBackup {
            backup: Backup::from(&done.backup),
            read: done.bytes_read,
            uploaded: done.bytes_uploaded,
            requests: done.requests,
            skipped: done.skipped.first.iter().cloned().map(|(path, cause)| SkippedFile { path, cause }).collect(),
            skipped_count: done.skipped.count,
        });
        monitor.report(BackupReport { created, ..BackupReport::default() });
        Ok(done.check_complete()?)
    })
}

with_settings! {
    /// The settings that are absent are those that the volume had, except that it names no backup schedule.
    pub struct Restoration {
        /// The name that the volume had when it was backed up.
        volume: VolumeName,
        /// The name of the new volume. By default, it is `volume`.
        name: Option<VolumeName>,
        /// By default, an encrypted volume needs the key that it had. A plain one cannot be encrypted.
        encryption_key: Option<EncryptionKey>,
        /// The most bytes per second to write.
        rate: Option<Rate>,
        /// Continues past damage in the backup, and leaves zeros there. The volume is then created with the mark of damaged
        /// data, and the operation fails.
        salvage: Option<bool>,
    }
}

fn restore_options(salvage: Option<bool>) -> backups::RestoreOptions {
    let on_damage = if salvage == Some(true) { backups::OnDamage::Continue } else { backups::OnDamage::Fail };
    backups::RestoreOptions { on_damage, ..backups::RestoreOptions::default() }
}

pub fn restore(
    call: Call,
    (Path(at), Body(how), retry): (Path<InBackup>, Body<Restoration>, Retry),
) -> Result<Accepted, Error> {
    let (settings, name) = (with_key(how.settings()?, &how.encryption_key)?, how.name.unwrap_or(how.volume.clone()));
    let label = retry.0.as_ref().map(|fingerprint| fingerprint.label());
    start(call, (at.target, Some(name.clone())), retry, move |cluster, mut target| {
        let is_restored = || match cluster.volumes().state(&name)? {
            Some(existing) if Some(&existing.label) != label.as_ref() => {
                Err(Error::of(ErrorKind::Exists, format!("volume `{}` already exists; give another `name`", name.0)))
            }
            existing => Ok(existing.is_some()),
        };
        if is_restored()? {
            return Ok(());
        }
        target.set_rate(how.rate.map(Int::get));
        target.set_restore_options(restore_options(how.salvage));
        let (backup, label) = (target.open_volume(&how.volume, Some(&at.backup))?, label.as_deref());
        match cluster.backups().provision(&backup, &name, &settings, Defaults::Backup, label.unwrap_or_default()) {
            // Another server may have run the same request.
            Err(e) if e.kind() == ErrorKind::Exists && is_restored()? => Ok(()),
            result => Ok(result.map(drop)?),
        }
    })
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PathRestoration {
    /// A directory of the backup, or anything below one.
    path: ClusterPath,
    /// It must not exist, but its parent must. By default, it is `path`.
    destination: Option<ClusterPath>,
    /// The most bytes per second to write.
    rate: Option<Rate>,
    /// Continues past damage in the backup. The affected files get the mark of damaged data, and the operation fails at its end.
    salvage: Option<bool>,
}

pub fn restore_path(
    call: Call,
    (Path(at), Body(how), retry): (Path<InBackup>, Body<PathRestoration>, Retry),
) -> Result<Accepted, Error> {
    start(call, (at.target, None), retry, move |cluster, mut target| {
        target.set_rate(how.rate.map(Int::get));
        target.set_restore_options(restore_options(how.salvage));
        let backup = target.open_path(&how.path, Some(&at.backup))?;
        let destination = how.destination.as_ref().unwrap_or(&how.path);
        let damage = cluster.backups().restore_path(&backup, destination)?.describe_damage(destination);
        damage.map_or(Ok(()), |damage| Err(Error::of(ErrorKind::Other, damage)))
    })
}
