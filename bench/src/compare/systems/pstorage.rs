//! pstorage set up as in the manual, with default sizes: three metadata servers, three chunk servers and a mount. Two of
//! the chunk servers are on other hosts than the mount.

use super::gigabit::Gigabit;
use super::hosts::Host;
use super::volume::Volume;
use super::{
    BlockLoad, CLASSIC, LoadResult, ReplicaState, RunParams, SEALED, Setup, System, Unavailable, WRITEBACK, Workload,
    fill_directory, mounted_access,
};
use crate::compare::library::Generator;
use crate::compare::sandbox::{ADDRESS, Sandbox};
use anyhow::{Context, Result};
use nix::unistd::Pid;
use serde_json::Value;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use testkit::dev_cluster::{wait_healthy, wait_voters};
use testkit::extra_mount::{enable_fuse_uring, fuse_transport};
use testkit::hosts::PASSWORD;
use testkit::product::Product;

pub(super) const CLUSTER: &str = "versus";
/// The directory in which pstorage registers clusters.
const CONFIG_DIR: &str = "/etc/pstorage";
const WRITEBACK_OPTION: &str = "metadata=writeback";
/// The number of metadata servers and of chunk servers.
const SERVERS: usize = 3;
/// The exit code of `status` when the cluster responds but is not healthy.
const UNHEALTHY: u8 = 3;
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// A running pstorage cluster.
pub struct Pstorage {
    name: &'static str,
    sandbox: Sandbox,
    product: Product,
    exe: String,
    dir: String,
    /// The FUSE transport of the mount.
    queue: &'static str,
    protection: String,
    setup: Setup,
    /// Where the volume's client runs.
    client_host: Host,
    /// The durability of the directory in use, as reported by the cluster.
    durability: String,
    /// A second cluster, started for the first workload that needs it.
    gigabit: Option<Gigabit>,
    volume: Volume,
    /// The program for the library workloads, if this build has one.
    generator: Option<Generator>,
}

impl Pstorage {
    /// Starts a cluster from `binary`, or else from the binary next to this program. [`CLASSIC`] uses the classic FUSE
    /// queue, [`SEALED`] a password, and [`WRITEBACK`] the mount option of that name.
    pub fn start(
        name: &'static str,
        binary: Option<&Path>,
        generator: Option<Generator>,
        work_dir: &Path,
        mib: u64,
    ) -> Result<Pstorage> {
        std::fs::create_dir_all(CONFIG_DIR)
            .with_context(|| format!("failed to create `{CONFIG_DIR}`, which the sandbox mounts over"))?;
        enable_fuse_uring();
        let sandbox = Sandbox::new(name, work_dir, &[CONFIG_DIR])?;
        let into = PathBuf::from(sandbox.create_dir("program")?);
        let product = binary.map_or_else(|| Product::install(&into), |binary| Product::install_from(binary, &into))?;
        let (exe, dir) = (product.exe().display().to_string(), sandbox.create_dir("data")?);
        let (protection, durability, setup) = (String::new(), String::new(), Setup::Default);
        let volume = Volume::new(&exe, &dir, mib);
        let mut own = Pstorage {
            name,
            sandbox,
            product,
            exe,
            dir,
            queue: "",
            protection,
            setup,
            client_host: Host::FIRST,
            durability,
            gigabit: None,
            volume,
            generator,
        };
        Host::create_all(&own.sandbox)?;
        own.make_servers()?;
        let servers = own.sandbox.processes();
        own.mount()?;
        own.queue = fuse_transport(own.sandbox.processes().into_iter().filter(|p| !servers.contains(p)));
        own.protection = own.status()?["protection"].as_str().unwrap_or("unknown").into();
        Ok(own)
    }
    fn mount(&self) -> Result<()> {
        let options = match self.name {
            CLASSIC => "queue=device",
            WRITEBACK => WRITEBACK_OPTION,
            _ => "queue=auto",
        };
        match self.run(&format!("mount -o {options} {}", self.sandbox.point())) {
            Err(e) if e.to_string().contains(&format!("invalid mount option `{WRITEBACK_OPTION}`")) => {
                Err(Unavailable(format!("the binary refuses the mount option `{WRITEBACK_OPTION}`")).into())
            }
            other => other.map(drop),
        }
    }
    /// Returns the path that the current workload uses, relative to the cluster's root.
    fn path(&self) -> String {
        if self.setup.uses_volume() { Volume::path() } else { String::new() }
    }
    fn run_library(&self, file: &Path, b: &BlockLoad, e: &RunParams) -> Result<LoadResult> {
        let ino = file.metadata().with_context(|| format!("failed to stat `{}`", file.display()))?.ino();
        let generator = self.generator.as_ref().context("this build has no load generator")?;
        generator.run(&self.sandbox, &self.client_host.prefix(), &format!("{}/mds1", self.dir), ino, b, e)
    }
    fn make_servers(&self) -> Result<()> {
        let trust = if self.name == SEALED { "-P" } else { "--no-password" };
        for n in 1..=SERVERS {
            let first = if n == 1 { format!("-I --replicas 3:2 {trust}") } else { String::new() };
            self.run(&format!("make-mds {first} --no-announce -a {ADDRESS}:{} -r data/mds{n}", 2500 + 10 * n))?;
            self.run(&format!("mdsd -D -l data/mds{n}.log -r data/mds{n}"))?;
            self.run_on(Host(n), &format!("make-cs --host host{n} -r data/cs{n}"))?;
            self.run_on(Host(n), &format!("csd -D -l data/cs{n}.log -r data/cs{n}"))?;
        }
        wait_healthy(START_TIMEOUT, || self.status())?;
        wait_voters(SERVERS, START_TIMEOUT, || self.status())
    }
    /// Runs a `pstorage` command with the password on its standard input.
    fn run(&self, words: &str) -> Result<String> {
        self.run_on(Host::FIRST, words)
    }
    fn run_on(&self, host: Host, words: &str) -> Result<String> {
        let script = format!("echo {PASSWORD} | {} \"$0\" -c {CLUSTER} -b {ADDRESS} {words}", host.prefix());
        self.sandbox.run_ok(&["sh", "-c", &script, &self.exe])
    }
    fn active_gigabit(&self) -> Option<&Gigabit> {
        self.gigabit.as_ref().filter(|_| self.setup == Setup::Gigabit)
    }
    fn query_durability(&mut self) -> Result<String> {
        let command = format!("get-attr --json -p /{}", self.path());
        let output = match &mut self.gigabit {
            Some(other) if self.setup == Setup::Gigabit => other.run(&command)?,
            _ => self.run(&command)?,
        };
        let attributes: Value = serde_json::from_str(&output).context("failed to parse the output of `get-attr`")?;
        Ok(attributes["durability"].as_str().context("`get-attr` reported no durability")?.into())
    }
    fn status(&self) -> Result<Value> {
        let output = self.run(&format!("status --json || [ $? = {UNHEALTHY} ]"))?;
        serde_json::from_str(&output).context("failed to parse the output of `status`")
    }
}

