//! Identifies the free space that a directory draws on, so the cluster can tell which chunk servers share a disk.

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
    let table = std::fs::read("/proc/self/mountinfo").unwrap_or_default();
    let table = String::from_utf8_lossy(&table);
    let device = format!("{}:{}", stat.stx_dev_major, stat.stx_dev_minor);
    Some(pool(&table, stat.stx_mnt_id).filter(|_| has_mount_id).map_or(device, String::from))
}

/// Looks up a mount in `/proc/self/mountinfo`. The device number there, unlike the one from `stat`, is the same for all
/// btrfs subvolumes. ZFS datasets each have their own number, so they are grouped by pool name.
fn pool(table: &str, mount_id: u64) -> Option<&str> {
    let line = table.lines().find(|l| l.split(' ').next().and_then(|id| id.parse().ok()) == Some(mount_id))?;
    match line.split_once(" - zfs ") {
        Some((_, dataset)) => dataset.split(['/', ' ']).next(),
        None => line.split(' ').nth(2),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn subvolumes_and_datasets_belong_to_their_pool() {
        let table = "30 1 0:41 /a /cs1 rw shared:1 - btrfs /dev/sdb rw\n31 1 0:41 /b /cs2 rw - btrfs /dev/sdb rw\n\
                     32 1 0:50 / /cs3 rw - zfs tank/cs3 rw\n33 1 0:51 / /tank rw - zfs tank rw\n";
        let pools = [30, 31, 32, 33, 3].map(|id| super::pool(table, id));
        assert_eq!(pools, [Some("0:41"), Some("0:41"), Some("tank"), Some("tank"), None]);
    }
}
