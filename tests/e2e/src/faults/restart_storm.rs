//! Repeatedly restarts six chunk servers on three hosts under a write load that needs two replicas. Each round restarts
//! the servers one at a time and then all at once, occasionally partitions a host, and cuts the power of a host.
//! Finally, the flushes of one disk stall for a few seconds.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::block_writer::Steady;
use testkit::forgetfs::{Ailment, Options};
use testkit::hosts::{Cluster, Hosts, Make};
use testkit::process::wait_until;
use testkit::product::Product;
use testkit::work_dir::Stage;

const HOSTS: usize = 3;
const USER: usize = 4;
const REPOS: [&str; 2] = ["cs", "cs2"];
const ROUNDS: u64 = 4;
/// Sizes of the file that is written at random and of a file that stays idle.
const HOT_MIB: u64 = 128;
const COLD_MIB: u64 = 256;
/// Number of small files, which give each disk many replicas.
const SMALL: usize = 400;
/// Limits for the maximum and the median write stall during a rolling restart.
const GAP_MAX: Duration = Duration::from_millis(300);
const GAP_MEDIAN: Duration = Duration::from_millis(100);
/// Maximum write stall when a host is partitioned.
const SILENT_MAX: Duration = Duration::from_secs(2);
/// Deadline for writes to resume after a full restart, counted from when `min` replicas of every chunk are back.
const SERVICE_MAX: Duration = Duration::from_secs(1);
/// Maximum resync volume relative to the dirty regions. Copying whole chunks would far exceed it.
const PERCENT: u64 = 120;
/// Extra resync bytes allowed per round, for tails and for regions written at the edges of a measurement.
const SLACK: u64 = 4 << 20;
const HICCUP: Duration = Duration::from_secs(3);
const PATIENCE: Duration = Duration::from_secs(120);

struct Ground {
    /// Declared before `hosts` so that it is dropped first: it waits for the reply to its last write.
    load: Steady,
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
    a.parts(&["restarts", "flush-stall"])?;
    let work_dir = Stage::set(a)?;
    let product = Product::copied(work_dir.dir())?;
    // Use enough threads that stalled flushes cannot occupy all of them.
    let forget = Some(Options { threads: 48, seed: a.seed, ..Options::default() });
    let mut hosts = Hosts::new(&work_dir.dir().join("hosts"), USER, &Make { forget, ..Make::default() })?;
    let cluster = Cluster::on_some(&mut hosts, &product, "mycl", "3:2", HOSTS)?;
    cluster.double(&mut hosts)?;
    cluster.must(&mut hosts, USER, &["set-attr", "-p", "/", "chunk-size=16M"], PATIENCE)?;
    let mount_point = cluster.mount(&mut hosts, USER, "")?;
    let fill = format!(
        "set -e; cd {}; dd if=/dev/urandom of=hot bs=1M count={HOT_MIB} conv=fsync status=none; \
         dd if=/dev/urandom of=cold bs=1M count={COLD_MIB} conv=fsync status=none; mkdir small; i=0; \
         while [ $i -lt {SMALL} ]; do i=$((i+1)); head -c 9000 /dev/urandom > small/$i; done; sync",
        mount_point.display()
    );
    hosts.host(USER).must(&["sh", "-c", &fill], PATIENCE)?;
    cluster.unmount(&mut hosts, USER)?;
    cluster.rest(&mut hosts, USER, "the files were created")?;
    let place = cluster.place(&mut hosts, USER)?;
    let load = hosts.beside().within(|| Steady::begin(place, "hot", HOT_MIB, a.seed))?;
    let (gaps, service, power, moved) = (vec![], vec![], vec![], [0; 4]);
    let mut fx = Ground { hosts, cluster, load, gaps, service, power, silent: vec![], moved };
    let (mut results, mut exceeded) = (vec![], vec![]);
    if a.wants("restarts") {
        let rounds = a.rounds.unwrap_or(ROUNDS);
        for round in 1..=rounds {
            if let Err(e) = fx.round(round) {
                let results = fx.cluster.call(&mut fx.hosts, USER, &["get-event", "-n", "60"], PATIENCE);
                println!("{}", results.map_or_else(|e| format!("{e:#}"), |s| s.out));
                return Err(e.context(format!("round {round}")));
            }
        }
        let (line, over_limit) = fx.judge(rounds);
        println!("result  {line}");
        results.push(line);
        exceeded.extend(over_limit);
    }
    if a.wants("flush-stall") {
        let (line, over_limit) = fx.hiccup()?;
        println!("result  {line}");
        results.push(line);
        exceeded.extend(over_limit);
    }
    let Ground { hosts, load, .. } = fx;
    results.push(format!("no errors, {} blocks verified", load.end()?));
    drop(hosts);
    let line = results.join("; ");
    ensure!(exceeded.is_empty(), "{line}; limits exceeded: {}", exceeded.join(", "));
    work_dir.clear()?;
    Ok(line)
}

