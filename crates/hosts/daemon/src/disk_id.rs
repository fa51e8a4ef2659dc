//! Identifies the free space that a directory draws on, so the cluster can tell which chunk servers share a disk.

use host::mountinfo::Mount;
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use std::path::Path;
use wire::health::DiskId;

/// The id of the file system or ZFS pool that holds `dir`. Device numbers are unique only within one running kernel, so the id
/// includes `boot`.
pub fn of(dir: &Path, boot: &str) -> Option<DiskId> {
    let (boot, pool) = (checksum::crc32c(boot.as_bytes()), checksum::crc32c(device(dir)?.as_bytes()));
    Some(DiskId(u64::from(boot) << 32 | u64::from(pool)))
}

/// The device number, as `MAJOR:MINOR`, or the name of the ZFS pool.
pub fn device(dir: &Path) -> Option<String> {
    let stat = statx(CWD, dir, AtFlags::empty(), StatxFlags::MNT_ID).ok()?;
    let has_mount_id = stat.stx_mask & StatxFlags::MNT_ID.bits() != 0;
    let table = host::mountinfo::table().unwrap_or_default();
    let mount = table.iter().find(|mount| has_mount_id && mount.id == stat.stx_mnt_id);
    Some(mount.map_or_else(|| format!("{}:{}", stat.stx_dev_major, stat.stx_dev_minor), pool))
}

/// The device number in the mount table, unlike the one from `stat`, is the same for all btrfs subvolumes. ZFS datasets each
/// have their own number, so they are grouped by pool name.
fn pool(mount: &Mount) -> String {
    match mount.kind.as_str() {
        "zfs" => mount.source.to_string_lossy().split('/').next().unwrap_or_default().into(),
        _ => mount.number.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subvolumes_and_datasets_belong_to_their_pool() {
        let table = "30 1 0:41 /a /cs1 rw shared:1 - btrfs /dev/sdb rw\n31 1 0:41 /b /cs2 rw - btrfs /dev/sdb rw\n\
                     32 1 0:50 / /cs3 rw - zfs tank/cs3 rw\n33 1 0:51 / /tank rw - zfs tank rw\n";
        let pools = Vec::from_iter(table.lines().map(|line| pool(&Mount::parse(line.as_bytes()).unwrap())));
        assert_eq!(pools, ["0:41", "0:41", "tank", "tank"]);
    }
}
