//! Measures random reads over a slow network with and without a read cache, then checks correctness with a corrupted
//! cache and with writes from another host.

use super::{MIN_SPEEDUP, NAME, SPEEDUP, TIMEOUT};
use anyhow::{Context, Result, ensure};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::figure;
use testkit::hosts::{Cluster, Fio, HostOptions, Hosts, SlowLink};
use testkit::product::Product;
use testkit::rng::Rng;

const LINK: SlowLink = SlowLink { delay: Duration::from_millis(1), bytes_per_s: 25_000_000 };
const SERVER: usize = 1;
const READER: usize = 2;
/// Number of places at which the cache file is corrupted.
const CORRUPTIONS: u64 = 600;
/// Number of writes by the other host.
const ROUNDS: u64 = 100;

pub(super) fn run(a: &Arguments, product: &Product, dir: &Path) -> Result<String> {
    let mib = a.size.unwrap_or(2048);
    let hosts = &mut Hosts::new(&dir.join("hosts"), 2, &HostOptions::default())?;
    hosts.add_slow_link(READER, LINK)?;
    let cluster = Cluster::create_with_servers(hosts, product, NAME, "1:1", SERVER)?;
    let file = cluster.mount(hosts, SERVER, "")?.join("image");
    let set = format!("--size={mib}m --bs=64k --verify=crc32c --ioengine=libaio --iodepth=8");
    Fio::run(hosts.host(SERVER), "fill", &file, &format!("{set} --rw=write --do_verify=0 --end_fsync=1"))?;
    // Returns the throughput in MiB/s. fio verifies each block's checksum and offset.
    let pass = |hosts: &mut Hosts, name, more: &str| {
        Fio::run(hosts.host(READER), name, &file, &format!("{set} --rw=randread {more}"))
            .map(|f| f.read.per_second / 16.0)
    };
    // The link is the bottleneck here, so a short run is as representative as a full pass.
    cluster.mount(hosts, READER, "")?;
    pass(hosts, "plain-first", "--runtime=5")?;
    let without = pass(hosts, "plain-second", "--runtime=5")?;
    cluster.unmount(hosts, READER)?;

    let cache = dir.join("ssd/cache");
    cluster.mount(hosts, READER, &format!("cache={},cachesize={mib}", cache.display()))?;
    let first = pass(hosts, "first", "--randseed=1")?;
    let second = pass(hosts, "second", "--randseed=2")?;
    corrupt(&cache, a.seed)?;
    pass(hosts, "damaged", "--randseed=3")?;
    check_no_stale_reads(hosts, &file)?;
    cluster.unmount(hosts, READER)?;
    let log = std::fs::read_to_string(hosts.host(READER).logs().join("mount.log"))?;
    let corrupt =
        log.split_once(" found corrupt").and_then(|(before, _)| before.rsplit(' ').next()?.parse::<u64>().ok());
    let corrupt = corrupt
        .filter(|n| *n >= CORRUPTIONS / 2)
        .with_context(|| format!("too few reads hit the corruption: {log}"))?;
    let line = format!(
        "64K random reads of {mib} MiB over {} Mbit/s: {without:.0} MiB/s, with the cache {first:.0} in the \
         first pass and {second:.0} in the second ({:.1} x); {corrupt} reads detected corruption and none \
         returned wrong data; no stale reads after {} writes by another host",
        LINK.bytes_per_s * 8 / 1_000_000,
        second / without,
        ROUNDS + 1
    );
    figure::report("read rate with a cache", second / without, "×", SPEEDUP);
    ensure!(second >= MIN_SPEEDUP * without, "the cache has no effect: {line}");
    Ok(line)
}

/// Flips bits, zeroes blocks, copies valid blocks to wrong offsets and truncates the file.
fn corrupt(cache: &Path, seed: u64) -> Result<()> {
    let (file, rng) = (std::fs::File::options().read(true).write(true).open(cache)?, Rng::seeded(seed));
    let size = file.metadata()?.len();
    let (somewhere, mut block) = (|| rng.below(size / 4096) * 4096, [0; 4096]);
    for n in 0..CORRUPTIONS {
        let mut at = somewhere();
        file.read_exact_at(&mut block, at)?;
        match n % 3 {
            0 => block[rng.below(4096) as usize] ^= 1 << rng.below(8),
            1 => block.fill(0),
            _ => at = somewhere(),
        }
        file.write_all_at(&block, at)?;
    }
    file.set_len(size - size / 100)?;
    Ok(file.sync_all()?)
}

/// Checks that the reader sees each write that the other host makes to a cached block. During the last write the reader
/// is frozen and cannot be notified.
fn check_no_stale_reads(hosts: &mut Hosts, file: &Path) -> Result<()> {
    let (mut writer, mut reader) = (hosts.host(SERVER).shell()?, hosts.host(READER).shell()?);
    let (file, dd) = (file.display(), "dd bs=4k count=1 status=none");
    for round in 0..=ROUNDS {
        (round == ROUNDS).then(|| hosts.freeze(READER)).transpose()?;
        writer.run_ok(&format!("printf %08d {round} | {dd} of={file} conv=notrunc"), TIMEOUT)?;
        (round == ROUNDS).then(|| hosts.thaw(READER)).transpose()?;
        let seen =
            reader.run_ok(&format!("for _ in 1 2; do {dd} if={file} iflag=direct | head -c 8; done"), TIMEOUT)?.text();
        ensure!(seen.trim() == format!("{round:08}").repeat(2), "after write {round} the reader saw {seen:?}");
    }
    Ok(())
}
