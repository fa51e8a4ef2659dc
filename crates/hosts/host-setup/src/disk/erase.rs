//! Undoes the formatting of a device, or the creation of the metadata's encrypted image.

use super::block_device::BlockDevice;
use super::mount_table::MountTable;
use super::{fstab, luks};
use crate::host_config::remove_file;
use anyhow::{Context, Result, bail, ensure};
use daemon::disk_registry::Entry;
use std::path::PathBuf;

/// Returns the device or the image that was formatted for a disk, unless it is missing.
pub(crate) fn formatted_path(entry: &Entry) -> Option<PathBuf> {
    match &entry.luks {
        Some(encrypted) if encrypted.image.is_some() => encrypted.image.clone(),
        Some(_) => luks::find(entry.uuid.as_ref()?).ok(),
        None => {
            let mounts = MountTable::read().ok()?;
            let mounted = mounts.at(entry.repository.parent()?).and_then(BlockDevice::of_mount);
            mounted.map(|device| device.path).or_else(|| luks::find(entry.uuid.as_ref()?).ok())
        }
    }
}

/// Unmounts the file system of a disk whose repository has been deleted, and removes its signature. If it `is_readable` and has
/// other files, it is left mounted.
pub(crate) fn unformat(entry: &Entry, is_readable: bool) -> Result<()> {
    let Some((uuid, point)) = entry.uuid.as_ref().zip(entry.repository.parent()) else { return Ok(()) };
    let files = is_readable.then(|| std::fs::read_dir(point).ok()).into_iter().flatten().flatten().flatten();
    if let Some(file) = files.into_iter().find(|file| file.file_name() != "lost+found") {
        bail!("the file system on `{}` stays mounted, because it has `{}`", point.display(), file.path().display());
    }
    let path = formatted_path(entry);
    fstab::unmount(uuid, point)?;
    luks::close(uuid)?;
    if let Some(image) = entry.luks.as_ref().and_then(|encrypted| encrypted.image.as_ref()) {
        return remove_file(image);
    }
    let wipe = || {
        let device = path.as_deref().and_then(BlockDevice::at).context("it is not connected")?;
        let is_ours = device.signatures()?.iter().any(|signature| signature.uuid.as_ref() == Some(uuid));
        ensure!(is_ours, "{} has another file system now", device.path.display());
        device.wipe()
    };
    wipe().with_context(|| format!("the device with the UUID {uuid} is not erased, and will need --wipe"))
}
