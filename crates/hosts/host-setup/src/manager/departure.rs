//! Undoes `init` or `join` on a host whose servers the cluster has removed.

use super::metadata::retire_server;
use crate::disk;
use crate::host_config::{HostConfig, config_dir, remove_dir, remove_file};
use crate::service::host::{self, HostService};
use anyhow::{Result, bail};
use session::observer::Observer;
use std::path::Path;
use types::CsId;
use wire::status::ClusterReport;

/// Releases this host's chunk servers, apart from those that the cluster still has. Returns whether there were any.
pub(crate) fn release_removed_disks(
    cluster: &str,
    kept: &[CsId],
    program: &Path,
    observer: &dyn Observer,
) -> Result<bool> {
    let own = disk::local_servers(cluster)?.into_iter().map(|entry| CsId(entry.id));
    let removed = Vec::from_iter(own.filter(|id| !kept.contains(id)));
    removed.iter().try_for_each(|id| disk::release(cluster, *id, program, observer).map(drop))?;
    Ok(!removed.is_empty())
}

/// Fails while the cluster has a chunk server of this host, under whatever host name.
pub(super) fn check_drained(config: &HostConfig, report: &ClusterReport) -> Result<()> {
    let is_member = |id: &u32| report.cs.iter().any(|server| server.id.0 == *id);
    match disk::local_servers(&config.cluster)?.iter().map(|entry| entry.id).find(is_member) {
        Some(id) => {
            bail!("this host is being removed, but still runs chunk server {id}; run `pstorage disk remove {id}`")
        }
        None => Ok(()),
    }
}

/// The agent stops late, because the host's key is revoked as soon as it has.
pub(super) fn leave(config: &HostConfig, program: &Path, observer: &dyn Observer) -> Result<()> {
    observer.status("this host is being removed from the cluster");
    retire_server(config, program, observer)?;
    disk::metadata_image::retire(&config.mds_repository(), observer)?;
    release_removed_disks(&config.cluster, &[], program, observer)?;
    remove_file(&config.password_file())?;
    host::disable(config)?;
    let mut others = host::in_stop_order(config).filter(|service| *service != HostService::Manager);
    others.try_for_each(|service| service.stop(config))?;
    remove_dir(&config_dir().join("clusters").join(&config.cluster))?;
    HostConfig::delete()
}
