//! Runs NBD tools and an iSCSI initiator, all of which verify their data, while servers are killed and restarted.

use super::{IQN_PREFIX, ISCSI_PORT};
use anyhow::{Context, Result, anyhow, bail, ensure};
use nix::sys::signal::Signal;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::block_client::{BlockClient, IscsiClient, Request};
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::process::wait_until;
use testkit::product::Product;
use testkit::rng::Rng;
use testkit::tools::require_program;
use testkit::work_dir::WorkDir;

const SERVERS: usize = 3;
const SECONDS: u64 = 60;
/// The data of each load, in MiB. It starts at `START`, so that it spans two chunks.
const MIB: u64 = 4;
const START: u64 = 62 << 20;
const SECTOR: u64 = 512;
const GATEWAYS: [&str; 2] = ["nbd", "iscsi"];

/// One round of each NBD load, which has the volume of its name at `$uri`. Consecutive rounds write different data.
const NBD_LOADS: [(&str, &str); 3] = [
    (
        "fio",
        "fio --name=verify --ioengine=nbd --uri=$uri --rw=randwrite --bsrange=512-256k --iodepth=16 --fsync=32 \
             --offset=$start --size=$size --randseed=$seed --verify=crc32c --verify_fatal=1 --verify_state_save=0 \
             --clocksource=clock_gettime >fio.out || { cat fio.out; exit 1; }",
    ),
    (
        "nbdcopy",
        "test $(nbdinfo --size $uri) = $((start + 2 * size))
         nbdcopy --flush $image $uri
         nbdcopy $uri copy.raw
         cmp $image copy.raw
         nbdinfo --map --totals $uri | grep -q \"^ *$size .* data\"",
    ),
    (
        "qemu-img",
        "qemu-img convert -n -f raw -O raw $image $uri
         qemu-img compare -q -f raw -F raw $image $uri
         mapped=$(qemu-img map -f raw --output=json $uri | sed -n 's/.*\"length\": \\([0-9]*\\).*\"data\": true.*/+ \\1/p')
         test $((0 $mapped)) = $size",
    ),
];

#[derive(Clone, Copy, Debug)]
enum Fault {
    ChunkServer,
    Leader,
    ChunkServerAndLeader,
    /// Too few replicas are left, so writes wait.
    TwoChunkServers,
    /// There is no quorum.
    TwoMetadataServers,
    StalledGateways,
}
const FAULTS: [Fault; 6] = [
    Fault::ChunkServer,
    Fault::Leader,
    Fault::ChunkServerAndLeader,
    Fault::TwoChunkServers,
    Fault::TwoMetadataServers,
    Fault::StalledGateways,
];

struct Fixture {
    cluster: ManualCluster,
    iscsi: IscsiLoad,
    rng: Rng,
}

/// Runs the test and returns its result line. It injects every fault at least `--rounds` times, and continues for
/// `--seconds`.
pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&[])?;
    let needs = [("fio", "fio"), ("nbdcopy", "libnbd-bin"), ("qemu-img", "qemu-utils")];
    needs.into_iter().try_for_each(|(program, package)| require_program(program, package))?;
    let work_dir = WorkDir::create(a)?;
    let mut cluster = ManualCluster::new(&work_dir.dir().join("cluster"), Product::install(work_dir.dir())?.exe())?;
    cluster.keep_files();
    cluster.create(SERVERS, SERVERS, "3:2")?;
    let size = a.size.unwrap_or(MIB) << 20;
    start_nbd_loads(&mut cluster, size, a.seed)?;
    let iscsi = IscsiLoad::start(&mut cluster, size, a.seed)?;
    let mut fx = Fixture { cluster, iscsi, rng: Rng::seeded(a.seed) };

    let (started, mut faults) = (Instant::now(), 0);
    let least = FAULTS.len() * a.rounds.unwrap_or(1) as usize;
    fx.wait_for_progress()?;
    while faults < least || started.elapsed().as_secs() < a.seconds.unwrap_or(SECONDS) {
        let fault = FAULTS[faults % FAULTS.len()];
        faults += 1;
        fx.inject(fault).with_context(|| format!("fault {faults}, {fault:?}"))?;
    }
    let line = format!("{faults} faults in {} s without an error or wrong data", started.elapsed().as_secs());
    let rounds = fx.finish()?;
    work_dir.remove()?;
    Ok(format!("{line}; verified rounds: {rounds}"))
}

