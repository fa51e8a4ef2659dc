//! Snapshots under failing servers, streams between two clusters, and the performance of snapshots.

use super::{Part, run_parts};
use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use std::collections::VecDeque;
use std::sync::OnceLock;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::block_client::{BlockClient, NbdClient, Request};
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::process::wait_until;
use testkit::rng::Rng;
use testkit::snapshots::{ActiveServer, Scene, start_agents};

const MIB: u64 = 1 << 20;
const CHUNK: u64 = 64 << 10;
const BUDGET_MS: u32 = 5000;
const SNAPSHOT_INTERVAL: Duration = Duration::from_secs(10);
/// The server fails once in this many intervals.
const ROUNDS_PER_FAULT: u64 = 3;
const KEEP: usize = 3;
const FAULTS: [Signal; 2] = [Signal::SIGKILL, Signal::SIGSTOP];
const WRITE_PAUSE: Duration = Duration::from_millis(5);

/// The duration of each test with faults, the size of the volume that is sent, and the number of kills.
static SCALE: OnceLock<(Duration, u64, u64)> = OnceLock::new();

fn scale() -> (Duration, u64, u64) {
    SCALE.get().copied().unwrap_or_default()
}

pub fn run(a: &Arguments) -> Result<String> {
    _ = SCALE.set((
        Duration::from_secs(a.seconds.unwrap_or(300)),
        a.size.unwrap_or(2048) * MIB,
        a.rounds.unwrap_or(100),
    ));
    let parts: [Part; 7] = [
        ("volume", |c| under_faults(c, Scene::on_volume)),
        ("files", |c| under_faults(c, Scene::on_files)),
        ("ext4", ext4),
        ("kills", kills),
        ("frozen-writer", frozen_writer),
        ("send", send),
        ("speed", speed),
    ];
    run_parts(a, &parts)
}

fn create(c: &mut ManualCluster) -> Result<()> {
    c.create(1, 3, "3:2")?;
    start_agents(c, BUDGET_MS)
}

/// Calls `round` once per interval, with the fault that is due. Returns the number of faults.
fn each_round(mut round: impl FnMut(u64, Option<Signal>) -> Result<()>) -> Result<u64> {
    let (started, mut rounds) = (Instant::now(), 0);
    while started.elapsed() < scale().0 {
        rounds += 1;
        round(
            rounds,
            (rounds % ROUNDS_PER_FAULT == 0).then(|| FAULTS[(rounds / ROUNDS_PER_FAULT + 1) as usize % FAULTS.len()]),
        )?;
        std::thread::sleep((SNAPSHOT_INTERVAL * rounds as u32).saturating_sub(started.elapsed()));
    }
    Ok(rounds / ROUNDS_PER_FAULT)
}

fn under_faults(
    c: &mut ManualCluster,
    start: fn(&mut ManualCluster, usize, Duration) -> Result<Scene>,
) -> Result<String> {
    create(c)?;
    let mut scene = start(c, 32 * MIB as usize, WRITE_PAUSE)?;
    let faults = each_round(|_, fault| {
        scene.snapshot(c, KEEP)?;
        fault.map(|signal| scene.fail_server(c, signal)).transpose()?;
        scene.verify(c)
    })?;
    let taken = scene.taken;
    Ok(format!("{taken} snapshots and {} writes are intact after {faults} faults", scene.finish(c)?))
}

fn ext4(c: &mut ManualCluster) -> Result<String> {
    create(c)?;
    c.ok("volume create disk --size 128M")?;
    let device = c.ok("map disk")?.trim().to_owned();
    let result = c.sh(&format!("mkfs.ext4 -q {device}; mkdir mnt; mount {device} mnt")).and_then(|_| write_ext4(c));
    _ = c.sh("touch stop; for try in $(seq 300); do umount mnt && break; sleep 0.2; done");
    let checked = result.and_then(|line| c.sh(&format!("e2fsck -fn {device}")).map(|_| line));
    c.ok("unmap disk --force").and(checked)
}

