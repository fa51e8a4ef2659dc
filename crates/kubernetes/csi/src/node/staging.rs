//! Stages a volume or directory, which makes it available once on this node.

use super::mounts::{self, CLUSTER_FILE_SYSTEM, Mount};
use super::{Node, file_systems, resolve};
use crate::error::{Error, Result, required};
use crate::operations::step;
use crate::plan::attachment::place_of;
use crate::plan::capability::{Capability, FileSystem, Form};
use crate::plan::names::{DIRECTORIES, Storage};
use anyhow::Context;
use blockdev::{Mapping, State};
use bpfman_csi::v1::*;
use std::path::{Path, PathBuf};
use tonic::Code;

impl Node {
    pub fn node_stage_volume(&self, request: NodeStageVolumeRequest) -> Result<NodeStageVolumeResponse> {
        let id = required(&request.volume_id, "volume id")?;
        let point = resolve(&request.staging_target_path, "staging target path")?;
        let capability = Capability::parse(request.volume_capability.as_ref())?;
        let storage = self.prefix.existing_storage(id)?;
        capability.check_fits(storage).map_err(|e| error!(FailedPrecondition, "{}", e.message))?;
        let _guard = self.in_progress.begin(id)?;
        match storage {
            Storage::Directory(name) => self.stage_directory(name, &point, &capability)?,
            Storage::Volume(name) => {
                let device = self.ensure_device(name, &point, capability.is_read_only())?;
                if capability.form != Form::Block {
                    stage_file_system(&device, &point, &capability).map_err(|e| self.undo_staging(name, &device, e))?;
                }
            }
        }
        Ok(NodeStageVolumeResponse {})
    }

    /// The kubelet does not unstage a volume after a final error. So either the device is removed, or the error is not final.
    fn undo_staging(&self, name: &str, device: &Path, error: Error) -> Error {
        let undo = || {
            let is_mounted = mounts::table()?.iter().any(|mount| mounts::shows_device(mount, device));
            require!(!is_mounted, Aborted, "the volume is mounted");
            self.mapping(name)?.map_or(Ok(()), |mapping| self.unmap(&mapping))
        };
        match undo() {
            Ok(()) => self.daemons.remove_log(name),
            Err(_) if error.code == Code::AlreadyExists => {}
            Err(_) => return Error { code: Code::Aborted, ..error },
        }
        error
    }

    fn ensure_device(&self, name: &str, point: &Path, is_read_only: bool) -> Result<PathBuf> {
        // A mapping that runs had its writer before the query.
        let mapping = self.mapping(name)?;
        let volume =
            self.cluster.volumes().state(name)?.ok_or_else(|| error!(NotFound, "volume `{name}` does not exist"))?;
        // Otherwise a node that has been given up could take the volume before its successor does.
        let is_published = is_read_only || place_of(&volume.attachment, &self.id).is_some();
        require!(is_published, FailedPrecondition, "volume `{name}` is not published to {}", self.id);
        match mapping {
            Some(mapping) if mapping.state == State::Lost || self.is_fenced(&mapping, &volume) => {
                self.remove_device(&mapping, point)?;
            }
            Some(mapping) if mapping.read_only != is_read_only => {
                return Err(error!(AlreadyExists, "volume `{name}` is staged with another access mode"));
            }
            Some(Mapping { state: State::Running, device: Some(device), .. }) => return Ok(device),
            Some(Mapping { state: State::Starting, .. }) => {
                return Err(error!(Aborted, "the device of volume `{name}` is still being created"));
            }
            _ => {}
        }
        self.map(name, is_read_only)
    }

    /// Unmounts the staging path and unmaps the device, unless it is still published. A device node that stayed in a pod would
    /// lead to the next volume that gets its number.
    fn remove_device(&self, mapping: &Mapping, point: &Path) -> Result<()> {
        if let Some(device) = &mapping.device {
            let shows_device = |mount: &Mount| mounts::shows_device(mount, device);
            unmount_last(point, Vec::from_iter(mounts::table()?.into_iter().filter(shows_device)))?;
        }
        self.unmap(mapping)
    }

