//! Mounts formatted disks where no fstab does, and takes over those of an earlier installation of this host.

use super::block_device::{BlockDevice, LABEL, Signature};
use super::mount_table::MountTable;
use super::{fstab, tool};
use anyhow::{Context, Result};
use daemon::disk_registry::{self, Entry, Lock, Stage};
use daemon::registry::Kind;
use std::path::Path;
use std::time::Duration;

const SEARCH_TIMEOUT: Duration = Duration::from_secs(60);
const CHECK_TIMEOUT: Duration = Duration::from_secs(3600);

/// Mounts the unencrypted devices that are not mounted. All are tried, and the first failure is returned.
pub(crate) fn mount_all() -> Result<()> {
    let entries =
        disk_registry::read()?.into_iter().filter(|entry| entry.stage == Stage::Ready && entry.luks.is_none());
    Vec::from_iter(entries.map(|entry| mount(&entry))).into_iter().collect()
}

fn mount(entry: &Entry) -> Result<()> {
    let Some((uuid, point)) = entry.uuid.as_ref().zip(entry.repository.parent()) else { return Ok(()) };
    if MountTable::read()?.at(point).is_some() {
        return Ok(());
    }
    // The disk may be in the middle of its release.
    let _lock = Lock::acquire()?;
    if !disk_registry::read()?.contains(entry) {
        return Ok(());
    }
    let found =
        tool::output(tool::command("blkid").args(["--cache-file", "/dev/null", "--uuid", uuid]), SEARCH_TIMEOUT);
    let path = found.context("failed to run `blkid`")?.stdout;
    let device = BlockDevice::at(Path::new(String::from_utf8_lossy(&path).trim())).with_context(|| {
        format!(
            "no device has the file system {uuid}; attach its disk, or remove its server with `pstorage disk remove`"
        )
    })?;
    // A boot would make the same check. The mount reports what the check could not repair.
    _ = tool::output(tool::command("e2fsck").arg("-p").arg(&device.path), CHECK_TIMEOUT);
    fstab::mount_now(&device, point)
}

/// Whether a directory has a chunk server, or a device was formatted for one.
pub fn has_chunk_server(path: &Path) -> bool {
    match BlockDevice::at(path) {
        Some(device) => {
            device.signatures().is_ok_and(|all| all.iter().any(|found| found.label.as_deref() == Some(LABEL)))
        }
        None => path.join(Kind::Cs.config_file()).exists(),
    }
}

/// Records a device that was formatted for a chunk server, but that this host does not know, if `accept` passes its repository.
/// Does nothing to any other path.
pub(crate) fn adopt(cluster: &str, path: &Path, accept: impl Fn(&Path) -> Result<()>) -> Result<()> {
    let Some(device) = BlockDevice::at(path) else { return Ok(()) };
    let [Signature { kind, uuid: Some(uuid), label: Some(label) }] = &device.signatures()?[..] else { return Ok(()) };
    let lock = Lock::acquire()?;
    let is_known = disk_registry::read()?.iter().any(|entry| entry.uuid.as_ref() == Some(uuid));
    if is_known || kind != "ext4" || label != LABEL || device.user()?.is_some() {
        return Ok(());
    }
    let point = fstab::mount_point(uuid)?;
    fstab::mount_now(&device, &point)?;
    let repository = point.join("cs");
    if let Err(refusal) = accept(&repository) {
        return fstab::unmount(uuid, &point).and(Err(refusal));
    }
    let (cluster, uuid) = (cluster.into(), Some(uuid.clone()));
    lock.store(&Entry { cluster, repository, uuid, stage: Stage::Ready, luks: None, created_directory: None })
}
