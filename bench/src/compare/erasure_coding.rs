//! `bench erasure-coding`: a volume encoded as 4+2 beside one with three replicas, and beside Ceph RBD on an erasure-coded pool.
//! fio uses both volumes through one NBD gateway.

use super::blocks::{self, BlockLoad, FileAccess, RunParams};
use super::measurement::LoadResult;
use super::snapshots::alternate;
use super::systems::ceph::Ceph;
use anyhow::{Context, Result};
use std::ops::Range;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::block_client::{BlockClient, NbdClient, Request};
use testkit::figure::{self, Target};
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::process::wait_until;
use testkit::product::Product;
use testkit::rng::Rng;
use testkit::statistics::{median, percentile};
use testkit::work_dir::WorkDir;

const SERVERS: usize = 6;
const VOLUMES: [&str; 2] = ["replicated", "encoded"];
const SMALL_READS: BlockLoad = BlockLoad {
    pattern: "randread",
    bytes: 4096,
    depth: 32,
    writers: 1,
    fsync: 0,
    direct: true,
    cached: false,
    own_files: false,
};
const LARGE_READS: BlockLoad = BlockLoad { bytes: 1 << 20, depth: 8, ..SMALL_READS };
const SMALL_WRITES: BlockLoad = BlockLoad { pattern: "randwrite", ..SMALL_READS };
/// The leader adjusts the rate of background work to what clients report, which takes seconds.
const IDLE_TIME: Duration = Duration::from_secs(6);
const BUSY_TIME: Duration = Duration::from_secs(10);

struct Bench {
    c: ManualCluster,
    rounds: u64,
    params: RunParams,
    /// The numbers of the running chunk servers.
    servers: Vec<usize>,
}

pub fn run(a: &Arguments) -> Result<String> {
    let parts: [(&str, fn(&mut Bench) -> Result<String>); 7] = [
        ("space", Bench::space),
        ("reads", Bench::reads),
        ("degraded", Bench::degraded_reads),
        ("writes", Bench::writes),
        ("encoding", Bench::latency_while_encoding),
        ("repair", Bench::latency_while_repairing),
        ("ceph", Bench::ceph),
    ];
    a.validate_parts(&parts.map(|(name, _)| name))?;
    let work_dir = WorkDir::create(a)?;
    let c = ManualCluster::new(&work_dir.dir().join("cluster"), Product::install(work_dir.dir())?.exe())?;
    let params = RunParams { mib: a.size.unwrap_or(1024), seconds: a.seconds.unwrap_or(2), seed: a.seed };
    let mut bench = Bench { c, rounds: a.rounds.unwrap_or(5), params, servers: Vec::new() };
    bench.set_up()?;
    let mut results = Vec::new();
    for (name, part) in parts.into_iter().filter(|(name, _)| a.is_selected(name)) {
        bench.encode().with_context(|| format!("before the part `{name}`"))?;
        results.push((name, part(&mut bench).inspect(|line| println!("{name}: {line}"))));
    }
    drop(bench);
    work_dir.finish(&results)
}

impl Bench {
    fn set_up(&mut self) -> Result<()> {
        self.c.add_mds(1, "-I --replicas 3:2")?;
        (0..SERVERS).try_for_each(|_| self.add_server())?;
        self.c.wait_healthy(1, SERVERS)?;
        for (name, options) in VOLUMES.into_iter().zip(["", "--encoding 4+2"]) {
            let input = format!("head -c {}M /dev/urandom", self.params.mib);
            self.c.sh(&format!(
                "{input} | pstorage volume import -q {name} - --format raw --durability sync {options}"
            ))?;
        }
        self.c.start_gateway("nbd", "nbd --socket nbd.sock")
    }

    fn add_server(&mut self) -> Result<()> {
        let n = self.servers.last().map_or(1, |last| last + 1);
        self.servers.push(n);
        self.c.ok(&format!("make-cs -a {} -r cs{n} --host h{n}", self.c.address(1)))?;
        self.c.start(&format!("cs{n}"))
    }

    fn encode(&self) -> Result<()> {
        self.c.ok("encode -q --volume encoded --now --wait").map(drop)
    }