    pub(super) fn directory_source(&self, name: &str) -> Result<String> {
        Ok(format!("pstorage://{}/{DIRECTORIES}/{name}", self.cluster.name()?))
    }

    fn stage_directory(&self, name: &str, point: &Path, capability: &Capability) -> Result<()> {
        let source = self.directory_source(name)?;
        if let Some(mount) = mounts::at(point)? {
            let is_same = mount.source == *source && mount.is_read_only == capability.is_read_only();
            require!(is_same, AlreadyExists, "`{}` has another mount", point.display());
            if !matches!(rustix::fs::statvfs(point), Err(rustix::io::Errno::NOTCONN)) {
                return Ok(());
            }
            mounts::unmount(point)?;
        }
        let exists = self.cluster.files().subdirectory(DIRECTORIES, name)?.is_some();
        require!(exists, NotFound, "directory `/{DIRECTORIES}/{name}` does not exist");
        create_directory(point)?;
        let mut command = self.daemons.command()?;
        command.args(["mount", "-f", &source]).arg(point);
        let options =
            capability.mount_options.iter().map(String::as_str).chain(capability.is_read_only().then_some("ro"));
        // The source and the type identify the mount, so no option may change them.
        command.args(
            options.chain([format!("fsname={source},subtype=pstorage").as_str()]).flat_map(|option| ["-o", option]),
        );
        self.daemons.start(name, command, || mounts::at(point)).map_err(Error::pending)?;
        step(format_args!("mounted directory {name} on {}", point.display()));
        Ok(())
    }

    pub fn node_unstage_volume(&self, request: NodeUnstageVolumeRequest) -> Result<NodeUnstageVolumeResponse> {
        let id = required(&request.volume_id, "volume id")?;
        let point = resolve(&request.staging_target_path, "staging target path")?;
        let storage = self.prefix.existing_storage(id)?;
        let _guard = self.in_progress.begin(id)?;
        match storage {
            Storage::Volume(name) => {
                self.mapping(name)?.map_or(Ok(()), |mapping| self.remove_device(&mapping, &point))?
            }
            Storage::Directory(name) => {
                let source = self.directory_source(name)?;
                // The process of an interrupted call may have added a second mount.
                while let Some(staged) =
                    mounts::at(&point)?.filter(|m| m.kind == CLUSTER_FILE_SYSTEM && m.source == *source)
                {
                    unmount_last(&point, mounts::table()?.into_iter().filter(|m| m.number == staged.number).collect())?;
                }
            }
        }
        self.daemons.remove_log(storage.name());
        Ok(NodeUnstageVolumeResponse {})
    }
}

/// `all` has the mounts of one volume or directory.
fn unmount_last(point: &Path, all: Vec<Mount>) -> Result<()> {
    if let Some(other) = all.iter().find(|mount| mount.point != point) {
        return Err(error!(FailedPrecondition, "the volume is still mounted on `{}`", other.point.display()));
    }
    Ok(all.iter().try_for_each(|_| mounts::unmount(point))?)
}

pub(super) fn create_directory(path: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(path).with_context(|| format!("failed to create `{}`", path.display()))
}

fn stage_file_system(device: &Path, point: &Path, capability: &Capability) -> Result<()> {
    let kind = match mounts::at(point)? {
        Some(mount) => FileSystem::from_name(&mount.kind)
            .filter(|kind| {
                mounts::is_of_device(&mount, device) && [Form::Mounted, Form::Local(*kind)].contains(&capability.form)
            })
            .ok_or_else(|| error!(AlreadyExists, "`{}` has another mount", point.display()))?,
        None => {
            create_directory(point)?;
            let kind = file_systems::prepare(device, capability)?;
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
