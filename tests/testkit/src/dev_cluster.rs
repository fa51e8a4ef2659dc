//! Starts, queries and stops a `pstorage dev` cluster, and cleans it up even if the test fails.

use crate::library_client::ClusterAddress;
use crate::process::{Process, wait_until};
use crate::product::{CommandOutput, Product, kill_servers_below, servers_below};
use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use types::{ClusterId, MdsId};

/// The timeout for starting, stopping and querying the cluster.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The interval and maximum number of polls while waiting for a counter to settle.
const SETTLE_INTERVAL: Duration = Duration::from_secs(2);
const SETTLE_MAX_POLLS: u32 = 20;

/// A cluster run by `pstorage dev`. Dropping it stops the cluster.
pub struct DevCluster {
    product: Product,
    name: String,
    dir: PathBuf,
    durability: &'static str,
    mount: Option<PathBuf>,
    process: Option<Process>,
    starts: usize,
}

impl DevCluster {
    /// Describes a cluster in `dir`, which need not exist, without starting it.
    pub fn new(product: &Product, dir: &Path, durability: &'static str) -> DevCluster {
        let name = format!("e2e-{}-{durability}", std::process::id());
        DevCluster {
            product: product.clone(),
            name,
            dir: dir.into(),
            durability,
            mount: None,
            process: None,
            starts: 0,
        }
    }
    /// Makes the cluster mount itself on the existing directory `point` while it runs.
    pub fn mounted_on(mut self, point: &Path) -> DevCluster {
        self.mount = Some(point.into());
        self
    }
    pub fn name(&self) -> &str {
        &self.name
    }
    /// Returns the cluster's directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }
    fn log(&self) -> PathBuf {
        self.dir.with_extension("log")
    }
    /// Starts the cluster and returns the time it took to become ready.
    pub fn start(&mut self) -> Result<Duration> {
        self.start_wrapped(|c| c)
    }
    /// Like [`Self::start`], but lets `wrap` modify or wrap the `pstorage dev` command.
    pub fn start_wrapped(&mut self, wrap: impl FnOnce(Command) -> Command) -> Result<Duration> {
        let mut c = Command::new(self.product.exe());
        c.args(["dev", "--name", &self.name, "--durability", self.durability, "--dir"]).arg(&self.dir);
        if let Some(point) = &self.mount {
            c.arg("--mount").arg(point);
        }
        let started = Instant::now();
        let p = self.process.insert(Process::start("dev", wrap(c), &self.dir.with_extension("log"))?);
        p.wait_for(" is ready ", self.starts, TIMEOUT)?;
        let elapsed = started.elapsed();
        self.starts += 1;
        Ok(elapsed)
    }
    /// Stops the cluster with SIGINT and returns the time it took to exit.
    pub fn stop(&mut self) -> Result<Duration> {
        let Some(mut p) = self.process.take() else { bail!("`pstorage dev` is not running") };
        let started = Instant::now();
        p.signal(Signal::SIGINT)?;
        let status = p.wait(TIMEOUT)?;
        let elapsed = started.elapsed();
        let output = p.output()?;
        if !status.success() || output.contains("did not stop in time; killing it") {
            bail!("`pstorage dev` exited with {status}; last output: {}", tail(&output));
        }
        match servers_below(&self.dir).first() {
            Some((repo, pid)) => {
                bail!("`pstorage dev` has exited, but {} (pid {pid}) is still running", repo.display())
            }
            None => Ok(elapsed),
        }
    }
    /// Fails if `pstorage dev` has exited unexpectedly.
    pub fn check(&mut self) -> Result<()> {
        let Some(p) = &mut self.process else { bail!("`pstorage dev` is not running") };
        match p.try_wait()? {
            Some(status) => {
                bail!("`pstorage dev` exited unexpectedly with {status}; last output: {}", tail(&p.output()?))
            }
            None => Ok(()),
        }
    }
    /// Runs `pstorage -c NAME ARGS` and fails unless it succeeds.
    pub fn run_ok(&self, args: &[&str], timeout: Duration) -> Result<CommandOutput> {
        let all: Vec<&str> = ["-c", &self.name].into_iter().chain(args.iter().copied()).collect();
        self.product.run_ok(&all, timeout)
    }
    /// Builds the command `pstorage -c NAME`, to which the caller adds arguments.
    pub fn command(&self) -> Command {
        let mut c = Command::new(self.product.exe());
        c.args(["-c", &self.name]);
        c
    }
    /// Starts `pstorage -c NAME ARGS` in the background.
    pub fn spawn(&self, what: &str, args: &[&str]) -> Result<Process> {
        let mut c = self.command();
        c.args(args);
        Ok(Process::start(what, c, &self.log().with_file_name("begun.log"))?)
    }
    /// Returns the output of `status --json`, whether or not the cluster is healthy.
    pub fn status(&self) -> Result<Value> {
        let output = self.product.run(&["-c", &self.name, "status", "--json"], TIMEOUT)?;
        crate::product::parse_json(&output.stdout).with_context(|| {
            format!("`status` exited with {} and printed no valid JSON: {}", output.status, output.stderr.trim())
        })
    }
    /// Waits until `status` reports a healthy cluster: all servers respond and all chunks are fully replicated.
    pub fn wait_healthy(&self, timeout: Duration) -> Result<Duration> {
        wait_healthy(timeout, || self.status())
    }
    /// Returns a chunk server counter from `status`, for the repository named `of` or summed over all servers. Waits
    /// until two consecutive polls agree. The polls are further apart than the servers' reporting interval and the
    /// mounts' write-back delay.
    pub fn settled_counter(&self, of: Option<&str>, count: &str) -> Result<u64> {
        let id = of.map(|name| self.server_id(name)).transpose()?;
        let poll = || {
            let status = self.status()?;
            let servers = status["report"]["cs"].as_array().context("status lists no chunk servers")?;
            let selected = servers.iter().filter(|c| id.as_ref().is_none_or(|id| c["id"] == *id));
            let counts =
                selected.map(|c| c[count].as_u64().with_context(|| format!("status has no counter `{count}`")));
            counts.sum::<Result<u64>>()
        };
        let mut before = poll()?;
        for _ in 0..SETTLE_MAX_POLLS {
            std::thread::sleep(SETTLE_INTERVAL);
            let now = poll()?;
            if now == before {
                return Ok(now);
            }
            before = now;
        }
        bail!("`{count}` was still changing {} s after the last write", (SETTLE_INTERVAL * SETTLE_MAX_POLLS).as_secs())
    }
    fn server_id(&self, name: &str) -> Result<Value> {
        let text = std::fs::read_to_string(self.dir.join(name).join("cs.json"))?;
        Ok(serde_json::from_str::<Value>(&text)?["id"].clone())
    }
    /// Returns the id of the metadata leader.
    pub fn leader(&self) -> Result<u64> {
        let status = self.status()?;
        let servers = status["report"]["mds"].as_array().context("status lists no metadata servers")?;
        let leader = servers.iter().find(|m| m["leader"] == true).and_then(|m| m["id"].as_u64());
        leader.context("status reports no leader")
    }
    /// Sends SIGKILL to the server whose repository is `name`, and returns the time of the kill.
    pub fn kill9(&self, name: &str) -> Result<Instant> {
        let pid = self.pid(name).with_context(|| format!("{name} is not running"))?;
        kill(pid, Signal::SIGKILL).with_context(|| format!("failed to kill {name}"))?;
        Ok(Instant::now())
    }
    /// Suspends the `pstorage dev` process so that it does not restart dead servers, until [`Self::resume_restarts`].
    /// The servers keep running.
    pub fn pause_restarts(&self) -> Result<()> {
        self.signal_supervisor(Signal::SIGSTOP)
    }
    /// Lets `pstorage dev` restart dead servers again.
    pub fn resume_restarts(&self) -> Result<()> {
        self.signal_supervisor(Signal::SIGCONT)
    }
    fn signal_supervisor(&self, signal: Signal) -> Result<()> {
        let p = self.process.as_ref().context("`pstorage dev` is not running")?;
        crate::process::send_signal(Pid::from_raw(p.pid().cast_signed()), signal)
            .with_context(|| format!("failed to send {signal} to `pstorage dev`"))
    }
    /// Returns the log of the server whose repository is `name`.
    pub fn server_log(&self, name: &str) -> Result<String> {
        let path = self.dir.join(format!("{name}.log"));
        std::fs::read_to_string(&path).with_context(|| format!("failed to read `{}`", path.display()))
    }
    /// Returns the process id of the server whose repository is `name`, such as `mds1` or `cs2`.
    pub fn pid(&self, name: &str) -> Option<Pid> {
        let repo = self.dir.join(name);
        servers_below(&self.dir).into_iter().find(|(r, _)| *r == repo).map(|(_, p)| p)
    }
    /// Returns what a client needs to connect to the cluster.
    pub fn address(&self) -> Result<ClusterAddress> {
        read_cluster_address(&self.dir.join("mds1"))
    }
}

