//! Warns before a host with encrypted disks gets a server that stores plain text.

use super::block_device::is_encrypted;
use super::check::{Disk, existing_ancestor};
use super::metadata_image;
use super::mount_table::MountTable;
use anyhow::Result;
use daemon::{disk_registry, registry};
use session::observer::Observer;
use std::path::Path;

fn is_on_encrypted_disk(mounts: &MountTable, path: &Path) -> bool {
    let existing = std::path::absolute(path).and_then(|path| existing_ancestor(&path).canonicalize());
    existing.is_ok_and(|path| is_encrypted(mounts, &path))
}

/// Returns the mounts if this host stores some of the cluster's data on an encrypted disk. An unreadable file counts as empty,
/// because adding a disk fails on it anyway.
fn mounts_if_host_is_encrypted(cluster: &str) -> Option<MountTable> {
    let (mounts, disks) = (MountTable::read().ok()?, disk_registry::read().unwrap_or_default());
    let mut servers = registry::read().unwrap_or_default().into_iter().filter(|server| server.cluster == cluster);
    let is_host_encrypted = disks.iter().any(|disk| disk.cluster == cluster && disk.luks.is_some())
        || servers.any(|server| is_encrypted(&mounts, &server.repository));
    is_host_encrypted.then_some(mounts)
}

/// Whether a new disk would hold plain text although this host has encrypted ones.
pub(super) fn is_plain_on_encrypted_host(cluster: &str, disk: &Disk) -> bool {
    let is_plain = |mounts: MountTable| match &disk.device {
        Some(device) => disk.needs_formatting() && !device.is_encrypted(),
        None => disk.is_new() && !is_on_encrypted_disk(&mounts, disk.path()),
    };
    disk.key.is_none() && mounts_if_host_is_encrypted(cluster).is_some_and(is_plain)
}

/// Warns of each new disk that will be plain.
pub fn warn_of_plain_disks(cluster: &str, disks: &[Disk], observer: &dyn Observer) {
    for disk in disks.iter().filter(|disk| is_plain_on_encrypted_host(cluster, disk)) {
        observer.warn(&format!(
            "this host has encrypted disks, but `{}` will hold plain text; to avoid that, add a block device with --encrypt",
            disk.path().display()
        ));
    }
}

/// Unlocks the image that a new server's repository belongs in, and warns if the repository will be plain.
pub fn prepare_repository(cluster: &str, repository: &Path, observer: &dyn Observer) -> Result<()> {
    if mounts_if_host_is_encrypted(cluster).is_some() {
        metadata_image::require_unlocked(repository)?;
    }
    // Unlocking has changed the mounts.
    if mounts_if_host_is_encrypted(cluster).is_some_and(|mounts| !is_on_encrypted_disk(&mounts, repository)) {
        observer.warn(&format!(
            "this host has encrypted disks, but `{}` will hold plain text; to avoid that, choose a directory on one of them",
            repository.display()
        ));
    }
    Ok(())
}
