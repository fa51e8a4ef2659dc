//! Silent disk corruption under a running cluster: flipped bits, swapped blocks, stale blocks and corrupt store
//! metadata. A full scrub must detect all of it, and clients must never receive corrupt data.

mod load;
mod offline;
pub mod online;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use client::ClientOp;
use load::{Load, run_op};
use offline::{JournaledFile, corrupt_batch_headers};
use online::{Injected, Plan, Store, corrupt, corrupt_log};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::content::{ensure_equal, random_file};
use testkit::dev_cluster::DevCluster;
use testkit::library_client::LibraryClient;
use testkit::process::wait_until;
use testkit::product::Product;
use testkit::rng::Rng;
use testkit::work_dir::WorkDir;
use types::InodeId;
use wire::LeaseKind;

const SIZE_MIB: u64 = 192;
const FLIPS: usize = 900;
/// Number of journal batch headers to corrupt on each server. Recovery would need every one of them.
const BATCH_HEADERS: usize = 20;
const SWAPS: usize = 50;
const STALE_BLOCKS: u64 = 50;
const LEAVES: usize = 10;
const BLOCK: u64 = 4096;
const SERVERS: u64 = 3;
/// Time limit for a full scrub, including repairs.
const SCRUB_TIMEOUT: Duration = Duration::from_secs(180);
const COPY_TIMEOUT: Duration = Duration::from_secs(300);

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let mut dev = DevCluster::new(&product, &work_dir.dir().join("dev"), "flush");
    dev.start()?;
    let rng = Rng::from_parts(&[a.seed, 77]);
    let file = work_dir.dir().join("file");
    random_file(&file, a.size.unwrap_or(SIZE_MIB), a.seed)?;
    dev.run_ok(&["fs", "put", "-q", &file.to_string_lossy(), "/file"], COPY_TIMEOUT)?;
    let older = overwrite(&dev, &file, &rng)?;
    let content = Arc::new(std::fs::read(&file)?);
    let file_crcs: BTreeSet<u32> = content.chunks(BLOCK as usize).map(checksum::crc32c).collect();
    let stores = drain_journals(&mut dev, &file_crcs)?;
    let start_load = |own| Load::start(&dev.address()?, lookup_test_file(&dev)?, content.clone(), own, a.seed);
    // Some blocks are to be cached when they are corrupted. But a read during the corruption would start a repair, which can
    // move other blocks away from where the survey has found them.
    let load = start_load("earlier writes")?;
    std::thread::sleep(Duration::from_secs(1));
    load.stop()?;
    let plan = Plan { flips: FLIPS, swaps: SWAPS, stale: &older, leaves: LEAVES };
    let injected = corrupt(&stores, &file_crcs, &plan, &rng)?;
    let load = start_load("concurrent writes")?;
    let mut logs = 0;
    for n in 1..=SERVERS {
        logs += corrupt_log(&dev.dir().join(format!("mds{n}")).join("store"))?.len();
    }
    let started = Instant::now();
    let first = scrub(&dev)?;
    let elapsed = started.elapsed();
    check_scrub_report(&injected, &first)?;
    wait_for_log_repair(&dev)?;
    let again = scrub(&dev)?;
    if again["all"]["found"] != first["all"]["found"] {
        bail!("a second scrub found more corruption: {again}");
    }
    let ops = load.stop()?;
    let download = work_dir.dir().join("back");
    dev.run_ok(&["fs", "get", "-q", "/file", &download.to_string_lossy()], COPY_TIMEOUT)?;
    ensure_equal(&file, &download)?;
    dev.wait_healthy(SCRUB_TIMEOUT)?;
    let events = count_repair_events(&dev)?;
    let mut fresh = JournaledFile::create(&dev, "in the journals")?;
    let heads = test_journal_corruption(&dev, &mut fresh, &rng)?;
    let load = Load::start(
        &dev.address()?,
        lookup_test_file(&dev)?,
        content.clone(),
        "writes during offline corruption",
        a.seed,
    )?;
    let down = offline::run(&dev, &mut fresh, &rng)?;
    scrub(&dev)?;
    let ops = ops + load.stop()?;
    fresh.compare()?;
    fresh.close()?;
    dev.run_ok(&["fs", "get", "-q", "/file", &download.to_string_lossy()], COPY_TIMEOUT)?;
    ensure_equal(&file, &download)?;
    dev.wait_healthy(SCRUB_TIMEOUT)?;
    dev.stop()?;
    for s in survey_stores(&dev)? {
        let n = s.count_corrupt_blocks()?;
        if n > 0 {
            bail!("{n} blocks of a stopped store still fail checksum verification");
        }
    }
    dev.start()?;
    dev.wait_healthy(SCRUB_TIMEOUT)?;
    dev.stop()?;
    let sum = |f: fn(&Injected) -> u64| injected.iter().map(f).sum::<u64>();
    let line = format!(
        "online corruption: {} bits flipped, {} blocks swapped, {} blocks rolled back and {} metadata \
         structures corrupted on three chunk servers, {logs} log files corrupted on three metadata servers; \
         all {} blocks detected in {:.1} s and repaired ({events} events), {} structures rewritten; {heads} \
         journal batch headers corrupted; offline corruption: {} bits in journals, {} in data, {} in \
         metadata, {} at the end of a log; {} bits in total; {ops} concurrent operations, all data verified",
        sum(|d| d.flipped),
        sum(|d| d.swapped),
        sum(|d| d.stale),
        sum(|d| d.structures),
        first["all"]["found"],
        elapsed.as_secs_f64(),
        first["all"]["rewritten"],
        down.journal,
        down.data,
        down.structures,
        down.logs,
        sum(|d| d.flipped + d.structures) as usize
            + heads
            + down.journal
            + down.data
            + down.structures
            + down.logs
            + logs,
    );
    work_dir.remove()?;
    Ok(line)
}

