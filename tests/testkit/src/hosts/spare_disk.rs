//! An empty block device that a simulated host can add as a disk.

use super::Operator;
use anyhow::Result;
use std::fs::File;

/// A loop device of 2 GiB. The kernel detaches it once this is dropped and its host has stopped.
pub struct SpareDisk {
    pub path: String,
    _open: File,
}

impl SpareDisk {
    /// Also gives the host an `/etc/fstab` of its own, until it stops. All hosts see the device, but only this one may add it.
    pub fn new(operator: &mut Operator, host: usize) -> Result<SpareDisk> {
        let script = format!(
            "mountpoint -q /etc/fstab || {{ touch fstab; mount --bind fstab /etc/fstab; }}
            image=$(mktemp -p {:?} spare-XXXX.img); truncate -s 2G \"$image\"; losetup --find --show \"$image\"",
            operator.hosts.dir()
        );
        let path = operator.run_ok(host, &script)?.trim().to_owned();
        let open = File::open(&path);
        operator.run_ok(host, &format!("losetup --detach {path}"))?;
        Ok(SpareDisk { path, _open: open? })
    }

    /// Creates two disks, and hides all other devices from the host's list. Listing opens each device exclusively, which would
    /// disturb other tests.
    pub fn only_pair(operator: &mut Operator, host: usize) -> Result<[SpareDisk; 2]> {
        let disks = [SpareDisk::new(operator, host)?, SpareDisk::new(operator, host)?];
        operator.run_ok(host, "mount -t tmpfs tmpfs /sys/block")?;
        for SpareDisk { path, .. } in &disks {
            operator.run_ok(host, &format!("ln -s /sys/devices/virtual/block/$(basename {path}) /sys/block/"))?;
        }
        Ok(disks)
    }
}
