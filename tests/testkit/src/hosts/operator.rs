//! Hosts as an operator sees them: lines for a shell that finds the program, and a cluster `mycl` with a password, run as services.

use super::cluster::SIZES;
use super::host::CONFIG;
use super::{Hosts, Make, address};
use crate::product::{Product, Said};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

/// The cluster's.
pub const PASSWORD: &str = "correct-horse-battery";
const PATIENCE: Duration = Duration::from_secs(120);
const AGAIN: Duration = Duration::from_millis(500);

/// Root on all hosts.
pub struct Operator {
    /// The hosts.
    pub hosts: Hosts,
    path: String,
}

impl Operator {
    /// So many hosts below the folder `dir`, with the program and nothing else.
    pub fn new(dir: &Path, count: usize, make: &Make) -> Result<Operator> {
        std::fs::create_dir_all(dir)?;
        let product = Product::copied(dir)?;
        for link in ["pstorage-mount", "pstorage-eventlog", "pstorage-hwflush-check"] {
            std::os::unix::fs::symlink(product.exe(), dir.join(link))?;
        }
        let path = format!("{}:{}", dir.display(), std::env::var("PATH").context("PATH")?);
        Ok(Operator { hosts: Hosts::new(&dir.join("hosts"), count, make)?, path })
    }
    /// A script for a host, which runs in the folder of its disk and ends at its first error.
    pub fn command(&mut self, host: usize, script: &str) -> Result<Command> {
        let host = self.hosts.host(host);
        let mut command = host.command("sh")?;
        // With a folder named, services log into it and not into the machine's /var/log.
        command.args(["-ec", script]).env("PATH", &self.path).env("PSTORAGE_CONFIG", CONFIG).current_dir(host.disk());
        Ok(command)
    }
    /// Runs it, whatever it answers.
    pub fn call(&mut self, host: usize, script: &str) -> Result<Said> {
        let command = self.command(host, script)?;
        self.hosts.host(host).run(command, PATIENCE)
    }
    /// Its output; an error unless it succeeds.
    pub fn must(&mut self, host: usize, script: &str) -> Result<String> {
        self.within(host, script, Duration::ZERO)
    }
    /// Repeats it until it succeeds.
    pub fn until(&mut self, host: usize, script: &str) -> Result<String> {
        self.within(host, script, PATIENCE)
    }
    fn within(&mut self, host: usize, script: &str, most: Duration) -> Result<String> {
        let begun = Instant::now();
        loop {
            let Said { status, out, err, .. } = self.call(host, script)?;
            if status.success() {
                return Ok(out);
            }
            ensure!(begun.elapsed() < most, "host{host}: `{script}` ended with {status}: {out}{err}");
            std::thread::sleep(AGAIN);
        }
    }
    /// It ends with this code and says these words; all that it said.
    pub fn says(&mut self, host: usize, script: &str, code: i32, words: &str) -> Result<String> {
        let Said { status, out, err, .. } = self.call(host, script)?;
        let all = out + &err;
        let good = status.code() == Some(code) && all.contains(words);
        ensure!(good, "host{host}: `{script}` should end with {code} and say `{words}`; {status}: {all}");
        Ok(all)
    }
    /// Its output as JSON.
    pub fn json(&mut self, host: usize, script: &str) -> Result<Value> {
        let out = self.must(host, script)?;
        serde_json::from_str(&out).with_context(|| format!("`{script}` said no JSON: {out}"))
    }

    /// Makes the cluster: all hosts are let in, host N of the first three has metadata server N in `mds` and chunk server 1024 + N
    /// in `cs`; three copies. Metrics are at the ports 2521 and 2530 of each, events go to the socket `/etc/pstorage/syslog`.
    pub fn found(&mut self) -> Result<()> {
        for n in 1..=self.hosts.count() {
            self.must(
                n,
                "cd /etc/pstorage; printf 'metrics = 127.0.0.1:2521\\nsyslog = %s/syslog\\n' $PWD > mds.config",
            )?;
            self.must(n, "echo 'metrics = 127.0.0.1:2530-2539' > /etc/pstorage/cs.config")?;
            let (own, first) = (address(n), address(1));
            let begin = if n == 1 { format!("make-mds -I -a {own} -r mds") } else { format!("-b {first} auth-node") };
            self.must(n, &format!("echo {PASSWORD} | pstorage -c mycl {begin} -P"))?;
            if matches!(n, 2 | 3) {
                self.must(n, &format!("pstorage -c mycl make-mds -a {own} -r mds"))?;
            }
            if n <= 3 {
                self.must(n, "pstorage service mdsd start")?;
                self.add_cs(n)?;
            }
        }
        self.until(1, r#"test $(pstorage stat --json | grep -o '"voter":true' | wc -l) = 3"#)?;
        self.must(1, "pstorage set-attr -p -R / replicas=3:2").map(drop)
    }
    /// Makes a chunk server in `cs` and starts it.
    pub fn add_cs(&mut self, host: usize) -> Result<()> {
        self.must(host, &format!("pstorage -c mycl make-cs -r cs {}; pstorage service csd start", SIZES.join(" ")))
            .map(drop)
    }
    /// Mounts the cluster at `/mnt/mycl`, with metrics at port 2590 and a log beside those of the servers.
    pub fn mount(&mut self, host: usize) -> Result<()> {
        self.must(host, "mkdir -p /mnt/mycl /etc/pstorage/log")?;
        self.must(host, "pstorage-mount -c mycl -l /etc/pstorage/log/mount.log -o metrics=127.0.0.1:2590 /mnt/mycl")
            .map(drop)
    }
    /// The metadata server that leads, as a host is told.
    pub fn leader(&mut self, host: usize) -> Result<usize> {
        let report: Value =
            serde_json::from_str(&self.until(host, r#"pstorage stat --json | grep '"current":true'"#)?)?;
        Ok(report["answered_by"].as_u64().context("`stat` does not say who answered")? as usize)
    }
}
