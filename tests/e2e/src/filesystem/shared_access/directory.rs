//! All hosts concurrently create, rename and remove files in one directory. Every operation must take
//! effect exactly once, and all hosts must see the same final listing.

use super::{Fixture, HOSTS, ROUNDS, TIMEOUT};
use anyhow::{Context, Result, bail};
use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::figure::Pause;
use testkit::rng::Rng;

/// Duration at the default number of rounds.
const SECONDS: u64 = 60;
const LATENCY: Pause = Pause::new(Duration::from_secs(1), Duration::from_secs(15));
/// Number of file names that all hosts contend for.
const SHARED_NAMES: u64 = 40;
/// Maximum number of private files that a host keeps after a rename.
const PRIVATE_FILES: usize = 20;

/// Runs the workers on all hosts and checks the final listing.
pub(super) fn run(fixture: &mut Fixture, a: &Arguments) -> Result<String> {
    let dir = fixture.mount_point.join("directory");
    let text = dir.display().to_string();
    fixture.shells[0].run_ok(&format!("mkdir {text}"), TIMEOUT)?;
    let seconds = (a.rounds.unwrap_or(ROUNDS) * SECONDS / ROUNDS).max(1);
    let exe = std::env::current_exe().context("failed to get the path of the test binary")?;
    for n in 1..=HOSTS {
        let host = fixture.hosts.host(n);
        let mut command = host.command(&exe)?;
        command.arg("shared-directory").arg(&dir).args([n as u64, seconds, a.seed].map(|v| v.to_string()));
        host.spawn("directory", command)?;
    }
    let mut counts: BTreeMap<String, u64> = BTreeMap::new();
    let (mut slow, mut wrong) = (Vec::new(), Vec::new());
    for n in 1..=HOSTS {
        let p = fixture.hosts.host(n).process("directory").context("the worker was not started")?;
        let status = p.wait(Duration::from_secs(seconds) + TIMEOUT)?;
        let output = p.output()?;
        if !status.success() {
            wrong.push(format!("host{n} exited with {status}: {}", output.lines().last().unwrap_or_default()));
        }
        for line in output.lines() {
            match line.split_once(' ') {
                Some(("slowest", what)) => slow.push(format!("host{n} {what}")),
                Some(("wrong", what)) => wrong.push(format!("host{n}: {what}")),
                Some((kind, n)) => *counts.entry(kind.into()).or_default() += n.parse().unwrap_or(0),
                None => {}
            }
        }
    }
    let count = |kind: &str| counts.get(kind).copied().unwrap_or(0);
    let list_script = format!("cd {text} && find . -type f -printf '%P %i %s %n\\n' | LC_ALL=C sort");
    let first = fixture.shells[0].run_ok(&list_script, TIMEOUT)?.text();
    for n in 2..=HOSTS {
        let other = fixture.shells[n - 1].run_ok(&list_script, TIMEOUT)?.text();
        if other != first {
            wrong.push(format!(
                "the final listings of host1 and host{n} differ: {}",
                describe_difference(&first, &other)
            ));
        }
    }
    let left = first.lines().filter(|l| l.starts_with("all-")).count() as u64;
    if count("made") != count("removed") + left {
        wrong.push(format!("{} files created and {} removed, but {left} remain", count("made"), count("removed")));
    }
    if let Err(e) = LATENCY.check("slowest operation in a shared directory", longest(&slow)) {
        wrong.push(e.to_string());
    }
    let line = format!(
        "{} operations in {seconds} s ({} shared names created, {} renamed, {} removed); slowest: {}",
        count("operations"),
        count("made"),
        count("renamed"),
        count("removed"),
        slow.join(", ")
    );
    if !wrong.is_empty() {
        let more = wrong.len().saturating_sub(6);
        bail!("{line}; errors: {} (and {more} more)", wrong[..wrong.len() - more].join("; "));
    }
    Ok(line)
}

fn longest(slow: &[String]) -> Duration {
    let ms = slow.iter().filter_map(|l| l.split(' ').find_map(|w| w.strip_suffix("ms")?.parse().ok()));
    ms.max().map_or(Duration::MAX, Duration::from_millis)
}
/// Describes up to two lines that are unique to each listing.
fn describe_difference(one: &str, other: &str) -> String {
    let [a, b]: [BTreeSet<&str>; 2] = [one, other].map(|t| t.lines().collect());
    let only = |x: &BTreeSet<&str>, y: &BTreeSet<&str>| x.difference(y).take(2).copied().collect::<Vec<_>>().join(", ");
    format!("only in the first: `{}`, only in the second: `{}`", only(&a, &b), only(&b, &a))
}

/// Entry point of `shared-directory DIR HOST SECONDS SEED`, the worker on one host.
pub fn run_worker(dir: &Path, host: u64, seconds: u64, seed: u64) -> Result<ExitCode> {
    let rng = Rng::from_parts(&[seed, host]);
    let mut c = Worker {
        dir: dir.into(),
        host,
        rng,
        own: Vec::new(),
        next: 0,
        counts: BTreeMap::new(),
        slowest: (Duration::ZERO, ""),
    };
    let started = Instant::now();
    while started.elapsed() < Duration::from_secs(seconds) {
        c.step()?;
    }
    c.counts.iter().for_each(|(kind, n)| println!("{kind} {n}"));
    println!("slowest {} {}ms", c.slowest.1, c.slowest.0.as_millis());
    Ok(ExitCode::SUCCESS)
}

