//! A client host fails while it holds write leases and locks on many files.
//!
//! The host is killed, loses only its mount process, freezes or is partitioned, each with a caching mount and with
//! `cache=none`. Other hosts must take over within a deadline. The failed host must write nothing more, must report
//! errors to its applications, and after a freeze or partition must recover without a remount.

mod contender;
mod holder;

pub use contender::taker;
pub use holder::holder;

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::hosts::{Cluster, Hosts, Make, Player};
use testkit::product::Product;
use testkit::work_dir::Stage;

/// Number of files that each holder keeps open and locked.
const FILES: u64 = 1000;
/// Number of unlocked files, used for unsynced writes.
const PLAIN: u64 = 20;
/// Host numbers of the caching mount, the `cache=none` mount and the mount that takes over their files.
const KEEPS: usize = 4;
const BARE: usize = 5;
const TAKER: usize = 6;
/// Timeout for steps that have no deadline of their own.
const PATIENCE: Duration = Duration::from_secs(120);
/// Duration of a freeze or partition. It exceeds the session timeout.
const APART: Duration = Duration::from_secs(40);
/// Takeover deadline after the lease holder's host is killed.
const KILLED_MAX: u64 = 1000;
/// Takeover deadline after only the mount process is killed, which its parent detects.
const SEEN_MAX: u64 = 300;
/// Read deadline when the unreachable holder caches nothing: one chunk read lease plus a second.
const BARE_MAX: u64 = 1500;
/// Read deadline when the unreachable holder may cache the file: one session timeout plus a second.
const KEPT_MAX: u64 = 31_000;
/// Lock deadline when the holder is unreachable: the leader's session timeout plus the time to fence the session.
const LOCK_MAX: u64 = 36_000;

type Part = fn(&mut Ground) -> Result<String>;
const PARTS: [(&str, Part); 4] = [("host-kill", killed), ("mount-kill", seen), ("freeze", frozen), ("partition", cut)];

/// The cluster and the hosts that mount it.
struct Ground {
    hosts: Hosts,
    cluster: Cluster,
    /// Counter that gives each holder its own directory.
    turn: u32,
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
    a.parts(&PARTS.map(|p| p.0))?;
    let work_dir = Stage::set(a)?;
    let product = Product::copied(work_dir.dir())?;
    let mut hosts = Hosts::new(&work_dir.dir().join("hosts"), TAKER, &Make::default())?;
    let cluster = Cluster::of_three(&mut hosts, &product, "mycl", "flush")?;
    for (n, options) in [(KEEPS, ""), (BARE, "cache=none"), (TAKER, "")] {
        cluster.mount(&mut hosts, n, options)?;
    }
    let mut fixture = Ground { hosts, cluster, turn: 0 };
    let mut passed = Vec::new();
    for (name, part) in PARTS.iter().filter(|p| a.wants(p.0)) {
        let line = part(&mut fixture).with_context(|| name.to_string())?;
        println!("ok      {name}: {line}");
        passed.push(format!("{name}: {line}"));
    }
    let Ground { mut hosts, cluster, .. } = fixture;
    for n in [KEEPS, BARE, TAKER] {
        cluster.unmount(&mut hosts, n)?;
    }
    cluster.stop(&mut hosts)?;
    drop(hosts);
    work_dir.clear()?;
    Ok(passed.join("; "))
}

impl Ground {
    fn player(&mut self, host: usize, what: &str, dir: &Path) -> Result<Player> {
        let exe = std::env::current_exe().context("failed to get the path of the test binary")?;
        let mut command = self.hosts.host(host).command(exe)?;
        command.arg(what).arg(dir).args([FILES, PLAIN].map(|n| n.to_string()));
        Player::start(command)
    }
    /// Starts a holder on `host` and waits until it holds its files in a new directory.
    fn holds(&mut self, host: usize) -> Result<(Player, PathBuf)> {
        self.turn += 1;
        let dir = self.cluster.point().join(format!("apart{}-{host}", self.turn));
        let mut holder = self.player(host, "partition-holder", &dir)?;
        said(&mut holder, "hold", "holds")?;
        Ok((holder, dir))
    }
    /// Starts a contender for all files in `dir`. Also returns the milliseconds between `started` and its start.
    fn take(&mut self, dir: &Path, started: Instant) -> Result<(Player, u64)> {
        let mut contender = self.player(TAKER, "partition-contender", dir)?;
        contender.order("take")?;
        Ok((contender, started.elapsed().as_millis() as u64))
    }
    fn mount_again(&mut self, host: usize) -> Result<()> {
        let options = if host == BARE { "cache=none" } else { "" };
        self.cluster.mount(&mut self.hosts, host, options).map(drop)
    }
}

