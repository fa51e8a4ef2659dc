//! One simulated host: its disk, its configuration, and the processes that currently run on it.

use super::disk::Disk;
use super::init::HostIdentity;
use super::namespaces::Namespaces;
use super::shell::Shell;
use super::slow_link::{self, SlowLink};
use crate::forgetfs::{DiskFaults, Options};
use crate::isolated_host::new_boot_id;
use crate::process::Process;
use crate::product::{self, CommandOutput};
use anyhow::{Context, Result, bail};
use nix::unistd::Pid;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// Settings for the disks of the hosts.
#[derive(Clone, Debug, Default)]
pub struct HostOptions {
    /// If set, each disk is a forgetfs that loses unsynced data at a power cut. Otherwise nothing is lost.
    pub power_loss: Option<Options>,
    /// The size of each disk in MiB. With `None`, hosts share the machine's free space.
    pub disk_mib: Option<u64>,
    /// The sizes of further disks of the first hosts. A host's first one is `data1/disk` in its directory.
    pub data_disks_mib: &'static [&'static [u64]],
}

/// A simulated host.
pub struct Host {
    number: usize,
    tool: PathBuf,
    dir: PathBuf,
    pub(super) generation: u32,
    boot_id: String,
    /// Declared before the namespaces and the disk, so that they are dropped first.
    processes: Vec<Process>,
    namespaces: Option<Namespaces>,
    disk: Disk,
    data_disks: Vec<Disk>,
}

impl Host {
    /// Creates the directories and disk of a host, without starting it.
    pub(super) fn new(number: usize, tool: &Path, dir: &Path, host_options: &HostOptions) -> Result<Host> {
        let dir = dir.join(format!("host{number}"));
        for directory in ["etc", "logs"] {
            std::fs::create_dir_all(dir.join(directory))?;
        }
        // The bind mount of each host's configuration needs an existing target.
        std::fs::create_dir_all(CONFIG_DIR).with_context(|| format!("failed to create `{CONFIG_DIR}`"))?;
        let create_disk = |dir: &Path, mib: Option<u64>, index: u64| {
            let seed = |options: &Options| options.seed.wrapping_mul(31).wrapping_add(number as u64 + (index << 32));
            let power_loss = host_options.power_loss.map(|options| Options { seed: seed(&options), ..options });
            Disk::create(dir, mib, power_loss.as_ref())
        };
        let disk = create_disk(&dir, host_options.disk_mib, 0)?;
        let sizes = host_options.data_disks_mib.get(number - 1).copied().unwrap_or_default();
        let data_disks = (1..)
            .zip(sizes)
            .map(|(index, mib)| create_disk(&dir.join(format!("data{index}")), Some(*mib), index))
            .collect::<Result<_>>()?;
        let (tool, boot_id) = (tool.to_path_buf(), new_boot_id());
        Ok(Host {
            number,
            tool,
            dir,
            generation: 0,
            boot_id,
            processes: Vec::new(),
            namespaces: None,
            disk,
            data_disks,
        })
    }
    /// Returns the host name.
    pub fn name(&self) -> String {
        format!("host{}", self.number)
    }
    /// Returns the host's IP address.
    pub fn address(&self) -> Ipv4Addr {
        super::address(self.number)
    }
    /// Returns the directory that serves as the host's disk. Its path is the same inside and outside the host.
    pub fn disk(&self) -> PathBuf {
        self.dir.join("disk")
    }
    /// Injects faults into the host's disk, which must be a forgetfs.
    pub fn set_disk_faults(&self, a: DiskFaults) -> Result<()> {
        self.disk
            .forgetfs
            .as_ref()
            .with_context(|| format!("cannot inject faults: the disk of {} is not a forgetfs", self.name()))?
            .set_faults(a);
        Ok(())
    }
    /// Returns the directory that holds the logs of the host's daemons.
    pub fn logs(&self) -> PathBuf {
        self.dir.join("logs")
    }
    /// Returns the current boot id.
    pub fn boot_id(&self) -> &str {
        &self.boot_id
    }
    /// Returns the host's namespaces. Fails while the host is down.
    pub fn namespaces(&self) -> Result<&Namespaces> {
        self.namespaces.as_ref().with_context(|| format!("{} is down", self.name()))
    }

