//! Measures durable 4 KiB random writes to three replicas on slow disks, with the journals on the data disks and then
//! on a fast device.

use super::throttle::Throttle;
use super::{MIN_SPEEDUP, NAME, SPEEDUP, TIMEOUT, move_journal};
use anyhow::{Context, Result, ensure};
use std::path::Path;
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::figure::{self, Pause};
use testkit::hosts::{Cluster, Fio, HostOptions, Hosts};
use testkit::product::Product;

/// IOPS limits of a data disk during measurements and between them.
const THROTTLED_IOPS: u32 = 100;
const UNTHROTTLED_IOPS: u32 = 1_000_000;
const WRITES: &str = "--size=128m --bs=4k --rw=randwrite --sync=dsync --verify=crc32c --do_verify=0";
/// Number of writes that fit into half of a 72 MiB journal.
const BURST: u64 = 3000;
/// The longest write. It must not wait for a whole checkpoint, which takes 30 s for [`BURST`] writes on such a disk.
const STALL: Pause = Pause::new(Duration::from_secs(10), Duration::from_secs(20));
/// Text of the event that reports a dropped replica.
const DROPPED: &str = "dropped its replica";

pub(super) fn run(a: &Arguments, product: &Product, dir: &Path) -> Result<String> {
    let throttle = Throttle::new()?;
    let make = HostOptions { disk_mib: Some(2048), ..HostOptions::default() };
    let hosts = &mut Hosts::new(&dir.join("hosts"), 3, &make)?;
    let cluster = Cluster::create(hosts, product, NAME, "3:2")?;
    let file = cluster.mount(hosts, 1, "")?.join("image");
    let limit = |hosts: &mut Hosts, iops| (1..=3).try_for_each(|n| throttle.limit(hosts.host(n), iops));
    let write = |hosts: &mut Hosts, name, more: &str| Fio::run(hosts.host(1), name, &file, &format!("{WRITES} {more}"));
    Fio::run(hosts.host(1), "fill", &file, "--size=128m --bs=1m --rw=write --end_fsync=1")?;
    limit(hosts, THROTTLED_IOPS)?;
    let without = write(hosts, "without", "--runtime=10 --randseed=1")?.write.per_second;

    limit(hosts, UNTHROTTLED_IOPS)?;
    (1..=3).try_for_each(|n| move_journal(&cluster, hosts, n, "cs", &dir.join("ssd")))?;
    limit(hosts, THROTTLED_IOPS)?;
    let drops = |hosts: &mut Hosts| {
        cluster.run_ok(hosts, 1, &["get-event"], TIMEOUT).map(|s| s.stdout.matches(DROPPED).count())
    };
    let before = drops(hosts)?;
    let burst = format!("--io_size={}k --randseed=2", BURST * 4);
    let with = write(hosts, "with", &burst)?.write.per_second;
    ensure!(drops(hosts)? == before, "replicas were dropped during the burst, which invalidates the measurement");
    // A journal only defers the work, so also report the sustained rate, which the slow disk limits.
    let seconds = a.seconds.unwrap_or(60);
    let full = write(hosts, "full", &format!("--runtime={seconds} --time_based --randseed=3"))?.write;
    let dropped = drops(hosts)? - before;

    limit(hosts, UNTHROTTLED_IOPS)?;
    let read = write(hosts, "verify", &format!("{burst} --rw=randread --do_verify=1"))?.read.count;
    ensure!(read == BURST, "{read} of {BURST} blocks were read back");
    let line = format!(
        "durable 4K random writes on disks of {THROTTLED_IOPS} IOPS: {without:.0}/s, with journals on a fast device {with:.0}/s ({:.1} x) for \
         {BURST} writes, then {:.0}/s ({:.1} x, longest {:.1} s, {dropped} members dropped) for {seconds} s more",
        with / without,
        full.per_second,
        full.per_second / without,
        full.max_latency.as_secs_f64()
    );
    figure::report("rate of durable writes with a fast journal", with / without, "×", SPEEDUP);
    ensure!(with >= MIN_SPEEDUP * without, "the fast journal has no effect: {line}");
    STALL.check("longest write with a full journal", full.max_latency).with_context(|| line.clone())?;
    Ok(line)
}
