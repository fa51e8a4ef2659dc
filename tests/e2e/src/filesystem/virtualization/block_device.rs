//! A file of the mount as a block device with ext4: servers die and it grows while fio writes; another host checks it.

use super::{FROM, Ground, TO};
use anyhow::{Context, Result, ensure};
use std::path::Path;
use std::time::Duration;
use testkit::hosts::Fio;
use testkit::tools;

const POINT: &str = "/mnt/ext4";
const SMALL: &str = "--size=96m --bs=16k --verify=crc32c";
/// More than there was room for before it grew.
const LARGE: &str = "--size=128m --bs=1m --verify=crc32c";
/// Between two things that happen to it.
const WHILE: Duration = Duration::from_secs(3);

pub(super) fn run(g: &mut Ground) -> Result<String> {
    tools::package("fio", "fio")?;
    tools::package("resize2fs", "e2fsprogs")?;
    let [small, large] = ["small", "large"].map(|name| Path::new(POINT).join(name));
    // Detached while it is mounted, the device goes with the mount, however the story ends.
    let attach = format!(
        "truncate -s 160M device; loop=$(losetup --find --show --direct-io=on device); trap 'losetup -d $loop' EXIT
         mkfs.ext4 -q -b 4096 $loop; mkdir {POINT}; mount $loop {POINT}; echo $loop"
    );
    let device = g.sh(FROM, &attach)?;
    let options = format!("{SMALL} --rw=randwrite --fsync=32 --rate_iops=,250");
    let writer = Fio::begin(g.hosts.host(FROM), "small", &small, &options)?;
    let status = g.cluster.status(&mut g.hosts, FROM)?;
    let leader = status["report"]["mds"].as_array().into_iter().flatten().find(|m| m["leader"] == true);
    let leader = leader.and_then(|m| m["id"].as_u64()).context("`status` names no leader")? as usize;
    let victims = [(leader % 3 + 1, "cs"), (leader, "mds")];
    for (host, server) in victims {
        std::thread::sleep(WHILE);
        g.hosts.host(host).process(server).context("no such server")?.kill9()?;
    }
    std::thread::sleep(WHILE);
    let size = g.sh(
        FROM,
        &format!("truncate -s 512M device; losetup --set-capacity {device}; blockdev --getsize64 {device}"),
    )?;
    ensure!(size == (512 << 20).to_string(), "the device has not grown: {size} bytes");
    let online = may_resize_mounted()?;
    if online {
        g.sh(FROM, &format!("resize2fs {device}"))?;
    }
    writer.must_run(g.hosts.host(FROM))?;
    victims.into_iter().try_for_each(|(host, server)| g.cluster.start(&mut g.hosts, host, server))?;
    let written = writer.end(g.hosts.host(FROM))?.write;
    if !online {
        // Held open, it stays the device that has grown.
        g.sh(FROM, &format!("exec 3<{device}; umount {POINT}; e2fsck -fn {device} >&2; resize2fs -f {device}; mount {device} {POINT}"))?;
    }
    Fio::run(g.hosts.host(FROM), "large", &large, &format!("{LARGE} --rw=write --do_verify=0"))?;
    g.sh(FROM, &format!("umount {POINT}"))?;
    g.cluster.wait_healthy(&mut g.hosts, TO)?;

    g.sh(TO, &format!("e2fsck -fn device >&2; mkdir {POINT}; mount -o loop,ro device {POINT}"))?;
    let read = Fio::run(g.hosts.host(TO), "small", &small, &format!("{SMALL} --rw=read"))?.read.count;
    ensure!(read == written.count, "{read} of {} blocks were read back", written.count);
    Fio::run(g.hosts.host(TO), "large", &large, &format!("{LARGE} --rw=read"))?;
    g.sh(TO, &format!("umount {POINT}"))?;
    let how = if online { "too" } else { "only unmounted (no CAP_SYS_RESOURCE here)" };
    Ok(format!(
        "grown online from 160 to 512 MiB, its ext4 {how}, a chunk server and the leader killed, {read} writes verified on \
         both hosts, fsck clean"
    ))
}

/// The kernel lets a mounted ext4 grow only for CAP_SYS_RESOURCE, which root lacks in some sandboxes.
fn may_resize_mounted() -> Result<bool> {
    const CAP_SYS_RESOURCE: u64 = 1 << 24;
    let status = std::fs::read_to_string("/proc/self/status")?;
    let bits = status.lines().find_map(|l| l.strip_prefix("CapEff:")).context("this process has no capabilities")?;
    Ok(u64::from_str_radix(bits.trim(), 16)? & CAP_SYS_RESOURCE != 0)
}
