//! Fills the cluster completely. Writers must get ENOSPC promptly, files must still be removable, and the same writer
//! must resume without a restart once a file is removed or a server is added. Writes that need more replicas than there
//! are servers must also fail promptly, and succeed once enough servers are running.

mod writer;

pub use writer::run_writer;

use anyhow::{Context, Result, bail, ensure};
use std::path::PathBuf;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::background_reader::FileSet;
use testkit::figure::Pause;
use testkit::hosts::{Cluster, HostOptions, Hosts, WorkerProcess};
use testkit::process::wait_until;
use testkit::product::Product;
use testkit::work_dir::WorkDir;

/// Number of hosts with a small disk and a chunk server. The first also runs the metadata server on the same disk.
const SERVERS: usize = 3;
const CLIENT_HOST: usize = 4;
/// The host that mounts with `full=wait`, so that writes block instead of failing with ENOSPC.
const WAITER: usize = 1;
const SPARE_HOST: usize = 5;
const DISK_MIB: u64 = 1024;
/// A request to a full cluster, which must not wait for free space.
const WHILE_FULL: Pause = Pause::new(Duration::from_secs(1), Duration::from_secs(15));
/// The time until the writer resumes after space is freed, and after a server is added.
const FREED_SPACE: Pause = Pause::new(Duration::from_secs(20), Duration::from_secs(120));
const ADDED_SERVER: Pause = Pause::new(Duration::from_secs(60), Duration::from_secs(180));
/// The time until a blocked write completes once the missing server is running.
const BLOCKED_WRITE: Pause = Pause::new(Duration::from_secs(1), Duration::from_secs(120));
const TIMEOUT: Duration = Duration::from_secs(300);
/// Minimum share of the initial free space reported by `df` that must be writable.
const MIN_USABLE_PERCENT: u64 = 85;

struct Fixture {
    hosts: Hosts,
    cluster: Cluster,
    mount_point: PathBuf,
    writer: WorkerProcess,
}

/// Runs the test and returns its result line. `--size` is the size of each disk in MiB.
pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&[])?;
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let make = HostOptions { disk_mib: Some(a.size.unwrap_or(DISK_MIB)), ..HostOptions::default() };
    let mut hosts = Hosts::new(&work_dir.dir().join("hosts"), SPARE_HOST, &make)?;
    let cluster = Cluster::create_with_servers(&mut hosts, &product, "mycl", "1:1", SERVERS)?;
    // Small chunks spread each file over all servers before they fill up.
    cluster.run_ok(&mut hosts, CLIENT_HOST, &["set-attr", "-p", "/", "chunk-size=16M"], TIMEOUT)?;
    let mount_point = cluster.mount(&mut hosts, CLIENT_HOST, "")?;
    let free = available_mib(&mut hosts, &mount_point)?;
    // Larger than any one disk.
    let image = a.size.map_or(free / 2, |disk| disk * 5 / 3);
    let files = FileSet::create(hosts.host(CLIENT_HOST), &mount_point, work_dir.dir(), image)?;
    let ballast = format!(
        "dd if=/dev/urandom of={}/ballast bs=1M count={} conv=fsync status=none",
        mount_point.display(),
        free / 8
    );
    hosts.host(CLIENT_HOST).run_ok(&["sh", "-c", &ballast], TIMEOUT)?;
    let exe = std::env::current_exe().context("failed to get the path of the test binary")?;
    let mut command = hosts.host(CLIENT_HOST).command(exe)?;
    command.arg("disk-full-writer").arg(mount_point.join("log"));
    let mut fx = Fixture { writer: WorkerProcess::start(command)?, hosts, cluster, mount_point };
    let output = fx.fill_and_recover(free, image)?;
    let few = fx.test_too_few_servers()?;
    let Fixture { mut hosts, cluster, .. } = fx;
    files.verify_after_remount(&cluster, &mut hosts, CLIENT_HOST)?;
    cluster.unmount(&mut hosts, CLIENT_HOST)?;
    drop(hosts);
    work_dir.remove()?;
    Ok(format!("{output}; {few}; {image} MiB image verified"))
}

/// Returns the available space that `df` reports, in MiB.
fn available_mib(hosts: &mut Hosts, mount_point: &std::path::Path) -> Result<u64> {
    let mut shell = hosts.host(CLIENT_HOST).shell()?;
    let output = shell.run_ok(&format!("df -BM --output=avail {} | tr -d M", mount_point.display()), TIMEOUT)?.text();
    output
        .split_whitespace()
        .last()
        .and_then(|w| w.parse().ok())
        .with_context(|| format!("unexpected `df` output: {output}"))
}

