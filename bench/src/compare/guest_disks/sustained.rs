//! A long run of writes to a fully written volume, with regular snapshots and without.

use super::pstorage::Pstorage;
use super::store::{Side, Store};
use super::tables::verdict;
use super::{DEPTH, Section, in_new_directory};
use crate::compare::blocks::{self, BlockLoad, RunParams};
use crate::compare::interrupt;
use crate::compare::measurement::LoadResult;
use crate::compare::snapshots::alternate;
use anyhow::{Context, Result, ensure};
use std::path::Path;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::figure::{self, Target};
use testkit::manual_cluster::ManualCluster;
use testkit::statistics::median;

const VOLUME: &str = "guest";
const LOAD: BlockLoad = BlockLoad {
    pattern: "randwrite",
    bytes: 4096,
    depth: DEPTH,
    writers: 1,
    fsync: 0,
    direct: true,
    cached: false,
    own_files: false,
};
const INTERVAL: Duration = Duration::from_secs(30);
/// A snapshot can grow to the size of the volume on each server, so older ones are deleted.
const KEPT_SNAPSHOTS: u32 = 2;
/// Leaves a margin to the timeout of fio.
const MAX_SECONDS: u64 = 840;
const MIN_RATIO: f64 = 0.65;
const MAX_ADDED_PAUSE_MS: f64 = 50.0;

pub struct Settings {
    run: RunParams,
    rounds: u64,
    /// The time between snapshots.
    interval: Duration,
}

impl Settings {
    pub fn new(a: &Arguments, mib: u64) -> Result<Settings> {
        let seconds = a.seconds.unwrap_or(300);
        ensure!(seconds <= MAX_SECONDS, "--seconds must be at most {MAX_SECONDS}");
        let interval = INTERVAL.min(Duration::from_secs(seconds) / 2);
        Ok(Settings { run: RunParams { mib, seconds, seed: a.seed }, rounds: a.rounds.unwrap_or(1), interval })
    }
}

pub fn measure(settings: &Settings, work_dir: &Path) -> Result<Section> {
    let (dir, mut pauses) = (work_dir.join("sustained"), [Vec::new(), Vec::new()]);
    let [without, with, ratio] = alternate(settings.rounds, |round, side| {
        let load = in_new_directory(&dir, || write(settings, side == 1, &dir))?;
        let (what, pause) = (["without", "with"][side], load.max_us / 1000.0);
        println!(
            "round {}, sustained {what} snapshots: {:.0} writes/s, longest pause {pause:.0} ms",
            round + 1,
            load.per_s
        );
        pauses[side].push(pause);
        Ok(load.per_s)
    })?;
    let added = median(pauses[1].iter().zip(&pauses[0]).map(|(with, without)| with - without));
    let [pause_without, pause_with] = pauses.map(median);
    figure::report("sustained rate with snapshots", ratio, "×", Target::AtLeast(MIN_RATIO));
    figure::report("pause that snapshots add", added, "ms", Target::AtMost(MAX_ADDED_PAUSE_MS));
    let (is_fast, is_smooth) = (ratio >= MIN_RATIO, added <= MAX_ADDED_PAUSE_MS);
    let Settings { run: RunParams { mib, seconds, .. }, rounds, interval } = settings;
    let table = format!(
        "## Sustained writes\n\n{}\nEach run writes to a fully written volume of {mib} MiB for {seconds} s. Rounds: {rounds}.\n\
         A snapshot is taken at the start and every {interval:?}. All but the last {KEPT_SNAPSHOTS} are deleted during the run.\n\
         The longest pause is the latency of the slowest write.\n\n\
         | Measurement | Without snapshots | With snapshots | Comparison | Target | Verdict |\n|---|---:|---:|---:|---:|---|\n\
         | Writes per second | {without:.0} | {with:.0} | {ratio:.2} × | {MIN_RATIO} × | {} |\n\
         | Longest pause | {pause_without:.0} ms | {pause_with:.0} ms | {added:+.0} ms | +{MAX_ADDED_PAUSE_MS} ms | {} |\n",
        Side::Pstorage.describe(),
        verdict(is_fast),
        verdict(is_smooth)
    );
    let line = format!("with snapshots, {ratio:.2} × the rate and {added:+.0} ms on the longest pause");
    Ok(Section { part: "sustained", table, summary: line })
}

/// Runs the load on a new cluster.
fn write(settings: &Settings, has_snapshots: bool, dir: &Path) -> Result<LoadResult> {
    let mut store = Pstorage::start(&dir.join("pstorage"), "flush")?;
    store.create(VOLUME, settings.run.mib)?;
    blocks::fill(&store.access(VOLUME), &settings.run, dir)?;
    store.drain(VOLUME)?;
    if has_snapshots {
        rotate_snapshots(&store.cluster, 0)?;
    }
    store.settle()?;
    interrupt::check()?;
    let (cluster, (running, stopped)) = (&store.cluster, channel());
    let load = std::thread::scope(|scope| {
        let schedule = has_snapshots.then(|| scope.spawn(move || take_snapshots(cluster, settings, &stopped)));
        let load = LOAD.run(&store.access(VOLUME), &settings.run, dir);
        drop(running);
        schedule.map_or(Ok(()), |thread| thread.join().ok().context("the snapshot thread has panicked")?).and(load)
    })?;
    interrupt::check()?;
    store.check_replicas().map(|()| load)
}

/// Takes a snapshot at each interval of the run, unless the sender of `stopped` has been dropped.
fn take_snapshots(cluster: &ManualCluster, settings: &Settings, stopped: &Receiver<()>) -> Result<()> {
    let (started, duration) = (Instant::now(), Duration::from_secs(settings.run.seconds));
    for number in (1..).take_while(|number| settings.interval * *number < duration) {
        let wait = (settings.interval * number).saturating_sub(started.elapsed());
        if stopped.recv_timeout(wait) != Err(RecvTimeoutError::Timeout) {
            break;
        }
        rotate_snapshots(cluster, number)?;
    }
    Ok(())
}

/// Takes the snapshot with this number, and deletes the one that it displaces.
fn rotate_snapshots(cluster: &ManualCluster, number: u32) -> Result<()> {
    cluster.ok(&format!("volume snapshot {VOLUME}@s{number}"))?;
    if let Some(old) = number.checked_sub(KEPT_SNAPSHOTS) {
        cluster.ok(&format!("volume delete {VOLUME}@s{old}"))?;
    }
    Ok(())
}
