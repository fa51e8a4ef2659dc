//! A client host fails while it holds write leases and locks on many files.
//!
//! The host is killed, loses only its mount process, freezes or is partitioned, each with a caching mount and with
//! `cache=none`. Other hosts must take over within a deadline. The failed host must write nothing more, must report
//! errors to its applications, and after a freeze or partition must recover without a remount.

mod contender;
mod holder;

pub use contender::run_contender;
pub use holder::run_holder;

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::figure::Pause;
use testkit::hosts::{Cluster, HostOptions, Hosts, WorkerProcess};
use testkit::product::Product;
use testkit::work_dir::WorkDir;

/// Number of files that each holder keeps open and locked.
const FILES: u64 = 1000;
/// Number of unlocked files, used for unsynced writes.
const UNLOCKED_FILES: u64 = 20;
/// Host numbers of the caching mount, the `cache=none` mount and the mount that takes over their files.
const CACHING_HOST: usize = 4;
const UNCACHED_HOST: usize = 5;
const CONTENDER_HOST: usize = 6;
/// Timeout for steps that have no deadline of their own.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Duration of a freeze or partition. It exceeds the session timeout.
const PARTITION_DURATION: Duration = Duration::from_secs(40);
/// The takeover after the lease holder's host is killed. This limit and the next two are far below the session timeout.
const HOST_KILL: Pause = Pause::new(Duration::from_secs(1), Duration::from_secs(15));
/// The takeover after only the mount process is killed, which its parent detects.
const MOUNT_KILL: Pause = Pause::new(Duration::from_millis(300), Duration::from_secs(15));
/// A read when the unreachable holder caches nothing. The target is one chunk read lease plus a second.
const UNCACHED_READ: Pause = Pause::new(Duration::from_millis(1500), Duration::from_secs(15));
/// A read when the unreachable holder may cache the file. The target is one session timeout plus a second.
const CACHED_READ: Pause = Pause::new(Duration::from_secs(31), Duration::from_secs(60));
/// A lock when the holder is unreachable. The target is the leader's session timeout plus the time to fence the session.
const LOCK: Pause = Pause::new(Duration::from_secs(36), Duration::from_secs(60));

type Part = fn(&mut Fixture) -> Result<String>;
const PARTS: [(&str, Part); 4] =
    [("host-kill", kill_host), ("mount-kill", kill_mount), ("freeze", freeze_hosts), ("partition", partition_hosts)];

/// The cluster and the hosts that mount it.
struct Fixture {
    hosts: Hosts,
    cluster: Cluster,
    /// Counter that gives each holder its own directory.
    next_dir: u32,
}

/// How long the contender waited for each step, in milliseconds.
struct Waits {
    read: u64,
    lock: u64,
    all: u64,
}

impl fmt::Display for Waits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Waits { read, lock, all } = self;
        write!(f, "read after {read} ms, locked after {lock} ms, all {FILES} files taken over after {all} ms")
    }
}

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&PARTS.map(|p| p.0))?;
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let mut hosts = Hosts::new(&work_dir.dir().join("hosts"), CONTENDER_HOST, &HostOptions::default())?;
    let cluster = Cluster::create_three_hosts(&mut hosts, &product, "mycl", "flush")?;
    for (n, options) in [(CACHING_HOST, ""), (UNCACHED_HOST, "cache=none"), (CONTENDER_HOST, "")] {
        cluster.mount(&mut hosts, n, options)?;
    }
    let mut fixture = Fixture { hosts, cluster, next_dir: 0 };
    let mut passed = Vec::new();
    for (name, part) in PARTS.iter().filter(|p| a.is_selected(p.0)) {
        let line = part(&mut fixture).with_context(|| name.to_string())?;
        println!("ok      {name}: {line}");
        passed.push(format!("{name}: {line}"));
    }
    let Fixture { mut hosts, cluster, .. } = fixture;
    for n in [CACHING_HOST, UNCACHED_HOST, CONTENDER_HOST] {
        cluster.unmount(&mut hosts, n)?;
    }
    cluster.stop(&mut hosts)?;
    drop(hosts);
    work_dir.remove()?;
    Ok(passed.join("; "))
}