    pub(super) fn boot(&mut self) -> Result<(u32, Pid)> {
        if self.namespaces.is_some() {
            bail!("{} is already running", self.name());
        }
        let names = self.dir.with_file_name("names");
        let binds = vec![(self.dir.join("etc"), PathBuf::from(CONFIG_DIR)), (names, PathBuf::from("/etc/hosts"))];
        let own = HostIdentity { name: self.name(), boot_id: self.boot_id.clone(), binds };
        let space = self.namespaces.insert(Namespaces::create(&self.tool, &own, &self.dir.join("host.log"))?);
        self.generation += 1;
        Ok((self.generation, space.init_pid()))
    }
    pub(super) fn kill(&mut self) -> Result<()> {
        let space = self.namespaces.take().with_context(|| format!("{} is down", self.name()))?;
        let ended = space.kill();
        // Dropping a process reaps it.
        self.processes.clear();
        ended
    }
    pub(super) fn power_cut(&mut self) -> Result<()> {
        self.kill()?;
        self.disk.power_cut()?;
        self.data_disks.iter().try_for_each(Disk::power_cut)?;
        self.boot_id = new_boot_id();
        Ok(())
    }

    /// Builds a command that runs on this host. The caller adds the arguments. It inherits the working directory unless
    /// the caller sets one.
    pub fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Result<Command> {
        Ok(self.namespaces()?.command(program))
    }
    /// Runs a command built by [`Host::command`] and returns its output, whatever the exit status. Kills it and fails
    /// after `timeout`.
    pub fn run(&self, command: Command, timeout: Duration) -> Result<CommandOutput> {
        // Omit `host-exec` and its process id from the name used in errors.
        let args: Vec<_> = command.get_args().skip(2).map(|w| w.to_string_lossy().into_owned()).collect();
        product::run(command, &args.join(" "), &self.dir.join("logs"), timeout)
            .with_context(|| format!("on {}", self.name()))
    }
    /// Runs a program with arguments on this host, and fails unless it succeeds.
    pub fn run_ok<S: AsRef<std::ffi::OsStr>>(&self, argv: &[S], timeout: Duration) -> Result<CommandOutput> {
        let [program, args @ ..] = argv else { bail!("empty command") };
        let mut command = self.command(program)?;
        command.args(args);
        let output = self.run(command, timeout)?;
        if !output.status.success() {
            let argv: Vec<_> = argv.iter().map(|w| w.as_ref().to_string_lossy()).collect();
            bail!("{}: `{}` failed with {}: {}", self.name(), argv.join(" "), output.status, output.stderr.trim());
        }
        Ok(output)
    }
    /// Starts a command built by [`Host::command`] in the background, appending its output to `logs/NAME.log`. It dies
    /// when the host does. Signals sent to it also reach its children.
    pub fn spawn(&mut self, name: &str, command: Command) -> Result<&mut Process> {
        let log = self.dir.join("logs").join(format!("{name}.log"));
        let process = Process::start(&format!("{}/{name}", self.name()), command, &log)?;
        self.processes.push(process);
        Ok(self.processes.last_mut().expect("a process was just pushed"))
    }
    /// Starts a pstorage server like [`Host::spawn`] and waits until it is listening.
    pub fn start_server(&mut self, name: &str, command: Command, timeout: Duration) -> Result<()> {
        const READY_MARKER: &str = "is listening on";
        let before = self.process(name).map_or(Ok(0), |p| p.output().map(|o| o.matches(READY_MARKER).count()))?;
        Ok(self.spawn(name, command)?.wait_for(READY_MARKER, before, timeout)?)
    }
    /// Returns the most recently started daemon called `name`.
    pub fn process(&mut self, name: &str) -> Option<&mut Process> {
        let full = format!("{}/{name}", self.name());
        self.processes.iter_mut().rev().find(|p| p.name() == full)
    }
    /// Starts a shell on this host.
    pub fn shell(&self) -> Result<Shell> {
        Shell::start(&self.name(), self.command("sh")?)
    }
    pub(super) fn add_slow_link(&mut self, slow: SlowLink) -> Result<()> {
        let mut command = self.command(&self.tool)?;
        command.arg("host-slow-link").args(slow.arguments());
        let process = self.spawn("slow", command)?;
        process.wait_for(slow_link::READY, 0, Duration::from_secs(10))?;
        slow_link::redirect(self.namespaces()?)
    }
}
impl Drop for Host {
    fn drop(&mut self) {
        // Destroy the namespaces first. Only the `host-exec` wrappers of the processes remain after that.
        self.namespaces = None;
        self.processes.clear();
    }
}

/// The directory that holds cluster addresses and keys.
pub(super) const CONFIG_DIR: &str = "/etc/pstorage";