impl Fixture {
    fn fill_and_recover(&mut self, free: u64, image: u64) -> Result<String> {
        let (rejected, written) = self.wait_until_full("the first time")?;
        let used = (written + image + free / 8) * 100 / free;
        let available = self.cluster.status(&mut self.hosts, CLIENT_HOST)?;
        println!("status  available: {}, next: {}", available["available"], available["next"]);
        // The writer keeps retrying and must get ENOSPC promptly each time. Namespace operations must still work.
        std::thread::sleep(Duration::from_secs(3));
        let removed = self.run_promptly("mkdir empty && touch empty/file && rm empty/file && rmdir empty")?;
        let ballast = self.run_promptly("rm ballast")?;
        let after_removal = self.wait_for_resume("after a file was removed", FREED_SPACE)?;
        self.wait_until_full("again")?;
        self.cluster.make_cs(&mut self.hosts, SPARE_HOST)?;
        let joined = self.wait_for_resume("after a server was added", ADDED_SERVER)?;
        self.writer.send("stop")?;
        let compared = self.writer.receive(TIMEOUT)?;
        let compared = compared
            .strip_prefix("whole ")
            .with_context(|| format!("unexpected output from the writer: {compared}"))?;
        let line = format!(
            "{free} MiB filled to {used} %: ENOSPC after {rejected} ms; namespace operations took {} ms, \
             removing a file {} ms; the writer resumed {:.1} s after the removal and {:.1} s after a server \
             was added; {compared} MiB verified",
            removed.as_millis(),
            ballast.as_millis(),
            after_removal.as_secs_f64(),
            joined.as_secs_f64()
        );
        println!("ok      {line}");
        ensure!(
            used >= MIN_USABLE_PERCENT,
            "{line}: at least {MIN_USABLE_PERCENT} % of the space reported by df must be usable"
        );
        Ok(line)
    }
    /// Waits until the writer hits ENOSPC. Returns the latency of the failed write in milliseconds and the MiB written
    /// so far.
    fn wait_until_full(&mut self, what: &str) -> Result<(u64, u64)> {
        let line = self.writer.receive(TIMEOUT).with_context(|| format!("filling {what}"))?;
        let fields: Vec<u64> = line.split(' ').skip(1).filter_map(|w| w.parse().ok()).collect();
        let (true, [ms, mib]) = (line.starts_with("full "), &fields[..]) else {
            bail!("unexpected output from the writer: {line}")
        };
        println!("ok      full {what} after {mib} MiB, ENOSPC after {ms} ms");
        WHILE_FULL.check("ENOSPC on a full cluster", Duration::from_millis(*ms))?;
        Ok((*ms, *mib))
    }
    /// Waits until the writer resumes, and returns how long that took.
    fn wait_for_resume(&mut self, what: &str, pause: Pause) -> Result<Duration> {
        let started = Instant::now();
        let line = self.writer.receive(TIMEOUT).with_context(|| format!("the writer did not resume {what}"))?;
        let elapsed = started.elapsed();
        let longest: u64 = line
            .strip_prefix("on ")
            .and_then(|w| w.parse().ok())
            .with_context(|| format!("unexpected output from the writer: {line}"))?;
        println!("ok      resumed {:.1} s {what}; the slowest failed write took {longest} ms", elapsed.as_secs_f64());
        WHILE_FULL.check("ENOSPC on a full cluster", Duration::from_millis(longest))?;
        pause.check(&format!("writes resume {what}"), elapsed)?;
        Ok(elapsed)
    }
    /// Runs a shell command in the mount and checks that it does not wait for free space.
    fn run_promptly(&mut self, what: &str) -> Result<Duration> {
        let script = format!("cd {} && {what}", self.mount_point.display());
        let elapsed = self.hosts.host(CLIENT_HOST).shell()?.run_ok(&script, TIMEOUT)?.elapsed;
        WHILE_FULL.check("namespace operations on a full cluster", elapsed).with_context(|| format!("`{what}`"))?;
        Ok(elapsed)
    }
    /// Writes to a directory that requires three replicas while only two chunk servers are running.
    fn test_too_few_servers(&mut self) -> Result<String> {
        self.run_promptly("rm log")?;
        wait_until("free space on all servers", TIMEOUT, || {
            self.cluster
                .servers(&mut self.hosts, CLIENT_HOST)
                .is_ok_and(|all| all.iter().all(|c| c["free"].as_u64() > Some(0)))
        })?;
        // A write waits for a stopped server until that is declared offline.
        self.cluster.run_ok(&mut self.hosts, CLIENT_HOST, &["set-config", "mds.wd.offline_tout=5000"], TIMEOUT)?;
        for host in [2, SPARE_HOST] {
            self.hosts.host(host).process("cs").context("the chunk server is not running")?.kill9()?;
        }
        let dir = self.mount_point.join("three").display().to_string();
        let (hosts, cluster) = (&mut self.hosts, &self.cluster);
        wait_until("the leader to declare the stopped servers offline", TIMEOUT, || {
            let servers = cluster.servers(hosts, CLIENT_HOST).unwrap_or_default();
            servers.iter().filter(|c| c["state"] == "offline").count() == 2
        })?;
        self.hosts.host(CLIENT_HOST).run_ok(&["mkdir", &dir], TIMEOUT)?;
        let output = self.cluster.run_ok(&mut self.hosts, CLIENT_HOST, &["set-attr", &dir, "replicas=3:3"], TIMEOUT)?;
        ensure!(
            output.stderr.contains("1 is missing"),
            "set-attr did not report how many servers are missing: {}",
            output.stderr
        );
        println!("stderr  {}", output.stderr.trim());
        let write = format!("dd if=/dev/urandom of={dir}/file bs=64k count=1 conv=fsync");
        let mut shell = self.hosts.host(CLIENT_HOST).shell()?;
        let rejected = shell.run(&write, TIMEOUT)?;
        let fields = rejected.text();
        ensure!(
            rejected.status != 0 && fields.contains("No space left on device"),
            "expected ENOSPC for three replicas on two servers, got: {fields}"
        );
        WHILE_FULL.check("ENOSPC with too few servers", rejected.elapsed)?;
        let status = self.cluster.status(&mut self.hosts, CLIENT_HOST)?;
        println!("status  available: {}, next: {}", status["available"], status["next"]);
        let waiter = self.start_blocked_write(&dir)?;
        self.cluster.start(&mut self.hosts, 2, "cs")?;
        let started = Instant::now();
        while shell.run(&write, TIMEOUT)?.status != 0 {
            ensure!(
                started.elapsed() < FREED_SPACE.limit(),
                "a file with three replicas is still not writable although three servers are running"
            );
            std::thread::sleep(Duration::from_millis(50));
        }
        let on = started.elapsed();
        ensure!(waiter.receive(TIMEOUT)? == "written", "the blocked write with full=wait failed");
        let waited = started.elapsed();
        FREED_SPACE.check("writes resume after the missing server has started", on)?;
        BLOCKED_WRITE.check("a write with full=wait completes after the missing server has started", waited)?;
        drop(waiter);
        self.cluster.unmount(&mut self.hosts, WAITER)?;
        self.cluster.start(&mut self.hosts, SPARE_HOST, "cs")?;
        self.cluster.wait_healthy(&mut self.hosts, CLIENT_HOST)?;
        let line = format!(
            "three replicas on two servers: ENOSPC after {} ms, written {:.1} s after the third server was \
             started; with full=wait the write blocked and completed after {:.1} s",
            rejected.elapsed.as_millis(),
            on.as_secs_f64(),
            waited.as_secs_f64()
        );
        println!("ok      {line}");
        Ok(line)
    }
    /// Starts a write on a `full=wait` mount and checks that it blocks while the third server is missing.
    fn start_blocked_write(&mut self, dir: &str) -> Result<WorkerProcess> {
        self.cluster.mount(&mut self.hosts, WAITER, "full=wait")?;
        let script = format!(
            "dd if=/dev/urandom of={dir}/waits bs=64k count=1 conv=fsync status=none && echo written || echo failed"
        );
        let mut command = self.hosts.host(WAITER).command("sh")?;
        command.args(["-c", &script]);
        let waiter = WorkerProcess::start(command)?;
        if let Ok(output) = waiter.receive(Duration::from_secs(3)) {
            bail!("the write with full=wait should have blocked, but returned: {output}");
        }
        Ok(waiter)
    }
}
