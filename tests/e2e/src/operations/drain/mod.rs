//! Adds and removes chunk servers under load.
//!
//! An added server must increase the capacity immediately and then receive its share of the data. One server is removed
//! with `rm-cs` and replaced by a new disk with a new id. Two are drained at once, cancelled and drained again.
//! Throughout, `fio` writes and verifies on a mount while a large file is read, and at the end all data is verified.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::time::{Duration, Instant, SystemTime};
use testkit::arguments::Arguments;
use testkit::background_reader::Files;
use testkit::hosts::{Cluster, Hosts, Make};
use testkit::process::wait_until;
use testkit::product::{Product, Said};
use testkit::tools;
use testkit::verify_load::Verify;
use testkit::work_dir::Stage;

/// Number of hosts that initially have a chunk server. The next host is the client, and the last has an empty disk.
const FIRST: usize = 4;
const USER: usize = 5;
const EMPTY: usize = 6;
const DISK_MIB: u64 = 6144;
const SIZE_MIB: u64 = 1024;
/// Deadline for a new server's capacity to show up in `df`.
const SEEN_MAX: Duration = Duration::from_secs(10);
/// Maximum amount of data moved, relative to the amount that has to move.
const MOVED_PERCENT: u64 = 110;
/// Rough allowance for per-replica overhead and for files that the load rewrites.
const SLACK_MIB: u64 = 96;
const PATIENCE: Duration = Duration::from_secs(600);

struct Ground {
    hosts: Hosts,
    cluster: Cluster,
    load: Verify,
    said: Vec<String>,
    /// The p99 write latency without background work, in microseconds.
    quiet: f64,
    ratios: Vec<f64>,
}

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    tools::package("fio", "fio")?;
    let work_dir = Stage::set(a)?;
    let product = Product::copied(work_dir.dir())?;
    let make = Make { disk_mib: Some(DISK_MIB), ..Make::default() };
    let mut hosts = Hosts::new(&work_dir.dir().join("hosts"), EMPTY, &make)?;
    let cluster = Cluster::on_some(&mut hosts, &product, "mycl", "3:2", FIRST)?;
    let mount_point = cluster.mount(&mut hosts, USER, "")?;
    let mib = a.size.unwrap_or(SIZE_MIB);
    let files = Files::make(hosts.host(USER), &mount_point, work_dir.dir(), mib)?;
    let load = Verify::begin(hosts.host(USER), &mount_point, &work_dir.dir().join("load"), 400)?;
    // Keep reading the files while their replicas move.
    files.read(hosts.host(USER))?;
    let mut fx = Ground { hosts, cluster, load, said: vec![], quiet: 0.0, ratios: vec![] };
    let outcome = fx.play();
    if let Err(e) = &outcome {
        eprintln!("{e:#}");
    }
    let Ground { mut hosts, cluster, load, said: mut results, .. } = fx;
    // Report errors from the load first, because they are more informative than their consequences.
    load.end(hosts.host(USER))?;
    files.were_read(hosts.host(USER))?;
    outcome?;
    files.compare_anew(&cluster, &mut hosts, USER)?;
    cluster.unmount(&mut hosts, USER)?;
    drop(hosts);
    work_dir.clear()?;
    results.push("all data verified, fio found no mismatch".into());
    Ok(results.join("; "))
}

