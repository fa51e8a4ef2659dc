//! Repeatedly restarts six chunk servers on three hosts under a write load that needs two replicas. Each round restarts
//! the servers one at a time and then all at once, occasionally partitions a host, and cuts the power of a host.
//! Finally, the flushes of one disk stall for a few seconds.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::block_writer::BackgroundWriter;
use testkit::figure::Pause;
use testkit::forgetfs::{DiskFaults, Options};
use testkit::hosts::{Cluster, HostOptions, Hosts};
use testkit::process::wait_until;
use testkit::product::Product;
use testkit::statistics::median;
use testkit::work_dir::WorkDir;

const HOSTS: usize = 3;
const CLIENT_HOST: usize = 4;
const REPOS: [&str; 2] = ["cs", "cs2"];
const ROUNDS: u64 = 4;
/// Sizes of the file that is written at random and of a file that stays idle.
const HOT_MIB: u64 = 128;
const COLD_MIB: u64 = 256;
/// Number of small files, which give each disk many replicas.
const SMALL_FILES: usize = 400;
/// The longest write stall during a rolling restart.
const STALL: Pause = Pause::new(Duration::from_millis(300), Duration::from_secs(15));
/// The median of those stalls. A client that ignored the closed connection would wait for its timeout of 1 s each time.
const MEDIAN_STALL: Pause = Pause::new(Duration::from_millis(100), Duration::from_secs(1));
/// The write stall when a host is partitioned. The partition lasts as long as the limit.
const PARTITION_STALL: Pause = Pause::new(Duration::from_secs(2), Duration::from_secs(10));
/// The time until writes resume after a full restart, counted from when `min` replicas of every chunk are back.
const RESUME: Pause = Pause::new(Duration::from_secs(1), Duration::from_secs(20));
/// Maximum resync volume relative to the dirty regions. Copying whole chunks would far exceed it.
const MAX_RESYNC_PERCENT: u64 = 120;
/// Extra resync bytes allowed per round, for tails and for regions written at the edges of a measurement.
const SLACK: u64 = 4 << 20;
const FLUSH_STALL: Duration = Duration::from_secs(3);
const TIMEOUT: Duration = Duration::from_secs(120);

struct Fixture {
    /// Declared before `hosts` so that it is dropped first: it waits for the reply to its last write.
    load: BackgroundWriter,
    hosts: Hosts,
    cluster: Cluster,
    gaps: Vec<Duration>,
    service: Vec<Duration>,
    power: Vec<Duration>,
    silent: Vec<Duration>,
    /// Fetched and dirty bytes for restarts, followed by the same for power cuts.
    moved: [u64; 4],
}

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&["restarts", "flush-stall"])?;
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    // Use enough threads that stalled flushes cannot occupy all of them.
    let power_loss = Some(Options { threads: 48, seed: a.seed, ..Options::default() });
    let mut hosts =
        Hosts::new(&work_dir.dir().join("hosts"), CLIENT_HOST, &HostOptions { power_loss, ..HostOptions::default() })?;
    let cluster = Cluster::create_with_servers(&mut hosts, &product, "mycl", "3:2", HOSTS)?;
    cluster.expand(&mut hosts)?;
    cluster.run_ok(&mut hosts, CLIENT_HOST, &["set-attr", "-p", "/", "chunk-size=16M"], TIMEOUT)?;
    let mount_point = cluster.mount(&mut hosts, CLIENT_HOST, "")?;
    let fill = format!(
        "set -e; cd {}; dd if=/dev/urandom of=hot bs=1M count={HOT_MIB} conv=fsync status=none; \
         dd if=/dev/urandom of=cold bs=1M count={COLD_MIB} conv=fsync status=none; mkdir small; i=0; \
         while [ $i -lt {SMALL_FILES} ]; do i=$((i+1)); head -c 9000 /dev/urandom > small/$i; done; sync",
        mount_point.display()
    );
    hosts.host(CLIENT_HOST).run_ok(&["sh", "-c", &fill], TIMEOUT)?;
    cluster.unmount(&mut hosts, CLIENT_HOST)?;
    cluster.wait_replicated(&mut hosts, CLIENT_HOST, "the files were created")?;
    let place = cluster.address(&mut hosts, CLIENT_HOST)?;
    let load = hosts.bridge().run_in_network(|| BackgroundWriter::start(place, "hot", HOT_MIB, a.seed))?;
    let (gaps, service, power, moved) = (vec![], vec![], vec![], [0; 4]);
    let mut fx = Fixture { hosts, cluster, load, gaps, service, power, silent: vec![], moved };
    let (mut results, mut exceeded) = (vec![], vec![]);
    if a.is_selected("restarts") {
        let rounds = a.rounds.unwrap_or(ROUNDS);
        for round in 1..=rounds {
            if let Err(e) = fx.run_round(round) {
                let results = fx.cluster.run(&mut fx.hosts, CLIENT_HOST, &["get-event", "-n", "60"], TIMEOUT);
                println!("{}", results.map_or_else(|e| format!("{e:#}"), |s| s.stdout));
                return Err(e.context(format!("round {round}")));
            }
        }
        let (line, over_limit) = fx.summarize(rounds);
        println!("result  {line}");
        results.push(line);
        exceeded.extend(over_limit);
    }
    if a.is_selected("flush-stall") {
        let (line, over_limit) = fx.test_flush_stall()?;
        println!("result  {line}");
        results.push(line);
        exceeded.extend(over_limit);
    }
    let Fixture { hosts, load, .. } = fx;
    results.push(format!("no errors, {} blocks verified", load.finish()?));
    drop(hosts);
    let line = results.join("; ");
    ensure!(exceeded.is_empty(), "{line}; limits exceeded: {}", exceeded.join(", "));
    work_dir.remove()?;
    Ok(line)
}

