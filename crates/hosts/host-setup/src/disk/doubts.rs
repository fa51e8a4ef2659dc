//! Questions a new disk that is unlikely to be meant, or to outlast a reboot.

use super::block_device::BlockDevice;
use super::mount_table::{Mount, MountTable};
use crate::service;
use host::mountinfo::unescape;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

const CLEANED_DIRECTORIES: [&str; 3] = ["/tmp", "/var/tmp", "/run"];
const NETWORK_FILE_SYSTEMS: [&str; 7] = ["nfs", "nfs4", "cifs", "smb3", "ceph", "fuse.glusterfs", "fuse.sshfs"];
/// Others, such as ZFS, are mounted without fstab.
const FSTAB_FILE_SYSTEMS: [&str; 3] = ["ext4", "xfs", "btrfs"];

/// Returns the device that a path names if `/dev/` is put before it, as `lsblk` prints it.
pub fn device_meant_by(path: &Path) -> Option<PathBuf> {
    let name = path.strip_prefix("/").unwrap_or(path);
    let candidates = ["/dev", "/dev/mapper", "/"].map(|dir| Path::new(dir).join(name));
    candidates.into_iter().filter(|_| !path.starts_with(".")).find(|device| BlockDevice::at(device).is_some())
}

pub(crate) fn about_device(device: &BlockDevice) -> Option<String> {
    let is_kind = |prefix: &str| {
        device.disks().iter().any(|disk| disk.path.file_name().is_some_and(|n| n.to_string_lossy().starts_with(prefix)))
    };
    if is_kind("ram") || is_kind("zram") {
        Some("is in memory, so a reboot erases it".into())
    } else {
        is_kind("loop").then(|| "is a loop device, which a reboot detaches".into())
    }
}

/// What is known about a directory that is to become a disk.
struct Directory<'a> {
    /// As the user has typed it.
    given: &'a Path,
    /// It is absolute and has no symbolic links.
    path: &'a Path,
    /// Its longest prefix that exists.
    existing: &'a Path,
}

pub(super) fn about_directory(given: &Path, path: &Path, existing: &Path, mounts: &MountTable) -> Option<String> {
    let fstab = input::config::decode(&std::fs::read("/etc/fstab").unwrap_or_default());
    let entries = fstab.lines().filter(|line| !line.trim_start().starts_with('#'));
    let points = entries.filter_map(|line| line.split_whitespace().nth(1));
    let points = points.map(|point| PathBuf::from(OsString::from_vec(unescape(point.as_bytes()))));
    let mut configured = Vec::from_iter(points.filter(|p| p.is_absolute()).map(|p| p.canonicalize().unwrap_or(p)));
    configured.extend(mounts.holding(path).map(|mount| mount.point.clone()).filter(|p| service::has_mount_unit(p)));
    Directory { given, path, existing }.doubt(mounts, &configured)
}

/// Like [`about_directory`], for a directory that a container has through `mount`, and that its node has at `path`.
pub(crate) fn about_bind_mount(path: &Path, mount: &Mount) -> Option<String> {
    // The root of a bind mount is the part of the path below the node's mount point.
    let below = mount.root.strip_prefix("/").ok()?;
    let point = path.ancestors().find(|point| point.join(below) == path).unwrap_or(path);
    let mounts = MountTable(vec![Mount { point: point.into(), root: "/".into(), ..mount.clone() }]);
    // The node's fstab is out of reach.
    Directory { given: path, path, existing: path }.doubt(&mounts, &[point.into()])
}

