//! Runs shell commands on hosts as an operator would, and sets up a password-protected cluster `mycl` whose servers run
//! as services.

use super::cluster::SIZES;
use super::host::CONFIG_DIR;
use super::{HostOptions, Hosts, address};
use crate::product::{CommandOutput, Product};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

/// The password of the cluster `mycl`.
pub const PASSWORD: &str = "correct-horse-battery";
const TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// What `init` and `join` write, apart from `/etc/pstorage` and `/run`.
const SYSTEM_DIRECTORIES: &str = "/var/lib /var/log /srv /etc/init.d /etc/rc?.d /etc/runlevels /etc/systemd/system";

/// A root shell on every host, with `pstorage` on its path.
pub struct Operator {
    pub hosts: Hosts,
    path: String,
    has_system_directories: bool,
    prologues: BTreeMap<usize, String>,
}

impl Operator {
    /// Creates `count` hosts in `dir`, with the binary installed but no cluster.
    pub fn new(dir: &Path, count: usize, options: &HostOptions) -> Result<Operator> {
        std::fs::create_dir_all(dir)?;
        let product = Product::install(dir)?;
        for link in ["pstorage-mount", "pstorage-eventlog", "pstorage-hwflush-check"] {
            std::os::unix::fs::symlink(product.exe(), dir.join(link))?;
        }
        let path = format!("{}:{}", dir.display(), std::env::var("PATH").context("PATH is not set")?);
        let hosts = Hosts::new(&dir.join("hosts"), count, options)?;
        Ok(Operator { hosts, path, has_system_directories: false, prologues: BTreeMap::new() })
    }
    /// Like [`Self::new`], for `init` and `join`: the commands run without `PSTORAGE_CONFIG`, and each host has its own
    /// `/var/lib`, `/srv` and init scripts on its disk.
    pub fn with_system_directories(program: &Path, dir: &Path, count: usize) -> Result<Operator> {
        std::fs::create_dir_all(dir)?;
        Product::install_from(program, dir)?;
        let path = format!("{}:{}", dir.display(), std::env::var("PATH").context("PATH is not set")?);
        let hosts = Hosts::new(&dir.join("hosts"), count, &HostOptions::default())?;
        let mut operator = Operator { hosts, path, has_system_directories: true, prologues: BTreeMap::new() };
        (1..=count).try_for_each(|host| operator.mount_system_directories(host))?;
        Ok(operator)
    }
    fn mount_system_directories(&mut self, host: usize) -> Result<()> {
        let bind = r#"if [ -d $dir ]; then mkdir -p system$dir; mount --bind system$dir $dir; fi"#;
        self.run_ok(host, &format!("mount -t tmpfs tmpfs /run; for dir in {SYSTEM_DIRECTORIES}; do {bind}; done"))
            .map(drop)
    }
    /// Starts a host with system directories, and runs its init scripts. Like init, it ignores their failures.
    pub fn boot(&mut self, host: usize) -> Result<()> {
        self.hosts.start(host)?;
        self.mount_system_directories(host)?;
        self.run_ok(host, "for script in /etc/rc2.d/S*; do env -i PATH=$PATH $script start || :; done").map(drop)
    }
    /// Starts a host with empty system directories, as after a new installation.
    pub fn reinstall(&mut self, host: usize) -> Result<()> {
        self.hosts.start(host)?;
        self.run_ok(host, "rm -r system; find /etc/pstorage -mindepth 1 -delete")?;
        self.mount_system_directories(host)
    }
    /// Runs this line before each further script on a host, including its boot scripts.
    pub fn set_prologue(&mut self, host: usize, line: String) {
        self.prologues.insert(host, line);
    }
    /// Builds a command that runs `script` on a host, in its disk directory, and stops at the first error.
    pub fn command(&mut self, host: usize, script: &str) -> Result<Command> {
        let script = self.prologues.get(&host).map_or(script.into(), |line| format!("{line}\n{script}"));
        let host = self.hosts.host(host);
        let mut command = host.command("sh")?;
        // With `PSTORAGE_CONFIG` set, services log there instead of in the machine's /var/log.
        command
            .args(["-ec", &script])
            .env("PATH", &self.path)
            .env("PSTORAGE_CONFIG", CONFIG_DIR)
            .current_dir(host.disk());
        if self.has_system_directories {
            command.env_remove("PSTORAGE_CONFIG");
        }
        Ok(command)
    }
    /// Runs a script and returns its output, whatever the exit status.
    pub fn run(&mut self, host: usize, script: &str) -> Result<CommandOutput> {
        let command = self.command(host, script)?;
        self.hosts.host(host).run(command, TIMEOUT)
    }
    /// Runs a script and returns its standard output. Fails unless it succeeds.
    pub fn run_ok(&mut self, host: usize, script: &str) -> Result<String> {
        self.retry_for(host, script, Duration::ZERO)
    }
    /// Repeats a script until it succeeds, and returns its standard output.
    pub fn retry(&mut self, host: usize, script: &str) -> Result<String> {
        self.retry_for(host, script, TIMEOUT)
    }
    fn retry_for(&mut self, host: usize, script: &str, timeout: Duration) -> Result<String> {
        let started = Instant::now();
        loop {
            let CommandOutput { status, stdout, stderr, .. } = self.run(host, script)?;
            if status.success() {
                return Ok(stdout);
            }
            ensure!(started.elapsed() < timeout, "host{host}: `{script}` failed with {status}: {stdout}{stderr}");
            std::thread::sleep(RETRY_INTERVAL);
        }
    }
    /// Checks that a script exits with `code` and prints `expected`. Returns its standard output and standard error.
    pub fn expect_output(&mut self, host: usize, script: &str, code: i32, expected: &str) -> Result<String> {
        let CommandOutput { status, stdout, stderr, .. } = self.run(host, script)?;
        let all = stdout + &stderr;
        let good = status.code() == Some(code) && all.contains(expected);
        ensure!(
            good,
            "host{host}: expected `{script}` to exit with {code} and print `{expected}`, but got {status}: {all}"
        );
        Ok(all)
    }
    /// Runs a script and parses its output as JSON.
    pub fn json(&mut self, host: usize, script: &str) -> Result<Value> {
        let out = self.run_ok(host, script)?;
        serde_json::from_str(&out).with_context(|| format!("`{script}` printed no valid JSON: {out}"))
    }

