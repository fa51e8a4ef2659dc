//! pstorage set up as in the manual, with default sizes: three metadata servers, three chunk servers and a mount.

use super::gigabit::Gigabit;
use super::{Blocks, CLASSIC, Copies, Done, Extent, FILE, Row, SEALED, Setting, System, mounted};
use crate::compare::library;
use crate::compare::sandbox::{ADDRESS, Site};
use anyhow::{Context, Result};
use nix::unistd::Pid;
use serde_json::Value;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use testkit::dev_cluster::{wait_healthy, wait_voters};
use testkit::extra_mount::{allow_ring, queue_of};
use testkit::hosts::PASSWORD;
use testkit::product::Product;

const CLUSTER: &str = "versus";
/// The directory in which pstorage registers clusters.
const CONFIG: &str = "/etc/pstorage";
/// The directory whose files have durability `sync`.
const SYNC: &str = "sync";
/// The number of metadata servers and of chunk servers.
const SERVERS: usize = 3;
/// The exit code of `status` when the cluster responds but is not healthy.
const UNHEALTHY: u8 = 3;
const START_MAX: Duration = Duration::from_secs(60);

/// A running pstorage cluster.
pub struct Pstorage {
    name: &'static str,
    site: Site,
    product: Product,
    exe: String,
    dir: String,
    /// The FUSE transport of the mount.
    queue: &'static str,
    protection: String,
    setting: Setting,
    /// The durability of the directory in use, as reported by the cluster.
    durability: String,
    /// A second cluster, started for the first workload that needs it.
    gigabit: Option<Gigabit>,
}

impl Pstorage {
    /// Starts a cluster from `binary`, or else from the binary next to this program. [`CLASSIC`] uses the classic FUSE
    /// queue, and [`SEALED`] uses a password.
    pub fn start(name: &'static str, binary: Option<&Path>, work_dir: &Path) -> Result<Pstorage> {
        std::fs::create_dir_all(CONFIG)
            .with_context(|| format!("failed to create `{CONFIG}`, which the sandbox mounts over"))?;
        allow_ring();
        let sandbox = Site::new(name, work_dir, &[CONFIG])?;
        let into = PathBuf::from(sandbox.make("program")?);
        let product = binary.map_or_else(|| Product::copied(&into), |binary| Product::copied_from(binary, &into))?;
        let (exe, dir) = (product.exe().display().to_string(), sandbox.make("data")?);
        let (protection, durability, setting) = (String::new(), String::new(), Setting::Usual);
        let mut own = Pstorage {
            name,
            site: sandbox,
            product,
            exe,
            dir,
            queue: "",
            protection,
            setting,
            durability,
            gigabit: None,
        };
        own.make_servers()?;
        let servers = own.site.processes();
        own.say(&format!("mount -o queue={} {}", if name == CLASSIC { "device" } else { "auto" }, own.site.point()))?;
        own.queue = queue_of(own.site.processes().into_iter().filter(|p| !servers.contains(p)));
        std::fs::create_dir(own.site.folder().join(SYNC)).context("failed to create a directory on the mount")?;
        own.say(&format!("set-attr -p /{SYNC} durability=sync"))?;
        own.protection = own.status()?["protection"].as_str().unwrap_or("unknown").into();
        Ok(own)
    }
    fn make_servers(&self) -> Result<()> {
        let trust = if self.name == SEALED { "-P" } else { "--no-password" };
        for n in 1..=SERVERS {
            let first = if n == 1 { format!("-I --replicas 3:2 {trust}") } else { String::new() };
            self.say(&format!("make-mds {first} --no-announce -a {ADDRESS}:{} -r data/mds{n}", 2500 + 10 * n))?;
            self.say(&format!("mdsd -D -l data/mds{n}.log -r data/mds{n}"))?;
            self.say(&format!("make-cs --host host{n} -r data/cs{n}"))?;
            self.say(&format!("csd -D -l data/cs{n}.log -r data/cs{n}"))?;
        }
        wait_healthy(START_MAX, || self.status())?;
        wait_voters(SERVERS, START_MAX, || self.status())
    }
    /// Runs a `pstorage` command with the password on its standard input.
    fn say(&self, words: &str) -> Result<String> {
        self.site.must(&["sh", "-c", &format!("echo {PASSWORD} | \"$0\" -c {CLUSTER} -b {ADDRESS} {words}"), &self.exe])
    }
    fn on_hosts(&self) -> Option<&Gigabit> {
        self.gigabit.as_ref().filter(|_| self.setting == Setting::Gigabit)
    }
    fn ask_durability(&mut self) -> Result<String> {
        let command = format!("get-attr --json -p /{}", if self.setting == Setting::Library { SYNC } else { "" });
        let output = match &mut self.gigabit {
            Some(other) if self.setting == Setting::Gigabit => other.say(&command)?,
            _ => self.say(&command)?,
        };
        let attributes: Value = serde_json::from_str(&output).context("failed to parse the output of `get-attr`")?;
        Ok(attributes["durability"].as_str().context("`get-attr` reported no durability")?.into())
    }
    fn status(&self) -> Result<Value> {
        let output = self.say(&format!("status --json || [ $? = {UNHEALTHY} ]"))?;
        serde_json::from_str(&output).context("failed to parse the output of `status`")
    }
}

