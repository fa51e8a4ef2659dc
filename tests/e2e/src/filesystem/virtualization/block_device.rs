//! Uses a file on the mount as a loop device with ext4. Servers are killed and the device is grown while fio writes,
//! and then another host verifies it.

use super::{FROM, Fixture, TO};
use anyhow::{Context, Result, ensure};
use std::path::Path;
use std::time::Duration;
use testkit::hosts::Fio;
use testkit::tools;

const POINT: &str = "/mnt/ext4";
const SMALL: &str = "--size=96m --bs=16k --verify=crc32c";
/// Options for a file that fits only after the device has grown.
const LARGE: &str = "--size=128m --bs=1m --verify=crc32c";
/// Pause between two disruptions.
const PAUSE: Duration = Duration::from_secs(3);

pub(super) fn run(fx: &mut Fixture) -> Result<String> {
    tools::require_program("fio", "fio")?;
    tools::require_program("resize2fs", "e2fsprogs")?;
    let [small, large] = ["small", "large"].map(|name| Path::new(POINT).join(name));
    // Detaching a mounted loop device defers its removal until the unmount, so it is cleaned up however the test ends.
    let attach = format!(
        "truncate -s 160M device; loop=$(losetup --find --show --direct-io=on device); trap 'losetup -d $loop' EXIT
         mkfs.ext4 -q -b 4096 $loop; mkdir {POINT}; mount $loop {POINT}; echo $loop"
    );
    let device = fx.sh(FROM, &attach)?;
    let options = format!("{SMALL} --rw=randwrite --fsync=32 --rate_iops=,250");
    let writer = Fio::start(fx.hosts.host(FROM), "small", &small, &options)?;
    let status = fx.cluster.status(&mut fx.hosts, FROM)?;
    let leader = status["report"]["mds"].as_array().into_iter().flatten().find(|m| m["leader"] == true);
    let leader = leader.and_then(|m| m["id"].as_u64()).context("`status` reports no leader")? as usize;
    let victims = [(leader % 3 + 1, "cs"), (leader, "mds")];
    for (host, server) in victims {
        std::thread::sleep(PAUSE);
        fx.hosts.host(host).process(server).context("the server was not found")?.kill9()?;
    }
    std::thread::sleep(PAUSE);
    let size = fx.sh(
        FROM,
        &format!("truncate -s 512M device; losetup --set-capacity {device}; blockdev --getsize64 {device}"),
    )?;
    ensure!(size == (512 << 20).to_string(), "the device has not grown: {size} bytes");
    let online = may_resize_mounted()?;
    if online {
        fx.sh(FROM, &format!("resize2fs {device}"))?;
    }
    writer.ensure_running(fx.hosts.host(FROM))?;
    victims.into_iter().try_for_each(|(host, server)| fx.cluster.start(&mut fx.hosts, host, server))?;
    let written = writer.wait(fx.hosts.host(FROM))?.write;
    if !online {
        // Holding the device open keeps it attached while it is unmounted.
        fx.sh(FROM, &format!("exec 3<{device}; umount {POINT}; e2fsck -fn {device} >&2; resize2fs -f {device}; mount {device} {POINT}"))?;
    }
    Fio::run(fx.hosts.host(FROM), "large", &large, &format!("{LARGE} --rw=write --do_verify=0"))?;
    fx.sh(FROM, &format!("umount {POINT}"))?;
    fx.cluster.wait_healthy(&mut fx.hosts, TO)?;

    fx.sh(TO, &format!("e2fsck -fn device >&2; mkdir {POINT}; mount -o loop,ro device {POINT}"))?;
    let read = Fio::run(fx.hosts.host(TO), "small", &small, &format!("{SMALL} --rw=read"))?.read.count;
    ensure!(read == written.count, "{read} of {} blocks were read back", written.count);
    Fio::run(fx.hosts.host(TO), "large", &large, &format!("{LARGE} --rw=read"))?;
    fx.sh(TO, &format!("umount {POINT}"))?;
    let how = if online { "also online" } else { "offline (CAP_SYS_RESOURCE is unavailable)" };
    Ok(format!(
        "device grown online from 160 to 512 MiB, ext4 resized {how}, a chunk server and the leader killed, \
         {read} writes verified on both hosts, fsck clean"
    ))
}

/// Returns whether this process has CAP_SYS_RESOURCE, which online ext4 resizing needs and root lacks in some
/// sandboxes.
fn may_resize_mounted() -> Result<bool> {
    const CAP_SYS_RESOURCE: u64 = 1 << 24;
    let status = std::fs::read_to_string("/proc/self/status")?;
    let bits = status.lines().find_map(|l| l.strip_prefix("CapEff:")).context("no CapEff line in /proc/self/status")?;
    Ok(u64::from_str_radix(bits.trim(), 16)? & CAP_SYS_RESOURCE != 0)
}