struct Worker {
    dir: PathBuf,
    host: u64,
    rng: Rng,
    own: Vec<PathBuf>,
    next: u64,
    counts: BTreeMap<&'static str, u64>,
    slowest: (Duration, &'static str),
}

impl Worker {
    fn step(&mut self) -> Result<()> {
        match self.rng.below(10) {
            0..3 => self.create(),
            3..5 => self.rename(),
            5..7 => self.remove(),
            7 => self.create_private(),
            8 => self.rename_private(),
            _ => self.list(),
        }
    }
    /// Runs one system call, recording its count and latency.
    fn call<T>(&mut self, name: &'static str, f: impl FnOnce() -> std::io::Result<T>) -> std::io::Result<T> {
        let started = Instant::now();
        let r = f();
        self.slowest = self.slowest.max((started.elapsed(), name));
        self.count("operations");
        r
    }
    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }
    fn report_error(&self, what: &str) {
        println!("wrong {what}");
    }
    fn random_shared_path(&self) -> PathBuf {
        self.dir.join(format!("all-{}", self.rng.below(SHARED_NAMES)))
    }
    /// Creates a shared name, unless another host has already created it.
    fn create(&mut self) -> Result<()> {
        let path = self.random_shared_path();
        match self.call("create", || File::options().write(true).create_new(true).open(&path)) {
            Ok(mut file) => {
                self.count("made");
                self.next += 1;
                let stamp = format!("host{} {}\n", self.host, self.next);
                Ok(self.call("write", || file.write_all(stamp.as_bytes()))?)
            }
            Err(e) => self.allow(e, "create", ErrorKind::AlreadyExists),
        }
    }
    fn rename(&mut self) -> Result<()> {
        let (from, to) = (self.random_shared_path(), self.random_shared_path());
        if from == to {
            return Ok(());
        }
        match self.call("rename", || rename(&from, &to)) {
            Ok(()) => self.count("renamed"),
            Err(e) if e.kind() == ErrorKind::AlreadyExists => {}
            Err(e) => self.allow(e, "rename", ErrorKind::NotFound)?,
        }
        Ok(())
    }
    fn remove(&mut self) -> Result<()> {
        let path = self.random_shared_path();
        match self.call("unlink", || std::fs::remove_file(&path)) {
            Ok(()) => self.count("removed"),
            Err(e) => self.allow(e, "unlink", ErrorKind::NotFound)?,
        }
        Ok(())
    }
    fn allow(&self, e: std::io::Error, name: &str, allowed: ErrorKind) -> Result<()> {
        if e.kind() != allowed {
            self.report_error(&format!("{name} of a shared name failed: {e}"));
        }
        Ok(())
    }
    /// Creates a private file. No other host uses its name, so operations on it must succeed.
    fn create_private(&mut self) -> Result<()> {
        self.next += 1;
        let path = self.dir.join(format!("own{}-{}", self.host, self.next));
        if let Err(e) = self.call("create", || File::create_new(&path)) {
            self.report_error(&format!("create of a private file failed: {e}"));
            return Ok(());
        }
        self.own.push(path);
        Ok(())
    }
    /// Renames a private file, checks both names and sometimes removes it.
    fn rename_private(&mut self) -> Result<()> {
        if self.own.is_empty() {
            return Ok(());
        }
        let i = self.rng.below(self.own.len() as u64) as usize;
        let from = self.own.swap_remove(i);
        self.next += 1;
        let to = self.dir.join(format!("own{}-{}", self.host, self.next));
        if let Err(e) = self.call("rename", || rename(&from, &to)) {
            self.report_error(&format!("rename of a private file failed: {e}"));
            return Ok(());
        }
        if self.call("stat", || from.symlink_metadata()).is_ok() {
            self.report_error("the old name of a private file still exists after a rename");
        }
        if let Err(e) = self.call("stat", || to.symlink_metadata()) {
            self.report_error(&format!("stat of a renamed private file failed: {e}"));
        }
        if self.own.len() < PRIVATE_FILES && !self.rng.one_in(3) {
            self.own.push(to);
            return Ok(());
        }
        if let Err(e) = self.call("unlink", || std::fs::remove_file(&to)) {
            self.report_error(&format!("unlink of a private file failed: {e}"));
        }
        Ok(())
    }
    fn list(&mut self) -> Result<()> {
        let dir = self.dir.clone();
        let names = || std::fs::read_dir(&dir)?.map(|e| Ok(e?.path())).collect::<std::io::Result<Vec<PathBuf>>>();
        let found = self.call("list", names)?;
        let mine = format!("own{}-", self.host);
        let is_mine = |p: &&PathBuf| p.file_name().is_some_and(|n| n.to_string_lossy().starts_with(&mine));
        let own: BTreeSet<&PathBuf> = found.iter().filter(is_mine).collect();
        if own != self.own.iter().collect() {
            self.report_error(&format!("the listing has {} private files, expected {}", own.len(), self.own.len()));
        }
        Ok(())
    }
}

/// Renames a file unless the new name exists.
fn rename(from: &Path, to: &Path) -> std::io::Result<()> {
    renameat2(AT_FDCWD, from, AT_FDCWD, to, RenameFlags::RENAME_NOREPLACE).map_err(|e: Errno| e.into())
}