impl Fixture {
    fn run_round(&mut self, round: u64) -> Result<()> {
        for (host, repo) in all_servers() {
            let before = self.fetched_except(&[(host, repo)])?;
            self.load.take_dirty_bytes();
            let started = Instant::now();
            self.kill(host, repo)?;
            self.cluster.start(&mut self.hosts, host, repo)?;
            self.wait_healthy(started)?;
            let now = Instant::now();
            let gap = self.load.times().longest_gap(started, now, now)?;
            self.gaps.push(gap);
            let (moved, dirty) = (self.moved_since(&before)?, self.load.take_dirty_bytes());
            self.moved[0] += moved;
            self.moved[1] += dirty;
            println!(
                "round {round}: {repo} on host{host} restarted: longest stall {} ms, healthy after {:.1} s, \
                 {} KiB moved for {} KiB dirty",
                gap.as_millis(),
                started.elapsed().as_secs_f64(),
                moved >> 10,
                dirty >> 10
            );
        }
        self.restart_all(round)?;
        if round % 5 == 1 {
            self.partition(round)?;
        }
        self.power_cut(round)
    }
    fn restart_all(&mut self, round: u64) -> Result<()> {
        let (before, started) = (BTreeMap::new(), Instant::now());
        self.load.take_dirty_bytes();
        all_servers().try_for_each(|(host, repo)| self.kill(host, repo))?;
        let mut output = BTreeMap::new();
        for (host, repo) in all_servers() {
            output.insert((host, repo), self.count_starts(host, repo)?);
            self.cluster.start(&mut self.hosts, host, repo)?;
        }
        // Once all servers but one are up, every chunk has two replicas.
        let enough = output.len() - 1;
        wait_until("the chunk servers to restart", TIMEOUT, || {
            let up =
                output.iter().filter(|((host, repo), n)| self.count_starts(*host, repo).is_ok_and(|now| now > **n));
            up.count() >= enough
        })?;
        let back = Instant::now();
        wait_until("a write after the full restart", TIMEOUT, || {
            self.load.times().first_after(back).is_ok_and(|t| t.is_some())
        })?;
        let first = self.load.times().first_after(back)?.context("no write completed after the restart")?;
        let service = first.saturating_duration_since(back);
        self.service.push(service);
        self.wait_healthy(started)?;
        let (moved, dirty) = (self.moved_since(&before)?, self.load.take_dirty_bytes());
        self.moved[0] += moved;
        self.moved[1] += dirty;
        println!(
            "round {round}: all restarted: up after {:.1} s, first write {} ms later, healthy after {:.1} s, \
             {} KiB moved for {} KiB dirty",
            back.duration_since(started).as_secs_f64(),
            service.as_millis(),
            started.elapsed().as_secs_f64(),
            moved >> 10,
            dirty >> 10
        );
        Ok(())
    }
    fn power_cut(&mut self, round: u64) -> Result<()> {
        let host = round as usize % HOSTS + 1;
        // The host may lose whatever is written between the last flush and the power cut.
        self.load.take_dirty_bytes();
        for flushes in [true, false] {
            self.load.set_flushing(flushes);
            std::thread::sleep(Duration::from_millis(300));
        }
        let (before, started) = (self.fetched_except(&REPOS.map(|repo| (host, repo)))?, Instant::now());
        self.hosts.power_cut(host)?;
        std::thread::sleep(Duration::from_secs(2));
        self.hosts.start(host)?;
        self.cluster.start_all(&mut self.hosts, host)?;
        self.wait_healthy(started)?;
        let now = Instant::now();
        let gap = self.load.times().longest_gap(started, now, now)?;
        let moved = self.moved_since(&before)?;
        self.power.push(gap);
        self.moved[2] += moved;
        println!(
            "round {round}: host{host} lost power for 2 s: longest stall {} ms, healthy after {:.1} s, {} \
             KiB moved",
            gap.as_millis(),
            started.elapsed().as_secs_f64(),
            moved >> 10
        );
        // Only the regions written since the flush may need a resync.
        self.moved[3] += self.load.take_dirty_bytes();
        self.load.check()
    }
    fn partition(&mut self, round: u64) -> Result<()> {
        let (host, started) = (round as usize % HOSTS + 1, Instant::now());
        self.hosts.isolate(host)?;
        std::thread::sleep(PARTITION_STALL.limit());
        self.hosts.reconnect(host)?;
        self.wait_healthy(started)?;
        let now = Instant::now();
        let gap = self.load.times().longest_gap(started, now, now)?;
        println!("round {round}: host{host} partitioned: longest stall {} ms", gap.as_millis());
        self.silent.push(gap);
        Ok(())
    }
    fn summarize(&self, rounds: u64) -> (String, Vec<String>) {
        let ends = |list: &[Duration]| {
            let longest = list.iter().copied().max().unwrap_or_default();
            (Duration::from_secs_f64(median(list.iter().map(Duration::as_secs_f64))), longest)
        };
        let (gap, service, power) = (ends(&self.gaps), ends(&self.service), ends(&self.power));
        let silent = ends(&self.silent);
        let [moved, dirty, resynced, unflushed] = self.moved.map(|b| b >> 20);
        let line = format!(
            "{rounds} rounds: rolling restart of six servers: longest stall {} ms (median {}); full restart: \
             writes resumed at most {} ms after two replicas were back; {moved} MiB moved for {dirty} MiB in \
             dirty regions; host power loss: longest stall {} ms, {resynced} MiB moved for {unflushed} MiB \
             written since the last flush; host partition: longest stall {} ms (median {})",
            gap.1.as_millis(),
            gap.0.as_millis(),
            service.1.as_millis(),
            power.1.as_millis(),
            silent.1.as_millis(),
            silent.0.as_millis()
        );
        let pauses = [
            STALL.check("longest write stall in a rolling restart", gap.1),
            MEDIAN_STALL.check("median write stall in a rolling restart", gap.0),
            RESUME.check("writes resume after a full restart", service.1),
            PARTITION_STALL.check("longest write stall in a partition", silent.1),
        ];
        let mut exceeded = Vec::from_iter(pauses.into_iter().filter_map(Result::err).map(|e| e.to_string()));
        if self.moved.chunks(2).any(|pair| pair[0] > pair[1] * MAX_RESYNC_PERCENT / 100 + SLACK * rounds) {
            exceeded.push("resync moved more than the dirty regions".into());
        }
        (line, exceeded)
    }