impl System for Pstorage {
    fn name(&self) -> &'static str {
        self.name
    }
    fn describe(&self) -> Result<String> {
        let version = self.sandbox.run_ok(&[&self.exe, "--version"])?;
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
        let way = match self.setup {
            Setup::Library => "library",
            Setup::VhostUser => "vhost-user",
            Setup::Nbd => "NBD",
            Setup::Iscsi => "iSCSI",
            _ => self.queue,
        };
        let option = if self.name == WRITEBACK { format!(", {WRITEBACK_OPTION}") } else { String::new() };
        format!("durability {}, {way}, protection {}{option}", self.durability, self.protection)
    }
    fn sandbox(&self) -> &Sandbox {
        &self.sandbox
    }
    fn can_run(&self, workload: &Workload) -> bool {
        workload.setup != Setup::Library || self.generator.is_some()
    }
    fn directory(&self) -> PathBuf {
        self.active_gigabit().map_or_else(|| self.sandbox.mount_dir(), |g| g.mount_dir.clone())
    }
    fn processes(&self) -> Vec<Pid> {
        self.active_gigabit().map_or_else(|| self.sandbox.processes(), |g| g.processes.clone())
    }
    fn configure(&mut self, workload: &Workload) -> Result<()> {
        self.setup = workload.setup;
        if workload.setup == Setup::Gigabit && self.gigabit.is_none() {
            self.gigabit = Some(Gigabit::start(&Path::new(&self.dir).with_file_name("hosts"), &self.product)?);
        }
        self.client_host = if workload.is_remote { Host::REMOTE } else { Host::FIRST };
        self.volume.configure(&self.sandbox, self.setup, self.client_host)?;
        self.durability = self.query_durability()?;
        Ok(())
    }
    fn replica_state(&mut self) -> Result<ReplicaState> {
        let status = match &mut self.gigabit {
            Some(other) if self.setup == Setup::Gigabit => other.status()?,
            _ => self.status()?,
        };
        let report = &status["report"];
        let read = || {
            let fetched = report["cs"].as_array()?.iter().map(|cs| cs["fetched"].as_u64()).sum::<Option<u64>>()?;
            Some(ReplicaState { degraded: report["degraded"].as_u64()?, fetched })
        };
        read().context("`status` reported no replication counters")
    }
    fn fill(&mut self, e: &RunParams, scratch: &Path) -> Result<()> {
        if self.setup.uses_volume() { Ok(()) } else { fill_directory(self.directory(), e, scratch) }
    }
    fn load(&self, b: &BlockLoad, e: &RunParams, scratch: &Path) -> Result<LoadResult> {
        match self.setup {
            Setup::Library => self.run_library(&self.directory().join(Volume::path()), b, e),
            Setup::Nbd | Setup::VhostUser | Setup::Iscsi => self.volume.load(&self.sandbox, self.setup, b, e),
            _ => b.run(&mounted_access(self.directory()), e, scratch),
        }
    }
}