fn start_nbd_loads(cluster: &mut ManualCluster, size: u64, seed: u64) -> Result<()> {
    // Each image has a hole where the other has half of its data.
    for n in 0..2 {
        let (image, rng) = (File::create(cluster.path(&format!("image{n}.raw")))?, Rng::from_parts(&[seed, n]));
        image.set_len(START + 2 * size)?;
        image.write_all_at(&random_bytes(&rng, size), START + n * size / 2)?;
    }
    cluster.start_gateway("nbd", "nbd --socket nbd.sock")?;
    for (name, round) in NBD_LOADS {
        cluster.ok(&format!("volume create {name} --size {}", START + 2 * size))?;
        let script = format!(
            "set -f; uri='nbd+unix:///{name}?socket=nbd.sock' start={START} size={size} seed={seed}
             until [ -e stop ]; do
                 seed=$((seed + 1)); image=image$((seed % 2)).raw
                 {round}
                 echo verified
             done"
        );
        cluster.spawn_command(name, cluster.shell(&script))?;
    }
    Ok(())
}

fn random_bytes(rng: &Rng, length: u64) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(length as usize);
    (0..length / 8).for_each(|_| bytes.extend_from_slice(&rng.next().to_le_bytes()));
    bytes
}

impl Fixture {
    fn inject(&mut self, fault: Fault) -> Result<()> {
        let status = self.cluster.wait_healthy(SERVERS, SERVERS)?;
        let leader = status["report"]["answered_by"].as_u64().context("`status` names no leader")?;
        let (cs, mds) = (|n| format!("cs{}", n % SERVERS as u64 + 1), |n| format!("mds{}", n % SERVERS as u64 + 1));
        let (any, leader) = (self.rng.below(SERVERS as u64), leader - 1);
        let (victims, is_available) = match fault {
            Fault::ChunkServer => (vec![cs(any)], true),
            Fault::Leader => (vec![mds(leader)], true),
            Fault::ChunkServerAndLeader => (vec![cs(any), mds(leader)], true),
            Fault::TwoChunkServers => (vec![cs(any), cs(any + 1)], false),
            Fault::TwoMetadataServers => (vec![mds(leader), mds(leader + 1)], false),
            Fault::StalledGateways => (vec![], false),
        };
        println!("{fault:?} {}", victims.join(" "));
        victims.iter().try_for_each(|name| self.cluster.kill(name))?;
        if victims.is_empty() {
            self.signal_gateways(Signal::SIGSTOP)?;
        }
        if is_available {
            self.wait_for_progress()?;
        } else {
            std::thread::sleep(Duration::from_millis(2000 + self.rng.below(3000)));
        }
        self.signal_gateways(Signal::SIGCONT)?;
        victims.iter().try_for_each(|name| self.cluster.start(name))?;
        self.wait_for_progress()
    }

    fn signal_gateways(&mut self, signal: Signal) -> Result<()> {
        GATEWAYS.iter().try_for_each(|name| Ok(self.cluster.process(name)?.signal(signal)?))
    }

    fn rounds(&mut self, load: &str) -> Result<usize> {
        Ok(self.cluster.process(load)?.output()?.matches("verified\n").count())
    }

    /// Waits until every load has completed another round.
    fn wait_for_progress(&mut self) -> Result<()> {
        let iscsi_rounds = self.iscsi.rounds();
        for (name, rounds) in NBD_LOADS.map(|(name, _)| (name, self.rounds(name))) {
            self.cluster.process(name)?.wait_for("verified\n", rounds?, TIMEOUT)?;
        }
        self.iscsi.wait_beyond(iscsi_rounds)
    }

