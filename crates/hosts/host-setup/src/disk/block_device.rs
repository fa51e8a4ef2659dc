//! Examines and formats block devices.

use super::mount_table::{Mount, MountTable};
use super::tool;
use anyhow::{Context, Result};
use rustix::fs::{Mode, OFlags, major, minor};
use serde::Deserialize;
use session::disks::Device;
use std::fs;
use std::io::Read;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The label of the file systems that are created for chunk servers.
pub const LABEL: &str = "pstorage";
const PROBE_TIMEOUT: Duration = Duration::from_secs(60);
/// It includes discarding all blocks.
const FORMAT_TIMEOUT: Duration = Duration::from_secs(3600);
/// The magic number of a snapshot store on a shared disk, which `wipefs` does not know, and its offset.
const SNAPSHOT_STORE_MAGIC: (&[u8], usize) = (b"PSCSNAP\0", 32);

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BlockDevice {
    pub path: PathBuf,
    /// `MAJOR:MINOR`.
    pub number: String,
    /// Its directory in sysfs. That of a partition is below that of its disk.
    pub sysfs: PathBuf,
}

/// A file system, a partition table or other recognizable content.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
pub struct Signature {
    #[serde(rename = "type")]
    pub kind: String,
    pub uuid: Option<String>,
    pub label: Option<String>,
}

fn entries(dir: impl AsRef<Path>) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Returns the number of the block device that a path leads to.
fn number_of(path: &Path) -> Option<String> {
    let device = fs::metadata(path).ok().filter(|file| file.file_type().is_block_device())?.rdev();
    Some(format!("{}:{}", major(device), minor(device)))
}

impl BlockDevice {
    pub fn at(path: &Path) -> Option<BlockDevice> {
        Some(BlockDevice { path: path.canonicalize().ok()?, ..BlockDevice::numbered(&number_of(path)?)? })
    }

    /// Returns the devices that are not partitions.
    pub fn all() -> impl Iterator<Item = BlockDevice> {
        entries("/sys/block").filter_map(|dir| BlockDevice::in_sysfs(&dir)).filter(|device| device.path.exists())
    }

    pub fn of_mount(mount: &Mount) -> Option<BlockDevice> {
        let by_source = || BlockDevice::at(Some(Path::new(&mount.source)).filter(|source| source.starts_with("/dev"))?);
        if mount.number.starts_with("0:") { by_source() } else { BlockDevice::numbered(&mount.number) }
    }

    fn numbered(number: &str) -> Option<BlockDevice> {
        BlockDevice::in_sysfs(&Path::new("/sys/dev/block").join(number))
    }

    fn in_sysfs(dir: &Path) -> Option<BlockDevice> {
        let sysfs = dir.canonicalize().ok()?;
        let path = Path::new("/dev").join(sysfs.file_name()?.to_str()?.replace('!', "/"));
        Some(BlockDevice { path, number: fs::read_to_string(sysfs.join("dev")).ok()?.trim().into(), sysfs })
    }

    fn attribute(&self, name: &str) -> Option<String> {
        let text = fs::read_to_string(self.sysfs.join(name)).ok()?;
        Some(text.trim().to_owned()).filter(|text| !text.is_empty())
    }

    pub fn bytes(&self) -> u64 {
        self.attribute("size").and_then(|sectors| sectors.parse().ok()).unwrap_or(0) * 512
    }

    pub fn is_read_only(&self) -> bool {
        self.attribute("ro").is_some_and(|flag| flag != "0")
    }

    pub fn is_rotational(&self) -> bool {
        self.attribute("queue/rotational").is_some_and(|flag| flag != "0")
    }

    /// False for memory, for optical drives, and for the kinds of devices as which the cluster's own volumes appear.
    pub fn is_storage(&self, mounts: &MountTable) -> bool {
        self.disks().iter().all(|disk| {
            let name = disk.sysfs.file_name().unwrap_or_default().to_string_lossy();
            let is_on_fuse =
                |file: String| mounts.holding(Path::new(&file)).is_some_and(|mount| mount.kind.starts_with("fuse"));
            !["ram", "zram", "sr", "fd", "nbd", "ublk"].iter().any(|prefix| name.starts_with(prefix))
                && !disk.attribute("loop/backing_file").is_some_and(is_on_fuse)
                && !disk.attribute("device/vendor").is_some_and(|vendor| vendor.eq_ignore_ascii_case("pstorage"))
        })
    }

    /// Returns the devices that this one is built on.
    fn lower(&self) -> Vec<BlockDevice> {
        let lower = match self.sysfs.parent().filter(|_| self.attribute("partition").is_some()) {
            Some(disk) => vec![disk.into()],
            None => Vec::from_iter(entries(self.sysfs.join("slaves"))),
        };
        lower.iter().filter_map(|dir| BlockDevice::in_sysfs(dir)).collect()
    }

    /// Whether dm-crypt lies between it and each of its disks.
    pub(super) fn is_encrypted(&self) -> bool {
        let (uuid, lower) = (self.attribute("dm/uuid").unwrap_or_default(), self.lower());
        ["CRYPT-LUKS", "CRYPT-PLAIN"].iter().any(|kind| uuid.starts_with(kind))
            || !lower.is_empty() && lower.iter().all(BlockDevice::is_encrypted)
    }

    /// Follows partitions, logical volumes and RAID arrays down to their disks.
    pub fn disks(&self) -> Vec<BlockDevice> {
        let disks = Vec::from_iter(self.lower().iter().flat_map(BlockDevice::disks));
        if disks.is_empty() { vec![self.clone()] } else { disks }
    }

