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
    ///
    /// From then on, the host lists only its spare disks. Listing opens each device exclusively, which would disturb other tests.
    pub fn new(operator: &mut Operator, host: usize) -> Result<SpareDisk> {
        let script = format!(
            "mountpoint -q /etc/fstab || {{ touch fstab; mount --bind fstab /etc/fstab; }}
            mountpoint -q /sys/block || mount -t tmpfs tmpfs /sys/block
            image=$(mktemp -p {:?} spare-XXXX.img)
            truncate -s 2G \"$image\"
            device=$(losetup --find --show \"$image\")
            ln -s /sys/devices/virtual/block/${{device#/dev/}} /sys/block/
            echo $device",
            operator.hosts.dir()
        );
        let path = operator.run_ok(host, &script)?.trim().to_owned();
        let open = File::open(&path);
        operator.run_ok(host, &format!("losetup --detach {path}"))?;
        Ok(SpareDisk { path, _open: open? })
    }
}
