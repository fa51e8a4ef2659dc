//! Random reads over a slow network, without and with a read cache; then with a damaged one, and beside another host's writes.

use super::{GAIN, NAME, PATIENCE};
use anyhow::{Context, Result, ensure};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::hosts::{Cluster, Fio, Hosts, Make, Slow};
use testkit::product::Product;
use testkit::rng::Chance;

const LINK: Slow = Slow { delay: Duration::from_millis(1), bytes_per_s: 25_000_000 };
const SERVER: usize = 1;
const READER: usize = 2;
/// Places at which the cache's file is damaged.
const WOUNDS: u64 = 600;
/// Writes of the other host.
const ROUNDS: u64 = 100;

pub(super) fn run(a: &Arguments, product: &Product, dir: &Path) -> Result<String> {
    let mib = a.size.unwrap_or(2048);
    let hosts = &mut Hosts::new(&dir.join("hosts"), 2, &Make::default())?;
    hosts.slow(READER, LINK)?;
    let cluster = Cluster::on_some(hosts, product, NAME, "1:1", SERVER)?;
    let file = cluster.mount(hosts, SERVER, "")?.join("image");
    let set = format!("--size={mib}m --bs=64k --verify=crc32c --ioengine=libaio --iodepth=8");
    Fio::run(hosts.host(SERVER), "fill", &file, &format!("{set} --rw=write --do_verify=0 --end_fsync=1"))?;
    // MiB a second; every block is compared with its checksum and its place.
    let pass = |hosts: &mut Hosts, name, more: &str| {
        Fio::run(hosts.host(READER), name, &file, &format!("{set} --rw=randread {more}"))
            .map(|f| f.read.per_second / 16.0)
    };
    // The link decides here, so a part of the set tells as much as all of it.
    cluster.mount(hosts, READER, "")?;
    pass(hosts, "plain-first", "--runtime=5")?;
    let without = pass(hosts, "plain-second", "--runtime=5")?;
    cluster.unmount(hosts, READER)?;

    let cache = dir.join("ssd/cache");
    cluster.mount(hosts, READER, &format!("cache={},cachesize={mib}", cache.display()))?;
    let first = pass(hosts, "first", "--randseed=1")?;
    let second = pass(hosts, "second", "--randseed=2")?;
    damage(&cache, a.seed)?;
    pass(hosts, "damaged", "--randseed=3")?;
    never_stale(hosts, &file)?;
    cluster.unmount(hosts, READER)?;
    let log = std::fs::read_to_string(hosts.host(READER).logs().join("mount.log"))?;
    let damaged =
        log.split_once(" found damaged").and_then(|(before, _)| before.rsplit(' ').next()?.parse::<u64>().ok());
    let damaged = damaged.filter(|n| *n >= WOUNDS / 2).with_context(|| format!("the damage was hardly met: {log}"))?;
    let line = format!(
        "64K random reads of {mib} MiB over {} Mbit/s: {without:.0} MiB/s, with the cache {first:.0} in the first pass and \
         {second:.0} in the second ({:.1} x), {damaged} reads met damage and none was wrong, none stale after {} writes of \
         another host",
        LINK.bytes_per_s * 8 / 1_000_000,
        second / without,
        ROUNDS + 1
    );
    ensure!(second >= GAIN * without, "less than {GAIN} x: {line}");
    Ok(line)
}

/// Flips bits, zeroes blocks, puts good ones in wrong places, and cuts the end off.
fn damage(cache: &Path, seed: u64) -> Result<()> {
    let (file, chance) = (std::fs::File::options().read(true).write(true).open(cache)?, Chance::seeded(seed));
    let size = file.metadata()?.len();
    let (somewhere, mut block) = (|| chance.below(size / 4096) * 4096, [0; 4096]);
    for n in 0..WOUNDS {
        let mut at = somewhere();
        file.read_exact_at(&mut block, at)?;
        match n % 3 {
            0 => block[chance.below(4096) as usize] ^= 1 << chance.below(8),
            1 => block.fill(0),
            _ => at = somewhere(),
        }
        file.write_all_at(&block, at)?;
    }
    file.set_len(size - size / 100)?;
    Ok(file.sync_all()?)
}

/// The other host writes a block that is in the cache; the last time while the reader stands still and cannot be told.
fn never_stale(hosts: &mut Hosts, file: &Path) -> Result<()> {
    let (mut writer, mut reader) = (hosts.host(SERVER).shell()?, hosts.host(READER).shell()?);
    let (file, dd) = (file.display(), "dd bs=4k count=1 status=none");
    for round in 0..=ROUNDS {
        (round == ROUNDS).then(|| hosts.freeze(READER)).transpose()?;
        writer.must(&format!("printf %08d {round} | {dd} of={file} conv=notrunc"), PATIENCE)?;
        (round == ROUNDS).then(|| hosts.thaw(READER)).transpose()?;
        let seen =
            reader.must(&format!("for _ in 1 2; do {dd} if={file} iflag=direct | head -c 8; done"), PATIENCE)?.text();
        ensure!(seen.trim() == format!("{round:08}").repeat(2), "after write {round} the reader saw {seen:?}");
    }
    Ok(())
}
