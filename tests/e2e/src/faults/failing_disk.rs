//! Story: one disk of five is sick. First one read in a hundred fails, and nobody may be told of it but the event log; then
//! everything takes it 200 ms longer, and clients must hardly notice soon after.

use anyhow::{Context, Result, ensure};
use std::path::Path;
use std::time::{Duration, SystemTime};
use testkit::arguments::Arguments;
use testkit::background_reader::Files;
use testkit::forgetfs::{Ailment, Options};
use testkit::hosts::{Cluster, Hosts, Make};
use testkit::product::Product;
use testkit::tools;
use testkit::verify_load::Verify;
use testkit::work_dir::Stage;

const SERVERS: usize = 5;
const USER: usize = 6;
/// The host whose disk it is.
const SICK: usize = 3;
const SLOW: Duration = Duration::from_millis(200);
/// Clients are relieved after so long …
const RELIEVED: Duration = Duration::from_secs(10);
/// … and measured for so long, with and without the ailment.
const MEASURED: Duration = Duration::from_secs(24);
/// The 99th percentile may be so many times the one before.
const SLOWER_MAX: f64 = 3.0;
const SIZE_MIB: u64 = 256;
/// Times that everything is read while reads fail.
const ROUNDS: u64 = 4;
/// By then a server has told what it mended: it sums that up for 5 s.
const SUMMED: Duration = Duration::from_secs(8);
const PATIENCE: Duration = Duration::from_secs(300);

/// Runs it; the line to print.
pub fn run(a: &Arguments) -> Result<String> {
    a.parts(&["unreadable", "slow"])?;
    tools::package("fio", "fio")?;
    let stage = Stage::set(a)?;
    let product = Product::copied(stage.dir())?;
    let make = Make { forget: Some(Options { threads: 8, ..Options::default() }), ..Make::default() };
    let mut hosts = Hosts::new(&stage.dir().join("hosts"), USER, &make)?;
    let cluster = Cluster::on_some(&mut hosts, &product, "mycl", "3:2", SERVERS)?;
    // So that each server has its share of a file.
    cluster.must(&mut hosts, USER, &["set-attr", "-p", "/", "chunk-size=4M"], PATIENCE)?;
    let point = cluster.mount(&mut hosts, USER, "")?;
    let mut said = vec![];
    let mut missed = vec![];
    // In this order: clients keep away from a disk that was slow, and would not meet the reads that fail.
    if a.wants("unreadable") {
        let mib = a.size.unwrap_or(SIZE_MIB);
        let line = unreadable(&mut hosts, &cluster, &point, stage.dir(), (mib, a.rounds.unwrap_or(ROUNDS)))?;
        println!("held    {line}");
        said.push(line);
    }
    if a.wants("slow") {
        let (line, wrong) = slow(&mut hosts, &point, stage.dir())?;
        println!("told    {line}");
        said.push(line);
        missed.extend(wrong);
    }
    cluster.unmount(&mut hosts, USER)?;
    drop(hosts);
    let line = said.join("; ");
    ensure!(missed.is_empty(), "{line}; more than {SLOWER_MAX} times: {}", missed.join(", "));
    stage.clear()?;
    Ok(line)
}

/// How much longer requests take, and those that take too long.
fn slow(hosts: &mut Hosts, point: &Path, dir: &Path) -> Result<(String, Vec<&'static str>)> {
    let load = Verify::mixed(hosts.host(USER), point, &dir.join("load"), 50)?;
    std::thread::sleep(Duration::from_secs(8)); // its file is made, and caches are as they will be
    let measure = || {
        let from = SystemTime::now();
        std::thread::sleep(MEASURED);
        let of = |what| Ok(load.p99_of(what, from, SystemTime::now())?.0 / 1000.0);
        KINDS.into_iter().map(of).collect::<Result<Vec<f64>>>()
    };
    let before = measure()?;
    hosts.host(SICK).ail(Ailment { slow: SLOW, ..Ailment::default() })?;
    std::thread::sleep(RELIEVED);
    let after = measure()?;
    hosts.host(SICK).ail(Ailment::default())?;
    load.end(hosts.host(USER))?;
    let both = || KINDS.into_iter().zip(before.iter().zip(&after));
    let told: Vec<String> =
        both().map(|(k, (b, a))| format!("{k}s {b:.1} and {a:.1} ms ({:.1} times)", a / b)).collect();
    let missed = both().filter(|(_, (b, a))| **a > **b * SLOWER_MAX).map(|(k, _)| k).collect();
    let line = format!(
        "one disk of five takes {} ms longer for everything: 99th percentiles before and {} s after: {}",
        SLOW.as_millis(),
        RELIEVED.as_secs(),
        told.join(", ")
    );
    Ok((line, missed))
}
const KINDS: [&str; 3] = ["read", "write", "sync"];

fn unreadable(
    hosts: &mut Hosts,
    cluster: &Cluster,
    point: &Path,
    dir: &Path,
    (mib, rounds): (u64, u64),
) -> Result<String> {
    let files = Files::make(hosts.host(USER), point, dir, mib)?;
    let sick = *cluster.servers_on(hosts, USER, SICK)?.first().context("no server on the sick disk")?;
    hosts.host(SICK).ail(Ailment { unreadable: 100, ..Ailment::default() })?;
    for _ in 0..rounds {
        files.compare_large(hosts.host(USER)).context("reading while one read in a hundred fails on one disk")?;
    }
    hosts.host(SICK).ail(Ailment::default())?;
    cluster.rest(hosts, USER, "reads have failed")?;
    std::thread::sleep(SUMMED);
    let status = cluster.status(hosts, USER)?;
    let all = status["report"]["cs"].as_array().context("`status` names no chunk servers")?;
    let of = |what: &str| {
        let server = all.iter().find(|c| c["id"] == sick);
        server.and_then(|c| c["integrity"][what].as_u64()).with_context(|| format!("`status` tells no {what}: {all:?}"))
    };
    let (found, pending, lost) = (of("found")?, of("pending")?, of("lost")?);
    let events = status["report"]["events"].as_array().context("`status` tells no events")?;
    let about = format!("chunk server {sick}");
    let event =
        events.iter().filter_map(|e| e["text"].as_str()).find(|t| t.contains(&about) && t.contains("whole again"));
    let event = event.with_context(|| format!("no event tells of reads that failed: {events:?}"))?;
    ensure!(found > 0 && pending == 0 && lost == 0, "{found} blocks found, {pending} not mended, {lost} lost");
    Ok(format!(
        "one read in a hundred fails on it: {mib} MiB read {rounds} times without an error, {found} blocks found and mended; event: {event}"
    ))
}
