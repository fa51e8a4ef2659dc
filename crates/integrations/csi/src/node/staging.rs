//! Stages a volume or directory, which makes it available once on this node.

use super::devices::SYNCED_MARKER;
use super::mounts::{self, Mount};
use super::{Node, devices, file_systems, resolve};
use crate::error::{Error, Result, required};
use crate::plan::attachment::{self, Access};
use crate::plan::capability::{Capability, FileSystem, Form};
use crate::plan::format::{self, Preparation};
use crate::plan::names::Storage;
use anyhow::Context;
use blockdev::{Mapping, State};
use bpfman_csi::v1::*;
use manage::volumes::Formatting;
use std::fs;
use std::path::{Path, PathBuf};
use tonic::Code;

const REPLAY_MARKER: &str = ".replay";

impl Node {
    pub fn node_stage_volume(&self, request: NodeStageVolumeRequest) -> Result<NodeStageVolumeResponse> {
        let id = required(&request.volume_id, "volume id")?;
        let point = resolve(&request.staging_target_path, "staging target path")?;
        let capability = Capability::parse(request.volume_capability.as_ref())?;
        let storage = self.prefix.existing_storage(id)?;
        capability.check_fits(storage).map_err(|e| error!(FailedPrecondition, "{}", e.message))?;
        let _guard = self.in_progress.begin(id)?;
        self.stage(storage, &point, &capability).map(|()| NodeStageVolumeResponse {})
    }

    /// Also replaces a device or mount that has failed.
    pub(super) fn stage(&self, storage: Storage, point: &Path, capability: &Capability) -> Result<()> {
        let name = match storage {
            Storage::Directory(name) => return self.stage_directory(name, point, capability),
            Storage::Volume(name) => name,
        };
        let access = if capability.is_read_only() { Access::Read } else { Access::Write };
        let attempt = |access| {
            let device = self.ensure_device(name, point, access)?;
            _ = fs::remove_file(self.file_of(name, SYNCED_MARKER)?);
            let is_block = capability.form == Form::Block;
            Result::Ok(if is_block { Ok(()) } else { self.stage_file_system(name, &device, point, capability) })
        };
        let stage = |access| attempt(access)?.map_err(|e| self.undo_staging(name, e));
        if access == Access::Write {
            return stage(access);
        }
        // A snapshot of a mounted file system has changes in its journal, and the kernel cannot mount it from a read-only device.
        // The marker lets a repeated call continue with the replay.
        let marker = self.file_of(name, REPLAY_MARKER)?;
        if !marker.exists() {
            match attempt(Access::Read)? {
                Err(e) if e.code == Code::Internal => {
                    tracing::info!("replaying the journal of {name}, after: {}", e.message)
                }
                result => return result.map_err(|e| self.undo_staging(name, e)),
            }
            fs::write(&marker, "").with_context(|| format!("failed to create `{}`", marker.display()))?;
        }
        let replayed = attempt(Access::Replay).flatten().map_err(|e| self.undo_staging(name, e));
        _ = fs::remove_file(marker);
        replayed.and_then(|()| stage(Access::Read))
    }

    /// Whether a staged volume needs no repair, as far as that can be known. A pod can start during an outage of the cluster.
    pub(super) fn is_intact(&self, name: &str, point: &Path, capability: &Capability) -> Result<bool> {
        let Some(mapping) = self.mapping(name)?.filter(|mapping| mapping.state != State::Lost) else {
            return Ok(false);
        };
        let is_mounted = || match (mounts::at(point)?, &mapping.device) {
            (Some(mount), Some(device)) => Ok::<_, Error>(!needs_new_mount(&mount, device)?),
            _ => Ok(false),
        };
        let state = || self.impatient_cluster().volumes().state(name);
        let is_fenced = || matches!(state(), Ok(Some(volume)) if self.is_fenced(&mapping, &volume));
        Ok((capability.form == Form::Block || is_mounted()?) && !is_fenced())
    }

