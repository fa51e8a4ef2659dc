//! pstorage as the manual sets it up, with the usual sizes: three metadata servers, three chunk servers, a mount.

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
/// Where clusters' names are written to.
const CONFIG: &str = "/etc/pstorage";
/// The folder whose files have the durability `sync`.
const SYNC: &str = "sync";
/// Of each kind.
const SERVERS: usize = 3;
/// The exit code of a `status` that has its answer.
const UNHEALTHY: u8 = 3;
const START_MAX: Duration = Duration::from_secs(60);

/// A cluster.
pub struct Pstorage {
    name: &'static str,
    site: Site,
    product: Product,
    exe: String,
    dir: String,
    /// How the kernel's requests come.
    queue: &'static str,
    protection: String,
    setting: Setting,
    /// Of the setting's folder, by the cluster's own word.
    durability: String,
    /// Another cluster, once a row has needed it.
    gigabit: Option<Gigabit>,
}

impl Pstorage {
    /// Starts it from `binary`, or else from the one built beside this program; as [`CLASSIC`] with that queue, as [`SEALED`] with a password.
    pub fn start(name: &'static str, binary: Option<&Path>, stage: &Path) -> Result<Pstorage> {
        std::fs::create_dir_all(CONFIG).with_context(|| format!("make `{CONFIG}`, which is to be covered"))?;
        allow_ring();
        let site = Site::new(name, stage, &[CONFIG])?;
        let into = PathBuf::from(site.make("program")?);
        let product = binary.map_or_else(|| Product::copied(&into), |binary| Product::copied_from(binary, &into))?;
        let (exe, dir) = (product.exe().display().to_string(), site.make("data")?);
        let (protection, durability, setting) = (String::new(), String::new(), Setting::Usual);
        let mut own =
            Pstorage { name, site, product, exe, dir, queue: "", protection, setting, durability, gigabit: None };
        own.make_servers()?;
        let servers = own.site.processes();
        own.say(&format!("mount -o queue={} {}", if name == CLASSIC { "device" } else { "auto" }, own.site.point()))?;
        own.queue = queue_of(own.site.processes().into_iter().filter(|p| !servers.contains(p)));
        std::fs::create_dir(own.site.folder().join(SYNC)).context("make a folder on the mount")?;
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
    /// A command of pstorage, which may read the password.
    fn say(&self, words: &str) -> Result<String> {
        self.site.must(&["sh", "-c", &format!("echo {PASSWORD} | \"$0\" -c {CLUSTER} -b {ADDRESS} {words}"), &self.exe])
    }
    fn on_hosts(&self) -> Option<&Gigabit> {
        self.gigabit.as_ref().filter(|_| self.setting == Setting::Gigabit)
    }
    fn ask_durability(&mut self) -> Result<String> {
        let question = format!("get-attr --json -p /{}", if self.setting == Setting::Library { SYNC } else { "" });
        let said = match &mut self.gigabit {
            Some(other) if self.setting == Setting::Gigabit => other.say(&question)?,
            _ => self.say(&question)?,
        };
        let attributes: Value = serde_json::from_str(&said).context("what `get-attr` said")?;
        Ok(attributes["durability"].as_str().context("`get-attr` names no durability")?.into())
    }
    fn status(&self) -> Result<Value> {
        let said = self.say(&format!("status --json || [ $? = {UNHEALTHY} ]"))?;
        serde_json::from_str(&said).context("what `status` said")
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
            "{}: {}, {} metadata servers, {} chunk servers, replicas {}:{}, FUSE by {}, protection {}",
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
    fn suit(&mut self, row: &Row) -> Result<()> {
        self.setting = row.setting;
        if row.setting == Setting::Gigabit && self.gigabit.is_none() {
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
        read().context("`status` tells nothing of copies")
    }
    fn load(&self, b: &Blocks, e: &Extent, scratch: &Path) -> Result<Done> {
        if self.setting != Setting::Library {
            return b.run(&mounted(self.folder()), e, scratch);
        }
        let ino = std::fs::metadata(self.folder().join(FILE)).context("the large file")?.ino();
        library::run(&self.site, &format!("{}/mds1", self.dir), ino, b, e)
    }
}
