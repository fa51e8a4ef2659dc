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
use testkit::figure::{self, Target};
use testkit::hosts::{Cluster, HostOptions, Hosts};
use testkit::library_client::LibraryClient;
use testkit::product::Product;
use testkit::work_dir::WorkDir;
use wire::status::ClusterReport;

/// The client host. Hosts 1 to 6 can run servers, two per rack.
const CLIENT_HOST: usize = 7;
const TIMEOUT: Duration = Duration::from_secs(900);
/// Duration of the baseline latency measurement.
const BASELINE_TIME: Duration = Duration::from_secs(12);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The target for the ratio of p99 latency during background work to the baseline.
const MAX_SLOWDOWN: f64 = 2.0;

struct Fixture {
    link: LibraryClient,
    hosts: Hosts,
    cluster: Cluster,
    /// Path to the client's mount as seen from outside its host.
    mount_point: PathBuf,
    results: Vec<String>,
    exceeded: Vec<String>,
}

/// Measurements of one period of background work.
struct Work {
    from: Instant,
    to: Instant,
    /// Bytes fetched by all servers.
    moved: u64,
    /// Relative error of the first time estimate made after a tenth of the duration.
    estimate_error: Option<f64>,
}

impl Work {
    fn seconds(&self) -> f64 {
        (self.to - self.from).as_secs_f64()
    }
}

fn is_replicated(report: &ClusterReport) -> bool {
    report.degraded + report.joining + report.standby + report.overcommitted == 0
}

/// Runs the test and returns its result line. `--size` is the size of the image in MiB.
pub fn run(a: &Arguments) -> Result<String> {
    let parts: [(&str, fn(&mut Fixture, u64) -> Result<()>, u64); 3] = [
        ("offline", Fixture::test_offline_server, 2048),
        ("lost", Fixture::test_lost_server, 5120),
        ("layouts", Fixture::test_layout_changes, 5120),
    ];
    a.validate_parts(&parts.map(|p| p.0))?;
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let (mut results, mut exceeded) = (vec![], vec![]);
    for (name, part, mib) in parts.into_iter().filter(|p| a.is_selected(p.0)) {
        let mut hosts = Hosts::new(&work_dir.dir().join(name), CLIENT_HOST, &HostOptions::default())?;
        for host in 1..CLIENT_HOST {
            let script = format!("echo 0.0.{} > /etc/pstorage/location", host.div_ceil(2));
            hosts.host(host).run_ok(&["sh", "-c", &script], TIMEOUT)?;
        }
        let cluster = Cluster::create_with_servers(&mut hosts, &product, "mycl", "1:1", 1)?;
        let mount_point = cluster.mount(&mut hosts, CLIENT_HOST, "")?;
        let inside = *hosts
            .host(CLIENT_HOST)
            .namespaces()?
            .processes()
            .iter()
            .min()
            .context("no process is running on the client host")?;
        let mount_point = PathBuf::from(format!("/proc/{inside}/root")).join(mount_point.strip_prefix("/")?);
        let place = cluster.address(&mut hosts, CLIENT_HOST)?;
        let link = hosts.bridge().run_in_network(|| LibraryClient::open(&place, TIMEOUT))?;
        let mut fx = Fixture { link, hosts, cluster, mount_point, results, exceeded };
        // All servers share one physical disk, so their free space is meaningless for balancing.
        fx.run_command("jobs pause balance")?;
        part(&mut fx, a.size.unwrap_or(mib)).with_context(|| name)?;
        fx.cluster.unmount(&mut fx.hosts, CLIENT_HOST)?;
        (results, exceeded) = (fx.results, fx.exceeded);
    }
    work_dir.remove()?;
    let line = format!("{}; no errors, all blocks verified", results.join("; "));
    ensure!(exceeded.is_empty(), "{line}; limits exceeded: {}", exceeded.join(", "));
    Ok(line)
}