    /// Returns what the kernel has cached about a disk.
    pub fn identity(&self) -> Device {
        // SCSI and ATA disks have their serial number after the header of this page.
        let from_page = || {
            let page = fs::read(self.sysfs.join("device/vpd_pg80")).ok()?;
            Some(String::from_utf8_lossy(page.get(4..)?).trim_matches([' ', '\0']).to_owned()).filter(|s| !s.is_empty())
        };
        Device {
            path: self.path.display().to_string(),
            model: self.attribute("device/model").or_else(|| self.attribute("loop/backing_file")),
            serial: self.attribute("device/serial").or_else(|| self.attribute("serial")).or_else(from_page),
            ..Device::default()
        }
    }

    fn partitions(&self) -> Vec<BlockDevice> {
        let dirs = entries(&self.sysfs).filter(|dir| dir.join("partition").exists());
        dirs.filter_map(|dir| BlockDevice::in_sysfs(&dir)).collect()
    }

    pub fn signatures(&self) -> Result<Vec<Signature>> {
        #[derive(Deserialize)]
        struct Listing {
            signatures: Vec<Signature>,
        }
        // `wipefs` finds no signature on a device that it cannot read.
        let mut start = [0; 512];
        let read = fs::File::open(&self.path).and_then(|mut file| file.read_exact(&mut start));
        read.with_context(|| format!("failed to read {}", self.path.display()))?;
        let json = tool::run(tool::command("wipefs").args(["--no-act", "--json"]).arg(&self.path), PROBE_TIMEOUT)?;
        let mut all = match json.trim_ascii() {
            [] => Vec::new(),
            json => serde_json::from_slice::<Listing>(json).context("unexpected output from `wipefs`")?.signatures,
        };
        let (magic, offset) = SNAPSHOT_STORE_MAGIC;
        let others = [
            (start[offset..].starts_with(magic), "pstorage snapshot store"),
            (!self.partitions().is_empty(), "partitions"),
        ];
        all.extend(others.iter().filter(|(is_found, _)| *is_found).map(|o| Signature {
            kind: o.1.into(),
            uuid: None,
            label: None,
        }));
        all.dedup();
        Ok(all)
    }

    /// Says what uses the device or one of its partitions.
    pub fn user(&self) -> Result<Option<String>> {
        let (all, mounts) = ([vec![self.clone()], self.partitions()].concat(), MountTable::read()?);
        let is_ours = |number: &String| all.iter().any(|device| device.number == *number);
        let leads_here =
            |path: &Path| path.starts_with("/dev") && number_of(path).is_some_and(|number| is_ours(&number));
        if let Some(mount) =
            mounts.0.iter().find(|mount| is_ours(&mount.number) || leads_here(Path::new(&mount.source)))
        {
            return Ok(Some(format!("it is mounted on `{}`", mount.point.display())));
        }
        let is_loop_on_it = |dir: &PathBuf| {
            fs::read_to_string(dir.join("loop/backing_file")).is_ok_and(|file| leads_here(Path::new(file.trim_end())))
        };
        let holders = all.iter().flat_map(|device| entries(device.sysfs.join("holders")));
        if let Some(holder) = holders.chain(entries("/sys/block").filter(is_loop_on_it)).next() {
            return Ok(Some(format!("{} is built on it", holder.file_name().unwrap_or_default().display())));
        }
        // A virtual machine does not claim its disk. Readers are ignored, because udev opens devices at any time.
        let is_writer = |descriptor: PathBuf| {
            fs::read_link(&descriptor).is_ok_and(|target| leads_here(&target))
                && fs::symlink_metadata(&descriptor).is_ok_and(|link| link.mode() & 0o200 != 0)
        };
        if let Some(process) =
            entries("/proc").filter(|dir| !dir.is_symlink()).find(|process| entries(process.join("fd")).any(is_writer))
        {
            let pid = process.file_name().unwrap_or_default().display();
            return Ok(Some(format!("process {pid} has it open for writing")));
        }
        match rustix::fs::open(&self.path, OFlags::RDONLY | OFlags::EXCL | OFlags::CLOEXEC, Mode::empty()) {
            Ok(_) => Ok(None),
            Err(rustix::io::Errno::BUSY) => {
                Ok(Some("it is swap space, is mounted in another namespace, or is claimed by a driver".into()))
            }
            Err(e) => Err(e).with_context(|| format!("failed to open {}", self.path.display())),
        }
    }

    /// Erases all signatures, including those in partitions, which could otherwise be detected again.
    pub fn wipe(&self) -> Result<()> {
        let partitions = self.partitions().into_iter().map(|partition| partition.path).filter(|path| path.exists());
        for path in partitions.chain([self.path.clone()]) {
            tool::run(tool::command("wipefs").args(["--all", "--quiet"]).arg(path), PROBE_TIMEOUT)?;
        }
        Ok(())
    }

    pub fn format(&self, uuid: &str) -> Result<()> {
        // A chunk store has few, large files, and keeps its own reserve.
        let options = ["-q", "-F", "-m", "0", "-T", "largefile", "-L", LABEL, "-U", uuid];
        tool::run(tool::command("mkfs.ext4").args(options).arg(&self.path), FORMAT_TIMEOUT).map(drop)
    }
}

/// Whether a path without symbolic links is on an encrypted device.
pub fn is_encrypted(mounts: &MountTable, path: &Path) -> bool {
    mounts.holding(path).and_then(BlockDevice::of_mount).is_some_and(|device| device.is_encrypted())
}

/// Fails if formatting would, for lack of its program.
pub fn require_mkfs() -> Result<()> {
    tool::run(tool::command("mkfs.ext4").arg("-V"), PROBE_TIMEOUT).map(drop)
}
