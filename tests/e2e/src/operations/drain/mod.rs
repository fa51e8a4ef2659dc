//! Adds and removes chunk servers under load.
//!
//! An added server must increase the capacity immediately and then receive its share of the data. One server is removed
//! with `rm-cs` and replaced by a new disk with a new id. Two are drained at once, cancelled and drained again.
//! Throughout, `fio` writes and verifies on a mount while a large file is read, and at the end all data is verified.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::time::{Duration, Instant, SystemTime};
use testkit::arguments::Arguments;
use testkit::background_reader::FileSet;
use testkit::figure::Pause;
use testkit::hosts::{Cluster, HostOptions, Hosts};
use testkit::process::wait_until;
use testkit::product::{CommandOutput, Product};
use testkit::tools;
use testkit::verify_load::VerifyLoad;
use testkit::work_dir::WorkDir;

/// Number of hosts that initially have a chunk server. The next host is the client, and the last has an empty disk.
const INITIAL_SERVERS: usize = 4;
const CLIENT_HOST: usize = 5;
const SPARE_HOST: usize = 6;
const DISK_MIB: u64 = 6144;
const SIZE_MIB: u64 = 1024;
/// The time until a new server's capacity shows up in `df`.
const NEW_CAPACITY: Pause = Pause::new(Duration::from_secs(10), Duration::from_secs(60));
/// The removal of a server that has never started, which must not wait until that server is declared offline.
const EMPTY_REMOVAL: Pause = Pause::new(Duration::from_secs(5), Duration::from_secs(30));
/// Maximum amount of data moved, relative to the amount that has to move.
const MAX_MOVED_PERCENT: u64 = 110;
/// Rough allowance for per-replica overhead and for files that the load rewrites.
const SLACK_MIB: u64 = 96;
const TIMEOUT: Duration = Duration::from_secs(600);

struct Fixture {
    hosts: Hosts,
    cluster: Cluster,
    load: VerifyLoad,
    results: Vec<String>,
    /// The p99 write latency without background work, in microseconds.
    baseline_p99: f64,
    ratios: Vec<f64>,
}

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    tools::require_program("fio", "fio")?;
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let make = HostOptions { disk_mib: Some(DISK_MIB), ..HostOptions::default() };
    let mut hosts = Hosts::new(&work_dir.dir().join("hosts"), SPARE_HOST, &make)?;
    let cluster = Cluster::create_with_servers(&mut hosts, &product, "mycl", "3:2", INITIAL_SERVERS)?;
    let mount_point = cluster.mount(&mut hosts, CLIENT_HOST, "")?;
    let mib = a.size.unwrap_or(SIZE_MIB);
    let files = FileSet::create(hosts.host(CLIENT_HOST), &mount_point, work_dir.dir(), mib)?;
    let load = VerifyLoad::start(hosts.host(CLIENT_HOST), &mount_point, &work_dir.dir().join("load"), 400)?;
    // Keep reading the files while their replicas move.
    files.start_reader(hosts.host(CLIENT_HOST))?;
    let mut fx = Fixture { hosts, cluster, load, results: vec![], baseline_p99: 0.0, ratios: vec![] };
    let outcome = fx.run_steps();
    if let Err(e) = &outcome {
        eprintln!("{e:#}");
    }
    let Fixture { mut hosts, cluster, load, mut results, .. } = fx;
    // Report errors from the load first, because they are more informative than their consequences.
    load.finish(hosts.host(CLIENT_HOST))?;
    files.stop_reader(hosts.host(CLIENT_HOST))?;
    outcome?;
    files.verify_after_remount(&cluster, &mut hosts, CLIENT_HOST)?;
    cluster.unmount(&mut hosts, CLIENT_HOST)?;
    drop(hosts);
    work_dir.remove()?;
    results.push("all data verified, fio found no mismatch".into());
    Ok(results.join("; "))
}