impl Directory<'_> {
    /// `configured` has the mount points that are mounted at boot.
    fn doubt(&self, mounts: &MountTable, configured: &[PathBuf]) -> Option<String> {
        let (path, mount) = (self.path, mounts.holding(self.path)?);
        let (kind, point, is_on_root) = (mount.kind.as_str(), mount.point.display(), mount.point == Path::new("/"));
        let is_unmounted = |other: &&PathBuf| path.starts_with(other) && !mount.point.starts_with(other);
        let is_whole_disk = FSTAB_FILE_SYSTEMS.contains(&kind) && mount.root == Path::new("/");
        let lacks_parent = path.parent().is_some_and(|parent| !self.existing.starts_with(parent));
        Some(if let Some(unmounted) = configured.iter().find(is_unmounted) {
            format!("is below `{}`, which is in /etc/fstab but is not mounted", unmounted.display())
        } else if matches!(kind, "tmpfs" | "ramfs") {
            "is in memory, so a reboot erases it".into()
        } else if NETWORK_FILE_SYSTEMS.contains(&kind) {
            format!("is on a network file system ({kind}), on which other replicas may depend too")
        } else if let Some(cleaned) = CLEANED_DIRECTORIES.iter().find(|dir| path.starts_with(dir)) {
            format!("is below {cleaned}, where the system deletes files")
        } else if !is_on_root && is_whole_disk && !configured.contains(&mount.point) {
            format!("is on `{point}`, which is not in /etc/fstab and will be missing after a reboot")
        } else if is_on_root && (lacks_parent || path.starts_with("/mnt") || path.starts_with("/media")) {
            "is on the root file system; if it is meant to be on a disk of its own, mount that first".into()
        } else if self.given.components().count() == 1 && self.given.is_relative() && self.existing != path {
            format!("is a new directory, because no device is named `{}`", self.given.display())
        } else {
            return None;
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_questions_the_directory_as_its_node_has_it() {
        for (path, root, kind, expected) in [
            ("/mnt/ssd", "/", "xfs", None),
            ("/mnt/ssd/cs", "/cs", "ext4", None),
            ("/var/lib/pstorage", "/var/lib/pstorage", "ext4", None),
            ("/mnt/ssd", "/volume", "btrfs", None),
            ("/mnt/sdd", "/mnt/sdd", "ext4", Some("root file system")),
            ("/run/ssd", "/ssd", "tmpfs", Some("in memory")),
            ("/tmp/data", "/tmp/data", "ext4", Some("deletes files")),
            ("/nas/cs", "/cs", "nfs4", Some("network file system")),
        ] {
            let mount = Mount::parse(format!("2 1 8:1 {root} /data rw - {kind} source rw").as_bytes()).unwrap();
            let doubt = about_bind_mount(path.as_ref(), &mount);
            let is_expected = expected.map_or(doubt.is_none(), |text| doubt.as_ref().is_some_and(|d| d.contains(text)));
            assert!(is_expected, "{path}: {doubt:?}");
        }
    }

    #[test]
    fn only_directories_that_are_unlikely_to_be_meant_or_to_last_are_questioned() {
        let table = b"1 0 8:1 / / rw - ext4 /dev/sda1 rw\n2 1 8:16 / /disk1 rw - xfs /dev/sdb rw\n\
              3 1 8:32 / /by-hand rw - ext4 /dev/sdc rw\n4 1 0:30 / /dev/shm rw - tmpfs shm rw\n\
              5 1 0:31 / /nas rw - nfs4 nas:/ rw\n6 1 0:32 / /tank rw - zfs tank rw\n";
        let mounts = MountTable(table.split(|byte| *byte == b'\n').filter_map(Mount::parse).collect());
        let configured = ["/", "/disk1", "/disk2"].map(PathBuf::from);
        for (given, existing, expected) in [
            ("/srv/pstorage", "/srv", None),
            ("/disk1/a/b", "/disk1", None),
            ("/tank/cs", "/tank", None),
            ("./data", "/srv", None),
            ("/disk2/cs", "/disk2", Some("is not mounted")),
            ("/by-hand/cs", "/by-hand", Some("not in /etc/fstab")),
            ("/dev/shm/cs", "/dev/shm", Some("in memory")),
            ("/nas/cs", "/nas", Some("network file system")),
            ("/var/tmp/cs", "/var/tmp", Some("deletes files")),
            ("/mnt/disk", "/mnt/disk", Some("root file system")),
            ("/dsik1/cs", "/", Some("root file system")),
            ("sdx", "/srv", Some("no device is named")),
        ] {
            let path = PathBuf::from_iter(Path::new("/srv").join(given).components());
            let directory = Directory { given: given.as_ref(), path: &path, existing: existing.as_ref() };
            let doubt = directory.doubt(&mounts, &configured);
            let is_expected = expected.map_or(doubt.is_none(), |text| doubt.as_ref().is_some_and(|d| d.contains(text)));
            assert!(is_expected, "{given}: {doubt:?}");
        }
    }
}
