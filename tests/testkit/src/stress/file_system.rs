//! Runs `mkfs` and `fstrim` on a mapped volume that has snapshots, so that their discards need copies.

use super::MIB;
use super::memory::{self, MemoryLimits};
use crate::manual_cluster::{ManualCluster, TIMEOUT};
use crate::native_snapshots::command;
use crate::process::Process;
use anyhow::{Result, ensure};

const FILES: u64 = 16;

/// Maps the volume, and runs a script in which `$device` is its device. The directory `mnt` is unmounted afterwards.
fn with_device(c: &ManualCluster, limits: &MemoryLimits, volume: &str, script: &str) -> Result<()> {
    // The log would otherwise name the previous daemon's device, and the script could map the volume before this daemon does.
    std::fs::write(c.path("map.log"), "")?;
    let mut daemon = Process::start("map", c.command(&format!("map --foreground {volume}")), &c.path("map.log"))?;
    let result = daemon.wait_for("/dev/", 0, TIMEOUT).map_err(anyhow::Error::from).and_then(|()| {
        limits.add("map", daemon.pid(), memory::GATEWAY)?;
        let start = format!("PATH=$PATH:/usr/sbin:/sbin; mkdir -p mnt; device=$(pstorage map {volume})");
        c.sh(&format!("{start}; trap '! mountpoint -q mnt || umount mnt' EXIT; {script}"))
    });
    let (checked, unmapped) = (limits.remove("map"), c.ok(&format!("unmap --force {volume}")));
    checked.and(result).and(unmapped)?;
    ensure!(daemon.wait(TIMEOUT)?.success(), "the daemon of `{volume}` has failed: {}", daemon.output()?);
    Ok(())
}

/// Writes about `bytes` into a file system of four times that size.
pub fn run(c: &ManualCluster, limits: &MemoryLimits, bytes: u64) -> Result<()> {
    c.ok(&format!("volume create ext4 --size {}", 4 * bytes))?;
    let size = (bytes / FILES).max(MIB);
    let fill = format!("for n in $(seq {FILES}); do head -c {size} /dev/urandom >mnt/$n; done");
    let format = "mkfs.ext4 -qF -b 4096 $device; mount $device mnt";
    with_device(
        c,
        limits,
        "ext4",
        &format!(
            "{format}; {fill}; cksum mnt/[0-9]* >all.sums; sync -f mnt
            pstorage volume snapshot ext4@full
            rm mnt/*[02468]; cksum mnt/[0-9]* >odd.sums; sync -f mnt; fstrim mnt; umount mnt
            e2fsck -fn $device; mount $device mnt; cksum mnt/[0-9]* | cmp - odd.sums; umount mnt
            pstorage volume snapshot ext4@trimmed
            {format}; fstrim mnt; umount mnt; e2fsck -fn $device"
        ),
    )?;
    for (snapshot, sums) in [("full", "all.sums"), ("trimmed", "odd.sums")] {
        command(c, &format!("volume clone ext4@{snapshot} ext4-clone"))?;
        let check =
            format!("mount $device mnt; fstrim mnt; cksum mnt/[0-9]* | cmp - {sums}; umount mnt; e2fsck -fn $device");
        with_device(c, limits, "ext4-clone", &check)?;
        command(c, "volume delete ext4-clone")?;
    }
    command(c, "volume delete ext4 --with-snapshots")
}
