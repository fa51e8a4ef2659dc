//! Checks that what a client has flushed, or written with FUA, through each gateway survives a power loss of all hosts.
//!
//! Each attempt writes one batch that the protocol's barrier covers, and then one that nothing covers. It is conclusive
//! only if some of the second batch is lost. Otherwise a background flush may have done the barrier's work.

mod clients;

use anyhow::{Context, Result, bail, ensure};
use clients::{Endpoint, Writer};
use nix::sys::signal::Signal;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::power_loss_cluster::PowerLossCluster;
use testkit::process::Process;
use testkit::product::Product;
use testkit::rng::Rng;
use testkit::work_dir::WorkDir;

const TIMEOUT: Duration = Duration::from_secs(120);
const MAX_ATTEMPTS: u64 = 8;
const SECTOR: usize = 512;
const CHUNK: u64 = 64 << 20;
const VOLUME_SIZE: u64 = 2 * CHUNK;

/// Adjacent writes of one size.
#[derive(Clone, Copy)]
struct Writes {
    offset: u64,
    size: u64,
    count: u64,
}
type Batch = &'static [Writes];

/// Creates both chunks, which involves flushes.
const PREPARATION: Batch =
    &[Writes { offset: 0, size: 4096, count: 1 }, Writes { offset: CHUNK + (2 << 20), size: 4096, count: 1 }];
/// Large writes bypass the journal, and those below 4 KiB change part of a block.
const COVERED: Batch = &[
    Writes { offset: 1 << 20, size: 512 << 10, count: 2 },
    Writes { offset: CHUNK - (64 << 10), size: 4096, count: 32 },
    Writes { offset: CHUNK + (1 << 20), size: 512, count: 12 },
];
const UNCOVERED: Batch = &[Writes { offset: 8 << 20, size: 4096, count: 32 }];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Protocol {
    Nbd,
    Iscsi,
    VhostUser,
    Loop,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Barrier {
    /// The control, in which the test must detect a loss.
    Missing,
    Flush,
    /// virtio-blk has no FUA, so a guest turns the write cache off instead.
    Fua,
    FlushOnOtherConnection,
    /// The gateway is killed after the writes, and its successor gets the flush.
    FlushAfterRestart,
    /// The LUN has the durability `sync`, and its initiator neither flushes nor sets FUA.
    LunWithoutCache,
}

const CASES: [(&str, Protocol, Barrier); 13] = [
    ("control", Protocol::Nbd, Barrier::Missing),
    ("nbd-flush", Protocol::Nbd, Barrier::Flush),
    ("nbd-fua", Protocol::Nbd, Barrier::Fua),
    ("nbd-other-connection", Protocol::Nbd, Barrier::FlushOnOtherConnection),
    ("nbd-restart", Protocol::Nbd, Barrier::FlushAfterRestart),
    ("iscsi-flush", Protocol::Iscsi, Barrier::Flush),
    ("iscsi-fua", Protocol::Iscsi, Barrier::Fua),
    ("iscsi-sync", Protocol::Iscsi, Barrier::LunWithoutCache),
    ("vhost-user-flush", Protocol::VhostUser, Barrier::Flush),
    ("vhost-user-write-through", Protocol::VhostUser, Barrier::Fua),
    ("vhost-user-restart", Protocol::VhostUser, Barrier::FlushAfterRestart),
    ("loop-flush", Protocol::Loop, Barrier::Flush),
    ("loop-fua", Protocol::Loop, Barrier::Fua),
];

/// The numbers of sectors that an attempt has lost.
struct Losses {
    covered: usize,
    uncovered: usize,
}

struct Fixture {
    cluster: PowerLossCluster,
    dir: PathBuf,
    /// Holds the data of every write at its offset in the volume.
    source: PathBuf,
    /// Each attempt has its own volume and target, because a dead gateway keeps them attached for a while.
    volume: String,
    power_cuts: u64,
    /// It runs from the first iSCSI case on, because the cluster is not healthy while a node is missing.
    agent: Option<Process>,
}

/// Runs the test and returns its result line. `--rounds` is the number of conclusive attempts for each case.
pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&CASES.map(|case| case.0))?;
    let work_dir = WorkDir::create(a)?;
    let (dir, product) = (work_dir.dir().to_owned(), Product::install(work_dir.dir())?);
    let source = dir.join("source.raw");
    write_source(&source, a.seed)?;
    let cluster = PowerLossCluster::new(&product, &dir.join("cluster"), "flush", a.seed)?;
    let mut fx = Fixture { cluster, dir, source, volume: String::new(), power_cuts: 0, agent: None };
    let (mut cases, mut lost) = (0, 0);
    for (name, protocol, barrier) in CASES.into_iter().filter(|case| a.is_selected(case.0)) {
        for _ in 0..a.rounds.unwrap_or(1) {
            lost += fx.run_case(name, protocol, barrier).context(name)?;
        }
        cases += 1;
    }
    let line = format!(
        "{cases} cases in {} power cuts; nothing lost that a flush or FUA covered; {lost} other sectors lost, some in \
         every case with a cache",
        fx.power_cuts
    );
    drop(fx);
    work_dir.remove()?;
    Ok(line)
}

