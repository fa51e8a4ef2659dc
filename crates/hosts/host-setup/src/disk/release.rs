//! Frees the disk of a chunk server that has left the cluster.

use super::add::control;
use super::block_device::BlockDevice;
use super::mount_table::MountTable;
use super::{fstab, local_servers, luks};
use crate::service::{self, Verb};
use anyhow::Result;
use daemon::disk_registry::{self, Lock};
use daemon::registry::Entry;
use session::bail_as;
use session::observer::Observer;
use std::path::{Path, PathBuf};
use types::CsId;

/// Stops and unregisters a chunk server that the cluster has removed, and unmounts its device if that was formatted for it. The
/// disk may be dead, and nothing on it is deleted. Returns the repository, or `None` if this host does not have the server.
pub fn release(cluster: &str, id: CsId, program: &Path, observer: &dyn Observer) -> Result<Option<PathBuf>> {
    let find = || local_servers(cluster).map(|all| all.into_iter().find(|server| server.id == id.0));
    let Some(Entry { repository, .. }) = find()? else { return Ok(None) };
    let lock = Lock::acquire()?;
    // The disk monitor may have been faster.
    if find()?.is_some() {
        control(&repository, Verb::Stop, program)?;
        let entry = disk_registry::read()?.into_iter().find(|entry| entry.repository == repository);
        if let Some((uuid, point)) = entry.and_then(|entry| entry.uuid).zip(repository.parent()) {
            fstab::unmount(&uuid, point)?;
            luks::close(&uuid)?;
        }
        lock.remove(&repository)?;
        service::unregister(&repository, observer)?;
    }
    Ok(Some(repository))
}

/// Returns the chunk server of this host that has this repository, or is the only one on this device.
pub fn find_local(cluster: &str, path: &Path) -> Result<CsId> {
    let (servers, mounts, path) = (local_servers(cluster)?, MountTable::read()?, std::path::absolute(path)?);
    let is_in = |dir: &Path, server: &Entry| server.repository == dir;
    if let Some(server) = servers.iter().find(|server| is_in(&path, server)) {
        return Ok(CsId(server.id));
    }
    // Only now may the path be resolved, which blocks on a disk that hangs.
    let (path, formatted) = (path.canonicalize().unwrap_or(path), disk_registry::read()?);
    let is_on_device = |server: &Entry| {
        let has_own_mount = formatted.iter().any(|entry| entry.uuid.is_some() && is_in(&entry.repository, server));
        // A repository that is not mounted would appear to be on the disk of its mount point.
        let mount = mounts.holding(&server.repository);
        let mount = mount.filter(|mount| !has_own_mount || server.repository.parent() == Some(&mount.point));
        let device = mount.and_then(BlockDevice::of_mount);
        device.is_some_and(|device| device.path == path || device.disks().iter().any(|disk| disk.path == path))
    };
    match Vec::from_iter(servers.iter().filter(|server| is_in(&path, server) || is_on_device(server)))[..] {
        [server] => Ok(CsId(server.id)),
        [] => bail_as!(
            NotFound,
            "this host has no chunk server on `{}`; `pstorage disk list` shows the ids of all disks",
            path.display()
        ),
        _ => bail_as!(InvalidInput, "several chunk servers are on `{}`; specify one by its id", path.display()),
    }
}
