//! Decides whether a path can become a chunk server, without changing anything.

use super::block_device::{self, BlockDevice, Signature};
use super::mount_table::MountTable;
use super::{doubts, luks};
use crate::service;
use crate::service::mounts::FS_TYPE;
use anyhow::{Context, Result};
use daemon::disk_registry::{self, Entry, Stage};
use daemon::registry::{self, Kind};
use rustix::fs::{Access, access, statvfs};
use session::disks::Device;
use session::observer::Observer;
use session::{bail_as, ensure_as};
use std::fmt;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use terminal::units;
use volume_admin::volumes::encryption::KeyName;

/// A smaller device is probably a boot partition, or was named by mistake.
const DEVICE_BYTES_MIN: u64 = 1 << 30;

/// A directory or a block device that has passed [`check`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Disk {
    path: PathBuf,
    description: String,
    pub(super) device: Option<BlockDevice>,
    /// What formatting would destroy.
    pub(super) signatures: Vec<Signature>,
    /// What an earlier command has done with it.
    pub(super) entry: Option<Entry>,
    /// Formatting encrypts it with this key.
    pub(super) key: Option<KeyName>,
    /// Why a new disk may be a mistake.
    doubt: Option<String>,
}

impl Disk {
    /// It is absolute and has no symbolic links.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether it has no chunk server yet.
    pub fn is_new(&self) -> bool {
        self.repository().is_none_or(|dir| !dir.join(Kind::Cs.config_file()).exists())
    }

    pub fn needs_formatting(&self) -> bool {
        self.device.is_some() && self.entry.as_ref().is_none_or(|entry| entry.stage == Stage::Formatting)
    }

    /// Names what formatting would destroy.
    pub(crate) fn content(&self) -> Option<String> {
        (!self.signatures.is_empty()).then(|| list(&self.signatures))
    }

    /// Says why a new disk may be a mistake.
    pub(super) fn warning(&self) -> Option<String> {
        Some(format!("`{}` {}", self.path.display(), self.doubt.as_ref()?))
    }

    /// `None` for a device that has yet to be formatted.
    pub(super) fn repository(&self) -> Option<&Path> {
        let known = self.entry.as_ref().map(|entry| entry.repository.as_path());
        known.or(self.device.is_none().then_some(&self.path))
    }

    /// The size of a device, or the free space of a directory.
    pub(super) fn bytes(&self) -> u64 {
        let free = || statvfs(existing_ancestor(&self.path)).map_or(0, |space| space.f_bavail * space.f_frsize);
        self.device.as_ref().map_or_else(free, BlockDevice::bytes)
    }

    /// Examines the disk again, and fails unless formatting it would destroy only what the user has confirmed.
    pub(super) fn check_again(&self, cluster: &str) -> Result<Disk> {
        let now = examine(cluster, &self.path, !self.signatures.is_empty())?;
        let is_same = |disk: &Disk| (&disk.description, &disk.signatures) == (&self.description, &self.signatures);
        ensure_as!(
            Busy,
            !now.needs_formatting() || (self.needs_formatting() && is_same(&now)),
            "{} has changed since it was checked; run the command again",
            self.path.display()
        );
        Ok(Disk { key: self.key, ..now })
    }

    fn overlaps(&self, other: &Disk) -> bool {
        let [a, b] = [self, other].map(|disk| disk.device.as_ref().map_or(&disk.path, |device| &device.sysfs));
        a.starts_with(b) || b.starts_with(a)
    }
}

impl fmt::Display for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.description)
    }
}

/// Checks that each path is an empty or missing directory, or an unused block device. A device with a signature needs `wipe`.
/// A disk that already belongs to `cluster` on this host is accepted, and is never formatted again. No server is contacted.
pub fn check(cluster: &str, paths: &[PathBuf], wipe: bool) -> Result<Vec<Disk>> {
    let mut disks: Vec<Disk> = Vec::new();
    for path in paths {
        let disk = examine(cluster, path, wipe)?;
        if let Some(other) = disks.iter().find(|other| other.overlaps(&disk)) {
            let (a, b) = (other.path.display(), disk.path.display());
            bail_as!(InvalidInput, "`{a}` and `{b}` are the same disk, or one contains the other; specify only one");
        }
        disks.push(disk);
    }
    if disks.iter().any(Disk::needs_formatting) {
        block_device::require_mkfs()?;
    }
    Ok(disks)
}

