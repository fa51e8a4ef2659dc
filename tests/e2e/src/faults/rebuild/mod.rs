//! Story: what it costs when copies are made in the background. A server is away under load, another is lost for good, files
//! come to want other copies in other places, servers leave. Measured each time: bytes moved, how long it takes, how well that
//! was foretold, and what a busy disk image feels of it.

mod image;
mod layouts;
mod servers;

use anyhow::{Context, Result, bail, ensure};
use client::{ClientAnswer, ClientOp};
use image::Image;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::hosts::{Cluster, Hosts, Make};
use testkit::library_client::Link;
use testkit::product::Product;
use testkit::work_dir::Stage;
use wire::status::ClusterReport;

/// Hosts 1 to 6 may have servers, two in each rack. This one works with files.
const USER: usize = 7;
const PATIENCE: Duration = Duration::from_secs(900);
/// The usual latency is measured for so long.
const USUAL: Duration = Duration::from_secs(12);
const LOOK: Duration = Duration::from_millis(200);
/// The 99th percentile may be so many times the usual one.
const SLOWER_MAX: f64 = 2.0;

struct Ground {
    link: Link,
    hosts: Hosts,
    cluster: Cluster,
    /// The user's mount, from outside of that host.
    point: PathBuf,
    said: Vec<String>,
    missed: Vec<String>,
}

/// Some work in the background, as it was seen.
struct Work {
    from: Instant,
    to: Instant,
    /// Bytes that servers have fetched.
    moved: u64,
    /// By which part of the whole time the first forecast after a tenth of it was off.
    off: Option<f64>,
}

impl Work {
    fn seconds(&self) -> f64 {
        (self.to - self.from).as_secs_f64()
    }
}

/// Runs it; the line to print. `--size` is the MiB of the image.
pub fn run(a: &Arguments) -> Result<String> {
    let parts: [(&str, fn(&mut Ground, u64) -> Result<()>, u64); 3] =
        [("away", Ground::away, 2048), ("lost", Ground::lost, 5120), ("layouts", Ground::layouts, 5120)];
    a.parts(&parts.map(|p| p.0))?;
    let stage = Stage::set(a)?;
    let product = Product::copied(stage.dir())?;
    let (mut said, mut missed) = (vec![], vec![]);
    for (name, part, mib) in parts.into_iter().filter(|p| a.wants(p.0)) {
        let mut hosts = Hosts::new(&stage.dir().join(name), USER, &Make::default())?;
        for host in 1..USER {
            let script = format!("echo 0.0.{} > /etc/pstorage/location", host.div_ceil(2));
            hosts.host(host).must(&["sh", "-c", &script], PATIENCE)?;
        }
        let cluster = Cluster::on_some(&mut hosts, &product, "mycl", "1:1", 1)?;
        let point = cluster.mount(&mut hosts, USER, "")?;
        let inside = *hosts.host(USER).space()?.processes().iter().min().context("nothing runs on the user's host")?;
        let point = PathBuf::from(format!("/proc/{inside}/root")).join(point.strip_prefix("/")?);
        let place = cluster.place(&mut hosts, USER)?;
        let link = hosts.beside().within(|| Link::open(&place, PATIENCE))?;
        let mut g = Ground { link, hosts, cluster, point, said, missed };
        // All servers share one disk here, so their capacities say nothing.
        g.must("jobs pause balance")?;
        part(&mut g, a.size.unwrap_or(mib)).with_context(|| name)?;
        g.cluster.unmount(&mut g.hosts, USER)?;
        (said, missed) = (g.said, g.missed);
    }
    stage.clear()?;
    let line = format!("{}; no error, every block is what was written last", said.join("; "));
    ensure!(missed.is_empty(), "{line}; beyond the limits: {}", missed.join(", "));
    Ok(line)
}

