//! Measures how scrubbing affects client latency, by alternating 4 KiB I/O at queue depth 32 with and without a scrub.

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use client::ClientOp;
use nix::sys::signal::{Signal, kill};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::dev_cluster::DevCluster;
use testkit::figure::{self, Target};
use testkit::library_client::LibraryClient;
use testkit::product::Product;
use testkit::rng::Rng;
use testkit::statistics::{median, percentile};
use testkit::work_dir::WorkDir;
use types::InodeId;
use wire::LeaseKind;

const TIMEOUT: Duration = Duration::from_secs(120);
const PAIRS: u64 = 60;
const SIZE_MIB: u64 = 256;
const BLOCK: u64 = 4096;
const DEPTH: usize = 32;
const MEASURE_TIME: Duration = Duration::from_millis(1000);
/// A warm-up before each measurement, because a scrub may still have a read in flight after it is slowed down.
const WARM_UP: Duration = Duration::from_millis(300);
/// The background scrub rate in bytes per second, which corresponds to 1.3 TB in 30 days.
const SCRUB_RATE: u64 = 1 << 20;
/// The increase of the p99 latency during a scrub, in percent.
const INCREASE: Target = Target::AtMost(5.0);

/// The p99 latencies of reads and of writes, in microseconds.
type ReadWriteP99 = [f64; 2];

/// Runs the benchmark and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let mut dev = DevCluster::new(&product, &work_dir.dir().join("dev"), "flush");
    let size = a.size.unwrap_or(SIZE_MIB) << 20;
    dev.start()?;
    fill(&dev, size)?;
    dev.wait_healthy(TIMEOUT)?;
    let rng = Rng::seeded(a.seed);
    // The scrubber aims to finish a pass in half of its period.
    let days = (2 * size / SCRUB_RATE) as f64 / 86_400.0;
    let (mut ratios, mut all, mut checked): ([Vec<f64>; 2], [[Vec<f64>; 2]; 2], u64) = Default::default();
    let (mut client, ino) = open(&dev)?;
    for n in 0..a.rounds.unwrap_or(PAIRS) {
        let mut pair = [[0.0; 2]; 2];
        // Alternate the order, so that drift over time affects both cases equally.
        for with in if n % 2 == 0 { [false, true] } else { [true, false] } {
            set_scrub_days(&dev, if with { days } else { 3650.0 })?;
            measure(&mut client, ino, size, false, &rng, WARM_UP)?;
            let before = scrubbed_blocks(&dev)?;
            for writes in [false, true] {
                let mut latencies = measure(&mut client, ino, size, writes, &rng, MEASURE_TIME)?;
                pair[usize::from(with)][usize::from(writes)] = p99(&latencies)?;
                all[usize::from(with)][usize::from(writes)].append(&mut latencies);
            }
            checked += if with { scrubbed_blocks(&dev)? - before } else { 0 };
        }
        for (k, r) in ratios.iter_mut().enumerate() {
            r.push(pair[1][k] / pair[0][k]);
        }
    }
    client.close()?;
    if checked == 0 {
        bail!("no blocks were scrubbed during the load, so the results are meaningless");
    }
    let manual = measure_manual_scrub(&mut dev, size, &rng)?;
    let spread = ratios.each_ref().map(|r| standard_deviation(r) * 100.0);
    let medians = ratios.map(|r| (median(r) - 1.0) * 100.0);
    let [baseline, scrubbing] = all;
    let baseline = [p99(&baseline[0])?, p99(&baseline[1])?];
    let scrubbing = [p99(&scrubbing[0])?, p99(&scrubbing[1])?];
    let increase = [0, 1].map(|k| (scrubbing[k] / baseline[k] - 1.0) * 100.0);
    let line = format!(
        "4K at depth {DEPTH}, p99 with a background scrub ({checked} blocks scrubbed) compared with none: \
         reads {:+.1} % of {:.0} us, writes {:+.1} % of {:.0} us (medians of pairs {:+.1} and {:+.1} %, \
         standard deviation of pairs {:.0} and {:.0} %); during a manual scrub: reads {:.0} us, writes {:.0} \
         us",
        increase[0],
        baseline[0],
        increase[1],
        baseline[1],
        medians[0],
        medians[1],
        spread[0],
        spread[1],
        manual[0],
        manual[1],
    );
    for (kind, increase) in ["reads", "writes"].into_iter().zip(increase) {
        figure::report(&format!("increase of the p99 of {kind} during a scrub"), increase, "%", INCREASE);
    }
    work_dir.remove()?;
    Ok(line)
}

