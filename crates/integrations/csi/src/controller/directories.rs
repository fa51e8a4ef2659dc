//! Creates, fills and deletes the directories of ReadWriteMany claims.
//!
//! A directory gets its label first and its quota last, so one without a quota is unfinished. Filling it from a source runs in the
//! background, because that takes longer with each file.

use super::Controller;
use super::backups::classify;
use super::creation::Wanted;
use crate::error::{Error, Result};
use crate::operations::step;
use crate::plan::names::{self, BackupHandle, DIRECTORIES, SnapshotId, Storage};
use crate::plan::parameters::{Label, Source};
use manage::ErrorKind;
use manage::files::{Location, QuotaChange};
use manage::layout::Change;
use manage::volumes::{Settings, TOO_FEW_SERVERS};
use tonic::Code;

/// What a new directory is filled from.
enum Origin {
    /// A snapshot of a directory. That of a clone is taken once the clone's label names it.
    Snapshot {
        id: String,
        name: String,
    },
    Backup(BackupHandle),
}

impl Controller {
    pub(super) fn ensure_directory(&self, name: &str, wanted: &Wanted) -> Result<u64> {
        self.check_has_directories()?;
        require!(self.cluster.volumes().state(name)?.is_none(), AlreadyExists, "`{name}` exists as a volume");
        let files = self.cluster.files();
        let quota = files.subdirectory(DIRECTORIES, name)?.map(|existing| existing.quota);
        let label = Label::decode(&files.subdirectory_label(DIRECTORIES, name)?);
        let is_decided = label.source.is_some() || quota.is_some_and(|quota| quota > 0);
        require!(
            !is_decided || label.source == wanted.source,
            AlreadyExists,
            "directory `{name}` exists with another source"
        );
        let size = match (quota, &wanted.source) {
            (Some(quota @ 1..), _) => {
                require!(wanted.range.contains(quota), AlreadyExists, "directory `{name}` exists with {quota} bytes");
                // Another controller may have been faster.
                self.restores.stop(name).map(|()| quota)?
            }
            (_, None) => {
                let size = wanted.range.for_empty(&wanted.capabilities)?;
                self.prepare_directory(name, quota.is_none(), &wanted.settings)?;
                self.set_quota(name, size).map(|()| size)?
            }
            (_, Some(source)) => {
                let origin = self.origin_of(name, source)?;
                let label = if is_decided { label } else { self.begin_copy(name, quota.is_none(), &origin, wanted)? };
                self.fill(name, &label, origin).or_else(|error| self.give_up(name, error))?;
                label.size
            }
        };
        self.remove_clone_base(name, wanted.source.as_ref()).map(|()| size)
    }

    fn prepare_directory(&self, name: &str, is_new: bool, settings: &Settings) -> Result<()> {
        let files = self.cluster.files();
        if is_new {
            files.create_subdirectory(DIRECTORIES, name)?;
            step(format_args!("created directory {name}"));
        }
        let result = self.set_directory(name, settings).and_then(|()| {
            let is_placeable = files.subdirectory_space(DIRECTORIES, name)?.is_none_or(|space| space.total > 0);
            require!(is_placeable, ResourceExhausted, "cannot create directory `{name}`: {TOO_FEW_SERVERS}");
            Ok(())
        });
        if result.as_ref().is_err_and(is_final) {
            files.remove_subdirectory(DIRECTORIES, name)?;
        }
        result
    }

    fn origin_of(&self, clone: &str, source: &Source) -> Result<Origin> {
        let (id, name) = match source {
            Source::Volume(id) => (self.prefix.existing_storage(id).map(|_| id.as_str())?, names::clone_base(clone)),
            Source::Snapshot(id) => match (BackupHandle::parse(id)?, self.prefix.snapshot(id)) {
                (Some(handle), _) => return Ok(Origin::Backup(handle)),
                (None, Some(SnapshotId { volume, name })) => (volume, name.into()),
                (None, None) => return Err(error!(NotFound, "snapshot `{id}` does not exist")),
            },
        };
        require!(names::is_directory(id), InvalidArgument, "a ReadWriteMany directory cannot be made from a volume");
        Ok(Origin::Snapshot { id: id.into(), name })
    }

    /// Checks the source before it creates anything.
    fn begin_copy(&self, name: &str, is_new: bool, origin: &Origin, wanted: &Wanted) -> Result<Label> {
        let least = match origin {
            Origin::Backup(handle) => self.size_of_directory_backup(handle)?,
            Origin::Snapshot { id, name } if names::is_clone_base(name) => self.complete_directory(&id[1..])?.quota,
            Origin::Snapshot { id, name } => {
                let found = self.find_snapshot(SnapshotId { volume: id, name })?;
                found.ok_or_else(|| error!(NotFound, "snapshot `{id}@{name}` does not exist"))?.snapshot.size
            }
        };
        let size = wanted.range.at_least(least)?;
        let label = Label { size, source: wanted.source.clone(), parameters: wanted.parameters.clone() };
        self.prepare_directory(name, is_new, &wanted.settings)?;
        self.cluster.files().label_subdirectory(DIRECTORIES, name, &label.encode())?;
        step(format_args!("recorded the source of directory {name}"));
        Ok(label)
    }