impl Fixture {
    fn run_steps(&mut self) -> Result<()> {
        let from = SystemTime::now();
        std::thread::sleep(Duration::from_secs(24));
        self.baseline_p99 = self.load.p99(from, SystemTime::now())?.0;
        self.test_add_server()?;
        let first = self.id_on(2)?;
        self.test_rejected_removals(first)?;
        self.test_remove_server(first)?;
        let again = self.test_replace_disk(first)?;
        self.test_remove_two_servers(again)
    }
    fn call(&mut self, args: &[&str]) -> Result<CommandOutput> {
        self.cluster.run(&mut self.hosts, CLIENT_HOST, args, TIMEOUT)
    }
    fn run_checked(&mut self, args: &[&str]) -> Result<CommandOutput> {
        self.cluster.run_ok(&mut self.hosts, CLIENT_HOST, args, TIMEOUT)
    }
    fn servers(&mut self) -> Result<Vec<Value>> {
        self.cluster.servers(&mut self.hosts, CLIENT_HOST)
    }
    fn server(&mut self, id: u64) -> Result<Option<Value>> {
        Ok(self.servers()?.into_iter().find(|c| c["id"] == id))
    }
    fn id_on(&mut self, host: usize) -> Result<u64> {
        let ids = self.cluster.servers_on(&mut self.hosts, CLIENT_HOST, host)?;
        ids.first().copied().with_context(|| format!("no chunk server listens on host{host}"))
    }
    /// Returns the total bytes fetched by all servers.
    fn fetched(&mut self) -> Result<u64> {
        Ok(self.servers()?.iter().filter_map(|c| c["fetched"].as_u64()).sum())
    }
    fn wait_idle(&mut self, what: &str) -> Result<Duration> {
        self.cluster.wait_replicated(&mut self.hosts, CLIENT_HOST, what)
    }
    fn print_result(&mut self, what: String) {
        println!("ok      {what}");
        self.results.push(what);
    }
    /// Describes the p99 write latency since `from` relative to the baseline.
    fn describe_latency(&mut self, from: SystemTime) -> String {
        match self.load.p99(from, SystemTime::now()) {
            Ok((p99, runs)) => {
                self.ratios.push(p99 / self.baseline_p99);
                format!("write p99 {:.2} times the baseline ({runs} runs)", p99 / self.baseline_p99)
            }
            Err(_) => "too short to measure write p99".into(),
        }
    }