impl Ground {
    fn must(&mut self, words: &str) -> Result<()> {
        self.cluster.must(&mut self.hosts, USER, &words.split(' ').collect::<Vec<_>>(), PATIENCE).map(drop)
    }
    /// A further chunk server on each of these hosts.
    fn add(&mut self, hosts: impl IntoIterator<Item = usize>, tier: u8) -> Result<()> {
        let repo = if tier == 0 { "cs".into() } else { format!("tier{tier}") };
        for host in hosts {
            let id = self.cluster.make_cs_as(&mut self.hosts, host, &repo, &["-t", &tier.to_string()])?;
            self.cluster.start(&mut self.hosts, host, &repo)?;
            self.until("a new server", |r| r.cs.iter().any(|c| u64::from(c.id.0) == id && c.alive))?;
        }
        Ok(())
    }
    fn kill(&mut self, host: usize) -> Result<()> {
        self.hosts.host(host).process("cs").context("no chunk server")?.kill9()?;
        Ok(())
    }
    /// Asked by the library: a process for each look would be felt by the image.
    fn ask(&mut self, op: ClientOp) -> Result<ClientAnswer> {
        let link = &mut self.link;
        self.hosts.beside().within(|| Ok(link.run(op, PATIENCE)??))
    }
    fn report(&mut self) -> Result<ClusterReport> {
        let ClientAnswer::Status(report) = self.ask(ClientOp::Status)? else { bail!("no status") };
        Ok(*report)
    }
    fn until(&mut self, what: &str, mut done: impl FnMut(&ClusterReport) -> bool) -> Result<ClusterReport> {
        let begun = Instant::now();
        loop {
            let r = self.report()?;
            if done(&r) {
                return Ok(r);
            }
            ensure!(begun.elapsed() < PATIENCE, "{what}: not within {} s; {:?}", PATIENCE.as_secs(), r.jobs);
            std::thread::sleep(LOOK);
        }
    }
    fn pass(&mut self, time: Duration) -> Result<ClusterReport> {
        let begun = Instant::now();
        self.until("time", |_| begun.elapsed() >= time)
    }
    /// The 99th percentile of writes while nothing else goes on.
    fn usual(&mut self, image: &Image) -> Result<Duration> {
        let from = Instant::now();
        self.pass(USUAL)?;
        Ok(image.written(from, Instant::now()).context("nothing is written")?.p99)
    }
    /// Does something, and watches what follows until no job has anything left.
    fn watch(&mut self, what: &str, cause: impl FnOnce(&mut Ground) -> Result<()>) -> Result<Work> {
        let fetched =
            |r: &ClusterReport| r.cs.iter().filter(|c| c.alive).map(|c| (c.id, c.fetched)).collect::<BTreeMap<_, _>>();
        let (before, from) = (fetched(&self.report()?), Instant::now());
        cause(self)?;
        let (mut forecasts, mut shown) = (vec![], from);
        self.until(what, |r| {
            let job = r.jobs.iter().find(|j| j.is_open() && !j.paused);
            forecasts.extend(job.and_then(|j| j.eta).map(|eta| (from.elapsed().as_secs_f64(), eta as f64)));
            if let Some(j) = job.filter(|_| shown.elapsed().as_secs() >= 3) {
                shown = Instant::now();
                let (left, rate, allowed) = (j.bytes >> 20, j.rate >> 20, r.allowance.map(|a| a >> 20));
                let (at, name, p99) = (from.elapsed().as_secs(), j.job.name(), r.load.p99[0]);
                println!(
                    "{at:>5} s {name}: {} copies, {left} MiB, {rate} MiB/s (of {allowed:?}), eta {:?}, p99 {p99} µs",
                    j.copies, j.eta
                );
            }
            job.is_none() && !r.counting && r.degraded + r.joining + r.standby + r.overcommitted == 0
        })?;
        let (to, took) = (Instant::now(), from.elapsed().as_secs_f64());
        // What servers say of themselves is half a second old.
        let after = fetched(&self.pass(Duration::from_secs(1))?);
        let moved = after.iter().map(|(cs, bytes)| bytes - before.get(cs).unwrap_or(&0)).sum();
        let off = forecasts.iter().find(|f| f.0 >= took / 10.0).map(|(at, eta)| (at + eta - took) / took);
        Ok(Work { from, to, moved, off })
    }
    fn limit(&mut self, holds: bool, what: String) {
        self.missed.extend((!holds).then_some(what));
    }
    /// What the image has felt of some work.
    fn felt(&mut self, what: &str, image: &Image, usual: Duration, work: &Work) -> Result<String> {
        let w = image.written(work.from, work.to).context("nothing was written meanwhile")?;
        let times = w.p99.div_duration_f64(usual);
        self.limit(times <= SLOWER_MAX, format!("p99 ({what})"));
        Ok(format!("p99 {times:.2} times {} µs at {:.0} writes/s", usual.as_micros(), w.per_second))
    }
    fn tell(&mut self, line: String) {
        println!("told    {line}");
        self.said.push(line);
    }
}
