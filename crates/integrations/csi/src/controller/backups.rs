//! Presents a backup as a snapshot, from which claims can be restored.
//!
//! Only a VolumeSnapshotContent can name a backup. That object belongs to no namespace, so an administrator decides who gets
//! which data. Nothing here deletes a backup.

use super::creation::Wanted;
use super::{Controller, bytes};
use crate::error::{Error, Result};
use crate::operations::step;
use crate::plan::names::{BackupHandle, Storage};
use crate::plan::parameters::Label;
use bpfman_csi::v1::Snapshot;
use manage::backups::{Backup, Defaults, Target};
use manage::{Cluster, ErrorKind};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use tonic::Code;

/// Opens each target for one thread at a time, because deriving its key takes 64 MiB.
#[derive(Default)]
pub struct BackupTargets(Mutex<BTreeMap<String, Arc<Mutex<()>>>>);

impl BackupTargets {
    /// The map keeps only the targets that threads are using, because a snapshot handle can have any name.
    fn turn(&self, name: &str) -> Arc<Mutex<()>> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, turn| Arc::strong_count(turn) > 1);
        all.entry(name.into()).or_default().clone()
    }

    /// Reads the target's file each time, because the kubelet replaces that file when its Secret changes.
    pub(super) fn open(&self, cluster: &Cluster, name: &str) -> Result<Target> {
        let turn = self.turn(name);
        let _turn = turn.lock().unwrap_or_else(PoisonError::into_inner);
        cluster.backups().targets().open(Some(name)).map_err(manage::Error::from).map_err(|e| match e.kind() {
            ErrorKind::NotFound | ErrorKind::PermissionDenied => error!(
                FailedPrecondition,
                "the controller has no backup target `{name}`; put that file from /etc/pstorage/backup-targets into the Secret \
                 that the chart's value `backupTargetsSecret` names"
            ),
            _ => e.into(),
        })
    }
}

pub(super) fn classify(error: anyhow::Error) -> Error {
    manage::Error::from(error).into()
}

fn size_of_directory(backup: &Backup, handle: &BackupHandle) -> Option<u64> {
    backup.directories.iter().find(|directory| directory.path == handle.directory()).map(|directory| directory.size)
}

impl Controller {
    fn find_backup(&self, handle: &BackupHandle) -> Result<Option<Backup>> {
        let target = self.backup_targets.open(&self.cluster, &handle.target)?;
        match target.find(std::slice::from_ref(&handle.backup)).map_err(classify) {
            Err(e) if e.code == Code::NotFound => Ok(None),
            found => Ok(found?.1.pop()),
        }
    }

    /// Returns `None` if the target has no such backup.
    pub(super) fn describe_backup(&self, id: &str, handle: &BackupHandle) -> Result<Option<Snapshot>> {
        let _guard = self.in_progress.begin(id)?;
        Ok(self.find_backup(handle)?.and_then(|backup| {
            let (source, size) = match backup.image(&handle.volume) {
                Some(image) => (Storage::Volume(&handle.volume), image.size),
                None => (Storage::Directory(&handle.volume), size_of_directory(&backup, handle)?),
            };
            Some(Snapshot {
                size_bytes: bytes(size),
                snapshot_id: id.into(),
                source_volume_id: source.id(),
                creation_time: Some(prost_types::Timestamp { seconds: backup.time.as_second(), nanos: 0 }),
                ready_to_use: true,
                group_snapshot_id: String::new(),
            })
        }))
    }

    pub(super) fn size_of_directory_backup(&self, handle: &BackupHandle) -> Result<u64> {
        let (BackupHandle { target, backup: id, .. }, path) = (handle, handle.directory());
        let size = self.find_backup(handle)?.and_then(|backup| size_of_directory(&backup, handle));
        size.ok_or_else(|| error!(NotFound, "target `{target}` has no backup {id} of directory `{path}`"))
    }

    /// Succeeds once the volume exists. It then has the backup's size, and its label has the size that it should get.
    pub(super) fn ensure_restored(&self, name: &str, handle: BackupHandle, wanted: &Wanted) -> Result<()> {
        if self.cluster.volumes().state(name)?.is_some() {
            // Another controller may have been faster.
            return self.restores.stop(name);
        }
        let Wanted { range, settings, .. } = *wanted;
        let request =
            Label { size: range.required, source: wanted.source.clone(), parameters: wanted.parameters.clone() };
        let (cluster, targets) = (self.cluster.clone().without_timeout(), self.backup_targets.clone());
        let (volume, label) = (name.to_owned(), request.clone());
        let result = self.restores.run(name, request, move |observer| {
            let (cluster, BackupHandle { target, volume: original, backup: id }) =
                (cluster.with_observer(observer), handle);
            let backup = targets.open(&cluster, &target)?.open_volume(&original, Some(&id)).map_err(classify)?;
            let label = Label { size: range.at_least(backup.size())?, ..label };
            tracing::info!("restoring volume {volume} from {original} in backup {id} of target {target}");
            cluster.backups().provision(&backup, &volume, &settings, Defaults::Cluster, &label.encode())?;
            // The step may end the process, which must not leave its lock in the target.
            drop(backup);
            step(format_args!("restored volume {volume}"));
            Ok(())
        });
        match result {
            // Nothing is left, so the code must be final. Kubernetes would otherwise retry a damaged backup for a deleted claim.
            Err(e) if e.code == Code::Unavailable && self.cluster.volumes().state(name)?.is_none() => {
                Err(Error { code: Code::Internal, ..e })
            }
            result => result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_targets_in_use_have_a_mutex() {
        let targets = BackupTargets::default();
        let held = targets.turn("held");
        (0..100).for_each(|n| drop(targets.turn(&n.to_string())));
        assert!(Arc::ptr_eq(&held, &targets.turn("held")));
        assert_eq!(targets.0.lock().unwrap().len(), 1);
    }
}