impl Fixture {
    fn start_worker(&mut self, host: usize, what: &str, dir: &Path) -> Result<WorkerProcess> {
        let exe = std::env::current_exe().context("failed to get the path of the test binary")?;
        let mut command = self.hosts.host(host).command(exe)?;
        command.arg(what).arg(dir).args([FILES, UNLOCKED_FILES].map(|n| n.to_string()));
        WorkerProcess::start(command)
    }
    /// Starts a holder on `host` and waits until it holds its files in a new directory.
    fn start_holder(&mut self, host: usize) -> Result<(WorkerProcess, PathBuf)> {
        self.next_dir += 1;
        let dir = self.cluster.point().join(format!("apart{}-{host}", self.next_dir));
        let mut holder = self.start_worker(host, "partition-holder", &dir)?;
        expect_reply(&mut holder, "hold", "holds")?;
        Ok((holder, dir))
    }
    /// Starts a contender for all files in `dir`. Also returns the milliseconds between `started` and its start.
    fn start_contender(&mut self, dir: &Path, started: Instant) -> Result<(WorkerProcess, u64)> {
        let mut contender = self.start_worker(CONTENDER_HOST, "partition-contender", dir)?;
        contender.send("take")?;
        Ok((contender, started.elapsed().as_millis() as u64))
    }
    fn mount_again(&mut self, host: usize) -> Result<()> {
        let options = if host == UNCACHED_HOST { "cache=none" } else { "" };
        self.cluster.mount(&mut self.hosts, host, options).map(drop)
    }
}

/// Waits until the contender has taken over all files. `late` is the time from the fault to its start, in milliseconds.
fn wait_for_takeover(contender: &mut WorkerProcess, late: u64) -> Result<Waits> {
    let mut w = Waits { read: 0, lock: 0, all: 0 };
    for _ in 0..3 {
        let line = contender.receive(TIMEOUT)?;
        let (what, ms) = line.split_once(' ').unwrap_or((&line, ""));
        let Ok(ms) = ms.parse::<u64>() else { bail!("unexpected output from the contender: `{line}`") };
        match what {
            "read" => w.read = late + ms,
            "locked" => w.lock = late + ms,
            "all" => w.all = late + ms,
            other => bail!("unexpected output from the contender: `{other}`"),
        }
    }
    Ok(w)
}

fn expect_reply(p: &mut WorkerProcess, order: &str, expected: &str) -> Result<()> {
    p.send(order)?;
    let line = p.receive(TIMEOUT).with_context(|| format!("`{order}`"))?;
    ensure!(line == expected, "`{order}`: got `{line}`, expected `{expected}`");
    Ok(())
}

/// Checks how long the contender has waited for `step` after the `fault` of the holder on `host`.
fn check_wait(pause: Pause, step: &str, fault: &str, host: usize, ms: u64) -> Result<()> {
    let holder = if host == CACHING_HOST { "a caching holder" } else { "a holder with cache=none" };
    Ok(pause.check(&format!("{step} after the {fault} of {holder}"), Duration::from_millis(ms))?)
}

