//! Test fixture: three server hosts, three client hosts with mounts and workers, and the recorded history.

use super::history::{Fault, History, Mount, Worker};
use super::record::{now, parse};
use super::stamp::BLOCK;
use super::worker::{BLOCKS, FILES, SHARED, WorkerArgs, file, log, stop_file};
use anyhow::{Context, Result, bail};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::hosts::{Cluster, HostOptions, Hosts};
use testkit::product::Product;
use testkit::rng::Rng;
use testkit::work_dir::WorkDir;

/// Hosts with a metadata server and a chunk server each.
pub const SERVERS: RangeInclusive<usize> = 1..=3;
/// Hosts with a mount and workers.
pub const CLIENTS: RangeInclusive<usize> = 4..=6;
/// Whether each worker on a host uses O_DIRECT.
const DIRECT_MODES: [bool; 3] = [true, true, false];
/// Timeout for commands.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Deadline for every worker to complete an operation after a fault.
const RECOVERY_DEADLINE: Duration = Duration::from_secs(60);
/// Deadline for workers to exit after the stop signal.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// A running worker process.
struct Running {
    number: u32,
    host: usize,
}

/// The hosts, the cluster and the history recorded so far.
pub struct Fixture {
    pub(super) hosts: Hosts,
    pub(super) cluster: Cluster,
    pub(super) rng: Rng,
    tool: PathBuf,
    dir: PathBuf,
    seed: u64,
    options: String,
    running: Vec<Running>,
    /// The current mount of each host, as an index into the history's mounts.
    mounted: BTreeMap<usize, usize>,
    /// The history without its operations, which stay in the workers' log files until the end.
    partial_history: History,
}

impl Fixture {
    /// Starts the hosts and servers, mounts the cluster, creates zero-filled files and starts the workers.
    pub fn set_up(work_dir: &WorkDir, a: &Arguments) -> Result<Fixture> {
        let product = Product::install(work_dir.dir())?;
        let mut hosts = Hosts::new(&work_dir.dir().join("hosts"), *CLIENTS.end(), &HostOptions::default())?;
        let cluster = Cluster::create_three_hosts(&mut hosts, &product, "mycl", "flush")?;
        let dir = work_dir.dir().join("history");
        std::fs::create_dir(&dir)?;
        let mut fx = Fixture {
            hosts,
            cluster,
            rng: Rng::from_parts(&[a.seed, 1]),
            tool: std::env::current_exe().context("failed to get the path of the test binary")?,
            dir,
            seed: a.seed,
            options: a.options.clone(),
            running: Vec::new(),
            mounted: BTreeMap::new(),
            partial_history: History::default(),
        };
        CLIENTS.into_iter().try_for_each(|n| fx.mount(n))?;
        let bytes = (usize::from(BLOCKS) * BLOCK).to_string();
        for number in 0..FILES {
            let path = file(&fx.cluster.point(), number).display().to_string();
            fx.hosts.host(*CLIENTS.start()).run_ok(&["truncate", "-s", &bytes, &path], TIMEOUT)?;
        }
        CLIENTS.into_iter().try_for_each(|n| fx.start_workers(n, &DIRECT_MODES, false))?;
        Ok(fx)
    }
    fn mount(&mut self, host: usize) -> Result<()> {
        self.cluster.mount(&mut self.hosts, host, &self.options)?;
        self.mounted.insert(host, self.partial_history.mounts.len());
        self.partial_history.mounts.push(Mount { host, ..Mount::default() });
        Ok(())
    }
    fn start_workers(&mut self, host: usize, ways: &[bool], verify_only: bool) -> Result<()> {
        for direct in ways {
            let number = self.partial_history.workers.len() as u32 + 1;
            let (mount_point, dir) = (self.cluster.point(), self.dir.clone());
            let own = SHARED + (host - *CLIENTS.start()) as u16;
            let args = WorkerArgs { mount_point, dir, number, own, direct: *direct, verify_only, seed: self.seed };
            let mut command = self.hosts.host(host).command(&self.tool)?;
            command.arg("linearizability-worker").args(args.arguments());
            self.hosts.host(host).spawn(&name(number), command)?;
            self.partial_history.workers.insert(number, Worker { mount: self.mounted[&host], direct: *direct });
            self.running.push(Running { number, host });
        }
        Ok(())
    }