fn write_ext4(c: &mut ManualCluster) -> Result<String> {
    let fio = "fio --name=v --directory=mnt --size=16M --rw=randwrite --bs=16k --direct=1 --fsync=64 --rate_iops=200 \
               --verify=crc32c --verify_fatal=1 --verify_state_save=0";
    c.spawn_command("fio", c.shell(&format!("while ! test -e stop; do {fio} > fio.out; done")))?;
    let mut hashes = VecDeque::new();
    let faults = each_round(|round, fault| {
        let hash = |node: &str, round: u64| {
            c.sh(&format!("pstorage --node {node} volume export -q disk@s{round} {node}.img >&2; sha1sum < {node}.img"))
        };
        c.ok(&format!("volume snapshot disk@s{round}"))?;
        hashes.push_back((round, hash("b", round)?));
        // Exit code 1 means that the journal was replayed.
        c.sh("e2fsck -p -E journal_only b.img || test $? = 1; e2fsck -fn b.img")?;
        if let Some(signal) = fault {
            let old = ActiveServer::find(c, "disk", 0, 2)?;
            old.signal(signal)?;
            let successor = ActiveServer::find(c, "disk", old.epoch, 1);
            _ = old.signal(Signal::SIGCONT);
            successor?;
        }
        for ((round, recorded), node) in hashes.iter().zip(["c", "b"].iter().cycle()) {
            ensure!(hash(node, *round)? == *recorded, "snapshot s{round} has changed");
        }
        hashes
            .pop_front_if(|(old, _)| *old + KEEP as u64 <= round)
            .map(|(old, _)| c.ok(&format!("volume delete disk@s{old}")))
            .transpose()
            .map(drop)
    })?;
    c.sh("touch stop")?;
    ensure!(c.process("fio")?.wait(TIMEOUT)?.success(), "fio has failed; see fio.out");
    c.ok("csnap check disk --data")?;
    Ok(format!("fio verified its writes, and every snapshot kept its hash and passed e2fsck, through {faults} faults"))
}

fn kills(c: &mut ManualCluster) -> Result<String> {
    create(c)?;
    let mut scene = Scene::on_volume(c, 8 * MIB as usize, WRITE_PAUSE)?;
    for round in 0..scale().2 {
        if round % 10 == 0 {
            scene.snapshot(c, KEEP)?;
        }
        scene.fail_server(c, Signal::SIGKILL)?;
    }
    Ok(format!("{} writes are intact after {} kills", scene.finish(c)?, scale().2))
}

/// The gateway wakes up with writes in flight, and with permissions from before the snapshot.
fn frozen_writer(c: &mut ManualCluster) -> Result<String> {
    create(c)?;
    let mut scene = Scene::on_volume(c, 8 * MIB as usize, Duration::ZERO)?;
    for _ in 0..2 {
        scene.snapshot(c, KEEP)?;
        c.process("nbd-a")?.signal(Signal::SIGSTOP)?;
        scene.take(c)?;
        scene.verify(c)?;
        c.process("nbd-a")?.signal(Signal::SIGCONT)?;
        scene.writer.wait_for_progress()?;
    }
    Ok(format!("{} writes are intact after two fences of their gateway", scene.finish(c)?))
}

fn random_bytes(rng: &Rng, length: u64) -> Vec<u8> {
    (0..length / 8).flat_map(|_| rng.next().to_le_bytes()).collect()
}

fn send(c: &mut ManualCluster) -> Result<String> {
    let (size, rng) = (scale().1, Rng::seeded(1));
    let mut second = ManualCluster::new(&c.path("second"), c.program())?;
    for cluster in [&mut *c, &mut second] {
        cluster.create(1, 1, "1:1")?;
        start_agents(cluster, 60_000)?;
    }
    c.sh(&format!(
        "head -c {size} /dev/urandom | pstorage volume import -q disk - --format raw; pstorage volume snapshot disk@one"
    ))?;
    let receive = "(export PSTORAGE_CONFIG=$PWD/second/etc; pstorage volume receive disk)";
    c.sh(&format!("pstorage volume send disk@one | {receive}"))?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    let (mut client, changed) = (NbdClient::connect(&c.path("nbd.sock"), "disk")?, size / CHUNK / 50);
    for index in 0..changed {
        client.run(Request::Write {
            offset: (index * 50 + rng.below(50)) * CHUNK,
            data: &random_bytes(&rng, 4096),
            fua: false,
        })?;
    }
    c.sh("pstorage volume snapshot disk@two; pstorage volume send --from disk@one disk@two > changes")?;
    let half = c.path("changes").metadata()?.len() / 2;
    ensure!(c.sh(&format!("head -c {half} changes | {receive}")).is_err(), "half a stream was accepted");
    let offset = second.json("volume snapshots disk")?["resume"].as_u64().context("no offset to resume at")?;
    c.sh(&format!("pstorage volume send --from disk@one disk@two --resume {offset} | tee rest | {receive}"))?;
    let hash = "pstorage volume export disk@two - | sha1sum";
    ensure!(c.sh(hash)? == second.sh(hash)?, "the snapshots differ");
    let ratio = (half + c.path("rest").metadata()?.len()) as f64 / (changed * CHUNK) as f64;
    ensure!(ratio <= 1.1, "the streams had {ratio:.3} times the changed chunks");
    Ok(format!(
        "{changed} changed chunks of {} MiB took {ratio:.4} times their size, with one interruption",
        size / MIB
    ))
}

