//! Story: a storm of restarts. Six chunk servers on three hosts are killed and started again one after the other, then all at
//! once, then a host loses its power, now and then one is cut off; all the time blocks are written that need two copies. In the end a disk holds its breath.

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
/// The file that is written all over, and one that nobody touches, MiB.
const HOT_MIB: u64 = 128;
const COLD_MIB: u64 = 256;
/// Small files, so that a disk has many copies.
const SMALL: usize = 400;
/// Longest time without a write when servers are restarted one after the other, and its median.
const GAP_MAX: Duration = Duration::from_millis(300);
const GAP_MEDIAN: Duration = Duration::from_millis(100);
/// The same when a host is cut off without a word.
const SILENT_MAX: Duration = Duration::from_secs(2);
/// Writes go on so soon after all at once, once `min` copies of everything are back.
const SERVICE_MAX: Duration = Duration::from_secs(1);
/// Fetched bytes may be so many percent of the dirty regions; a whole chunk would be far beyond it.
const PERCENT: u64 = 120;
/// What a server fetches beside: ends of tails, regions at the borders of a look.
const SLACK: u64 = 4 << 20;
const HICCUP: Duration = Duration::from_secs(3);
const PATIENCE: Duration = Duration::from_secs(120);

struct Ground {
    /// Ends before the hosts do: it waits for the answer to its last write.
    load: Steady,
    hosts: Hosts,
    cluster: Cluster,
    gaps: Vec<Duration>,
    service: Vec<Duration>,
    power: Vec<Duration>,
    silent: Vec<Duration>,
    /// Bytes fetched and dirty in restarts, and the same after power cuts.
    moved: [u64; 4],
}

/// Runs it; the line to print.
pub fn run(a: &Arguments) -> Result<String> {
    a.parts(&["restarts", "hiccup"])?;
    let stage = Stage::set(a)?;
    let product = Product::copied(stage.dir())?;
    // Flushes that stand still must not take all threads of the disk.
    let forget = Some(Options { threads: 48, seed: a.seed, ..Options::default() });
    let mut hosts = Hosts::new(&stage.dir().join("hosts"), USER, &Make { forget, ..Make::default() })?;
    let cluster = Cluster::on_some(&mut hosts, &product, "mycl", "3:2", HOSTS)?;
    cluster.double(&mut hosts)?;
    cluster.must(&mut hosts, USER, &["set-attr", "-p", "/", "chunk-size=16M"], PATIENCE)?;
    let point = cluster.mount(&mut hosts, USER, "")?;
    let fill = format!(
        "set -e; cd {}; dd if=/dev/urandom of=hot bs=1M count={HOT_MIB} conv=fsync status=none; \
         dd if=/dev/urandom of=cold bs=1M count={COLD_MIB} conv=fsync status=none; mkdir small; i=0; \
         while [ $i -lt {SMALL} ]; do i=$((i+1)); head -c 9000 /dev/urandom > small/$i; done; sync",
        point.display()
    );
    hosts.host(USER).must(&["sh", "-c", &fill], PATIENCE)?;
    cluster.unmount(&mut hosts, USER)?;
    cluster.rest(&mut hosts, USER, "files were made")?;
    let place = cluster.place(&mut hosts, USER)?;
    let load = hosts.beside().within(|| Steady::begin(place, "hot", HOT_MIB, a.seed))?;
    let (gaps, service, power, moved) = (vec![], vec![], vec![], [0; 4]);
    let mut g = Ground { hosts, cluster, load, gaps, service, power, silent: vec![], moved };
    let (mut said, mut missed) = (vec![], vec![]);
    if a.wants("restarts") {
        let rounds = a.rounds.unwrap_or(ROUNDS);
        for round in 1..=rounds {
            if let Err(e) = g.round(round) {
                let said = g.cluster.call(&mut g.hosts, USER, &["get-event", "-n", "60"], PATIENCE);
                println!("{}", said.map_or_else(|e| format!("{e:#}"), |s| s.out));
                return Err(e.context(format!("round {round}")));
            }
        }
        let (line, wrong) = g.judge(rounds);
        println!("told    {line}");
        said.push(line);
        missed.extend(wrong);
    }
    if a.wants("hiccup") {
        let (line, wrong) = g.hiccup()?;
        println!("told    {line}");
        said.push(line);
        missed.extend(wrong);
    }
    let Ground { hosts, load, .. } = g;
    said.push(format!("no error, {} blocks are what was written last", load.end()?));
    drop(hosts);
    let line = said.join("; ");
    ensure!(missed.is_empty(), "{line}; beyond the limits: {}", missed.join(", "));
    stage.clear()?;
    Ok(line)
}