    /// Ends the loads and the gateways, and returns the number of rounds of each load.
    fn finish(mut self) -> Result<String> {
        std::fs::write(self.cluster.path("stop"), "")?;
        let mut rounds = Vec::new();
        for (name, _) in NBD_LOADS {
            let load = self.cluster.process(name)?;
            ensure!(load.wait(TIMEOUT)?.success(), "{name} failed: {}", load.output()?);
            rounds.push(format!("{name} {}", self.rounds(name)?));
        }
        self.iscsi.stop()?;
        rounds.push(format!("iSCSI {}", self.iscsi.rounds()));
        GATEWAYS.iter().try_for_each(|name| self.cluster.stop(name))?;
        self.cluster.wait_healthy(SERVERS, SERVERS)?;
        Ok(rounds.join(", "))
    }
}

/// A thread that writes to a LUN and compares it with a model. It never reconnects or repeats a command.
struct IscsiLoad {
    thread: Option<JoinHandle<Result<()>>>,
    rounds: Arc<AtomicUsize>,
    should_stop: Arc<AtomicBool>,
}

impl IscsiLoad {
    fn start(cluster: &mut ManualCluster, size: u64, seed: u64) -> Result<IscsiLoad> {
        let portal = (cluster.address(1), ISCSI_PORT).into();
        cluster.ok("iscsi create -n load")?;
        cluster.ok(&format!("iscsi lun-add -t load -l 0 -s {}", START + size))?;
        cluster.start_gateway("iscsi", &format!("iscsi serve -t load --portal {portal}"))?;
        let mut client = IscsiClient::connect(portal, &format!("{IQN_PREFIX}load"), 0)?;
        let (rounds, should_stop) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
        let shared = (rounds.clone(), should_stop.clone());
        let thread = std::thread::spawn(move || {
            let (rng, mut model) = (Rng::seeded(seed), vec![0; size as usize]);
            while !shared.1.load(Ordering::Relaxed) {
                write_and_verify(&mut client, &mut model, &rng)?;
                shared.0.fetch_add(1, Ordering::Relaxed);
            }
            Ok(())
        });
        Ok(IscsiLoad { thread: Some(thread), rounds, should_stop })
    }

    fn rounds(&self) -> usize {
        self.rounds.load(Ordering::Relaxed)
    }

    fn wait_beyond(&mut self, rounds: usize) -> Result<()> {
        let has_ended = |load: &IscsiLoad| load.thread.as_ref().is_none_or(JoinHandle::is_finished);
        wait_until("the iSCSI load", TIMEOUT, || self.rounds() > rounds || has_ended(self))?;
        if has_ended(self) {
            self.stop()?;
            bail!("the iSCSI load has ended");
        }
        Ok(())
    }

    fn stop(&mut self) -> Result<()> {
        self.should_stop.store(true, Ordering::Relaxed);
        let Some(thread) = self.thread.take() else { return Ok(()) };
        thread.join().map_err(|_| anyhow!("the thread has panicked"))?.context("the iSCSI load failed")
    }
}

/// Writes concurrently to one random range in each of 16 parts of the disk, and then reads everything.
fn write_and_verify(client: &mut IscsiClient, model: &mut [u8], rng: &Rng) -> Result<()> {
    const DEPTH: u16 = 16;
    const READ_SIZE: usize = 1 << 20;
    let sectors = model.len() as u64 / u64::from(DEPTH) / SECTOR;
    for tag in 0..DEPTH {
        let length = 1 + rng.below(sectors.min(512));
        let at = (u64::from(tag) * sectors + rng.below(sectors - length + 1)) * SECTOR;
        let data = random_bytes(rng, length * SECTOR);
        model[at as usize..][..data.len()].copy_from_slice(&data);
        client.submit(tag, Request::Write { offset: START + at, data: &data, fua: rng.one_in(8) });
    }
    (0..DEPTH).try_for_each(|_| client.receive().map(drop))?;
    if rng.one_in(2) {
        client.run(Request::Flush)?;
    }
    for (offset, expected) in (START..).step_by(READ_SIZE).zip(model.chunks(READ_SIZE)) {
        let found = client.run(Request::Read { offset, length: expected.len() as u32 })?;
        ensure!(found == expected, "wrong data in the MiB at offset {offset}");
    }
    Ok(())
}