impl Ground {
    fn play(&mut self) -> Result<()> {
        let from = SystemTime::now();
        std::thread::sleep(Duration::from_secs(24));
        self.quiet = self.load.p99(from, SystemTime::now())?.0;
        self.comes()?;
        let first = self.id_on(2)?;
        self.refusals(first)?;
        self.leaves(first)?;
        let again = self.another_disk(first)?;
        self.two_leave(again)
    }
    fn call(&mut self, args: &[&str]) -> Result<Said> {
        self.cluster.call(&mut self.hosts, USER, args, PATIENCE)
    }
    fn says(&mut self, args: &[&str]) -> Result<Said> {
        self.cluster.must(&mut self.hosts, USER, args, PATIENCE)
    }
    fn servers(&mut self) -> Result<Vec<Value>> {
        self.cluster.servers(&mut self.hosts, USER)
    }
    fn server(&mut self, id: u64) -> Result<Option<Value>> {
        Ok(self.servers()?.into_iter().find(|c| c["id"] == id))
    }
    fn id_on(&mut self, host: usize) -> Result<u64> {
        let ids = self.cluster.servers_on(&mut self.hosts, USER, host)?;
        ids.first().copied().with_context(|| format!("no chunk server listens on host{host}"))
    }
    /// Returns the total bytes fetched by all servers.
    fn fetched(&mut self) -> Result<u64> {
        Ok(self.servers()?.iter().filter_map(|c| c["fetched"].as_u64()).sum())
    }
    fn rest(&mut self, what: &str) -> Result<Duration> {
        self.cluster.rest(&mut self.hosts, USER, what)
    }
    fn told(&mut self, what: String) {
        println!("ok      {what}");
        self.said.push(what);
    }
    /// Describes the p99 write latency since `from` relative to the baseline.
    fn slower(&mut self, from: SystemTime) -> String {
        match self.load.p99(from, SystemTime::now()) {
            Ok((p99, runs)) => {
                self.ratios.push(p99 / self.quiet);
                format!("write p99 {:.2} times the baseline ({runs} runs)", p99 / self.quiet)
            }
            Err(_) => "too short to measure write p99".into(),
        }
    }