/// Kills all processes on the host.
fn kill_host(fx: &mut Fixture) -> Result<String> {
    test_crash(
        fx,
        "host kill",
        HOST_KILL,
        |fx, host| {
            let started = Instant::now();
            fx.hosts.kill(host)?;
            Ok(started)
        },
        |fx, host| fx.hosts.start(host),
    )
}
/// Kills only the process that serves the mount. Its parent detects the exit.
fn kill_mount(fx: &mut Fixture) -> Result<String> {
    test_crash(
        fx,
        "mount kill",
        MOUNT_KILL,
        |fx, host| {
            let server = find_fuse_server(fx.hosts.host(host).namespaces()?.processes())?;
            let started = Instant::now();
            kill(server, Signal::SIGKILL)?;
            Ok(started)
        },
        |fx, host| {
            let mount_point = fx.cluster.point();
            fx.hosts.host(host).run_ok(&["umount".as_ref(), "-l".as_ref(), mount_point.as_os_str()], TIMEOUT).map(drop)
        },
    )
}
/// For each holder host in turn: injects the fault with `end`, which returns its start time, checks that the contender
/// takes over in time, and remounts after restoring the host with `back`.
fn test_crash(
    fx: &mut Fixture,
    fault: &str,
    pause: Pause,
    end: fn(&mut Fixture, usize) -> Result<Instant>,
    back: fn(&mut Fixture, usize) -> Result<()>,
) -> Result<String> {
    let mut lines = Vec::new();
    for host in [CACHING_HOST, UNCACHED_HOST] {
        let (holder, dir) = fx.start_holder(host)?;
        let started = end(fx, host)?;
        let (mut contender, late) = fx.start_contender(&dir, started)?;
        let w = wait_for_takeover(&mut contender, late)?;
        drop(holder);
        check_wait(pause, "read", fault, host, w.read)?;
        check_wait(pause, "lock", fault, host, w.lock)?;
        expect_reply(&mut contender, "check", "mine")?;
        lines.push(w.to_string());
        back(fx, host)?;
        fx.mount_again(host)?;
    }
    Ok(format!("with caching: {}; with cache=none: {}", lines[0], lines[1]))
}
/// Finds the process that has `/dev/fuse` open.
fn find_fuse_server(processes: BTreeSet<Pid>) -> Result<Pid> {
    let has = |pid: &Pid| {
        let all = std::fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        all.filter_map(|f| std::fs::read_link(f.path()).ok()).any(|to| to == Path::new("/dev/fuse"))
    };
    processes.into_iter().find(has).context("no process serves the mount")
}

fn freeze_hosts(fx: &mut Fixture) -> Result<String> {
    test_isolation(fx, Hosts::freeze, Hosts::thaw)
}
fn partition_hosts(fx: &mut Fixture) -> Result<String> {
    test_isolation(fx, Hosts::isolate, Hosts::reconnect)
}
/// Isolates both holder hosts for longer than the session timeout, then reconnects them.
fn test_isolation(
    fx: &mut Fixture,
    part: fn(&mut Hosts, usize) -> Result<()>,
    join: fn(&mut Hosts, usize) -> Result<()>,
) -> Result<String> {
    let mut holders = Vec::new();
    for host in [CACHING_HOST, UNCACHED_HOST] {
        let (holder, dir) = fx.start_holder(host)?;
        holders.push((host, holder, dir));
    }
    for (host, holder, _) in &mut holders {
        // Leave unsynced data in the cache when the host is isolated.
        if *host == CACHING_HOST {
            expect_reply(holder, "dirty", "dirty")?;
        }
        part(&mut fx.hosts, *host)?;
    }
    let started = Instant::now();
    let mut contenders = Vec::new();
    for (host, _, dir) in &holders {
        let (contender, late) = fx.start_contender(dir, started)?;
        contenders.push((*host, contender, late));
    }
    let (mut lines, mut elapsed) = (Vec::new(), Vec::new());
    for (host, mut contender, late) in contenders {
        let w = wait_for_takeover(&mut contender, late)?;
        let read = if host == CACHING_HOST { CACHED_READ } else { UNCACHED_READ };
        check_wait(read, "read", "isolation", host, w.read)?;
        check_wait(LOCK, "lock", "isolation", host, w.lock)?;
        lines.push(w.to_string());
        elapsed.push(contender);
    }
    std::thread::sleep(PARTITION_DURATION.saturating_sub(started.elapsed()));
    for (host, _, _) in &holders {
        join(&mut fx.hosts, *host)?;
    }
    for ((host, holder, _), contender) in holders.iter_mut().zip(&mut elapsed) {
        expect_reply(holder, "write", &format!("{FILES} of {FILES} refused")).with_context(|| format!("host{host}"))?;
        if *host == CACHING_HOST {
            expect_reply(holder, "sync", &format!("{UNLOCKED_FILES} of {UNLOCKED_FILES} failed once"))
                .with_context(|| format!("host{host}"))?;
        }
        expect_reply(contender, "check", "mine")?;
        expect_reply(holder, "again", "holds").with_context(|| format!("host{host}"))?;
        expect_reply(contender, "check", "yours")?;
    }
    let holders = holders.into_iter().map(|(_, holder, _)| holder);
    holders.chain(elapsed).try_for_each(|p| p.finish(TIMEOUT))?;
    Ok(format!(
        "with caching: {}; with cache=none: {}; late writes rejected, write loss reported once, recovered \
         without a remount",
        lines[0], lines[1]
    ))
}