/// Writes 4 KiB at each offset, and returns the writes per second.
fn write_rate(client: &mut NbdClient, offsets: impl Iterator<Item = u64>, depth: u16) -> Result<f64> {
    let (started, mut free, mut count) = (Instant::now(), (0..depth).collect::<Vec<_>>(), 0);
    for offset in offsets {
        let tag = free.pop().map_or_else(|| client.receive().map(|(tag, _)| tag), Ok)?;
        client.submit(tag, Request::Write { offset, data: &[7; 4096], fua: false });
        count += 1;
    }
    (free.len()..depth.into()).try_for_each(|_| client.receive().map(drop))?;
    Ok(f64::from(count) / started.elapsed().as_secs_f64())
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Each comparison alternates between its two sides, so that other load affects both alike.
fn speed(c: &mut ManualCluster) -> Result<String> {
    const SIZE: u64 = 32 * MIB;
    create(c)?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    c.sh(&format!("head -c {SIZE} /dev/urandom > data"))?;
    let mut clients = Vec::new();
    for (name, size) in [("plain", "1G"), ("small", "1G"), ("large", "100G")] {
        c.sh(&format!(
            "pstorage volume import -q {name} data --format raw; pstorage volume resize {name} --size {size}"
        ))?;
        clients.push(NbdClient::connect(&c.path("nbd.sock"), name)?);
    }
    let (mut creation, mut first, mut steady, rng) =
        ([vec![], vec![]], [vec![], vec![]], [vec![], vec![]], Rng::seeded(1));
    let chunks = || (0..SIZE / CHUNK).map(|index| index * 181 % (SIZE / CHUNK) * CHUNK);
    for round in 0..64 {
        for (index, name) in ["small", "large"].iter().enumerate() {
            write_rate(&mut clients[index + 1], [0].into_iter(), 1)?;
            creation[index].push(c.run(&format!("volume snapshot {name}@s{round}"))?.elapsed.as_secs_f64() * 1000.0);
        }
        if round >= 58 {
            first[round % 2].push(write_rate(&mut clients[1], chunks(), [1, 16][round % 2])?);
        }
    }
    ensure!(c.json("csnap status small")?["stores"][0]["snapshots"] == 64, "a snapshot has failed");
    for round in 0..30 {
        let offsets = (0..3000).map(|_| rng.below(SIZE / 4096) * 4096);
        steady[round % 2].push(write_rate(&mut clients[round % 2], offsets, 16)?);
    }
    let mut failovers = Vec::new();
    for round in 0..5 {
        c.ok(&format!("volume snapshot small@f{round}"))?;
        let old = ActiveServer::find(c, "small", 0, 3)?;
        wait_until("writes", TIMEOUT, || write_rate(&mut clients[1], [0].into_iter(), 1).is_ok())?;
        old.signal(Signal::SIGKILL)?;
        failovers.push(1000.0 / write_rate(&mut clients[1], [CHUNK].into_iter(), 1)?);
    }
    let ([small, large], [one, sixteen], [without, with]) =
        (creation.map(median), first.map(median), steady.map(median));
    let failover = median(failovers);
    let line = format!(
        "a snapshot takes {small:.0} ms on 1 GiB and {large:.0} ms on 100 GiB; 4K writes reach {without:.0}/s without snapshots \
         and {with:.0}/s with 64; first writes reach {one:.0}/s at depth 1 and {sixteen:.0}/s at depth 16; a first write \
         completes {failover:.0} ms after its server was killed"
    );
    // Commands poll, so their times vary by a few milliseconds.
    ensure!(large <= small * 1.2 + 10.0 && with >= without * 0.9 && failover <= 1000.0, "a target was missed: {line}");
    Ok(line)
}