    /// The kubelet does not unstage a volume after a final error. So either the device is removed, or the error is not final.
    fn undo_staging(&self, name: &str, error: Error) -> Error {
        let undo = || {
            let Some(mapping) = self.mapping(name)? else { return Ok(()) };
            let all = mapping.device.as_deref().map(mounts::of_device).transpose()?;
            require!(all.is_none_or(|all| all.is_empty()), Aborted, "the volume is mounted");
            self.unmap(&mapping)
        };
        match undo() {
            Ok(()) => self.daemons.remove_log(name),
            Err(_) if error.code == Code::AlreadyExists => {}
            Err(_) => return Error { code: Code::Aborted, ..error },
        }
        error
    }

    fn ensure_device(&self, name: &str, point: &Path, access: Access) -> Result<PathBuf> {
        // A mapping that runs had its writer before the query.
        let mapping = self.mapping(name)?;
        let volume =
            self.cluster.volumes().state(name)?.ok_or_else(|| error!(NotFound, "volume `{name}` does not exist"))?;
        attachment::check_access(&volume, &self.id, access)?;
        let is_read_only = access == Access::Read;
        let is_published = attachment::is_published(&volume.attachment, &self.id);
        match mapping {
            Some(Mapping { state: State::Starting, .. }) => {
                return Err(error!(Aborted, "the device of volume `{name}` is still being created"));
            }
            Some(old) if old.state == State::Lost || self.is_fenced(&old, &volume) => {
                self.remove_device(&old, point)?
            }
            Some(old) if old.read_only != is_read_only => {
                // A reader changes its device before and after a replay.
                require!(!is_published, AlreadyExists, "volume `{name}` is staged with another access mode");
                self.remove_device(&old, point)?;
            }
            Some(Mapping { state: State::Running, device: Some(device), .. }) => return Ok(device),
            Some(paused) => return self.map(name, is_read_only, paused.driver),
            None => unmount_last(point, &abandoned_mounts(point)?, None)?,
        }
        if !is_read_only && attachment::must_become_target(&volume.attachment, &self.id) {
            self.cluster.volumes().become_target(name, &self.id)?;
        }
        let device = self.map(name, is_read_only, self.driver)?;
        devices::set_write_protection(&device, false)?;
        Ok(device)
    }

    /// Unmounts the staging path and unmaps the device, unless it is still published. A device node that stayed in a pod would
    /// lead to the next volume that gets its number.
    fn remove_device(&self, mapping: &Mapping, point: &Path) -> Result<()> {
        let all = mapping.device.as_deref().map_or_else(|| abandoned_mounts(point), |d| Ok(mounts::of_device(d)?))?;
        let synced = self.file_of(&mapping.volume, SYNCED_MARKER)?;
        self.without_waiting_for_space(mapping, || {
            unmount_last(point, &all, Some(&synced)).and_then(|()| self.unmap(mapping))
        })
    }

    fn unstage_volume(&self, name: &str, point: &Path) -> Result<()> {
        _ = fs::remove_file(self.file_of(name, REPLAY_MARKER)?);
        match self.mapping(name)? {
            Some(mapping) => self.remove_device(&mapping, point),
            None => unmount_last(point, &abandoned_mounts(point)?, None),
        }
    }

    pub fn node_unstage_volume(&self, request: NodeUnstageVolumeRequest) -> Result<NodeUnstageVolumeResponse> {
        let id = required(&request.volume_id, "volume id")?;
        let point = resolve(&request.staging_target_path, "staging target path")?;
        let storage = self.prefix.existing_storage(id)?;
        let _guard = self.in_progress.begin(id)?;
        match storage {
            Storage::Volume(name) => self.unstage_volume(name, &point)?,
            Storage::Directory(name) => self.unstage_directory(name, &point)?,
        }
        _ = fs::remove_dir(crate::helper::replacement_of(&point));
        self.daemons.remove_log(storage.name());
        Ok(NodeUnstageVolumeResponse {})
    }

    /// Without space, mkfs would wait until there is some, and keep all other calls for the volume out.
    fn check_space(&self, name: &str) -> Result<()> {
        match crate::space::problem(&self.cluster, Storage::Volume(name))? {
            Some(problem) => Err(error!(ResourceExhausted, "cannot format volume `{name}`: {problem}")),
            None => Ok(()),
        }
    }