/// Overwrites random blocks in both the cluster's file and the local reference file. Returns the previous contents,
/// keyed by the checksum of the new contents.
fn overwrite(dev: &DevCluster, file: &Path, rng: &Rng) -> Result<BTreeMap<u32, Vec<u8>>> {
    let local = std::fs::File::options().read(true).write(true).open(file)?;
    let blocks = local.metadata()?.len() / BLOCK;
    let mut link = LibraryClient::open(&dev.address()?, COPY_TIMEOUT)?;
    let ino = link.look_up("file", LeaseKind::None, COPY_TIMEOUT)?;
    let mut older = BTreeMap::new();
    for _ in 0..STALE_BLOCKS {
        let offset = rng.below(blocks) * BLOCK;
        let mut before = vec![0; BLOCK as usize];
        local.read_exact_at(&mut before, offset)?;
        let now: Vec<u8> = (0..BLOCK / 8).flat_map(|_| rng.next().to_le_bytes()).collect();
        local.write_all_at(&now, offset)?;
        older.retain(|crc, _| *crc != checksum::crc32c(&before));
        older.insert(checksum::crc32c(&now), before);
        run_op(&mut link, ClientOp::Write { ino, offset, data: Bytes::from(now), buffered: false })?;
    }
    run_op(&mut link, ClientOp::Flush { ino: None })?;
    link.close()?;
    Ok(older)
}
fn lookup_test_file(dev: &DevCluster) -> Result<InodeId> {
    let mut link = LibraryClient::open(&dev.address()?, COPY_TIMEOUT)?;
    let ino = link.look_up("file", LeaseKind::None, COPY_TIMEOUT)?;
    link.close()?;
    Ok(ino)
}
/// Restarts the cluster cleanly to drain the journals, so that a survey of the stores lists every block. Retries if a
/// replica was rebuilt in the meantime, because its data is then in the journal again.
fn drain_journals(dev: &mut DevCluster, file_crcs: &BTreeSet<u32>) -> Result<Vec<Store>> {
    for _ in 0..5 {
        dev.stop()?;
        dev.start()?;
        dev.wait_healthy(SCRUB_TIMEOUT)?;
        let stores = survey_stores(dev)?;
        let is_complete = |s: &Store| {
            let here: BTreeSet<u32> = s.blocks().iter().map(|b| b.crc).collect();
            here.is_superset(file_crcs)
        };
        if stores.iter().all(is_complete) {
            return Ok(stores);
        }
    }
    bail!("the stores still lack blocks of the test file after five clean restarts")
}
fn survey_stores(dev: &DevCluster) -> Result<Vec<Store>> {
    (1..=SERVERS).map(|n| survey_store(dev, n)).collect()
}
fn survey_store(dev: &DevCluster, n: u64) -> Result<Store> {
    Store::load(&dev.dir().join(format!("cs{n}")).join("store"))
}
/// Corrupts journal batch headers on running servers, checks that a scrub handles them, then kills all chunk servers
/// and checks that no data is missing. Returns the number of corrupted headers.
fn test_journal_corruption(dev: &DevCluster, fresh: &mut JournaledFile, rng: &Rng) -> Result<usize> {
    fresh.write(rng)?;
    let rewritten = |v: &Value, n: usize| v["cs"][n]["integrity"]["rewritten"].as_u64();
    let before = scrub(dev)?;
    fresh.write(rng)?;
    let (mut hit, mut ends) = (vec![], vec![]);
    for s in survey_stores(dev)? {
        hit.push(corrupt_batch_headers(&s, BATCH_HEADERS, rng)?);
        ends.push(s.survey().journal.1);
    }
    let after = scrub(dev)?;
    for (n, (heads, end)) in hit.iter().zip(&ends).enumerate() {
        // The first corrupt header triggers a checkpoint, after which recovery no longer needs the others.
        let more = rewritten(&after, n).zip(rewritten(&before, n)).map(|(a, b)| a - b);
        if more.is_none_or(|m| m == 0) || *heads < BATCH_HEADERS / 4 {
            bail!("server {}: {heads} journal batch headers were corrupted, {more:?} structures were rewritten", n + 1);
        }
        let passed = || survey_store(dev, n as u64 + 1).is_ok_and(|s| s.survey().journal.0 >= *end);
        wait_until("a checkpoint past the corrupted journal batches", SCRUB_TIMEOUT, passed)?;
    }
    dev.pause_restarts()?;
    for n in 1..=SERVERS {
        dev.kill9(&format!("cs{n}"))?;
    }
    dev.resume_restarts()?;
    dev.wait_healthy(SCRUB_TIMEOUT)?;
    fresh.compare()?;
    Ok(hit.iter().sum())
}
/// Runs a full scrub to completion and returns its JSON report.
fn scrub(dev: &DevCluster) -> Result<Value> {
    let output = dev.run_ok(&["scrub", "--now", "--wait", "--json"], SCRUB_TIMEOUT)?;
    let v: Value = testkit::product::parse_json(&output.stdout).context("invalid JSON from `scrub`")?;
    if v["complete"] != true {
        bail!("the scrub did not complete: {v}");
    }
    Ok(v)
}
/// Checks each server's counters to verify that all injected corruption was detected and repaired.
fn check_scrub_report(injected: &[Injected], v: &Value) -> Result<()> {
    for (n, d) in injected.iter().enumerate() {
        let i = &v["cs"][n]["integrity"];
        let count = |k: &str| i[k].as_u64().with_context(|| format!("counter `{k}` is missing from {v}"));
        if count("found")? != d.blocks() || count("repaired")? != d.blocks() || count("lost")? + count("pending")? > 0 {
            bail!("server {}: {} blocks were corrupted, but it reports {i}", n + 1, d.blocks());
        }
        if count("given_up")? > 0 || count("differing")? > 0 || count("rewritten")? == 0 {
            bail!("server {}: {} structures were corrupted, but it reports {i}", n + 1, d.structures);
        }
    }
    Ok(())
}
/// Waits until every metadata server reports that it has restarted its log after the corrupted part.
fn wait_for_log_repair(dev: &DevCluster) -> Result<()> {
    let started = Instant::now();
    loop {
        let status = dev.status()?;
        let events = status["report"]["events"].as_array().context("`status` reports no events")?;
        let is_repaired = |n: u64| {
            let text = format!("metadata server {n}: log repaired");
            events.iter().any(|e| e["text"] == text.as_str())
        };
        if (1..=SERVERS).all(is_repaired) {
            return Ok(());
        }
        if started.elapsed() > SCRUB_TIMEOUT {
            bail!("timed out waiting for the metadata servers to repair their logs: {events:#?}");
        }
        std::thread::sleep(Duration::from_millis(200));
    }
}
fn count_repair_events(dev: &DevCluster) -> Result<usize> {
    let status = dev.status()?;
    let events = status["report"]["events"].as_array().context("`status` reports no events")?;
    let is_repair = |text: &str| text.contains(": repaired ") || text.ends_with(": log repaired");
    let n = events.iter().filter_map(|e| e["text"].as_str()).filter(|text| is_repair(text)).count();
    if n == 0 {
        bail!("no event reports a repair: {events:?}");
    }
    Ok(n)
}