    /// Creates a cluster with three replicas and authenticates all hosts. Host N of the first three runs metadata
    /// server N in `mds` and chunk server 1024 + N in `cs`. They serve metrics on ports 2521 and 2530, and events go to
    /// the socket `/etc/pstorage/syslog`.
    pub fn create_cluster(&mut self) -> Result<()> {
        for n in 1..=self.hosts.count() {
            self.run_ok(
                n,
                "cd /etc/pstorage; printf 'metrics = 127.0.0.1:2521\\nsyslog = %s/syslog\\n' $PWD > mds.config",
            )?;
            self.run_ok(n, "echo 'metrics = 127.0.0.1:2530-2539' > /etc/pstorage/cs.config")?;
            let (own, first) = (address(n), address(1));
            let begin = if n == 1 { format!("make-mds -I -a {own} -r mds") } else { format!("-b {first} auth-node") };
            self.run_ok(n, &format!("echo {PASSWORD} | pstorage -c mycl {begin} -P"))?;
            if matches!(n, 2 | 3) {
                self.run_ok(n, &format!("pstorage -c mycl make-mds -a {own} -r mds"))?;
            }
            if n <= 3 {
                self.run_ok(n, "pstorage service mdsd start")?;
                self.add_cs(n)?;
            }
        }
        self.retry(1, r#"test $(pstorage stat --json | grep -o '"voter":true' | wc -l) = 3"#)?;
        self.run_ok(1, "pstorage set-attr -p -R / replicas=3:2").map(drop)
    }
    /// Creates and starts a chunk server in `cs`.
    pub fn add_cs(&mut self, host: usize) -> Result<()> {
        self.run_ok(host, &format!("pstorage -c mycl make-cs -r cs {}; pstorage service csd start", SIZES.join(" ")))
            .map(drop)
    }
    /// Mounts the cluster at `/mnt/mycl`, with metrics on port 2590 and its log next to the servers' logs.
    pub fn mount(&mut self, host: usize) -> Result<()> {
        self.run_ok(host, "mkdir -p /mnt/mycl /etc/pstorage/log")?;
        self.run_ok(host, "pstorage-mount -c mycl -l /etc/pstorage/log/mount.log -o metrics=127.0.0.1:2590 /mnt/mycl")
            .map(drop)
    }
    /// Returns the id of the metadata leader as seen from `host`.
    pub fn leader(&mut self, host: usize) -> Result<usize> {
        let report: Value =
            serde_json::from_str(&self.retry(host, r#"pstorage stat --json | grep '"current":true'"#)?)?;
        Ok(report["answered_by"].as_u64().context("`stat` output has no `answered_by`")? as usize)
    }
}
