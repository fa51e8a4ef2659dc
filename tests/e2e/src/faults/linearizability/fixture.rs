//! Test fixture: three server hosts, three client hosts with mounts and workers, and the recorded history.

use super::history::{Fault, History, Mount, Player};
use super::record::{now, parse};
use super::stamp::BLOCK;
use super::worker::{BLOCKS, FILES, Orders, SHARED, enough, file, log};
use anyhow::{Context, Result, bail};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::hosts::{Cluster, Hosts, Make};
use testkit::product::Product;
use testkit::rng::Chance;
use testkit::work_dir::Stage;

/// Hosts with a metadata server and a chunk server each.
pub const SERVERS: RangeInclusive<usize> = 1..=3;
/// Hosts with a mount and workers.
pub const CLIENTS: RangeInclusive<usize> = 4..=6;
/// Whether each worker on a host uses O_DIRECT.
const WAYS: [bool; 3] = [true, true, false];
/// Timeout for commands.
const PATIENCE: Duration = Duration::from_secs(60);
/// Deadline for every worker to complete an operation after a fault.
const RECOVERY_MAX: Duration = Duration::from_secs(60);
/// Deadline for workers to exit after the stop signal.
const END_MAX: Duration = Duration::from_secs(60);

/// A running worker process.
struct Running {
    number: u32,
    host: usize,
}

/// The hosts, the cluster and the history recorded so far.
pub struct Ground {
    pub(super) hosts: Hosts,
    pub(super) cluster: Cluster,
    pub(super) chance: Chance,
    tool: PathBuf,
    dir: PathBuf,
    seed: u64,
    options: String,
    running: Vec<Running>,
    /// The current mount of each host, as an index into the history's mounts.
    mounted: BTreeMap<usize, usize>,
    /// The history without its operations, which stay in the workers' log files until the end.
    known: History,
}

impl Ground {
    /// Starts the hosts and servers, mounts the cluster, creates zero-filled files and starts the workers.
    pub fn set(work_dir: &Stage, a: &Arguments) -> Result<Ground> {
        let product = Product::copied(work_dir.dir())?;
        let mut hosts = Hosts::new(&work_dir.dir().join("hosts"), *CLIENTS.end(), &Make::default())?;
        let cluster = Cluster::of_three(&mut hosts, &product, "mycl", "flush")?;
        let dir = work_dir.dir().join("history");
        std::fs::create_dir(&dir)?;
        let mut fx = Ground {
            hosts,
            cluster,
            chance: Chance::of(&[a.seed, 1]),
            tool: std::env::current_exe().context("failed to get the path of the test binary")?,
            dir,
            seed: a.seed,
            options: a.options.clone(),
            running: Vec::new(),
            mounted: BTreeMap::new(),
            known: History::default(),
        };
        CLIENTS.into_iter().try_for_each(|n| fx.mount(n))?;
        let bytes = (usize::from(BLOCKS) * BLOCK).to_string();
        for number in 0..FILES {
            let path = file(&fx.cluster.point(), number).display().to_string();
            fx.hosts.host(*CLIENTS.start()).must(&["truncate", "-s", &bytes, &path], PATIENCE)?;
        }
        CLIENTS.into_iter().try_for_each(|n| fx.begin_players(n, &WAYS, false))?;
        Ok(fx)
    }
    fn mount(&mut self, host: usize) -> Result<()> {
        self.cluster.mount(&mut self.hosts, host, &self.options)?;
        self.mounted.insert(host, self.known.mounts.len());
        self.known.mounts.push(Mount { host, ..Mount::default() });
        Ok(())
    }
    fn begin_players(&mut self, host: usize, ways: &[bool], verify_only: bool) -> Result<()> {
        for direct in ways {
            let number = self.known.players.len() as u32 + 1;
            let (mount_point, dir) = (self.cluster.point(), self.dir.clone());
            let own = SHARED + (host - *CLIENTS.start()) as u16;
            let args = Orders { mount_point, dir, number, own, direct: *direct, verify_only, seed: self.seed };
            let mut command = self.hosts.host(host).command(&self.tool)?;
            command.arg("linearizability-worker").args(args.arguments());
            self.hosts.host(host).daemon(&name(number), command)?;
            self.known.players.insert(number, Player { mount: self.mounted[&host], direct: *direct });
            self.running.push(Running { number, host });
        }
        Ok(())
    }