fn write_source(path: &Path, seed: u64) -> Result<()> {
    let (file, rng) = (File::create(path)?, Rng::seeded(seed));
    file.set_len(VOLUME_SIZE)?;
    for writes in [PREPARATION, COVERED, UNCOVERED].concat() {
        let data: Vec<u8> = (0..writes.size * writes.count / 8).flat_map(|_| rng.next().to_le_bytes()).collect();
        file.write_all_at(&data, writes.offset)?;
    }
    Ok(())
}

impl Writes {
    fn read_from(&self, path: &Path) -> Result<Vec<u8>> {
        let mut data = vec![0; (self.size * self.count) as usize];
        File::open(path)?.read_exact_at(&mut data, self.offset)?;
        Ok(data)
    }
}

impl Fixture {
    /// Makes attempts until one is conclusive, and returns the number of sectors that it has lost.
    fn run_case(&mut self, name: &str, protocol: Protocol, barrier: Barrier) -> Result<usize> {
        for _ in 0..MAX_ATTEMPTS {
            let Losses { covered, uncovered } = self.attempt(protocol, barrier)?;
            println!("{name}: lost {covered} sectors of the first batch and {uncovered} of the second");
            ensure!(covered == 0 || barrier == Barrier::Missing, "{covered} durable sectors were lost");
            // Nothing is uncovered there. The case `iscsi-flush` shows that the same writes are lost otherwise.
            if barrier == Barrier::LunWithoutCache {
                ensure!(uncovered == 0, "{uncovered} acknowledged sectors were lost");
                return Ok(0);
            } else if uncovered > 0 && (covered > 0 || barrier != Barrier::Missing) {
                return Ok(covered + uncovered);
            }
        }
        bail!("writes without a flush survived {MAX_ATTEMPTS} power cuts, so the test cannot detect a missing flush")
    }

    fn attempt(&mut self, protocol: Protocol, barrier: Barrier) -> Result<Losses> {
        self.power_cuts += 1;
        self.volume = format!("v{}", self.power_cuts);
        self.cluster.dev().wait_healthy(TIMEOUT)?;
        self.pstorage(&format!("volume create {} --size {VOLUME_SIZE}", self.volume))?;
        let endpoint = Endpoint::prepare(self, protocol, barrier)?;
        if protocol == Protocol::Iscsi && self.agent.is_none() {
            self.agent = Some(clients::start_agent(self)?);
        }
        let mut gateway = endpoint.start_gateway(self)?;
        let mut writer = endpoint.connect(self, &gateway)?;
        writer.write(PREPARATION, false)?;
        writer.flush()?;

        writer.write(COVERED, barrier == Barrier::Fua)?;
        // The first connection stays open, because closing it could cause a flush.
        let mut earlier: Option<Box<dyn Writer>> = None;
        if barrier == Barrier::FlushAfterRestart {
            gateway.kill9()?;
            gateway = endpoint.start_gateway(self)?;
        }
        // QEMU reconnects by itself.
        if protocol == Protocol::Nbd && matches!(barrier, Barrier::FlushAfterRestart | Barrier::FlushOnOtherConnection)
        {
            earlier = Some(std::mem::replace(&mut writer, endpoint.connect(self, &gateway)?));
        }
        if !matches!(barrier, Barrier::Missing | Barrier::Fua | Barrier::LunWithoutCache) {
            writer.flush()?;
        }
        writer.write(UNCOVERED, false)?;

        // Stop the gateway rather than kill it, so that the servers cannot react to its death before they lose power.
        gateway.signal(Signal::SIGSTOP)?;
        self.cluster.power_loss(&PowerLossCluster::all())?;
        gateway.kill9()?;
        self.agent.iter_mut().try_for_each(|agent| agent.kill9().map(drop))?;
        drop((writer, earlier));
        self.cluster.start_all()?;
        if self.agent.is_some() {
            self.agent = Some(clients::start_agent(self)?);
        }
        self.cluster.dev().wait_healthy(TIMEOUT)?;
        self.count_losses()
    }

    fn count_losses(&self) -> Result<Losses> {
        let copy = self.dir.join("after.raw");
        self.pstorage(&format!("volume export -q {} {}", self.volume, copy.display()))?;
        let count = |batch: Batch| {
            let lost = batch.iter().map(|writes| {
                let (written, found) = (writes.read_from(&self.source)?, writes.read_from(&copy)?);
                let lost: Vec<_> = written.chunks(SECTOR).zip(found.chunks(SECTOR)).filter(|(w, f)| w != f).collect();
                ensure!(
                    lost.iter().all(|(_, found)| *found == [0; SECTOR]),
                    "a sector has data that was never written"
                );
                Ok(lost.len())
            });
            lost.sum::<Result<usize>>()
        };
        Ok(Losses { covered: count(COVERED)?, uncovered: count(UNCOVERED)? })
    }

    fn pstorage(&self, arguments: &str) -> Result<()> {
        self.cluster.dev().run_ok(&arguments.split(' ').collect::<Vec<_>>(), TIMEOUT).map(drop)
    }
}
