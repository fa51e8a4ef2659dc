//! One of five disks is failing. First, 1% of its reads fail, which must show up only in the event log. Then every
//! request to it takes 200 ms longer, and client latency must soon return close to normal.

use anyhow::{Context, Result, ensure};
use std::path::Path;
use std::time::{Duration, SystemTime};
use testkit::arguments::Arguments;
use testkit::background_reader::FileSet;
use testkit::figure::{self, Target};
use testkit::forgetfs::{DiskFaults, Options};
use testkit::hosts::{Cluster, HostOptions, Hosts};
use testkit::product::Product;
use testkit::tools;
use testkit::verify_load::VerifyLoad;
use testkit::work_dir::WorkDir;

const SERVERS: usize = 5;
const CLIENT_HOST: usize = 6;
/// The host with the failing disk.
const FAILING_HOST: usize = 3;
const ADDED_LATENCY: Duration = Duration::from_millis(200);
/// Time that clients get to adapt to the slow disk.
const ADAPTATION_TIME: Duration = Duration::from_secs(10);
/// Duration of each latency measurement, with and without the fault.
const MEASUREMENT_TIME: Duration = Duration::from_secs(24);
/// The target for the ratio of p99 latency with the fault to p99 latency without it.
const MAX_SLOWDOWN: f64 = 3.0;
const SIZE_MIB: u64 = 256;
/// Number of full read passes while reads are failing.
const ROUNDS: u64 = 4;
/// Time to wait for the repair event. A server aggregates repairs for 5 s before it reports them.
const REPAIR_EVENT_DELAY: Duration = Duration::from_secs(8);
const TIMEOUT: Duration = Duration::from_secs(300);

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&["unreadable", "slow"])?;
    tools::require_program("fio", "fio")?;
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let make = HostOptions { power_loss: Some(Options { threads: 8, ..Options::default() }), ..HostOptions::default() };
    let mut hosts = Hosts::new(&work_dir.dir().join("hosts"), CLIENT_HOST, &make)?;
    let cluster = Cluster::create_with_servers(&mut hosts, &product, "mycl", "3:2", SERVERS)?;
    // Small chunks give every server a share of the file.
    cluster.run_ok(&mut hosts, CLIENT_HOST, &["set-attr", "-p", "/", "chunk-size=4M"], TIMEOUT)?;
    let mount_point = cluster.mount(&mut hosts, CLIENT_HOST, "")?;
    let mut results = vec![];
    // The order matters: clients avoid a disk that was slow, so they would never hit the read errors.
    if a.is_selected("unreadable") {
        let mib = a.size.unwrap_or(SIZE_MIB);
        let line =
            test_read_errors(&mut hosts, &cluster, &mount_point, work_dir.dir(), (mib, a.rounds.unwrap_or(ROUNDS)))?;
        println!("ok      {line}");
        results.push(line);
    }
    if a.is_selected("slow") {
        let line = test_slow_disk(&mut hosts, &mount_point, work_dir.dir())?;
        println!("result  {line}");
        results.push(line);
    }
    cluster.unmount(&mut hosts, CLIENT_HOST)?;
    drop(hosts);
    work_dir.remove()?;
    Ok(results.join("; "))
}

/// The latencies of one period, in milliseconds.
struct Latencies {
    /// For each of [`KINDS`].
    p99: Vec<f64>,
    median_sync: f64,
}