    fn fill(&self, name: &str, label: &Label, origin: Origin) -> Result<()> {
        let (cluster, directory, size) = (self.cluster.clone().without_timeout(), name.to_owned(), label.size);
        match origin {
            Origin::Snapshot { id, name: snapshot } => {
                let find = || self.find_snapshot(SnapshotId { volume: &id, name: &snapshot });
                if names::is_clone_base(&snapshot) && find()?.is_none() {
                    self.take_snapshots(&[&id], &snapshot)?;
                }
                let holder =
                    find()?.ok_or_else(|| error!(NotFound, "snapshot `{id}@{snapshot}` does not exist"))?.holder;
                self.restores.run(name, label.clone(), move |observer| {
                    let (cluster, origin) = (cluster.with_observer(observer), (&holder[1..], snapshot.as_str()));
                    match cluster.files().clone_subdirectory(DIRECTORIES, origin, &directory, size) {
                        // The origin may have been renamed. The next call looks for it again.
                        Err(e) if e.kind() == ErrorKind::NotFound => return Err(error!(Aborted, "{e:#}")),
                        result => result?,
                    }
                    step(format_args!("filled directory {directory} from {id}@{snapshot}"));
                    Ok(())
                })
            }
            Origin::Backup(handle) => {
                let targets = self.backup_targets.clone();
                let result = self.restores.run(name, label.clone(), move |observer| {
                    let cluster = cluster.with_observer(observer);
                    let target = targets.open(&cluster, &handle.target)?;
                    let backup = target.open_path(&handle.directory(), Some(&handle.backup)).map_err(classify)?;
                    cluster.files().restore_subdirectory(DIRECTORIES, &backup, &directory, size)?;
                    // The step may end the process, which must not leave its lock in the target.
                    drop(backup);
                    step(format_args!("restored directory {directory}"));
                    Ok(())
                });
                // Kubernetes would otherwise retry a damaged backup for a deleted claim.
                result.map_err(|e| if e.code == Code::Unavailable { Error { code: Code::Internal, ..e } } else { e })
            }
        }
    }

    /// After a final error, Kubernetes assumes that nothing is left.
    fn give_up(&self, name: &str, error: Error) -> Result<()> {
        if is_final(&error) && error.code != Code::AlreadyExists {
            match self.cluster.files().subdirectory(DIRECTORIES, name)? {
                Some(complete) if complete.quota > 0 => return Ok(()),
                _ => self.remove_directory(name)?,
            }
        }
        Err(error)
    }

    pub(super) fn set_directory(&self, name: &str, settings: &Settings) -> Result<()> {
        if let Some(schedule) = settings.backup_schedule {
            self.cluster.files().schedule_subdirectory(DIRECTORIES, name, schedule)?;
        }
        self.change_directory(name, settings.layout, QuotaChange::default())
    }

    pub(super) fn set_quota(&self, name: &str, size: u64) -> Result<()> {
        self.change_directory(name, Change::default(), QuotaChange { bytes: Some(size), files: None })?;
        step(format_args!("set the quota of directory {name} to {size} bytes"));
        Ok(())
    }

    fn change_directory(&self, name: &str, layout: Change, quota: QuotaChange) -> Result<()> {
        let location = Location { path: &format!("/{DIRECTORIES}/{name}"), inode: None };
        Ok(self.cluster.files().set_attributes(location, layout, quota, true).map(drop)?)
    }

    /// Snapshots must outlive their directory, so one that has any is only renamed and emptied.
    pub(super) fn remove_directory(&self, name: &str) -> Result<()> {
        self.check_has_directories()?;
        self.restores.stop(name)?;
        let files = self.cluster.files();
        self.remove_clone_base(name, Label::decode(&files.subdirectory_label(DIRECTORIES, name)?).source.as_ref())?;
        if files.subdirectory_snapshots(DIRECTORIES, name)?.is_empty() {
            self.delete_directory(name)?;
        } else {
            files.rename_subdirectory(DIRECTORIES, name, &names::deleted(name))?;
            step(format_args!("renamed directory {name}, whose snapshots remain"));
        }
        files.empty_subdirectory(DIRECTORIES, &names::deleted(name)).map_err(retry_conflict)?;
        self.purge(&Storage::Directory(name).id())
    }

    /// Unlike that of a volume, the snapshot for a clone is needed until the clone is complete.
    pub(super) fn purge_directory(&self, name: &str) -> Result<()> {
        let name = names::deleted(name);
        match self.cluster.files().subdirectory_snapshots(DIRECTORIES, &name)?.is_empty() {
            true => self.delete_directory(&name),
            false => Ok(()),
        }
    }

    fn delete_directory(&self, name: &str) -> Result<()> {
        if self.cluster.files().remove_subdirectory(DIRECTORIES, name).map_err(retry_conflict)? {
            step(format_args!("deleted directory {name}"));
        }
        Ok(())
    }
}

fn is_final(error: &Error) -> bool {
    !matches!(error.code, Code::Aborted | Code::Unavailable | Code::DeadlineExceeded)
}

fn retry_conflict(error: manage::Error) -> Error {
    match error.kind() {
        ErrorKind::InUse | ErrorKind::NotFound => {
            error!(Aborted, "{error:#}; a backup or another call is still using the directory")
        }
        _ => error.into(),
    }
}