    /// Stalls the flushes of one disk under a flushing load and counts the replicas that get dropped.
    fn test_flush_stall(&mut self) -> Result<(String, Vec<String>)> {
        self.cluster.wait_replicated(&mut self.hosts, CLIENT_HOST, "the restarts, before the flush stall")?;
        let host = HOSTS;
        let ids = self.cluster.servers_on(&mut self.hosts, CLIENT_HOST, host)?;
        let replicas = self.cluster.servers(&mut self.hosts, CLIENT_HOST)?;
        let replicas: u64 =
            replicas.iter().filter(|c| ids.iter().any(|id| c["id"] == *id)).filter_map(|c| c["copies"].as_u64()).sum();
        self.load.set_flushing(true);
        std::thread::sleep(Duration::from_secs(1));
        let (started, mut dropped) = (Instant::now(), 0);
        self.hosts.host(host).set_disk_faults(DiskFaults { flush_hangs: true, ..DiskFaults::default() })?;
        while started.elapsed() < FLUSH_STALL * 2 {
            if started.elapsed() >= FLUSH_STALL {
                self.hosts.host(host).set_disk_faults(DiskFaults::default())?;
            }
            let status = self.cluster.status(&mut self.hosts, CLIENT_HOST)?;
            dropped =
                dropped.max(status["report"]["degraded"].as_u64().context("`status` has no count of degraded chunks")?);
        }
        self.load.set_flushing(false);
        self.load.check()?;
        let now = Instant::now();
        let gap = self.load.times().longest_gap(started, now, now)?;
        let line = format!(
            "flushes stalled on a disk with {replicas} replicas for {} s: {dropped} replicas dropped, longest \
             write stall {} ms",
            FLUSH_STALL.as_secs(),
            gap.as_millis()
        );
        let exceeded =
            if dropped * 100 > replicas { vec!["more than 1 % of the replicas dropped".into()] } else { vec![] };
        Ok((line, exceeded))
    }