    /// Adds a server with an empty disk.
    fn test_add_server(&mut self) -> Result<()> {
        let capacity = |fx: &mut Fixture| -> Result<u64> {
            let mount_point = fx.cluster.point().display().to_string();
            let output = fx.hosts.host(CLIENT_HOST).run_ok(&["stat", "-f", "-c", "%b %S", &mount_point], TIMEOUT)?;
            let mut args = output.stdout.split_whitespace().filter_map(|w| w.parse::<u64>().ok());
            Ok(args.next().context("stat -f")? * args.next().context("stat -f")?)
        };
        let (before, moved) = (capacity(self)?, self.fetched()?);
        let from = SystemTime::now();
        self.cluster.make_cs(&mut self.hosts, SPARE_HOST)?;
        let started = Instant::now();
        let mut after = before;
        while after < before + before / INITIAL_SERVERS as u64 / 2 {
            ensure!(
                started.elapsed() < NEW_CAPACITY.limit(),
                "`df` shows no additional capacity {} s after a server was added",
                NEW_CAPACITY.limit().as_secs()
            );
            std::thread::sleep(Duration::from_millis(50));
            after = capacity(self)?;
        }
        let seen = started.elapsed();
        NEW_CAPACITY.check("`df` shows a new server", seen)?;
        let elapsed = self.wait_idle("a server was added")?;
        let all = self.servers()?;
        let taken = |c: &Value| c["allocated"].as_u64().unwrap_or(0) >> 20;
        let total: u64 = all.iter().map(taken).sum();
        let here = self.id_on(SPARE_HOST)?;
        let here = taken(&self.server(here)?.context("the new server is not listed")?);
        let (share, moved) = (total / all.len() as u64, (self.fetched()? - moved) >> 20);
        ensure!(
            moved * 100 <= share * MAX_MOVED_PERCENT + SLACK_MIB * 100,
            "{moved} MiB moved for a share of {share} MiB"
        );
        // The balancer ignores a deficit of less than 3 % of a server's disk.
        ensure!(here + DISK_MIB * 4 / 100 >= share, "the new server holds only {here} MiB of its share of {share} MiB");
        let slower = self.describe_latency(from);
        self.print_result(format!(
            "added one server: visible in df after {:.1} s, holds {here} MiB of its share of {share} MiB \
             {:.0} s later, {moved} MiB moved, {slower}",
            seen.as_secs_f64(),
            elapsed.as_secs_f64()
        ));
        Ok(())
    }
    fn test_rejected_removals(&mut self, id: u64) -> Result<()> {
        let output = self.call(&["rm-cs", "99"])?;
        ensure!(
            !output.status.success() && output.stderr.contains("has no chunk server 99"),
            "unexpected result of rm-cs 99: {}",
            output.stderr
        );
        let ids: Vec<String> = self.servers()?.iter().filter_map(|c| c["id"].as_u64()).map(|i| i.to_string()).collect();
        let three: Vec<&str> = ["rm-cs"].into_iter().chain(ids.iter().take(3).map(|s| s.as_str())).collect();
        let output = self.call(&three)?;
        let names = output.stderr.contains(&format!("cannot remove chunk server {}:", ids[2]))
            && output.stderr.contains("cs remove -U");
        ensure!(
            !output.status.success() && names,
            "unexpected result of removing three of five servers: {} {}",
            output.stdout,
            output.stderr
        );
        self.run_checked(&["rm-cs", "-U", &ids[0], &ids[1]])?;
        // A server that was created but never started is removed immediately.
        let never = self.cluster.make_cs_only(&mut self.hosts, SPARE_HOST, "never")?;
        let started = Instant::now();
        self.run_checked(&["rm-cs", "--wait", &never.to_string()])?;
        EMPTY_REMOVAL.check("removal of an empty server", started.elapsed())?;
        ensure!(self.server(id)?.is_some_and(|c| c["state"] == "active"), "server {id} should still be active");
        self.wait_idle("a drain of two servers was cancelled")?;
        println!("ok      invalid removals rejected");
        Ok(())
    }
    /// Removes one server and checks that its daemon exits.
    fn test_remove_server(&mut self, id: u64) -> Result<()> {
        let holds =
            self.server(id)?.and_then(|c| c["allocated"].as_u64()).context("the server's allocated size is unknown")?
                >> 20;
        let (before, from) = (self.fetched()?, SystemTime::now());
        let started = Instant::now();
        let output = self.run_checked(&["rm-cs", "--wait", &id.to_string()])?;
        let elapsed = started.elapsed();
        ensure!(output.stderr.contains("% done"), "rm-cs --wait showed no progress: {}", output.stderr);
        ensure!(self.server(id)?.is_none(), "server {id} is still listed after its removal");
        let moved = (self.fetched()? - before) >> 20;
        ensure!(moved * 100 <= holds * MAX_MOVED_PERCENT + SLACK_MIB * 100, "{moved} MiB moved for {holds} MiB");
        let cs = self.hosts.host(2).process("cs").context("no chunk server on host2")?;
        wait_until("the removed chunk server to exit", TIMEOUT, || cs.try_wait().is_ok_and(|e| e.is_some()))?;
        let text = cs.output()?;
        ensure!(text.contains("was dropped from its cluster"), "unexpected output from the removed server: {text}");
        let slower = self.describe_latency(from);
        self.print_result(format!(
            "removed one server: {holds} MiB in {:.1} s, {moved} MiB moved, {slower}",
            elapsed.as_secs_f64()
        ));
        Ok(())
    }
    /// Creates a server in the removed server's directory and checks that it gets a new id.
    fn test_replace_disk(&mut self, before: u64) -> Result<u64> {
        let cs = self.hosts.host(2).disk().join("cs");
        self.hosts.host(2).run_ok(&["rm".as_ref(), "-r".as_ref(), cs.as_os_str()], TIMEOUT)?;
        self.cluster.make_cs(&mut self.hosts, 2)?;
        wait_until("the new server", TIMEOUT, || self.id_on(2).is_ok())?;
        let id = self.id_on(2)?;
        ensure!(id > before, "the id of the removed chunk server {before} was reused");
        self.wait_idle("the disk was replaced")?;
        Ok(id)
    }
    /// Starts draining two servers at once, cancels, and then removes both.
    fn test_remove_two_servers(&mut self, first: u64) -> Result<()> {
        let second = self.id_on(3)?;
        let ids = [first.to_string(), second.to_string()];
        self.run_checked(&["rm-cs", &ids[0], &ids[1]])?;
        std::thread::sleep(Duration::from_secs(2));
        self.run_checked(&["rm-cs", "-U", &ids[0], &ids[1]])?;
        let stay = self.wait_idle("the drain was cancelled")?;
        for id in [first, second] {
            ensure!(self.server(id)?.is_some_and(|c| c["state"] == "active"), "server {id} should still be active");
        }
        let (from, started) = (SystemTime::now(), Instant::now());
        self.run_checked(&["rm-cs", "--wait", &ids[0], &ids[1]])?;
        let elapsed = started.elapsed();
        self.wait_idle("two servers were removed")?;
        ensure!(self.servers()?.len() == 3, "expected three remaining servers");
        let slower = self.describe_latency(from);
        self.print_result(format!(
            "cancelled the drain of two servers ({:.1} s until idle), then removed them in {:.1} s, {slower}",
            stay.as_secs_f64(),
            elapsed.as_secs_f64()
        ));
        Ok(())
    }
}
