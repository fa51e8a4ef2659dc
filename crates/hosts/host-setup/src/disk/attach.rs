//! Mounts formatted disks where no fstab does, and takes over those of an earlier installation of this host.

use super::block_device::{BlockDevice, LABEL, Signature};
use super::mount_table::MountTable;
use super::{fstab, tool};
use anyhow::{Context, Result};
use daemon::disk_registry::{self, Entry, Lock, Stage};
use daemon::registry::Kind;
use std::path::{Path, PathBuf};
use std::time::Duration;

const PROBE_TIMEOUT: Duration = Duration::from_secs(20);
const CHECK_TIMEOUT: Duration = Duration::from_secs(3600);

fn unmounted() -> Result<Vec<Entry>> {
    let (mut entries, mounts) = (disk_registry::read()?, MountTable::read()?);
    entries.retain(|entry| entry.stage == Stage::Ready && entry.uuid.is_some() && entry.luks.is_none());
    entries.retain(|entry| entry.repository.parent().is_some_and(|point| mounts.at(point).is_none()));
    Ok(entries)
}

pub(crate) fn has_unmounted() -> Result<bool> {
    Ok(!unmounted()?.is_empty())
}

/// Mounts the unencrypted devices that are not mounted. All are tried, and the first failure is returned.
pub(crate) fn mount_all(named: &[PathBuf]) -> Result<()> {
    Vec::from_iter(unmounted()?.iter().map(|entry| mount(entry, named))).into_iter().collect()
}

/// Reads no virtual device that is not `named`. It could be a volume of this cluster, whose reads wait for this very disk.
fn find(uuid: &str, named: &[PathBuf]) -> Option<BlockDevice> {
    let all = std::fs::read_dir("/sys/class/block").into_iter().flatten().flatten();
    let all = all.filter_map(|entry| BlockDevice::at(&Path::new("/dev").join(entry.file_name())));
    let physical = all.filter(|device| !device.sysfs.starts_with("/sys/devices/virtual"));
    let link = Path::new("/dev/disk/by-uuid").join(uuid);
    [&link].into_iter().chain(named).filter_map(|path| BlockDevice::at(path)).chain(physical).find(|device| {
        let options = ["--probe", "--match-tag=UUID", "--output=value"];
        tool::run(tool::command("blkid").args(options).arg(&device.path), PROBE_TIMEOUT)
            .is_ok_and(|found| found.trim_ascii() == uuid.as_bytes())
    })
}

fn mount(entry: &Entry, named: &[PathBuf]) -> Result<()> {
    let Some((uuid, point)) = entry.uuid.as_ref().zip(entry.repository.parent()) else { return Ok(()) };
    // The disk may be in the middle of its release.
    let _lock = Lock::acquire()?;
    if !disk_registry::read()?.contains(entry) {
        return Ok(());
    }
    let device = find(uuid, named).with_context(|| {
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