/// Measures the latency before and after slowing the disk.
fn test_slow_disk(hosts: &mut Hosts, mount_point: &Path, dir: &Path) -> Result<String> {
    let load = VerifyLoad::start_mixed(hosts.host(CLIENT_HOST), mount_point, &dir.join("load"), 50)?;
    std::thread::sleep(Duration::from_secs(8)); // Let fio create its file and the caches warm up.
    let measure = || {
        let from = SystemTime::now();
        std::thread::sleep(MEASUREMENT_TIME);
        let millis = |what, percent| anyhow::Ok(load.percentile_of(what, percent, from, SystemTime::now())?.0 / 1000.0);
        let p99 = KINDS.into_iter().map(|kind| millis(kind, 99)).collect::<Result<_>>()?;
        anyhow::Ok(Latencies { p99, median_sync: millis("sync", 50)? })
    };
    let before = measure()?;
    hosts.host(FAILING_HOST).set_disk_faults(DiskFaults { delay: ADDED_LATENCY, ..DiskFaults::default() })?;
    std::thread::sleep(ADAPTATION_TIME);
    let after = measure()?;
    hosts.host(FAILING_HOST).set_disk_faults(DiskFaults::default())?;
    load.finish(hosts.host(CLIENT_HOST))?;
    let mut summaries = Vec::new();
    for (kind, (before, after)) in KINDS.into_iter().zip(before.p99.iter().zip(&after.p99)) {
        let slowdown = after / before;
        figure::report(&format!("p99 of {kind}s with a slow disk"), slowdown, "×", Target::AtMost(MAX_SLOWDOWN));
        summaries.push(format!("{kind}s {before:.1} and {after:.1} ms ({slowdown:.1} times)"));
    }
    // While the slow disk is in use, nearly every sync waits for it. Other load on the machine hardly moves the median.
    let limit = (ADDED_LATENCY.as_secs_f64() * 1000.0).max(before.median_sync * MAX_SLOWDOWN);
    ensure!(
        after.median_sync < limit,
        "the client still waits for the slow disk: the median sync takes {:.0} ms instead of {:.0} ms",
        after.median_sync,
        before.median_sync
    );
    let line = format!(
        "{} ms added latency on one of five disks: p99 before and {} s after: {}",
        ADDED_LATENCY.as_millis(),
        ADAPTATION_TIME.as_secs(),
        summaries.join(", ")
    );
    Ok(line)
}
const KINDS: [&str; 3] = ["read", "write", "sync"];

fn test_read_errors(
    hosts: &mut Hosts,
    cluster: &Cluster,
    mount_point: &Path,
    dir: &Path,
    (mib, rounds): (u64, u64),
) -> Result<String> {
    let files = FileSet::create(hosts.host(CLIENT_HOST), mount_point, dir, mib)?;
    let sick = *cluster
        .servers_on(hosts, CLIENT_HOST, FAILING_HOST)?
        .first()
        .context("no chunk server on the failing disk")?;
    hosts.host(FAILING_HOST).set_disk_faults(DiskFaults { read_error_one_in: 100, ..DiskFaults::default() })?;
    for _ in 0..rounds {
        files.verify_large(hosts.host(CLIENT_HOST)).context("a read failed with a 1% read error rate on one disk")?;
    }
    hosts.host(FAILING_HOST).set_disk_faults(DiskFaults::default())?;
    cluster.wait_replicated(hosts, CLIENT_HOST, "reads have failed")?;
    std::thread::sleep(REPAIR_EVENT_DELAY);
    let status = cluster.status(hosts, CLIENT_HOST)?;
    let all = status["report"]["cs"].as_array().context("`status` reports no chunk servers")?;
    let of = |what: &str| {
        let server = all.iter().find(|c| c["id"] == sick);
        server
            .and_then(|c| c["integrity"][what].as_u64())
            .with_context(|| format!("`status` reports no {what}: {all:?}"))
    };
    let (found, pending, lost) = (of("found")?, of("pending")?, of("lost")?);
    let events = status["report"]["events"].as_array().context("`status` reports no events")?;
    let about = format!("chunk server {sick}: repaired ");
    let event = events.iter().filter_map(|e| e["text"].as_str()).find(|t| t.contains(&about));
    let event = event.with_context(|| format!("no event reports the read errors: {events:?}"))?;
    ensure!(
        found > 0 && pending == 0 && lost == 0,
        "{found} bad blocks found, {pending} not repaired, {lost} unrecoverable"
    );
    Ok(format!(
        "1% read errors on one disk: {mib} MiB read {rounds} times without an error, {found} bad blocks \
         found and repaired; event: {event}"
    ))
}