impl Drop for DevCluster {
    fn drop(&mut self) {
        if self.process.is_some()
            && let Err(e) = self.stop()
        {
            eprintln!("failed to stop the cluster: {e:#}");
        }
        self.process = None;
        kill_servers_below(&self.dir);
        if let Some(point) = &self.mount {
            crate::mounts::clean_up(point);
        }
        remove_cluster_config(&self.name);
    }
}

/// Polls `status` until it reports `healthy`, and returns the time this took.
pub fn wait_healthy(timeout: Duration, mut status: impl FnMut() -> Result<Value>) -> Result<Duration> {
    let started = Instant::now();
    loop {
        let check_start = Instant::now();
        // Errors are expected while servers restart, so keep polling.
        let now = status();
        if let Ok(s) = &now
            && s["healthy"] == Value::Bool(true)
        {
            return Ok(started.elapsed());
        }
        if started.elapsed() > timeout {
            bail!("timed out after {} s waiting for a healthy cluster: {now:#?}", timeout.as_secs());
        }
        crate::process::pause_after_check(check_start);
    }
}

/// Polls `status` until exactly `count` metadata servers are voting and alive.
pub fn wait_voters(count: usize, timeout: Duration, mut status: impl FnMut() -> Result<Value>) -> Result<()> {
    let is_live_voter = |m: &&Value| m["voter"] == true && m["alive"] == true;
    wait_until("the metadata servers to become voters", timeout, || {
        let status = status().unwrap_or_default();
        status["report"]["mds"].as_array().is_some_and(|all| all.iter().filter(is_live_voter).count() == count)
    })?;
    Ok(())
}