    /// Returns the bytes that the chunk servers store, with their trash. Their files also have empty segments.
    fn disk_usage(&self) -> Result<f64> {
        let status = self.c.json("status")?;
        let servers = status["report"]["cs"].as_array().context("the status has no chunk servers")?;
        let sizes = servers.iter().flat_map(|server| ["allocated", "trash"].map(|key| server[key].as_f64()));
        sizes.sum::<Option<f64>>().context("the status lacks a size")
    }

    fn disk(&self, side: usize) -> FileAccess<'static> {
        FileAccess::Nbd(format!("nbd+unix:///{}?socket={}", VOLUMES[side], self.c.path("nbd.sock").display()))
    }

    fn measure(&self, load: &BlockLoad, disk: &FileAccess<'_>, round: u64) -> Result<LoadResult> {
        load.run(disk, &RunParams { seed: self.params.seed + round, ..self.params }, &self.c.path(""))
    }

    fn compare(&self, what: &str, load: &BlockLoad, ratio_min: Option<f64>) -> Result<String> {
        let [replicated, encoded, ratio] =
            alternate(self.rounds, |round, side| Ok(self.measure(load, &self.disk(side), round)?.per_s))?;
        if let Some(ratio_min) = ratio_min {
            figure::report(&format!("rate of {what} against replicas"), ratio, "×", Target::AtLeast(ratio_min));
        }
        Ok(format!("{what} {ratio:.2} times replicated ({encoded:.0} and {replicated:.0}/s)"))
    }

    /// The other volume counts with three times its size, so its own overhead is charged to the encoded one.
    fn space(&mut self) -> Result<String> {
        let mut ratio = f64::NAN;
        // The replicas are deleted in the background.
        let deleted = wait_until("the deletion of the replicas", TIMEOUT, || {
            ratio = self.disk_usage().unwrap_or(f64::NAN) / (self.params.mib << 20) as f64 - 3.0;
            ratio <= 1.55
        });
        let line = format!("{ratio:.3} times the data");
        deleted.with_context(|| line.clone())?;
        Ok(line)
    }

    fn reads(&mut self) -> Result<String> {
        let small = self.compare("4 KiB reads", &SMALL_READS, Some(0.9))?;
        let large = self.compare("1 MiB reads", &LARGE_READS, Some(0.9))?;
        Ok(format!("{small}; {large}"))
    }

    /// Every stripe lacks two shards, and has no server to rebuild them on.
    fn degraded_reads(&mut self) -> Result<String> {
        let stopped = [0, 1].map(|index| format!("cs{}", self.servers[index]));
        stopped.iter().try_for_each(|name| self.c.stop(name))?;
        (0..2).try_for_each(|side| self.measure(&LARGE_READS, &self.disk(side), 0).map(drop))?;
        let large = self.compare("degraded 1 MiB reads", &LARGE_READS, Some(0.5))?;
        let small = self.compare("degraded 4 KiB reads", &SMALL_READS, None)?;
        stopped.iter().try_for_each(|name| self.c.start(name))?;
        self.c.wait_healthy(1, SERVERS).map(|_| format!("{large}; {small}"))
    }

    /// Most writes are the first to their block since it was encoded.
    fn writes(&mut self) -> Result<String> {
        self.compare("4 KiB writes", &SMALL_WRITES, Some(0.8))
    }

    /// Compares the 99th percentiles of single reads and writes of the replicated volume, before and during background work.
    /// `prepare` returns the command that starts the work, and `key` in the status is positive while that lasts.
    fn latency(&mut self, work: &str, prepare: fn(&mut Bench) -> Result<String>, key: &str) -> Result<String> {
        let mut ratios = [Vec::new(), Vec::new()];
        for _ in 0..self.rounds.div_ceil(2) {
            let (command, is_done) = (prepare(self)?, AtomicBool::new(false));
            let (guest, c) = (NbdClient::connect(&self.c.path("nbd.sock"), VOLUMES[0])?, &self.c);
            let (samples, periods) = std::thread::scope(|scope| {
                let load = scope.spawn(|| time_requests(guest, self.params, &is_done));
                let periods = || -> Result<_> {
                    let idle = period(IDLE_TIME);
                    c.ok(&command)?;
                    let busy = period(BUSY_TIME);
                    let is_busy = c.json("status")?["erasure_coding"][key].as_u64() > Some(0);
                    is_busy.then_some([idle, busy]).context("the work has ended before the measurement; raise --size")
                };
                let periods = periods();
                is_done.store(true, SeqCst);
                anyhow::Ok((load.join().ok().context("the load has panicked")??, periods?))
            })?;
            for (samples, ratios) in samples.iter().zip(&mut ratios) {
                let [idle, busy] = periods.clone().map(|period| percentile_99(samples, period));
                ratios.push(busy / idle);
            }
            self.encode()?;
            self.c.wait_status("complete stripes", |status| status["erasure_coding"]["survives"] == 2)?;
            self.c.ok("jobs resume balance")?;
            self.c.wait_healthy(1, SERVERS)?;
        }
        let [reads, writes] = ratios.map(median);
        figure::report(&format!("p99 of reads during {work}"), reads, "×", Target::AtMost(2.0));
        figure::report(&format!("p99 of writes during {work}"), writes, "×", Target::AtMost(2.0));
        Ok(format!("reads {reads:.2} and writes {writes:.2} times idle"))
    }

    fn latency_while_encoding(&mut self) -> Result<String> {
        let prepare = |bench: &mut Bench| {
            blocks::write_blocks(
                &bench.disk(1),
                &RunParams { seconds: 0, ..bench.params },
                1000,
                16,
                &bench.c.path(""),
            )?;
            Ok("encode -q --volume encoded --now".into())
        };
        self.latency("encoding", prepare, "converting")
    }

    /// The replicas of the removed server are repaired at the same time.
    fn latency_while_repairing(&mut self) -> Result<String> {
        let prepare = |bench: &mut Bench| {
            bench.c.ok("jobs pause balance")?;
            bench.add_server()?;
            let name = format!("cs{}", bench.servers.remove(0));
            let id = bench.c.id(&name)?;
            bench.c.stop(&name)?;
            std::fs::remove_dir_all(bench.c.path(&name))?;
            Ok(format!("rm-cs {id}"))
        };
        self.latency("repair", prepare, "shards_to_rebuild")
    }

    /// Both systems acknowledge a write when it is durable, and survive the loss of two disks.
    fn ceph(&mut self) -> Result<String> {
        let scratch = self.c.path("");
        let ceph = Ceph::start_erasure_coded(&scratch, self.params.mib)?;
        blocks::fill(&ceph.image(), &self.params, &scratch)?;
        let disks = [ceph.image(), self.disk(1)];
        let [theirs, ours, ratio] =
            alternate(self.rounds, |round, side| Ok(self.measure(&SMALL_WRITES, &disks[side], round)?.per_s))?;
        figure::report("rate of 4 KiB writes against Ceph RBD", ratio, "×", Target::AtLeast(3.0));
        Ok(format!("4 KiB writes {ratio:.1} times Ceph RBD ({ours:.0} and {theirs:.0}/s)"))
    }
}

/// Waits for some time, and returns when that began and ended.
fn period(length: Duration) -> Range<Instant> {
    let start = Instant::now();
    std::thread::sleep(length);
    start..Instant::now()
}

/// Reads and writes random blocks in turn. Returns when each read and each write began, and its seconds.
fn time_requests(mut guest: NbdClient, params: RunParams, is_done: &AtomicBool) -> Result<[Vec<(Instant, f64)>; 2]> {
    let (rng, mut samples) = (Rng::seeded(params.seed), [Vec::new(), Vec::new()]);
    let offset = || rng.below(params.mib << 8) * 4096;
    while !is_done.load(SeqCst) {
        let read = Request::Read { offset: offset(), length: 4096 };
        let write = Request::Write { offset: offset(), data: &[7; 4096], fua: false };
        for (request, samples) in [read, write].into_iter().zip(&mut samples) {
            let started = Instant::now();
            guest.run(request)?;
            samples.push((started, started.elapsed().as_secs_f64()));
        }
    }
    Ok(samples)
}

fn percentile_99(samples: &[(Instant, f64)], period: Range<Instant>) -> f64 {
    percentile(samples.iter().filter(|(at, _)| period.contains(at)).map(|(_, time)| *time), 99)
}
