//! Measures the cost of background replication when a server is offline under load, a server is lost permanently, file
//! layouts change and servers are removed. Each case reports the bytes moved, the duration, the accuracy of the time
//! estimate and the latency impact on a busy disk image.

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

/// The client host. Hosts 1 to 6 can run servers, two per rack.
const USER: usize = 7;
const PATIENCE: Duration = Duration::from_secs(900);
/// Duration of the baseline latency measurement.
const USUAL: Duration = Duration::from_secs(12);
const LOOK: Duration = Duration::from_millis(200);
/// Maximum ratio of p99 latency during background work to the baseline.
const SLOWER_MAX: f64 = 2.0;

struct Ground {
    link: Link,
    hosts: Hosts,
    cluster: Cluster,
    /// Path to the client's mount as seen from outside its host.
    point: PathBuf,
    said: Vec<String>,
    missed: Vec<String>,
}

/// Measurements of one period of background work.
struct Work {
    from: Instant,
    to: Instant,
    /// Bytes fetched by all servers.
    moved: u64,
    /// Relative error of the first time estimate made after a tenth of the duration.
    off: Option<f64>,
}

impl Work {
    fn seconds(&self) -> f64 {
        (self.to - self.from).as_secs_f64()
    }
}

/// Runs the test and returns its result line. `--size` is the size of the image in MiB.
pub fn run(a: &Arguments) -> Result<String> {
    let parts: [(&str, fn(&mut Ground, u64) -> Result<()>, u64); 3] =
        [("offline", Ground::away, 2048), ("lost", Ground::lost, 5120), ("layouts", Ground::layouts, 5120)];
    a.parts(&parts.map(|p| p.0))?;
    let work_dir = Stage::set(a)?;
    let product = Product::copied(work_dir.dir())?;
    let (mut results, mut exceeded) = (vec![], vec![]);
    for (name, part, mib) in parts.into_iter().filter(|p| a.wants(p.0)) {
        let mut hosts = Hosts::new(&work_dir.dir().join(name), USER, &Make::default())?;
        for host in 1..USER {
            let script = format!("echo 0.0.{} > /etc/pstorage/location", host.div_ceil(2));
            hosts.host(host).must(&["sh", "-c", &script], PATIENCE)?;
        }
        let cluster = Cluster::on_some(&mut hosts, &product, "mycl", "1:1", 1)?;
        let mount_point = cluster.mount(&mut hosts, USER, "")?;
        let inside =
            *hosts.host(USER).space()?.processes().iter().min().context("no process is running on the client host")?;
        let mount_point = PathBuf::from(format!("/proc/{inside}/root")).join(mount_point.strip_prefix("/")?);
        let place = cluster.place(&mut hosts, USER)?;
        let link = hosts.beside().within(|| Link::open(&place, PATIENCE))?;
        let mut fx = Ground { link, hosts, cluster, point: mount_point, said: results, missed: exceeded };
        // All servers share one physical disk, so their free space is meaningless for balancing.
        fx.must("jobs pause balance")?;
        part(&mut fx, a.size.unwrap_or(mib)).with_context(|| name)?;
        fx.cluster.unmount(&mut fx.hosts, USER)?;
        (results, exceeded) = (fx.said, fx.missed);
    }
    work_dir.clear()?;
    let line = format!("{}; no errors, all blocks verified", results.join("; "));
    ensure!(exceeded.is_empty(), "{line}; limits exceeded: {}", exceeded.join(", "));
    Ok(line)
}

impl Ground {
    fn must(&mut self, words: &str) -> Result<()> {
        self.cluster.must(&mut self.hosts, USER, &words.split(' ').collect::<Vec<_>>(), PATIENCE).map(drop)
    }
    /// Adds a chunk server of the given tier on each host.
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
        self.hosts.host(host).process("cs").context("the chunk server is not running")?.kill9()?;
        Ok(())
    }
    /// Sends a request through the client library. Spawning a process for each poll would affect the image's latency.
    fn ask(&mut self, op: ClientOp) -> Result<ClientAnswer> {
        let link = &mut self.link;
        self.hosts.beside().within(|| Ok(link.run(op, PATIENCE)??))
    }
    fn report(&mut self) -> Result<ClusterReport> {
        let ClientAnswer::Status(report) = self.ask(ClientOp::Status)? else {
            bail!("unexpected reply to a status request")
        };
        Ok(*report)
    }
    fn until(&mut self, what: &str, mut done: impl FnMut(&ClusterReport) -> bool) -> Result<ClusterReport> {
        let started = Instant::now();
        loop {
            let r = self.report()?;
            if done(&r) {
                return Ok(r);
            }
            ensure!(
                started.elapsed() < PATIENCE,
                "{what}: timed out after {} s; jobs: {:?}",
                PATIENCE.as_secs(),
                r.jobs
            );
            std::thread::sleep(LOOK);
        }
    }
    fn pass(&mut self, time: Duration) -> Result<ClusterReport> {
        let started = Instant::now();
        self.until("a fixed delay", |_| started.elapsed() >= time)
    }
    /// Measures the p99 write latency without background work.
    fn usual(&mut self, image: &Image) -> Result<Duration> {
        let from = Instant::now();
        self.pass(USUAL)?;
        Ok(image.written(from, Instant::now()).context("no writes completed")?.p99)
    }
    /// Runs `cause` and measures the resulting background work until all jobs have finished.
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
                    "{at:>5} s {name}: {} replicas, {left} MiB, {rate} MiB/s (limit {allowed:?}), eta {:?}, \
                     p99 {p99} µs",
                    j.copies, j.eta
                );
            }
            job.is_none() && !r.counting && r.degraded + r.joining + r.standby + r.overcommitted == 0
        })?;
        let (to, elapsed) = (Instant::now(), from.elapsed().as_secs_f64());
        // Server statistics lag by up to half a second.
        let after = fetched(&self.pass(Duration::from_secs(1))?);
        let moved = after.iter().map(|(cs, bytes)| bytes - before.get(cs).unwrap_or(&0)).sum();
        let off = forecasts.iter().find(|f| f.0 >= elapsed / 10.0).map(|(at, eta)| (at + eta - elapsed) / elapsed);
        Ok(Work { from, to, moved, off })
    }
    fn limit(&mut self, holds: bool, what: String) {
        self.missed.extend((!holds).then_some(what));
    }
    /// Checks and formats the impact of `work` on the image's write latency.
    fn felt(&mut self, what: &str, image: &Image, baseline: Duration, work: &Work) -> Result<String> {
        let w = image.written(work.from, work.to).context("no writes completed during the background work")?;
        let times = w.p99.div_duration_f64(baseline);
        self.limit(times <= SLOWER_MAX, format!("p99 ({what})"));
        Ok(format!("p99 {times:.2} times {} µs at {:.0} writes/s", baseline.as_micros(), w.per_second))
    }
    fn tell(&mut self, line: String) {
        println!("result  {line}");
        self.said.push(line);
    }
}