    /// Adds a server with an empty disk.
    fn comes(&mut self) -> Result<()> {
        let capacity = |fx: &mut Ground| -> Result<u64> {
            let mount_point = fx.cluster.point().display().to_string();
            let output = fx.hosts.host(USER).must(&["stat", "-f", "-c", "%b %S", &mount_point], PATIENCE)?;
            let mut args = output.out.split_whitespace().filter_map(|w| w.parse::<u64>().ok());
            Ok(args.next().context("stat -f")? * args.next().context("stat -f")?)
        };
        let (before, moved) = (capacity(self)?, self.fetched()?);
        let from = SystemTime::now();
        self.cluster.make_cs(&mut self.hosts, EMPTY)?;
        let started = Instant::now();
        let mut after = before;
        while after < before + before / FIRST as u64 / 2 {
            ensure!(
                started.elapsed() < SEEN_MAX,
                "`df` shows no additional capacity {} s after a server was added",
                SEEN_MAX.as_secs()
            );
            std::thread::sleep(Duration::from_millis(50));
            after = capacity(self)?;
        }
        let seen = started.elapsed();
        let elapsed = self.rest("a server was added")?;
        let all = self.servers()?;
        let taken = |c: &Value| c["allocated"].as_u64().unwrap_or(0) >> 20;
        let total: u64 = all.iter().map(taken).sum();
        let here = self.id_on(EMPTY)?;
        let here = taken(&self.server(here)?.context("the new server is not listed")?);
        let (share, moved) = (total / all.len() as u64, (self.fetched()? - moved) >> 20);
        ensure!(moved * 100 <= share * MOVED_PERCENT + SLACK_MIB * 100, "{moved} MiB moved for a share of {share} MiB");
        // The balancer ignores a deficit of less than 3 % of a server's disk.
        ensure!(here + DISK_MIB * 4 / 100 >= share, "the new server holds only {here} MiB of its share of {share} MiB");
        let slower = self.slower(from);
        self.told(format!(
            "added one server: visible in df after {:.1} s, holds {here} MiB of its share of {share} MiB \
             {:.0} s later, {moved} MiB moved, {slower}",
            seen.as_secs_f64(),
            elapsed.as_secs_f64()
        ));
        Ok(())
    }
    fn refusals(&mut self, id: u64) -> Result<()> {
        let output = self.call(&["rm-cs", "99"])?;
        ensure!(
            !output.status.success() && output.err.contains("has no chunk server 99"),
            "unexpected result of rm-cs 99: {}",
            output.err
        );
        let ids: Vec<String> = self.servers()?.iter().filter_map(|c| c["id"].as_u64()).map(|i| i.to_string()).collect();
        let three: Vec<&str> = ["rm-cs"].into_iter().chain(ids.iter().take(3).map(|s| s.as_str())).collect();
        let output = self.call(&three)?;
        let names =
            output.err.contains(&format!("cannot remove chunk server {}:", ids[2])) && output.err.contains("rm-cs -U");
        ensure!(
            !output.status.success() && names,
            "unexpected result of removing three of five servers: {} {}",
            output.out,
            output.err
        );
        self.says(&["rm-cs", "-U", &ids[0], &ids[1]])?;
        // A server that was created but never started is removed immediately.
        let never = self.cluster.make_cs_only(&mut self.hosts, EMPTY, "never")?;
        let started = Instant::now();
        self.says(&["rm-cs", "--wait", &never.to_string()])?;
        ensure!(started.elapsed() < Duration::from_secs(5), "removing an empty server took {:?}", started.elapsed());
        ensure!(self.server(id)?.is_some_and(|c| c["state"] == "active"), "server {id} should still be active");
        self.rest("a drain of two servers was cancelled")?;
        println!("ok      invalid removals rejected");
        Ok(())
    }
    /// Removes one server and checks that its daemon exits.
    fn leaves(&mut self, id: u64) -> Result<()> {
        let holds =
            self.server(id)?.and_then(|c| c["allocated"].as_u64()).context("the server's allocated size is unknown")?
                >> 20;
        let (before, from) = (self.fetched()?, SystemTime::now());
        let started = Instant::now();
        let output = self.says(&["rm-cs", "--wait", &id.to_string()])?;
        let elapsed = started.elapsed();
        ensure!(output.err.contains("% done"), "rm-cs --wait showed no progress: {}", output.err);
        ensure!(self.server(id)?.is_none(), "server {id} is still listed after its removal");
        let moved = (self.fetched()? - before) >> 20;
        ensure!(moved * 100 <= holds * MOVED_PERCENT + SLACK_MIB * 100, "{moved} MiB moved for {holds} MiB");
        let cs = self.hosts.host(2).process("cs").context("no chunk server on host2")?;
        wait_until("the removed chunk server to exit", Duration::from_secs(20), || {
            cs.ended().is_ok_and(|e| e.is_some())
        })?;
        let text = cs.output()?;
        ensure!(text.contains("was dropped from its cluster"), "unexpected output from the removed server: {text}");
        let slower = self.slower(from);
        self.told(format!(
            "removed one server: {holds} MiB in {:.1} s, {moved} MiB moved, {slower}",
            elapsed.as_secs_f64()
        ));
        Ok(())
    }
    /// Creates a server in the removed server's directory and checks that it gets a new id.
    fn another_disk(&mut self, before: u64) -> Result<u64> {
        let cs = self.hosts.host(2).disk().join("cs");
        self.hosts.host(2).must(&["rm".as_ref(), "-r".as_ref(), cs.as_os_str()], PATIENCE)?;
        self.cluster.make_cs(&mut self.hosts, 2)?;
        wait_until("the new server", Duration::from_secs(20), || self.id_on(2).is_ok())?;
        let id = self.id_on(2)?;
        ensure!(id > before, "the id of the removed chunk server {before} was reused");
        self.rest("the disk was replaced")?;
        Ok(id)
    }
    /// Starts draining two servers at once, cancels, and then removes both.
    fn two_leave(&mut self, first: u64) -> Result<()> {
        let second = self.id_on(3)?;
        let ids = [first.to_string(), second.to_string()];
        self.says(&["rm-cs", &ids[0], &ids[1]])?;
        std::thread::sleep(Duration::from_secs(2));
        self.says(&["rm-cs", "-U", &ids[0], &ids[1]])?;
        let stay = self.rest("the drain was cancelled")?;
        for id in [first, second] {
            ensure!(self.server(id)?.is_some_and(|c| c["state"] == "active"), "server {id} should still be active");
        }
        let (from, started) = (SystemTime::now(), Instant::now());
        self.says(&["rm-cs", "--wait", &ids[0], &ids[1]])?;
        let elapsed = started.elapsed();
        self.rest("two servers were removed")?;
        ensure!(self.servers()?.len() == 3, "expected three remaining servers");
        let slower = self.slower(from);
        self.told(format!(
            "cancelled the drain of two servers ({:.1} s until idle), then removed them in {:.1} s, {slower}",
            stay.as_secs_f64(),
            elapsed.as_secs_f64()
        ));
        Ok(())
    }
}
