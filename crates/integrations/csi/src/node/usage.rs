//! Measures and grows what is mounted on this node.

use super::mounts::{self, Mount};
use super::publishing::Origin;
use super::{Node, file_systems, resolve};
use crate::error::{Result, required};
use crate::plan::capability::FileSystem;
use crate::plan::capacity::Range;
use crate::plan::condition;
use crate::plan::names::Storage;
use crate::space;
use blockdev::Mapping;
use bpfman_csi::v1::volume_usage::Unit;
use bpfman_csi::v1::*;
use std::path::Path;
use std::time::{Duration, Instant};

/// A device learns of a new size within a second, unless its I/O has stalled.
const GROWTH_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

fn usage(unit: Unit, [total, used, available]: [u64; 3]) -> VolumeUsage {
    VolumeUsage {
        unit: unit.into(),
        total: total.cast_signed(),
        used: used.cast_signed(),
        available: available.cast_signed(),
    }
}

fn file_system_usage(point: &Path) -> rustix::io::Result<Vec<VolumeUsage>> {
    let fs = rustix::fs::statvfs(point)?;
    let bytes = [fs.f_blocks, fs.f_blocks.saturating_sub(fs.f_bfree), fs.f_bavail].map(|blocks| blocks * fs.f_frsize);
    let inodes = [fs.f_files, fs.f_files.saturating_sub(fs.f_ffree), fs.f_ffree];
    Ok(vec![usage(Unit::Bytes, bytes), usage(Unit::Inodes, inodes)])
}

fn describe(problem: manage::Result<Option<&str>>) -> Option<String> {
    problem.map_or_else(|e| Some(format!("I/O may be paused: {e:#}")), |problem| problem.map(String::from))
}

impl Node {
    /// A block volume has no mount on its staging path, which the kubelet may pass as its path.
    fn find(&self, id: &str, path: &Path, staging: &str) -> Result<(Origin, Option<Mount>)> {
        let (origin, mount) = (self.origin(self.prefix.existing_storage(id)?)?, mounts::at(path)?);
        let is_staging = resolve(staging, "staging target path").is_ok_and(|staging| staging == path);
        match (origin, mount) {
            (Some(origin), Some(mount)) if origin.is_shown_by(&mount) => Ok((origin, Some(mount))),
            (Some(origin @ Origin::Device { .. }), None) if is_staging => Ok((origin, None)),
            _ => Err(error!(NotFound, "volume `{id}` is not mounted on `{}`", path.display())),
        }
    }

    fn device_problem(&self, mapping: &Mapping, mount: Option<&Mount>) -> Option<String> {
        if mapping.state.advice().is_some() {
            return Some(format!("the process that serves the device has exited, and the device is {}", mapping.state));
        }
        let cluster = self.impatient_cluster();
        let examine = || {
            let volume = cluster.volumes().state(&mapping.volume)?.filter(|volume| !self.is_fenced(mapping, volume));
            manage::Result::Ok(match volume {
                None => Some("this node has been fenced from the volume, so all I/O fails; delete the pod"),
                Some(_) if mount.is_some_and(file_systems::has_failed) => {
                    Some("the file system has stopped after an error; see the kernel's log, and delete the pod")
                }
                Some(_) if mapping.read_only => None,
                Some(_) if mapping.device.as_deref().is_some_and(blockdev::file_system::has_recorded_errors) => {
                    Some("the file system has recorded errors; delete the pod, so that it is checked")
                }
                Some(volume) if !volume.has_responding_writer => Some(
                    "I/O is paused, because the volume's process has lost contact with the cluster; see its log in /var/log/pstorage",
                ),
                Some(_) => space::problem(&cluster, Storage::Volume(&mapping.volume))?,
            })
        };
        describe(examine())
    }

    pub fn node_get_volume_stats(&self, request: NodeGetVolumeStatsRequest) -> Result<NodeGetVolumeStatsResponse> {
        let (id, path) = (required(&request.volume_id, "volume id")?, resolve(&request.volume_path, "volume path")?);
        // The call can hang with its file system, and must then neither pile up nor keep other calls out.
        let _guard = self.in_progress.begin(&format!("the statistics of {}", path.display()))?;
        let (origin, mount) = self.find(id, &path, &request.staging_target_path)?;
        let (usage, problem) = match &origin {
            Origin::Directory { .. } => {
                let problem = space::problem(&self.impatient_cluster(), self.prefix.existing_storage(id)?);
                (file_system_usage(&path), describe(problem))
            }
            Origin::Device { path: device, mapping } => {
                let usage = match mount.as_ref().is_some_and(|mount| mounts::is_of_device(mount, device)) {
                    true => file_system_usage(&path),
                    false => Ok(vec![usage(Unit::Bytes, [mapping.size.unwrap_or(0), 0, 0])]),
                };
                (usage, self.device_problem(mapping, mount.as_ref()))
            }
        };
        let problem = problem.or(usage.as_ref().err().map(|e| format!("the file system does not respond: {e}")));
        let volume_condition = Some(condition::describe(problem));
        Ok(NodeGetVolumeStatsResponse { usage: usage.unwrap_or_default(), volume_condition })
    }

    pub fn node_expand_volume(&self, request: NodeExpandVolumeRequest) -> Result<NodeExpandVolumeResponse> {
        let (id, path) = (required(&request.volume_id, "volume id")?, resolve(&request.volume_path, "volume path")?);
        let range = Range::parse(request.capacity_range.as_ref())?;
        let _guard = self.in_progress.begin(id)?;
        let (Origin::Device { path: device, mapping }, _) = self.find(id, &path, &request.staging_target_path)? else {
            return Ok(NodeExpandVolumeResponse::default());
        };
        let size = self.cluster.volumes().state(id)?.map_or(0, |volume| volume.size);
        require!(
            size >= range.required,
            OutOfRange,
            "volume `{id}` has only {size} bytes; the controller must expand it first"
        );
        let started = Instant::now();
        while self.mapping(id)?.and_then(|mapping| mapping.size) < Some(size) {
            require!(
                started.elapsed() < GROWTH_TIMEOUT,
                Unavailable,
                "{} has not grown yet; a ublk device before Linux 6.16 grows only when its pod is restarted",
                device.display()
            );
            std::thread::sleep(POLL_INTERVAL);
        }
        // The pod's own mount may be read-only.
        let writable =
            mounts::table()?.into_iter().find(|mount| mounts::is_of_device(mount, &device) && !mount.is_read_only);
        if let Some(mount) = writable.filter(|_| !mapping.read_only)
            && let Some(kind) = FileSystem::from_name(&mount.kind)
        {
            file_systems::grow(&device, kind, &mount.point)?;
        }
        Ok(NodeExpandVolumeResponse { capacity_bytes: size.cast_signed() })
    }
}