/// Makes the devices that have yet to be formatted use LUKS. Any other disk must be encrypted already.
pub fn encrypt(disks: &mut [Disk], key: KeyName) -> Result<()> {
    for disk in disks.iter_mut() {
        let is_encrypted = match &disk.device {
            Some(_) => disk.needs_formatting() || disk.entry.as_ref().is_some_and(|entry| entry.luks.is_some()),
            None => block_device::is_encrypted(&MountTable::read()?, &disk.path),
        };
        let why = match disk.device {
            Some(_) => "it has been added without encryption; use `pstorage disk replace` with another device",
            None => "it is a directory on an unencrypted disk; specify a block device",
        };
        ensure_as!(InvalidInput, is_encrypted, "cannot encrypt `{}`: {why}", disk.path.display());
        disk.key = Some(key);
    }
    if disks.iter().any(Disk::needs_formatting) { luks::check_usable(key).map(drop) } else { Ok(()) }
}

/// Warns of doubtful disks, and asks once before they are used or devices are formatted. Without a terminal, formatting needs
/// `yes`.
pub fn confirm(disks: &[Disk], yes: bool, observer: &dyn Observer) -> Result<()> {
    let doubts = disks.iter().filter_map(Disk::warning);
    let has_doubts = doubts.inspect(|doubt| observer.warn(doubt)).count() > 0;
    let describe = |disk: &Disk| match &disk.signatures[..] {
        [] => disk.to_string(),
        signatures => format!("{disk}, which has {}", list(signatures)),
    };
    let devices = Vec::from_iter(disks.iter().filter(|disk| disk.needs_formatting()).map(describe)).join(" and ");
    if devices.is_empty() {
        return terminal::confirm::confirm("Store data there anyway?", yes || !has_doubts);
    }
    ensure_as!(
        InvalidInput,
        yes || std::io::stdin().is_terminal(),
        "formatting needs a confirmation; add --yes to destroy all data on {devices}"
    );
    terminal::confirm::confirm(&format!("Format {devices}? All data there is destroyed."), yes)
}

fn list(signatures: &[Signature]) -> String {
    Vec::from_iter(signatures.iter().map(|signature| signature.kind.as_str())).join(", ")
}

pub(super) fn existing_ancestor(path: &Path) -> &Path {
    path.ancestors().find(|ancestor| ancestor.exists()).unwrap_or(path)
}

fn examine(cluster: &str, path: &Path, wipe: bool) -> Result<Disk> {
    let disk = match BlockDevice::at(path) {
        Some(device) => examine_device(device, wipe),
        None => examine_directory(cluster, path),
    };
    let disk = disk.and_then(|disk| match &disk.entry {
        Some(entry) if entry.cluster != cluster && entry.stage == Stage::Ready => Err(foreign(&entry.cluster)),
        _ => Ok(disk),
    });
    disk.with_context(|| format!("cannot use `{}` as a disk", path.display()))
}

fn foreign(cluster: &str) -> anyhow::Error {
    session::error_as!(
        InUse,
        "it belongs to cluster `{cluster}`; remove it there with `pstorage -c {cluster} disk remove`"
    )
}

fn examine_device(device: BlockDevice, wipe: bool) -> Result<Disk> {
    ensure_as!(
        PermissionDenied,
        rustix::process::geteuid().is_root(),
        "only root can use a block device; run with sudo"
    );
    let bytes = device.bytes();
    ensure_as!(
        InvalidInput,
        bytes >= DEVICE_BYTES_MIN,
        "it has {}, and the minimum is {}",
        units::bytes(bytes),
        units::bytes(DEVICE_BYTES_MIN)
    );
    ensure_as!(InvalidInput, !device.is_read_only(), "it is read-only");
    let mut signatures = device.signatures()?;
    let entry = match &signatures[..] {
        // LUKS has a second header.
        [Signature { uuid: uuid @ Some(_), .. }, rest @ ..]
            if rest.iter().all(|other| other.kind == luks::SIGNATURE) =>
        {
            disk_registry::read()?.into_iter().find(|entry| entry.uuid == *uuid)
        }
        _ => None,
    };
    signatures.retain(|_| entry.is_none());
    let Device { model, serial, .. } = match &device.disks()[..] {
        [disk] => disk.identity(),
        _ => Device::default(),
    };
    let details = [model, serial.map(|serial| format!("serial number {serial}")), Some(units::bytes(bytes))];
    let description =
        format!("{} ({})", device.path.display(), Vec::from_iter(details.into_iter().flatten()).join(", "));
    let (path, doubt) = (device.path.clone(), doubts::about_device(&device).filter(|_| entry.is_none()));
    let disk = Disk { path, description, device: Some(device.clone()), signatures, entry, key: None, doubt };
    // An interrupted command may have left its own LUKS device open.
    let is_own = disk.entry.as_ref().and_then(|entry| luks::opened(entry.uuid.as_ref()?)).is_some();
    if disk.needs_formatting()
        && !is_own
        && let Some(user) = device.user()?
    {
        bail_as!(InUse, "the device is in use: {user}");
    }
    ensure_as!(
        Exists,
        wipe || disk.signatures.iter().all(|signature| signature.label.as_deref() != Some(block_device::LABEL)),
        "the device is not empty ({}): it has the replicas of a chunk server, perhaps the only ones. To keep them, {}mount it on a \
         directory DIR through /etc/fstab, and specify DIR/cs instead. If that server was removed from its cluster, use --wipe",
        list(&disk.signatures),
        if disk.signatures.iter().any(|s| s.kind == luks::SIGNATURE) {
            "unlock it through /etc/crypttab with a copy of its key that has no final line break, "
        } else {
            ""
        }
    );
    ensure_as!(
        Exists,
        wipe || disk.signatures.is_empty(),
        "the device is not empty ({}); to destroy its data, use --wipe",
        list(&disk.signatures)
    );
    Ok(disk)
}