impl System for Pstorage {
    fn name(&self) -> &'static str {
        self.name
    }
    fn about(&self) -> Result<String> {
        let version = self.site.must(&[&self.exe, "--version"])?;
        let status = self.status()?;
        let report = &status["report"];
        let servers = |kind: &str| report[kind].as_array().map_or(0, Vec::len);
        Ok(format!(
            "{}: {}, {} metadata servers, {} chunk servers, replicas {}:{}, FUSE over {}, protection {}",
            self.name,
            version.trim(),
            servers("mds"),
            servers("cs"),
            report["norm"],
            report["min"],
            self.queue,
            self.protection,
        ))
    }
    fn mode(&self) -> String {
        let way = if self.setting == Setting::Library { "library" } else { self.queue };
        format!("durability {}, {way}, protection {}", self.durability, self.protection)
    }
    fn folder(&self) -> PathBuf {
        match self.setting {
            Setting::Library => self.site.folder().join(SYNC),
            _ => self.on_hosts().map_or_else(|| self.site.folder(), |g| g.folder.clone()),
        }
    }
    fn processes(&self) -> Vec<Pid> {
        self.on_hosts().map_or_else(|| self.site.processes(), |g| g.processes.clone())
    }
    fn suit(&mut self, workload: &Row) -> Result<()> {
        self.setting = workload.setting;
        if workload.setting == Setting::Gigabit && self.gigabit.is_none() {
            self.gigabit = Some(Gigabit::start(&Path::new(&self.dir).with_file_name("hosts"), &self.product)?);
        }
        self.durability = self.ask_durability()?;
        Ok(())
    }
    fn copies(&mut self) -> Result<Copies> {
        let status = match &mut self.gigabit {
            Some(other) if self.setting == Setting::Gigabit => other.status()?,
            _ => self.status()?,
        };
        let report = &status["report"];
        let read = || {
            let fetched = report["cs"].as_array()?.iter().map(|cs| cs["fetched"].as_u64()).sum::<Option<u64>>()?;
            Some(Copies { lacking: report["degraded"].as_u64()?, fetched })
        };
        read().context("`status` reported no replication counters")
    }
    fn load(&self, b: &Blocks, e: &Extent, scratch: &Path) -> Result<Done> {
        if self.setting != Setting::Library {
            return b.run(&mounted(self.folder()), e, scratch);
        }
        let ino = std::fs::metadata(self.folder().join(FILE)).context("failed to stat the test file")?.ino();
        library::run(&self.site, &format!("{}/mds1", self.dir), ino, b, e)
    }
}