    /// Returns the device's file system, which is checked, or created if the volume has never held anything.
    fn prepare_file_system(&self, name: &str, device: &Path, capability: &Capability) -> Result<FileSystem> {
        let (volumes, content) = (self.cluster.volumes(), file_systems::examine(device)?);
        let wanted = if let Form::Local(wanted) = capability.form { Some(wanted) } else { None };
        let recorded = volumes.formatting(name)?;
        let kind = match format::decide(&content, recorded, wanted, || Ok(volumes.is_blank(name)?))? {
            Preparation::Keep(kind) if capability.is_read_only() => return Ok(kind),
            Preparation::Keep(kind) => file_systems::check(name, device, kind).map(|()| kind)?,
            Preparation::Create(kind) => {
                require!(
                    !capability.is_read_only(),
                    FailedPrecondition,
                    "the volume is read-only, and has no file system yet"
                );
                self.check_space(name)?;
                volumes.record_formatting(name, Formatting::Begun)?;
                file_systems::create(device, kind).map(|()| kind)?
            }
        };
        if recorded != Some(Formatting::Finished) {
            volumes.record_formatting(name, Formatting::Finished)?;
        }
        Ok(kind)
    }

    fn stage_file_system(&self, name: &str, device: &Path, point: &Path, capability: &Capability) -> Result<()> {
        if let Some(mount) = mounts::at(point)?.filter(|mount| mounts::is_of_device(mount, device))
            && needs_new_mount(&mount, device)?
        {
            unmount_last(point, &mounts::of_device(device)?, None)?;
        }
        let kind = match mounts::at(point)? {
            Some(mount) => FileSystem::from_name(&mount.kind)
                .filter(|kind| {
                    mounts::is_of_device(&mount, device)
                        && [Form::Mounted, Form::Local(*kind)].contains(&capability.form)
                })
                .ok_or_else(|| error!(AlreadyExists, "`{}` has another mount", point.display()))?,
            None => {
                create_directory(point)?;
                let kind = self.prepare_file_system(name, device, capability)?;
                file_systems::mount(device, kind, point, capability)?;
                kind
            }
        };
        // A clone can be larger than its source. It is usable even if it cannot grow.
        if !capability.is_read_only()
            && let Err(e) = file_systems::grow(device, kind, point)
        {
            tracing::warn!("the file system on {} may be smaller than its volume: {}", device.display(), e.message);
        }
        Ok(())
    }
}

/// Whether a staged file system has failed, or has recorded errors and can be checked because no pod has it.
fn needs_new_mount(mount: &Mount, device: &Path) -> Result<bool> {
    let has_errors = !mount.is_all_read_only && blockdev::file_system::has_recorded_errors(device);
    Ok(file_systems::has_failed(mount) || has_errors && mounts::of_device(device)?.len() == 1)
}

/// Returns all mounts of the file system on a path, if its device has been removed by force.
fn abandoned_mounts(point: &Path) -> Result<Vec<Mount>> {
    let is_mapped = |mount: &Mount| {
        ["/dev/nbd", "/dev/ublkb", "/dev/loop"].iter().any(|start| mount.source.to_string_lossy().starts_with(start))
    };
    let Some(staged) = mounts::at(point)?.filter(is_mapped) else { return Ok(Vec::new()) };
    let mut devices =
        blockdev::list(&lifecycle::notify::mappings_dir())?.into_iter().filter_map(|mapping| mapping.device);
    let is_abandoned = !devices.any(|device| device == staged.source);
    Ok(mounts::table()?.into_iter().filter(|mount| is_abandoned && mount.number == staged.number).collect())
}

/// `all` has the mounts of one volume or directory.
pub(super) fn check_unpublished(point: &Path, all: &[Mount]) -> Result<()> {
    match all.iter().find(|mount| mount.point != point) {
        Some(other) => Err(error!(
            FailedPrecondition,
            "the volume is still mounted on `{}`; delete that pod",
            other.point.display()
        )),
        None => Ok(()),
    }
}

fn unmount_last(point: &Path, all: &[Mount], synced: Option<&Path>) -> Result<()> {
    check_unpublished(point, all)?;
    Ok(all.iter().try_for_each(|_| mounts::unmount_everywhere(point, synced))?)
}

pub(super) fn create_directory(path: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(path).with_context(|| format!("failed to create `{}`", path.display()))
}
