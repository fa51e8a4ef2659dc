//! The hosts, as the threads of the test share them.

use super::layout::{DISKS_MIB, METADATA_HOSTS, PEER_HOST, disk_count, room, services};
use super::monitor::Monitor;
use anyhow::{Context, Result, ensure};
use nix::unistd::Pid;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use testkit::forgetfs;
use testkit::hosts::{HostOptions, Hosts, PASSWORD, address};
use testkit::product::{self, CommandOutput};
use testkit::rng::Rng;

/// The size of the system disk, which has the metadata server.
const DISK_MIB: u64 = 2048;
/// Guards against hangs. A command may wait for the longest fault and the recovery from it.
pub const TIMEOUT: Duration = Duration::from_secs(300);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A process on a host.
pub struct Running {
    pub pid: Pid,
    /// The subcommand of `pstorage`, or else the name of the program.
    pub kind: String,
    pub is_product: bool,
}

pub struct Site {
    /// `None` once the test has ended.
    hosts: Mutex<Option<Hosts>>,
    pub dir: PathBuf,
    pub monitor: Monitor,
    rng: Rng,
}

impl Site {
    pub fn new(dir: &Path, seed: u64) -> Result<Site> {
        std::fs::write(dir.join("host.sh"), include_str!("host.sh"))?;
        let disk = forgetfs::Options { seed, ..forgetfs::Options::default() };
        let options = HostOptions { power_loss: Some(disk), disk_mib: Some(DISK_MIB), data_disks_mib: &DISKS_MIB };
        let hosts = Mutex::new(Some(Hosts::new(&dir.join("hosts"), PEER_HOST, &options)?));
        Ok(Site { hosts, dir: dir.into(), monitor: Monitor::new(), rng: Rng::seeded(seed) })
    }

    /// Other threads wait meanwhile.
    pub fn with_hosts<T>(&self, action: impl FnOnce(&mut Hosts) -> Result<T>) -> Result<T> {
        action(self.hosts.lock().unwrap_or_else(PoisonError::into_inner).as_mut().context("the test has ended")?)
    }

    /// Kills all hosts, and unmounts their disks.
    pub fn destroy(&self) {
        self.hosts.lock().unwrap_or_else(PoisonError::into_inner).take();
    }

    pub fn host_dir(&self, host: usize) -> PathBuf {
        self.dir.join(format!("hosts/host{host}"))
    }

    /// Runs a script that can use `host.sh`, and returns its output, whatever the exit status.
    pub fn run(&self, host: usize, script: &str) -> Result<CommandOutput> {
        let mut command = self.with_hosts(|hosts| hosts.host(host).command("bash"))?;
        command.args(["-c", &format!(". ./host.sh\n{script}")]).current_dir(&self.dir);
        command.env("SHARED", &self.dir).env("HOST", self.host_dir(host)).env("SERVICES", services(host).join(" "));
        command.env("ROOM", room(host)).env("DISK_COUNT", disk_count(host).to_string());
        command.env("ADDRESS", address(host).to_string()).env("PASSWORD", PASSWORD);
        command.env("METADATA_SERVERS", METADATA_HOSTS.map(|host| format!("{}:2510", address(host))).join(" "));
        product::run(command, script, &self.dir, TIMEOUT)
    }

    /// Returns the standard output of a script, which must succeed.
    pub fn sh(&self, host: usize, script: &str) -> Result<String> {
        let CommandOutput { status, stdout, stderr, .. } = self.run(host, script)?;
        ensure!(status.success(), "host{host}: `{script}` failed with {status}: {}", stderr.trim().replace('\n', "; "));
        Ok(stdout)
    }

    /// Returns what `pstorage ARGS --json` prints, whatever the exit status.
    pub fn json(&self, host: usize, args: &str) -> Result<Value> {
        let output = self.run(host, &format!("exec pstorage {args} --json"))?;
        product::parse_json(&output.stdout).with_context(|| format!("host{host}: `{args}`: {}", output.stderr.trim()))
    }

    /// Chooses one of these hosts, if possible one that no fault affects.
    pub fn pick(&self, hosts: impl IntoIterator<Item = usize>) -> usize {
        let all = Vec::from_iter(hosts);
        let spared = Vec::from_iter(all.iter().copied().filter(|host| !self.monitor.is_victim(*host)));
        let choice = if spared.is_empty() { all } else { spared };
        choice[self.rng.below(choice.len() as u64) as usize]
    }

    pub fn processes(&self, host: usize) -> Result<Vec<Running>> {
        let pids = self.with_hosts(|hosts| Ok(hosts.host(host).namespaces()?.processes()))?;
        let describe = |pid: Pid| {
            let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
            let mut words = line.split('\0');
            let program = words.next()?.rsplit('/').next().filter(|name| !name.is_empty())?;
            let is_product = ["pstorage", "exe"].contains(&program);
            // Each global option has a value.
            let mut kind = if is_product { words.next()? } else { program };
            while kind.starts_with('-') {
                kind = words.nth(usize::from(!kind.contains('=')))?;
            }
            Some(Running { pid, kind: kind.into(), is_product })
        };
        Ok(pids.into_iter().filter_map(describe).collect())
    }

    /// Repeats `attempt` until it succeeds, and otherwise fails with its last error. It gives up once the test has failed.
    pub fn retry<T>(&self, what: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
        let started = Instant::now();
        loop {
            self.monitor.ensure_not_aborted()?;
            match attempt() {
                Err(_) if started.elapsed() < TIMEOUT => std::thread::sleep(RETRY_INTERVAL),
                result => return result.with_context(|| format!("timed out waiting for {what}")),
            }
        }
    }
}