    fn kill(&mut self, host: usize, repo: &str) -> Result<()> {
        self.hosts.host(host).process(repo).with_context(|| format!("{repo} is not running on host{host}"))?.kill9()?;
        Ok(())
    }
    /// Counts the server's log lines that announce its listening address, one per start.
    fn count_starts(&mut self, host: usize, repo: &str) -> Result<usize> {
        let process =
            self.hosts.host(host).process(repo).with_context(|| format!("{repo} is not running on host{host}"))?;
        Ok(process.output()?.matches("is listening on").count())
    }
    /// Waits until all servers are reachable and all replicas are present and clean.
    fn wait_healthy(&mut self, started: Instant) -> Result<()> {
        loop {
            let status = self.cluster.status(&mut self.hosts, CLIENT_HOST).unwrap_or_default();
            let servers = status["report"]["cs"].as_array();
            let trusted = servers.is_some_and(|all| all.iter().all(|c| c["unclean"] == 0));
            if status["healthy"] == true && status["report"]["joining"] == 0 && trusted {
                break;
            }
            self.load.check()?;
            ensure!(started.elapsed() < TIMEOUT, "not healthy after {} s: {status}", TIMEOUT.as_secs());
            std::thread::sleep(Duration::from_millis(100));
        }
        // Server statistics lag by up to half a second.
        std::thread::sleep(Duration::from_millis(600));
        Ok(())
    }
    /// Returns the bytes that each server has fetched since it started.
    fn fetched(&mut self) -> Result<BTreeMap<u64, u64>> {
        let all = self.cluster.servers(&mut self.hosts, CLIENT_HOST)?;
        let of = |c: &Value| Some((c["id"].as_u64()?, c["fetched"].as_u64()?));
        Ok(all.iter().filter_map(of).collect())
    }
    /// Like `fetched`, but omits the servers that are about to be restarted.
    fn fetched_except(&mut self, ending: &[(usize, &str)]) -> Result<BTreeMap<u64, u64>> {
        let mut all = self.fetched()?;
        for (host, repo) in ending {
            let description: Value =
                serde_json::from_slice(&std::fs::read(self.hosts.host(*host).disk().join(repo).join("cs.json"))?)?;
            all.remove(&description["id"].as_u64().context("a chunk server without an id")?);
        }
        Ok(all)
    }
    /// Returns the bytes fetched since the `before` snapshot, counting restarted servers from zero.
    fn moved_since(&mut self, before: &BTreeMap<u64, u64>) -> Result<u64> {
        let since = |(id, now): (u64, u64)| now.checked_sub(before.get(&id).copied().unwrap_or(0)).unwrap_or(now);
        Ok(self.fetched()?.into_iter().map(since).sum())
    }
}

fn all_servers() -> impl Iterator<Item = (usize, &'static str)> {
    (1..=HOSTS).flat_map(|host| REPOS.map(|repo| (host, repo)))
}
