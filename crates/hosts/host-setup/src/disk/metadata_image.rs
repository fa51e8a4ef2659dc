//! Encrypts the directory of this host's metadata server with a LUKS image in a file.
//!
//! On one of the data disks, the server would fail and be replaced with that disk, and a witness has none.

use super::add::new_uuid;
use super::block_device::is_encrypted;
use super::mount_table::MountTable;
use super::{fstab, luks, unlock};
use anyhow::{Context, Result, ensure};
use daemon::disk_registry::{self, Entry, Lock, Luks, Stage};
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use session::observer::Observer;
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use terminal::units;
use volume_admin::volumes::encryption::KeyName;

/// The image takes a quarter of the free space, within these limits. It is allocated at once, because a full file system below
/// it would cause I/O errors.
const BYTES_MIN: u64 = 512 << 20;
const BYTES_MAX: u64 = 32 << 30;

/// Returns the mount point for a repository, without symbolic links, and its nearest ancestor that exists.
fn mount_point(repository: &Path) -> Result<(PathBuf, PathBuf)> {
    let point = std::path::absolute(repository)?.parent().context("the repository has no parent directory")?.to_owned();
    let ancestor = point.ancestors().find(|dir| dir.exists()).unwrap_or(&point);
    let existing = ancestor.canonicalize()?;
    Ok((existing.components().chain(point.strip_prefix(ancestor)?.components()).collect(), existing))
}

fn find(repository: &Path) -> Result<Option<Entry>> {
    let mut images = disk_registry::read()?;
    images.retain(|entry| entry.luks.as_ref().is_some_and(|luks| luks.image.is_some()));
    let point = if images.is_empty() { None } else { Some(mount_point(repository)?.0) };
    Ok(images.into_iter().find(|entry| entry.repository.parent() == point.as_deref()))
}

/// Returns the size of the image that [`create`] would make, or `None` if the directory is encrypted already.
pub fn check(repository: &Path) -> Result<Option<u64>> {
    let ((point, existing), entry) = (mount_point(repository)?, find(repository)?);
    if entry.as_ref().is_some_and(|entry| entry.stage != Stage::Formatting)
        || is_encrypted(&MountTable::read()?, &existing)
    {
        return Ok(None);
    }
    let (image, dir) = (point.with_added_extension("luks"), point.display());
    ensure!(
        entry.is_some() || !image.exists(),
        "`{}` exists, and may hold a metadata server; move it away",
        image.display()
    );
    ensure!(
        std::fs::read_dir(&point).into_iter().flatten().next().is_none(),
        "`{dir}` has unencrypted metadata; remove this host with `pstorage host remove`, delete that directory, and join again"
    );
    let free = statvfs(&existing).map(|space| space.f_bavail * space.f_frsize)?;
    ensure!(free >= 2 * BYTES_MIN, "`{dir}` needs {} free for the encrypted metadata", units::bytes(2 * BYTES_MIN));
    Ok(Some((free / 4).clamp(BYTES_MIN, BYTES_MAX) >> 20 << 20))
}

/// Creates and mounts the image, unless the directory is encrypted already.
pub fn create(cluster: &str, repository: &Path, key: KeyName, observer: &dyn Observer) -> Result<()> {
    let lock = Lock::acquire()?;
    let Some(bytes) = check(repository)? else { return require_unlocked(repository) };
    let (point, secret) = (mount_point(repository)?.0, luks::check_usable(key)?);
    let (image, uuid) =
        (point.with_added_extension("luks"), find(repository)?.and_then(|entry| entry.uuid).map_or_else(new_uuid, Ok)?);
    observer.status(&format!("creating {} for the encrypted metadata in {}", units::bytes(bytes), image.display()));
    let entry = Entry {
        cluster: cluster.into(),
        repository: point.join(repository.file_name().unwrap_or_default()),
        uuid: Some(uuid.clone()),
        stage: Stage::Formatting,
        luks: Some(Luks { key: key.to_string(), image: Some(image.clone()) }),
        created_directory: None,
    };
    lock.store(&entry)?;
    luks::close(&uuid)?;
    let allocate = || {
        lifecycle::create_dirs(&point)?;
        let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&image)?;
        match fallocate(&file, FallocateFlags::empty(), 0, bytes) {
            Err(rustix::io::Errno::OPNOTSUPP) => file.set_len(bytes)?,
            result => result?,
        }
        file.sync_all()?;
        anyhow::Ok(File::open(point.parent().unwrap_or(&point))?.sync_all()?)
    };
    allocate().with_context(|| format!("failed to create `{}`", image.display()))?;
    luks::format(&image, &uuid, &secret)?;
    luks::open(&image, &uuid, &secret)?.format(&new_uuid()?)?;
    lock.store(&Entry { stage: Stage::Ready, ..entry })?;
    require_unlocked(repository)
}

/// Keeps a repository from being created below the mount point, where it would be plain text.
pub fn require_unlocked(repository: &Path) -> Result<()> {
    let Some(entry) = find(repository)? else { return Ok(()) };
    ensure!(
        entry.stage != Stage::Formatting,
        "encrypting the metadata was interrupted; repeat the command with --encrypt"
    );
    unlock::unlock_entry(&entry)
}

/// Closes the image of a server that has been removed. It is kept under another name, because it has backups.
pub fn retire(repository: &Path, observer: &dyn Observer) -> Result<()> {
    let Some(Entry { repository, uuid: Some(uuid), luks: Some(Luks { image: Some(image), .. }), .. }) =
        find(repository)?
    else {
        return Ok(());
    };
    let (lock, aside) = (Lock::acquire()?, image.with_added_extension("removed"));
    repository.parent().map_or(Ok(()), |point| fstab::unmount(&uuid, point))?;
    luks::close(&uuid)?;
    if image.exists() {
        std::fs::rename(&image, &aside).with_context(|| format!("failed to rename `{}`", image.display()))?;
        observer.status(&format!("the encrypted metadata is now in `{}`, which can be deleted", aside.display()));
    }
    lock.remove(&repository)
}