    /// Records that all processes on the host have died.
    pub(super) fn record_host_death(&mut self, host: usize) {
        self.running.retain(|r| r.host != host);
        if let Some(mount) = self.mounted.remove(&host) {
            self.partial_history.mounts[mount].died = true;
        }
    }
    /// Remounts and starts new workers on a host that has restarted.
    pub(super) fn restart_client(&mut self, host: usize) -> Result<()> {
        self.mount(host)?;
        self.start_workers(host, &DIRECT_MODES, false)
    }
    /// Records the interval during which the host was frozen.
    pub(super) fn record_freeze(&mut self, host: usize, from: u64, to: u64) {
        if let Some(mount) = self.mounted.get(&host) {
            self.partial_history.mounts[*mount].frozen.push((from, to));
        }
    }
    pub(super) fn record_fault(&mut self, fault: Fault) {
        self.partial_history.faults.push(fault);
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
                let output = self.read_log(*number, *from);
                !output.lines().any(|l| l.contains(" done") || l.contains(" saw "))
            });
            if waiting.is_empty() {
                return Ok(started.elapsed());
            }
            if started.elapsed() > RECOVERY_DEADLINE {
                let numbers: Vec<String> = waiting.iter().map(|w| w.0.to_string()).collect();
                bail!(
                    "workers {} have not completed an operation for {} s",
                    numbers.join(", "),
                    RECOVERY_DEADLINE.as_secs()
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
            if let Some(status) = p.try_wait()? {
                bail!("{} exited unexpectedly with {status}: {}", p.name(), p.output()?.trim());
            }
        }
        Ok(())
    }
    /// Returns a worker's log from byte offset `from`, or an empty string if the log does not exist yet.
    fn read_log(&self, number: u32, from: u64) -> String {
        let mut output = String::new();
        if let Ok(mut f) = File::open(log(&self.dir, number)) {
            let _ = f.seek(SeekFrom::Start(from)).and_then(|_| f.read_to_string(&mut output));
        }
        output
    }

    /// Stops the workers, then reads all blocks on all hosts, both buffered and with O_DIRECT.
    pub fn finish(&mut self) -> Result<()> {
        std::fs::write(stop_file(&self.dir), "")?;
        self.wait_for_workers()?;
        CLIENTS.into_iter().try_for_each(|n| self.start_workers(n, &[true, false], true))?;
        self.wait_for_workers()
    }
    fn wait_for_workers(&mut self) -> Result<()> {
        for r in std::mem::take(&mut self.running) {
            let p = self.hosts.host(r.host).process(&name(r.number)).context("a worker was not started")?;
            let status = p.wait(STOP_TIMEOUT)?;
            if !status.success() {
                bail!("{} exited with {status}: {}", p.name(), p.output()?.trim());
            }
        }
        Ok(())
    }
    /// Returns the complete history, including the operations in all workers' logs.
    pub fn history(&mut self) -> Result<History> {
        let mut h = std::mem::take(&mut self.partial_history);
        for number in h.workers.keys() {
            h.ops.extend(parse(*number, &self.read_log(*number, 0))?);
        }
        Ok(h)
    }
    /// Unmounts all clients and stops the servers cleanly.
    pub fn tear_down(mut self) -> Result<()> {
        CLIENTS.into_iter().try_for_each(|n| self.cluster.unmount(&mut self.hosts, n))?;
        self.cluster.stop(&mut self.hosts)
    }
    /// Lets the workers run for a random duration, then checks that no process has exited.
    pub(super) fn run_workers_for(&mut self, seconds: RangeInclusive<u64>) -> Result<()> {
        self.sleep_random(seconds);
        self.check()
    }
    /// Sleeps for a random duration and returns the time afterwards.
    pub(super) fn sleep_random(&mut self, seconds: RangeInclusive<u64>) -> u64 {
        let (least, limit) = seconds.into_inner();
        std::thread::sleep(Duration::from_millis(1000 * least + self.rng.below(1000 * (limit - least) + 1)));
        now()
    }
}

fn name(number: u32) -> String {
    format!("worker-{number}")
}
