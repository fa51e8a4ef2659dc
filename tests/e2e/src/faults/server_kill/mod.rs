//! Uploads and downloads a large file while servers are killed with SIGKILL, and measures how long other clients stall.

mod probe;
mod stalls;

use anyhow::{Context, Result, bail};
use probe::Probe;
use stalls::{Stall, StallStats};
use std::path::Path;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::content::{ensure_equal, random_file};
use testkit::dev_cluster::DevCluster;
use testkit::product::Product;
use testkit::rng::Rng;
use testkit::work_dir::WorkDir;

const ROUNDS: u64 = 20;
const SIZE_MIB: u64 = 1024;
/// Timeout for one transfer of the large file, including a server kill.
const COPY_TIMEOUT: Duration = Duration::from_secs(300);
/// Deadline for all replicas to be restored.
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(120);
/// Length of the windows before and after a kill in which stalls are measured.
const STALL_WINDOW: Duration = Duration::from_secs(3);
const SERVERS: u64 = 3;

/// The role of the killed server.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Victim {
    Leader,
    Follower,
    ChunkServer,
}

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let mut dev = DevCluster::new(&product, &work_dir.dir().join("dev"), "flush");
    dev.start()?;
    let file = work_dir.dir().join("file");
    let size = a.size.unwrap_or(SIZE_MIB);
    random_file(&file, size, a.seed)?;
    let probe = Probe::start(&dev.address()?)?;
    let rng = Rng::seeded(a.seed);
    let mut fixture = Fixture {
        probe,
        dev,
        rng,
        times: [Duration::MAX; 2],
        gaps: StallStats::default(),
        max_recovery: Duration::ZERO,
    };
    fixture.run_baseline(work_dir.dir(), &file)?;
    let rounds = a.rounds.unwrap_or(ROUNDS);
    for round in 0..rounds {
        fixture.run_round(work_dir.dir(), &file, round).with_context(|| format!("round {round}"))?;
    }
    let Fixture { probe, mut dev, gaps, max_recovery, .. } = fixture;
    let ops = probe.stop()?;
    dev.stop()?;
    let line = format!(
        "{size} MiB uploaded, downloaded and verified {rounds} times with one server killed each time; \
         healthy again within {:.1} s; {ops} concurrent operations without an error; longest stall in ms: \
         {gaps}",
        max_recovery.as_secs_f64(),
    );
    let exceeded = gaps.check();
    if !exceeded.is_empty() {
        bail!("{line}; limits exceeded: {}", exceeded.join(", "));
    }
    work_dir.remove()?;
    Ok(line)
}

struct Fixture {
    /// Declared before the cluster so that it is dropped first: it waits for outstanding replies.
    probe: Probe,
    dev: DevCluster,
    rng: Rng,
    /// The shortest upload time and the shortest download time so far.
    times: [Duration; 2],
    gaps: StallStats,
    max_recovery: Duration,
}

impl Fixture {
    /// Transfers the file both ways without a kill, to learn how long a transfer takes.
    fn run_baseline(&mut self, dir: &Path, file: &Path) -> Result<()> {
        self.copy(dir, file, 0, None)?;
        self.copy(dir, file, 1, None)?;
        self.verify_and_clean_up(dir, file)
    }
    fn run_round(&mut self, dir: &Path, file: &Path, round: u64) -> Result<()> {
        let leader = self.dev.leader()?;
        // Kill the leader in even rounds. In odd rounds, cycle through the chunk servers and the followers.
        let turn = round / 2;
        let (victim, name) = match (round % 2, turn % 6) {
            (0, _) => (Victim::Leader, format!("mds{leader}")),
            (_, t @ 0..3) => (Victim::ChunkServer, format!("cs{}", t + 1)),
            (_, t) => {
                let other = (leader + t % 2) % SERVERS + 1;
                (Victim::Follower, format!("mds{other}"))
            }
        };
        let during = (turn % 2) as usize;
        let mut died = None;
        for step in 0..2 {
            let death = (step == during).then_some((name.as_str(), &mut died));
            self.copy(dir, file, step, death)?;
        }
        let died = died.context("no server was killed")?;
        self.max_recovery = self.max_recovery.max(self.dev.wait_healthy(HEALTHY_TIMEOUT)?);
        while died.elapsed() < STALL_WINDOW + Duration::from_millis(500) {
            std::thread::sleep(Duration::from_millis(20));
        }
        let before = self.probe.stalls(died - STALL_WINDOW, died, died)?;
        let after = self.probe.stalls(died, died + STALL_WINDOW, Instant::now())?;
        println!(
            "round {round}: {name} ({victim:?}) killed during {}; longest stall before and after: writes {} \
             and {} ms, namespace operations {} and {} ms",
            ["put", "get"][during],
            before.writes.as_millis(),
            after.writes.as_millis(),
            before.namespace.as_millis(),
            after.namespace.as_millis()
        );
        self.gaps.add(victim, before, after);
        self.verify_and_clean_up(dir, file)
    }
    /// Uploads (`step` 0) or downloads (`step` 1) the file. If `death` is given, kills the named server at a random
    /// point of the transfer and stores the time of the kill.
    fn copy(
        &mut self,
        dir: &Path,
        file: &Path,
        step: usize,
        death: Option<(&str, &mut Option<Instant>)>,
    ) -> Result<()> {
        let download = dir.join("back");
        let (file, download) = (file.to_string_lossy(), download.to_string_lossy());
        let args = [["fs", "put", "-q", &file, "/file"], ["fs", "get", "-q", "/file", &download]][step];
        let started = Instant::now();
        let mut p = self.dev.spawn(args[1], &args)?;
        if let Some((name, died)) = death {
            let baseline = self.times[step].as_micros() as u64;
            std::thread::sleep(Duration::from_micros(baseline / 20 + self.rng.below(baseline * 17 / 20)));
            *died = Some(self.dev.kill9(name)?);
        }
        let status = p.wait(COPY_TIMEOUT)?;
        if !status.success() {
            bail!("{} exited with {status}: {}", args[1], p.output()?.lines().last().unwrap_or_default());
        }
        self.times[step] = self.times[step].min(started.elapsed());
        self.probe.check()?;
        self.dev.check()
    }
    fn verify_and_clean_up(&mut self, dir: &Path, file: &Path) -> Result<()> {
        let download = dir.join("back");
        ensure_equal(file, &download)?;
        std::fs::remove_file(&download)?;
        self.dev.run_ok(&["fs", "rm", "/file"], COPY_TIMEOUT)?;
        Ok(())
    }
}

/// The longest stalls within one time window.
#[derive(Clone, Copy, Debug)]
struct Stalls {
    writes: Stall,
    namespace: Stall,
}