fn examine_directory(cluster: &str, given: &Path) -> Result<Disk> {
    let absolute = std::path::absolute(given)?;
    let ancestor = existing_ancestor(&absolute);
    let missing = absolute.strip_prefix(ancestor)?;
    let existing = ancestor.canonicalize()?;
    let path: PathBuf = existing.components().chain(missing.components()).collect();
    let is_missing = path != existing;
    ensure_as!(InvalidInput, !(is_missing && path.ends_with("PATH")), "replace `PATH` with a directory or a device");
    if is_missing && let Some(device) = doubts::device_meant_by(given) {
        let (device, path) = (device.display(), path.display());
        bail_as!(InvalidInput, "to use the device, write `{device}`; to use a directory, create `{path}` first");
    }
    let is_in_dev = path.starts_with("/dev") && !path.starts_with("/dev/shm");
    ensure_as!(NotFound, !(is_in_dev && is_missing), "there is no such device; `lsblk` lists the devices");
    ensure_as!(InvalidInput, existing.is_dir() && !is_in_dev, "it is neither a directory nor a block device");
    ensure_as!(InvalidInput, missing.iter().all(|name| name != ".."), "`..` follows a directory that does not exist");
    ensure_as!(InvalidInput, path.to_str().is_some(), "its name is not valid UTF-8");
    let mounts = MountTable::read()?;
    let is_on_cluster = mounts.holding(&path).is_some_and(|mount| mount.kind == FS_TYPE);
    ensure_as!(InvalidInput, !is_on_cluster, "it is on a pstorage mount; specify a local disk");
    access(&existing, Access::WRITE_OK).with_context(|| format!("cannot write to `{}`", existing.display()))?;

    let entry = disk_registry::read()?.into_iter().find(|entry| entry.repository == path);
    let is_unfinished = entry.as_ref().is_some_and(|entry| entry.stage != Stage::Ready);
    if path.join(Kind::Cs.config_file()).exists() {
        let (owner, _) = service::identify(Kind::Cs, &path)?;
        if owner != cluster {
            return Err(foreign(&owner));
        }
    } else if let Some(server) = registry::read()?.iter().find(|server| path.starts_with(&server.repository)) {
        bail_as!(
            InUse,
            "{server} is registered in `{}`; if its disk is not mounted, mount it, and if it is lost, specify another directory",
            server.repository.display()
        );
    } else if !is_missing {
        for file in std::fs::read_dir(&path)? {
            let name = file?.file_name().to_string_lossy().into_owned();
            let is_leftover = ["store", host::lock::LOCK_NAME].contains(&name.as_str()) || name.starts_with("cs.json.");
            ensure_as!(
                Exists,
                name == "lost+found" || (is_unfinished && is_leftover),
                "the directory is not empty (it has `{name}`); specify an empty or new one"
            );
        }
    }
    // An entry without a repository and without a registered server is obsolete.
    let entry = entry.filter(|_| is_unfinished || path.join(Kind::Cs.config_file()).exists());
    let is_new = entry.is_none() && !path.join(Kind::Cs.config_file()).exists();
    let doubt = doubts::about_directory(given, &path, &existing, &mounts).filter(|_| is_new);
    let description = path.display().to_string();
    Ok(Disk { description, path, device: None, signatures: Vec::new(), entry, key: None, doubt })
}