/// Reads the cluster's identity and client addresses from a metadata server's repository.
pub fn read_cluster_address(repo: &Path) -> Result<ClusterAddress> {
    let path = repo.join("mds.json");
    let text = std::fs::read_to_string(&path).with_context(|| format!("failed to read `{}`", path.display()))?;
    let v: Value = serde_json::from_str(&text).with_context(|| format!("failed to parse `{}`", path.display()))?;
    let parse = || -> Option<ClusterAddress> {
        let cluster = ClusterId(u128::from_str_radix(v["cluster_id"].as_str()?, 16).ok()?);
        let mut mds = Vec::new();
        for p in v["peers"].as_array()? {
            let lower: SocketAddr = p[1].as_str()?.parse().ok()?;
            let id = MdsId(u32::try_from(p[0].as_u64()?).ok()?);
            mds.push((id, SocketAddr::new(lower.ip(), lower.port() + 1)));
        }
        Some(ClusterAddress { cluster, name: v["cluster"].as_str()?.into(), mds })
    };
    parse().with_context(|| format!("`{}` has no valid cluster id, name or peer list", path.display()))
}

/// Removes the configuration that `pstorage dev` wrote for cluster `name` outside its directory.
fn remove_cluster_config(name: &str) {
    let var = |v: &str| std::env::var_os(v).map(PathBuf::from);
    let user = var("XDG_CONFIG_HOME").or_else(|| var("HOME").map(|h| h.join(".config"))).map(|d| d.join("pstorage"));
    for dir in [Some(PathBuf::from("/etc/pstorage")), user].into_iter().flatten() {
        let own = dir.join("clusters").join(name);
        if own.exists()
            && let Err(e) = std::fs::remove_dir_all(&own)
        {
            eprintln!("failed to remove {}: {e}", own.display());
        }
    }
}

fn tail(output: &str) -> String {
    let lines: Vec<&str> = output.lines().collect();
    lines[lines.len().saturating_sub(8)..].join("\n")
}