impl Ground {
    fn round(&mut self, round: u64) -> Result<()> {
        for (host, repo) in every() {
            let before = self.fetched_but(&[(host, repo)])?;
            self.load.dirty();
            let started = Instant::now();
            self.kill(host, repo)?;
            self.cluster.start(&mut self.hosts, host, repo)?;
            self.healthy(started)?;
            let now = Instant::now();
            let gap = self.load.times().longest(started, now, now)?;
            self.gaps.push(gap);
            let (moved, dirty) = (self.moved_since(&before)?, self.load.dirty());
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
        self.all_at_once(round)?;
        if round % 5 == 1 {
            self.partition(round)?;
        }
        self.power_cut(round)
    }
    fn all_at_once(&mut self, round: u64) -> Result<()> {
        let (before, started) = (BTreeMap::new(), Instant::now());
        self.load.dirty();
        every().try_for_each(|(host, repo)| self.kill(host, repo))?;
        let mut output = BTreeMap::new();
        for (host, repo) in every() {
            output.insert((host, repo), self.listens(host, repo)?);
            self.cluster.start(&mut self.hosts, host, repo)?;
        }
        // Once all servers but one are up, every chunk has two replicas.
        let enough = output.len() - 1;
        wait_until("the chunk servers to restart", PATIENCE, || {
            let up = output.iter().filter(|((host, repo), n)| self.listens(*host, repo).is_ok_and(|now| now > **n));
            up.count() >= enough
        })?;
        let back = Instant::now();
        wait_until("a write after the full restart", PATIENCE, || {
            self.load.times().first_after(back).is_ok_and(|t| t.is_some())
        })?;
        let first = self.load.times().first_after(back)?.context("no write completed after the restart")?;
        let service = first.saturating_duration_since(back);
        self.service.push(service);
        self.healthy(started)?;
        let (moved, dirty) = (self.moved_since(&before)?, self.load.dirty());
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
        self.load.dirty();
        for flushes in [true, false] {
            self.load.flushes(flushes);
            std::thread::sleep(Duration::from_millis(300));
        }
        let (before, started) = (self.fetched_but(&REPOS.map(|repo| (host, repo)))?, Instant::now());
        self.hosts.power_cut(host)?;
        std::thread::sleep(Duration::from_secs(2));
        self.hosts.start(host)?;
        self.cluster.start_all(&mut self.hosts, host)?;
        self.healthy(started)?;
        let now = Instant::now();
        let gap = self.load.times().longest(started, now, now)?;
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
        self.moved[3] += self.load.dirty();
        self.load.check()
    }
    fn partition(&mut self, round: u64) -> Result<()> {
        let (host, started) = (round as usize % HOSTS + 1, Instant::now());
        self.hosts.cut_off(host)?;
        std::thread::sleep(SILENT_MAX * 2);
        self.hosts.rejoin(host)?;
        self.healthy(started)?;
        let now = Instant::now();
        let gap = self.load.times().longest(started, now, now)?;
        println!("round {round}: host{host} partitioned: longest stall {} ms", gap.as_millis());
        self.silent.push(gap);
        Ok(())
    }
    fn judge(&mut self, rounds: u64) -> (String, Vec<String>) {
        let ends = |list: &mut Vec<Duration>| {
            list.sort();
            (list[(list.len() - 1) / 2], list[list.len() - 1])
        };
        let (gap, service, power) = (ends(&mut self.gaps), ends(&mut self.service), ends(&mut self.power));
        let silent = ends(&mut self.silent);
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
        let mut exceeded = vec![];
        if gap.1 > GAP_MAX || gap.0 > GAP_MEDIAN {
            exceeded.push(format!(
                "longest stall over {} ms or median stall over {} ms",
                GAP_MAX.as_millis(),
                GAP_MEDIAN.as_millis()
            ));
        }
        if service.1 > SERVICE_MAX {
            exceeded.push(format!("writes resumed more than {} s after a full restart", SERVICE_MAX.as_secs()));
        }
        if silent.1 > SILENT_MAX {
            exceeded.push(format!("stall over {} s during a host partition", SILENT_MAX.as_secs()));
        }
        if self.moved.chunks(2).any(|pair| pair[0] > pair[1] * PERCENT / 100 + SLACK * rounds) {
            exceeded.push("resync moved more than the dirty regions".into());
        }
        (line, exceeded)
    }

    /// Stalls the flushes of one disk under a flushing load and counts the replicas that get dropped.
    fn hiccup(&mut self) -> Result<(String, Vec<String>)> {
        self.cluster.rest(&mut self.hosts, USER, "the restarts, before the flush stall")?;
        let host = HOSTS;
        let ids = self.cluster.servers_on(&mut self.hosts, USER, host)?;
        let replicas = self.cluster.servers(&mut self.hosts, USER)?;
        let replicas: u64 =
            replicas.iter().filter(|c| ids.iter().any(|id| c["id"] == *id)).filter_map(|c| c["copies"].as_u64()).sum();
        self.load.flushes(true);
        std::thread::sleep(Duration::from_secs(1));
        let (started, mut dropped) = (Instant::now(), 0);
        self.hosts.host(host).ail(Ailment { stuck: true, ..Ailment::default() })?;
        while started.elapsed() < HICCUP * 2 {
            if started.elapsed() >= HICCUP {
                self.hosts.host(host).ail(Ailment::default())?;
            }
            let status = self.cluster.status(&mut self.hosts, USER)?;
            dropped =
                dropped.max(status["report"]["degraded"].as_u64().context("`status` has no count of degraded chunks")?);
        }
        self.load.flushes(false);
        self.load.check()?;
        let now = Instant::now();
        let gap = self.load.times().longest(started, now, now)?;
        let line = format!(
            "flushes stalled on a disk with {replicas} replicas for {} s: {dropped} replicas dropped, longest \
             write stall {} ms",
            HICCUP.as_secs(),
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
    fn listens(&mut self, host: usize, repo: &str) -> Result<usize> {
        let process =
            self.hosts.host(host).process(repo).with_context(|| format!("{repo} is not running on host{host}"))?;
        Ok(process.output()?.matches("is listening on").count())
    }
    /// Waits until all servers are reachable and all replicas are present and clean.
    fn healthy(&mut self, started: Instant) -> Result<()> {
        loop {
            let status = self.cluster.status(&mut self.hosts, USER).unwrap_or_default();
            let servers = status["report"]["cs"].as_array();
            let trusted = servers.is_some_and(|all| all.iter().all(|c| c["unclean"] == 0));
            if status["healthy"] == true && status["report"]["joining"] == 0 && trusted {
                break;
            }
            self.load.check()?;
            ensure!(started.elapsed() < PATIENCE, "not healthy after {} s: {status}", PATIENCE.as_secs());
            std::thread::sleep(Duration::from_millis(100));
        }
        // Server statistics lag by up to half a second.
        std::thread::sleep(Duration::from_millis(600));
        Ok(())
    }
    /// Returns the bytes that each server has fetched since it started.
    fn fetched(&mut self) -> Result<BTreeMap<u64, u64>> {
        let all = self.cluster.servers(&mut self.hosts, USER)?;
        let of = |c: &Value| Some((c["id"].as_u64()?, c["fetched"].as_u64()?));
        Ok(all.iter().filter_map(of).collect())
    }
    /// Like `fetched`, but omits the servers that are about to be restarted.
    fn fetched_but(&mut self, ending: &[(usize, &str)]) -> Result<BTreeMap<u64, u64>> {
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

fn every() -> impl Iterator<Item = (usize, &'static str)> {
    (1..=HOSTS).flat_map(|host| REPOS.map(|repo| (host, repo)))
}
