//! Snapshots whose every block is checked while their servers and writers fail, and streams between two clusters.

use super::{IQN_PREFIX, ISCSI_PORT, Part, run_parts};
use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use std::sync::OnceLock;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::block_client::{BlockClient, IscsiClient, NbdClient, Request};
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::process::wait_until;
use testkit::rng::Rng;
use testkit::snapshots::{ActiveServer, Scene, start_agents};

const MIB: u64 = 1 << 20;
const CHUNK: u64 = 16 << 10;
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
        Duration::from_secs(a.seconds.unwrap_or(60)),
        a.size.unwrap_or(2048) * MIB,
        a.rounds.unwrap_or(100),
    ));
    let parts: [Part; 7] = [
        ("volume", |c| under_faults(c, Scene::on_volume)),
        ("files", |c| under_faults(c, Scene::on_files)),
        ("kills", kills),
        ("frozen-writer", frozen_writer),
        ("frozen-host", frozen_host),
        ("send", send),
        ("gateways", gateways),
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

/// The host of a shared disk's server freezes. Only the word that it is off lets the successor start.
fn frozen_host(c: &mut ManualCluster) -> Result<String> {
    create(c)?;
    let mut scene = Scene::on_files(c, 8 * MIB as usize, WRITE_PAUSE)?;
    scene.snapshot(c, KEEP)?;
    let mut old = ActiveServer::find(c, scene.store, 0, 3)?;
    // The first node writes, and the second verifies.
    while old.node != "c" {
        old.signal(Signal::SIGTERM)?;
        old = ActiveServer::find(c, scene.store, old.epoch, 3)?;
    }
    old.signal(Signal::SIGSTOP)?;
    ["c", "csnap-c", "nbd-c"].iter().try_for_each(|name| anyhow::Ok(c.process(name)?.signal(Signal::SIGSTOP)?))?;
    let waits = |c: &ManualCluster| {
        c.json("csnap status").is_ok_and(|s| s["stores"][0]["problem"].to_string().contains("may still write"))
    };
    let mut release = || {
        wait_until("the successor to wait", TIMEOUT, || waits(c))?;
        for command in ["node fence c", "node unfence c"] {
            c.ok(command)?;
            std::thread::sleep(Duration::from_secs(2));
            ensure!(waits(c), "`{command}` has let the successor start");
        }
        c.refused("node remove c", "may still write")?;
        c.ok("node fence c")?;
        c.kill("c csnap-c nbd-c")
    };
    let released = release();
    _ = old.signal(Signal::SIGKILL);
    released?;
    c.ok("node fence c --powered-off")?;
    ActiveServer::find(c, scene.store, old.epoch, 2)?;
    c.sh("pstorage node unfence c; pstorage node remove c; ln -f b.sock c.sock")?;
    scene.snapshot(c, KEEP)?;
    Ok(format!("the successor waited until the host was off; {} writes are intact", scene.finish(c)?))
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
        "head -c {size} /dev/urandom | pstorage volume import -q disk - --format raw; pstorage volume snapshot --engine csnap disk@one"
    ))?;
    let receive = "(export PSTORAGE_CONFIG=$PWD/second/etc; pstorage volume receive --engine csnap disk)";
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
    c.sh("pstorage volume snapshot --engine csnap disk@two; pstorage volume send --from disk@one disk@two > changes")?;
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

/// Reads a snapshot through iSCSI and as a local device. The guest test covers vhost-user.
fn gateways(c: &mut ManualCluster) -> Result<String> {
    create(c)?;
    let data = random_bytes(&Rng::seeded(1), MIB);
    std::fs::write(c.path("data"), &data)?;
    c.ok("volume import -q disk data --format raw")?;
    c.ok("volume snapshot --engine csnap disk@one")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    let write = Request::Write { offset: 4096, data: &[7; 4096], fua: false };
    NbdClient::connect(&c.path("nbd.sock"), "disk")?.run(write)?;
    c.sh("pstorage iscsi create -n old; pstorage iscsi lun-add -t old -l 0 --volume disk@one")?;
    c.start_gateway("iscsi", &format!("--node a iscsi serve -t old --portal {}", c.address(1)))?;
    let mut lun = IscsiClient::connect((c.address(1), ISCSI_PORT).into(), &format!("{IQN_PREFIX}old"), 0)?;
    ensure!(
        lun.run(Request::Read { offset: 0, length: 2 * CHUNK as u32 })? == data[..2 * CHUNK as usize],
        "the LUN differs"
    );
    ensure!(lun.run(write).is_err(), "the LUN accepts writes");
    let device = c.ok("map disk@one")?.trim().to_owned();
    let compared = c.sh(&format!("cmp {device} data; test $(blockdev --getro {device}) = 1"));
    c.ok("unmap disk@one --force").and(compared)?;
    Ok("a snapshot is a read-only LUN and local device with its content".into())
}