    /// Records that all processes on the host have died.
    pub(super) fn has_died(&mut self, host: usize) {
        self.running.retain(|r| r.host != host);
        if let Some(mount) = self.mounted.remove(&host) {
            self.known.mounts[mount].died = true;
        }
    }
    /// Remounts and starts new workers on a host that has restarted.
    pub(super) fn is_back(&mut self, host: usize) -> Result<()> {
        self.mount(host)?;
        self.begin_players(host, &WAYS, false)
    }
    /// Records the interval during which the host was frozen.
    pub(super) fn was_frozen(&mut self, host: usize, from: u64, to: u64) {
        if let Some(mount) = self.mounted.get(&host) {
            self.known.mounts[*mount].frozen.push((from, to));
        }
    }
    pub(super) fn happened(&mut self, fault: Fault) {
        self.known.faults.push(fault);
    }
    /// Returns the number of the metadata leader's host.
    pub(super) fn leader(&mut self) -> Result<usize> {
        let status = self.cluster.status(&mut self.hosts, *CLIENTS.start())?;
        let servers = status["report"]["mds"].as_array().context("`status` reports no metadata servers")?;
        // A metadata server's id equals its host number, because `dev` numbers servers like their repositories.
        let leader = servers.iter().find(|m| m["leader"] == true).and_then(|m| m["id"].as_u64());
        let host = leader.and_then(|n| usize::try_from(n).ok()).filter(|n| SERVERS.contains(n));
        host.context("`status` reports no leader")
    }

    /// Waits until the cluster is healthy and every worker has completed an operation. Returns the time taken.
    pub(super) fn recover(&mut self) -> Result<Duration> {
        let started = Instant::now();
        let output = |r: &Running| (r.number, std::fs::metadata(log(&self.dir, r.number)).map_or(0, |m| m.len()));
        let mut waiting: Vec<(u32, u64)> = self.running.iter().map(output).collect();
        self.cluster.wait_healthy(&mut self.hosts, *SERVERS.start())?;
        loop {
            self.check()?;
            waiting.retain(|(number, from)| {
                let output = self.said(*number, *from);
                !output.lines().any(|l| l.contains(" done") || l.contains(" saw "))
            });
            if waiting.is_empty() {
                return Ok(started.elapsed());
            }
            if started.elapsed() > RECOVERY_MAX {
                let numbers: Vec<String> = waiting.iter().map(|w| w.0.to_string()).collect();
                bail!(
                    "workers {} have not completed an operation for {} s",
                    numbers.join(", "),
                    RECOVERY_MAX.as_secs()
                );
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }
    /// Fails if a worker or server has exited unexpectedly.
    pub(super) fn check(&mut self) -> Result<()> {
        let workers = self.running.iter().map(|r| (r.host, name(r.number)));
        let servers = SERVERS.flat_map(|n| ["mds", "cs"].map(|kind| (n, kind.to_string())));
        for (host, name) in workers.chain(servers) {
            let p = self.hosts.host(host).process(&name).with_context(|| format!("{name} was not started"))?;
            if let Some(status) = p.ended()? {
                bail!("{} exited unexpectedly with {status}: {}", p.name(), p.output()?.trim());
            }
        }
        Ok(())
    }
    /// Returns a worker's log from byte offset `from`, or an empty string if the log does not exist yet.
    fn said(&self, number: u32, from: u64) -> String {
        let mut output = String::new();
        if let Ok(mut f) = File::open(log(&self.dir, number)) {
            let _ = f.seek(SeekFrom::Start(from)).and_then(|_| f.read_to_string(&mut output));
        }
        output
    }

    /// Stops the workers, then reads all blocks on all hosts, both buffered and with O_DIRECT.
    pub fn finish(&mut self) -> Result<()> {
        std::fs::write(enough(&self.dir), "")?;
        self.ended()?;
        CLIENTS.into_iter().try_for_each(|n| self.begin_players(n, &[true, false], true))?;
        self.ended()
    }
    fn ended(&mut self) -> Result<()> {
        for r in std::mem::take(&mut self.running) {
            let p = self.hosts.host(r.host).process(&name(r.number)).context("a worker was not started")?;
            let status = p.wait(END_MAX)?;
            if !status.success() {
                bail!("{} exited with {status}: {}", p.name(), p.output()?.trim());
            }
        }
        Ok(())
    }
    /// Returns the complete history, including the operations in all workers' logs.
    pub fn history(&mut self) -> Result<History> {
        let mut h = std::mem::take(&mut self.known);
        for number in h.players.keys() {
            h.ops.extend(parse(*number, &self.said(*number, 0))?);
        }
        Ok(h)
    }
    /// Unmounts all clients and stops the servers cleanly.
    pub fn clear(mut self) -> Result<()> {
        CLIENTS.into_iter().try_for_each(|n| self.cluster.unmount(&mut self.hosts, n))?;
        self.cluster.stop(&mut self.hosts)
    }
    /// Lets the workers run for a random duration, then checks that no process has exited.
    pub(super) fn rest(&mut self, seconds: RangeInclusive<u64>) -> Result<()> {
        self.pass(seconds);
        self.check()
    }
    /// Sleeps for a random duration and returns the time afterwards.
    pub(super) fn pass(&mut self, seconds: RangeInclusive<u64>) -> u64 {
        let (least, limit) = seconds.into_inner();
        std::thread::sleep(Duration::from_millis(1000 * least + self.chance.below(1000 * (limit - least) + 1)));
        now()
    }
}

fn name(number: u32) -> String {
    format!("worker-{number}")
}