/// Waits until the contender has taken over all files. `late` is the time from the fault to its start, in milliseconds.
fn taken(contender: &mut Player, late: u64) -> Result<Waits> {
    let mut w = Waits { read: 0, lock: 0, all: 0 };
    for _ in 0..3 {
        let line = contender.hears(PATIENCE)?;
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

fn said(p: &mut Player, order: &str, expected: &str) -> Result<()> {
    p.order(order)?;
    let line = p.hears(PATIENCE).with_context(|| format!("`{order}`"))?;
    ensure!(line == expected, "`{order}`: got `{line}`, expected `{expected}`");
    Ok(())
}
fn within(what: &str, ms: u64, limit: u64) -> Result<()> {
    ensure!(ms <= limit, "{what} took {ms} ms, limit is {limit} ms");
    Ok(())
}

/// Kills all processes on the host.
fn killed(fx: &mut Ground) -> Result<String> {
    dies(
        fx,
        KILLED_MAX,
        |fx, host| {
            let started = Instant::now();
            fx.hosts.kill(host)?;
            Ok(started)
        },
        |fx, host| fx.hosts.start(host),
    )
}
/// Kills only the process that serves the mount. Its parent detects the exit.
fn seen(fx: &mut Ground) -> Result<String> {
    dies(
        fx,
        SEEN_MAX,
        |fx, host| {
            let server = serving(fx.hosts.host(host).space()?.processes())?;
            let started = Instant::now();
            kill(server, Signal::SIGKILL)?;
            Ok(started)
        },
        |fx, host| {
            let mount_point = fx.cluster.point();
            fx.hosts.host(host).must(&["umount".as_ref(), "-l".as_ref(), mount_point.as_os_str()], PATIENCE).map(drop)
        },
    )
}
/// For each holder host in turn: injects the fault with `end`, which returns its start time, checks that the contender
/// takes over within `limit` milliseconds, and remounts after restoring the host with `back`.
fn dies(
    fx: &mut Ground,
    limit: u64,
    end: fn(&mut Ground, usize) -> Result<Instant>,
    back: fn(&mut Ground, usize) -> Result<()>,
) -> Result<String> {
    let mut lines = Vec::new();
    for host in [KEEPS, BARE] {
        let (holder, dir) = fx.holds(host)?;
        let started = end(fx, host)?;
        let (mut contender, late) = fx.take(&dir, started)?;
        let w = taken(&mut contender, late)?;
        drop(holder);
        within("a read", w.read, limit)?;
        within("a lock", w.lock, limit)?;
        said(&mut contender, "check", "mine")?;
        lines.push(w.to_string());
        back(fx, host)?;
        fx.mount_again(host)?;
    }
    Ok(format!("with caching: {}; with cache=none: {}", lines[0], lines[1]))
}
/// Finds the process that has `/dev/fuse` open.
fn serving(processes: BTreeSet<Pid>) -> Result<Pid> {
    let has = |pid: &Pid| {
        let all = std::fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        all.filter_map(|f| std::fs::read_link(f.path()).ok()).any(|to| to == Path::new("/dev/fuse"))
    };
    processes.into_iter().find(has).context("no process serves the mount")
}

fn frozen(fx: &mut Ground) -> Result<String> {
    apart(fx, Hosts::freeze, Hosts::thaw)
}
fn cut(fx: &mut Ground) -> Result<String> {
    apart(fx, Hosts::cut_off, Hosts::rejoin)
}
/// Isolates both holder hosts for longer than the session timeout, then reconnects them.
fn apart(
    fx: &mut Ground,
    part: fn(&mut Hosts, usize) -> Result<()>,
    join: fn(&mut Hosts, usize) -> Result<()>,
) -> Result<String> {
    let mut holders = Vec::new();
    for host in [KEEPS, BARE] {
        let (holder, dir) = fx.holds(host)?;
        holders.push((host, holder, dir));
    }
    for (host, holder, _) in &mut holders {
        // Leave unsynced data in the cache when the host is isolated.
        if *host == KEEPS {
            said(holder, "dirty", "dirty")?;
        }
        part(&mut fx.hosts, *host)?;
    }
    let started = Instant::now();
    let mut contenders = Vec::new();
    for (host, _, dir) in &holders {
        let (contender, late) = fx.take(dir, started)?;
        contenders.push((*host, contender, late));
    }
    let (mut lines, mut elapsed) = (Vec::new(), Vec::new());
    for (host, mut contender, late) in contenders {
        let w = taken(&mut contender, late)?;
        within("a read", w.read, if host == KEEPS { KEPT_MAX } else { BARE_MAX })?;
        within("a lock", w.lock, LOCK_MAX)?;
        lines.push(w.to_string());
        elapsed.push(contender);
    }
    std::thread::sleep(APART.saturating_sub(started.elapsed()));
    for (host, _, _) in &holders {
        join(&mut fx.hosts, *host)?;
    }
    for ((host, holder, _), contender) in holders.iter_mut().zip(&mut elapsed) {
        said(holder, "write", &format!("{FILES} of {FILES} refused")).with_context(|| format!("host{host}"))?;
        if *host == KEEPS {
            said(holder, "sync", &format!("{PLAIN} of {PLAIN} failed once")).with_context(|| format!("host{host}"))?;
        }
        said(contender, "check", "mine")?;
        said(holder, "again", "holds").with_context(|| format!("host{host}"))?;
        said(contender, "check", "yours")?;
    }
    let holders = holders.into_iter().map(|(_, holder, _)| holder);
    holders.chain(elapsed).try_for_each(|p| p.end(PATIENCE))?;
    Ok(format!(
        "with caching: {}; with cache=none: {}; late writes rejected, write loss reported once, recovered \
         without a remount",
        lines[0], lines[1]
    ))
}