impl Ground {
    fn round(&mut self, round: u64) -> Result<()> {
        for (host, repo) in every() {
            let before = self.fetched_but(&[(host, repo)])?;
            self.load.dirty();
            let begun = Instant::now();
            self.kill(host, repo)?;
            self.cluster.start(&mut self.hosts, host, repo)?;
            self.healthy(begun)?;
            let now = Instant::now();
            let gap = self.load.times().longest(begun, now, now)?;
            self.gaps.push(gap);
            let (moved, dirty) = (self.moved_since(&before)?, self.load.dirty());
            self.moved[0] += moved;
            self.moved[1] += dirty;
            println!(
                "round {round}: {repo} on host{host} restarted: longest gap {} ms, whole after {:.1} s, {} of {} KiB moved",
                gap.as_millis(),
                begun.elapsed().as_secs_f64(),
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
        let (before, begun) = (BTreeMap::new(), Instant::now());
        self.load.dirty();
        every().try_for_each(|(host, repo)| self.kill(host, repo))?;
        let mut said = BTreeMap::new();
        for (host, repo) in every() {
            said.insert((host, repo), self.listens(host, repo)?);
            self.cluster.start(&mut self.hosts, host, repo)?;
        }
        // With all but one of them two copies of everything are back.
        let enough = said.len() - 1;
        wait_until("chunk servers that were all restarted", PATIENCE, || {
            let up = said.iter().filter(|((host, repo), n)| self.listens(*host, repo).is_ok_and(|now| now > **n));
            up.count() >= enough
        })?;
        let back = Instant::now();
        wait_until("a write after a restart of all", PATIENCE, || {
            self.load.times().first_after(back).is_ok_and(|t| t.is_some())
        })?;
        let first = self.load.times().first_after(back)?.context("no write")?;
        let service = first.saturating_duration_since(back);
        self.service.push(service);
        self.healthy(begun)?;
        let (moved, dirty) = (self.moved_since(&before)?, self.load.dirty());
        self.moved[0] += moved;
        self.moved[1] += dirty;
        println!(
            "round {round}: all restarted: back after {:.1} s, a write {} ms later, whole after {:.1} s, {} of {} KiB moved",
            back.duration_since(begun).as_secs_f64(),
            service.as_millis(),
            begun.elapsed().as_secs_f64(),
            moved >> 10,
            dirty >> 10
        );
        Ok(())
    }
    fn power_cut(&mut self, round: u64) -> Result<()> {
        let host = round as usize % HOSTS + 1;
        // What is written between the last flush and the cut may be lost there.
        self.load.dirty();
        for flushes in [true, false] {
            self.load.flushes(flushes);
            std::thread::sleep(Duration::from_millis(300));
        }
        let (before, begun) = (self.fetched_but(&REPOS.map(|repo| (host, repo)))?, Instant::now());
        self.hosts.power_cut(host)?;
        std::thread::sleep(Duration::from_secs(2));
        self.hosts.start(host)?;
        self.cluster.start_all(&mut self.hosts, host)?;
        self.healthy(begun)?;
        let now = Instant::now();
        let gap = self.load.times().longest(begun, now, now)?;
        let moved = self.moved_since(&before)?;
        self.power.push(gap);
        self.moved[2] += moved;
        println!(
            "round {round}: host{host} without power for 2 s: longest gap {} ms, whole after {:.1} s, {} KiB moved",
            gap.as_millis(),
            begun.elapsed().as_secs_f64(),
            moved >> 10
        );
        // What was written may have to be made anew there; nothing else.
        self.moved[3] += self.load.dirty();
        self.load.check()
    }
    fn partition(&mut self, round: u64) -> Result<()> {
        let (host, begun) = (round as usize % HOSTS + 1, Instant::now());
        self.hosts.cut_off(host)?;
        std::thread::sleep(SILENT_MAX * 2);
        self.hosts.rejoin(host)?;
        self.healthy(begun)?;
        let now = Instant::now();
        let gap = self.load.times().longest(begun, now, now)?;
        println!("round {round}: host{host} cut off: longest gap {} ms", gap.as_millis());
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
        let [moved, dirty, anew, unflushed] = self.moved.map(|b| b >> 20);
        let line = format!(
            "{rounds} rounds: six servers restarted one after the other: gaps of {} ms at most (median {}); all at once: a write {} ms at \
             most after two copies are back; {moved} MiB moved for {dirty} MiB in dirty regions; a host without power: gaps of {} ms at most, \
             {anew} MiB moved for {unflushed} MiB written since a flush; a host cut off: gaps of {} ms at most (median {})",
            gap.1.as_millis(),
            gap.0.as_millis(),
            service.1.as_millis(),
            power.1.as_millis(),
            silent.1.as_millis(),
            silent.0.as_millis()
        );
        let mut missed = vec![];
        if gap.1 > GAP_MAX || gap.0 > GAP_MEDIAN {
            missed.push(format!("gaps over {} ms, or {} in the middle", GAP_MAX.as_millis(), GAP_MEDIAN.as_millis()));
        }
        if service.1 > SERVICE_MAX {
            missed.push(format!("service more than {} s after a restart of all", SERVICE_MAX.as_secs()));
        }
        if silent.1 > SILENT_MAX {
            missed.push(format!("gaps over {} s when a host is cut off", SILENT_MAX.as_secs()));
        }
        if self.moved.chunks(2).any(|pair| pair[0] > pair[1] * PERCENT / 100 + SLACK * rounds) {
            missed.push("more moved than what was written to".into());
        }
        (line, missed)
    }

    /// The flushes of one disk stand still for a while, under a load that flushes.
    fn hiccup(&mut self) -> Result<(String, Vec<String>)> {
        self.cluster.rest(&mut self.hosts, USER, "before the hiccup")?;
        let host = HOSTS;
        let ids = self.cluster.servers_on(&mut self.hosts, USER, host)?;
        let copies = self.cluster.servers(&mut self.hosts, USER)?;
        let copies: u64 =
            copies.iter().filter(|c| ids.iter().any(|id| c["id"] == *id)).filter_map(|c| c["copies"].as_u64()).sum();
        self.load.flushes(true);
        std::thread::sleep(Duration::from_secs(1));
        let (begun, mut dropped) = (Instant::now(), 0);
        self.hosts.host(host).ail(Ailment { stuck: true, ..Ailment::default() })?;
        while begun.elapsed() < HICCUP * 2 {
            if begun.elapsed() >= HICCUP {
                self.hosts.host(host).ail(Ailment::default())?;
            }
            let status = self.cluster.status(&mut self.hosts, USER)?;
            dropped = dropped
                .max(status["report"]["degraded"].as_u64().context("`status` tells no chunks that lack copies")?);
        }
        self.load.flushes(false);
        self.load.check()?;
        let now = Instant::now();
        let gap = self.load.times().longest(begun, now, now)?;
        let line = format!(
            "flushes of a disk with {copies} copies stand still for {} s: {dropped} are dropped, the longest gap is {} ms",
            HICCUP.as_secs(),
            gap.as_millis()
        );
        let missed = if dropped * 100 > copies { vec!["more than 1 % of the copies dropped".into()] } else { vec![] };
        Ok((line, missed))
    }

    fn kill(&mut self, host: usize, repo: &str) -> Result<()> {
        self.hosts.host(host).process(repo).with_context(|| format!("no {repo} on host{host}"))?.kill9()?;
        Ok(())
    }
    /// How often that server has said that it listens.
    fn listens(&mut self, host: usize, repo: &str) -> Result<usize> {
        let process = self.hosts.host(host).process(repo).with_context(|| format!("no {repo} on host{host}"))?;
        Ok(process.output()?.matches("listens at").count())
    }
    /// All servers answer, all copies are there and trusted.
    fn healthy(&mut self, begun: Instant) -> Result<()> {
        loop {
            let status = self.cluster.status(&mut self.hosts, USER).unwrap_or_default();
            let servers = status["report"]["cs"].as_array();
            let trusted = servers.is_some_and(|all| all.iter().all(|c| c["unclean"] == 0));
            if status["healthy"] == true && status["report"]["joining"] == 0 && trusted {
                break;
            }
            self.load.check()?;
            ensure!(begun.elapsed() < PATIENCE, "not healthy after {} s: {status}", PATIENCE.as_secs());
            std::thread::sleep(Duration::from_millis(100));
        }
        // What servers say of themselves is half a second old.
        std::thread::sleep(Duration::from_millis(600));
        Ok(())
    }
    /// Bytes that each server has fetched in its present life.
    fn fetched(&mut self) -> Result<BTreeMap<u64, u64>> {
        let all = self.cluster.servers(&mut self.hosts, USER)?;
        let of = |c: &Value| Some((c["id"].as_u64()?, c["fetched"].as_u64()?));
        Ok(all.iter().filter_map(of).collect())
    }
    /// The same without those whose lives are about to end.
    fn fetched_but(&mut self, ending: &[(usize, &str)]) -> Result<BTreeMap<u64, u64>> {
        let mut all = self.fetched()?;
        for (host, repo) in ending {
            let description: Value =
                serde_json::from_slice(&std::fs::read(self.hosts.host(*host).disk().join(repo).join("cs.json"))?)?;
            all.remove(&description["id"].as_u64().context("a chunk server without an id")?);
        }
        Ok(all)
    }
    /// Those since, by servers that live on and by new lives.
    fn moved_since(&mut self, before: &BTreeMap<u64, u64>) -> Result<u64> {
        let since = |(id, now): (u64, u64)| now.checked_sub(before.get(&id).copied().unwrap_or(0)).unwrap_or(now);
        Ok(self.fetched()?.into_iter().map(since).sum())
    }
}

fn every() -> impl Iterator<Item = (usize, &'static str)> {
    (1..=HOSTS).flat_map(|host| REPOS.map(|repo| (host, repo)))
}