/// Returns the population standard deviation.
fn standard_deviation(v: &[f64]) -> f64 {
    let n = v.len() as f64;
    let mean = v.iter().sum::<f64>() / n;
    (v.iter().map(|x| (x - mean).powi(2)).sum::<f64>() / n).sqrt()
}
fn open(dev: &DevCluster) -> Result<(LibraryClient, InodeId)> {
    let mut client = LibraryClient::open(&dev.address()?, TIMEOUT)?;
    let ino = client.look_up("file", LeaseKind::Write, TIMEOUT)?;
    Ok((client, ino))
}
fn fill(dev: &DevCluster, size: u64) -> Result<()> {
    let mut client = LibraryClient::open(&dev.address()?, TIMEOUT)?;
    let ino = client.create("file", TIMEOUT)?;
    for offset in (0..size).step_by(1 << 20) {
        let data = Bytes::from((offset >> 20 | 1).to_le_bytes().repeat((1 << 20) / 8));
        client.run(ClientOp::Write { ino, offset, data, buffered: false }, TIMEOUT)??;
    }
    client.run(ClientOp::Flush { ino: None }, TIMEOUT)??;
    client.close()
}

/// Sets the scrub period of all chunk servers.
fn set_scrub_days(dev: &DevCluster, days: f64) -> Result<()> {
    for n in 1..=3 {
        let name = format!("cs{n}");
        let path = dev.dir().join(&name).join("cs.json");
        let mut v: Value = serde_json::from_str(&std::fs::read_to_string(&path)?)?;
        v["scrub_days"] = days.into();
        std::fs::write(&path, serde_json::to_string_pretty(&v)?)?;
        let pid = dev.pid(&name).with_context(|| format!("{name} is not running"))?;
        kill(pid, Signal::SIGHUP).with_context(|| format!("failed to send SIGHUP to {name} to reload `cs.json`"))?;
    }
    Ok(())
}
/// Measures latencies during a manual scrub, then stops the cluster.
fn measure_manual_scrub(dev: &mut DevCluster, size: u64, rng: &Rng) -> Result<ReadWriteP99> {
    dev.run_ok(&["scrub", "--now"], TIMEOUT)?;
    let (mut client, ino) = open(dev)?;
    let reads = p99(&measure(&mut client, ino, size, false, rng, MEASURE_TIME)?)?;
    let writes = p99(&measure(&mut client, ino, size, true, rng, MEASURE_TIME)?)?;
    client.close()?;
    dev.stop()?;
    Ok([reads, writes])
}
fn scrubbed_blocks(dev: &DevCluster) -> Result<u64> {
    let output = dev.run_ok(&["scrub", "--json"], TIMEOUT)?;
    let v: Value = serde_json::from_str(&output.stdout).context("failed to parse the output of `scrub`")?;
    v["all"]["checked"].as_u64().with_context(|| format!("`scrub` reported no block count: {v}"))
}

/// Returns the 99th percentile.
fn p99(latencies: &[f64]) -> Result<f64> {
    ensure!(!latencies.is_empty(), "no operation completed");
    Ok(percentile(latencies.iter().copied(), 99))
}
/// Reads or writes random blocks for `duration` and returns the latencies in microseconds.
fn measure(
    client: &mut LibraryClient,
    ino: InodeId,
    size: u64,
    writes: bool,
    rng: &Rng,
    duration: Duration,
) -> Result<Vec<f64>> {
    let started = Instant::now();
    let mut open: BTreeMap<u64, Instant> = BTreeMap::new();
    let mut latencies = vec![];
    while started.elapsed() < duration || !open.is_empty() {
        while open.len() < DEPTH && started.elapsed() < duration {
            let offset = rng.below(size / BLOCK) * BLOCK;
            let data = Bytes::from(rng.next().to_le_bytes().repeat(BLOCK as usize / 8));
            let op = match writes {
                true => ClientOp::Write { ino, offset, data, buffered: false },
                false => ClientOp::Read { ino, offset, length: BLOCK as u32 },
            };
            open.insert(client.submit(op), Instant::now());
        }
        client.poll(Duration::from_millis(5))?;
        while let Some((t, answer)) = client.next_completion() {
            answer?;
            latencies.extend(open.remove(&t).map(|at| at.elapsed().as_secs_f64() * 1e6));
        }
    }
    Ok(latencies)
}