impl Fixture {
    fn run_command(&mut self, words: &str) -> Result<()> {
        self.cluster.run_ok(&mut self.hosts, CLIENT_HOST, &words.split(' ').collect::<Vec<_>>(), TIMEOUT).map(drop)
    }
    /// Adds a chunk server of the given tier on each host.
    fn add_servers(&mut self, hosts: impl IntoIterator<Item = usize>, tier: u8) -> Result<()> {
        let repo = if tier == 0 { "cs".into() } else { format!("tier{tier}") };
        for host in hosts {
            let id = self.cluster.make_cs_with_options(&mut self.hosts, host, &repo, &["-t", &tier.to_string()])?;
            self.cluster.start(&mut self.hosts, host, &repo)?;
            self.poll_until("a new server", |r| r.cs.iter().any(|c| u64::from(c.id.0) == id && c.alive))?;
        }
        Ok(())
    }
    fn kill(&mut self, host: usize) -> Result<()> {
        self.hosts.host(host).process("cs").context("the chunk server is not running")?.kill9()?;
        Ok(())
    }
    /// Sends a request through the client library. Spawning a process for each poll would affect the image's latency.
    fn request(&mut self, op: ClientOp) -> Result<ClientAnswer> {
        let link = &mut self.link;
        self.hosts.bridge().run_in_network(|| Ok(link.run(op, TIMEOUT)??))
    }
    fn report(&mut self) -> Result<ClusterReport> {
        let ClientAnswer::Status(report) = self.request(ClientOp::Status)? else {
            bail!("unexpected reply to a status request")
        };
        Ok(*report)
    }
    fn poll_until(&mut self, what: &str, mut done: impl FnMut(&ClusterReport) -> bool) -> Result<ClusterReport> {
        let started = Instant::now();
        loop {
            let r = self.report()?;
            if done(&r) {
                return Ok(r);
            }
            ensure!(started.elapsed() < TIMEOUT, "{what}: timed out after {} s; jobs: {:?}", TIMEOUT.as_secs(), r.jobs);
            std::thread::sleep(POLL_INTERVAL);
        }
    }
    fn poll_for(&mut self, time: Duration) -> Result<ClusterReport> {
        let started = Instant::now();
        self.poll_until("a fixed delay", |_| started.elapsed() >= time)
    }
    /// Measures the p99 write latency without background work.
    fn baseline_p99(&mut self, image: &Image) -> Result<Duration> {
        let from = Instant::now();
        self.poll_for(BASELINE_TIME)?;
        Ok(image.write_stats(from, Instant::now()).context("no writes completed")?.p99)
    }
    /// Runs `cause` and measures the resulting background work until all jobs have finished.
    fn measure(&mut self, what: &str, cause: impl FnOnce(&mut Fixture) -> Result<()>) -> Result<Work> {
        let fetched =
            |r: &ClusterReport| r.cs.iter().filter(|c| c.alive).map(|c| (c.id, c.fetched)).collect::<BTreeMap<_, _>>();
        let (before, from) = (fetched(&self.report()?), Instant::now());
        cause(self)?;
        let (mut forecasts, mut shown) = (vec![], from);
        self.poll_until(what, |r| {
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
            job.is_none() && !r.counting && is_replicated(r)
        })?;
        let (to, elapsed) = (Instant::now(), from.elapsed().as_secs_f64());
        // Server statistics lag by up to half a second.
        let after = fetched(&self.poll_for(Duration::from_secs(1))?);
        let moved = after.iter().map(|(cs, bytes)| bytes - before.get(cs).unwrap_or(&0)).sum();
        let estimate_error =
            forecasts.iter().find(|f| f.0 >= elapsed / 10.0).map(|(at, eta)| (at + eta - elapsed) / elapsed);
        Ok(Work { from, to, moved, estimate_error })
    }
    /// Checks an amount of data, and lets the test continue. Times are reported as figures instead.
    fn check_limit(&mut self, holds: bool, what: String) {
        self.exceeded.extend((!holds).then_some(what));
    }
    /// Reports and formats the impact of `work` on the image's write latency.
    fn latency_impact(&mut self, what: &str, image: &Image, baseline: Duration, work: &Work) -> Result<String> {
        let w = image.write_stats(work.from, work.to).context("no writes completed during the background work")?;
        let times = w.p99.div_duration_f64(baseline);
        figure::report(&format!("p99 of writes ({what})"), times, "×", Target::AtMost(MAX_SLOWDOWN));
        Ok(format!("p99 {times:.2} times {} µs at {:.0} writes/s", baseline.as_micros(), w.per_second))
    }
    fn record_result(&mut self, line: String) {
        println!("result  {line}");
        self.results.push(line);
    }
}
