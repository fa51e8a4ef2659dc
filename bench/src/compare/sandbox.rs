//! The sandbox in which a system under test runs: its own namespaces and data directory, with empty directories mounted
//! over the machine's state directories. The system has all addresses and ports to itself, and it dies with this
//! process.

use anyhow::{Context, Result, bail};
use nix::unistd::Pid;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use testkit::hosts::Namespaces;
use testkit::hosts::init::{HostIdentity, MOUNT_ROOT};
use testkit::isolated_host::new_boot_id;
use testkit::process::Process;
use testkit::product::run;

/// The address of all servers in a sandbox. Some systems refuse to use loopback addresses.
pub const ADDRESS: &str = "10.77.0.1";
/// Directories that programs write to regardless of their configuration.
const HIDDEN_DIRS: [&str; 2] = ["/run", "/var/log"];
const TIMEOUT: Duration = Duration::from_secs(120);

/// The namespaces and data directory of one system.
pub struct Sandbox {
    name: &'static str,
    dir: PathBuf,
    namespaces: Namespaces,
}

impl Sandbox {
    /// Creates the sandbox with the directory `below/NAME`. Empty directories are mounted over `covered` and
    /// [`HIDDEN_DIRS`], which must exist.
    pub fn new(name: &'static str, below: &Path, covered: &[&str]) -> Result<Sandbox> {
        let dir = below.join(name);
        std::fs::create_dir(&dir).with_context(|| format!("failed to create `{}`", dir.display()))?;
        let cover = |place: &&str| -> Result<(PathBuf, PathBuf)> {
            let own = dir.join("covers").join(place.replace('/', "-"));
            std::fs::create_dir_all(&own).with_context(|| format!("failed to create `{}`", own.display()))?;
            Ok((own, PathBuf::from(place)))
        };
        let binds = HIDDEN_DIRS.iter().chain(covered).map(cover).collect::<Result<_>>()?;
        let own = HostIdentity { name: name.into(), boot_id: new_boot_id(), binds };
        let tool = std::env::current_exe().context("failed to locate the current executable")?;
        let sandbox = Sandbox { name, namespaces: Namespaces::create(&tool, &own, &dir.join("sandbox.log"))?, dir };
        sandbox.run_ok(&["ip", "link", "set", "lo", "up"])?;
        sandbox.run_ok(&["ip", "address", "add", &format!("{ADDRESS}/32"), "dev", "lo"])?;
        sandbox.run_ok(&["mkdir", &sandbox.point()])?;
        Ok(sandbox)
    }
    /// Creates a data directory and returns its path, which is the same inside and outside the sandbox.
    pub fn create_dir(&self, name: &str) -> Result<String> {
        let dir = self.dir.join(name);
        std::fs::create_dir(&dir).with_context(|| format!("failed to create `{}`", dir.display()))?;
        Ok(dir.display().to_string())
    }
    /// Writes a file in the sandbox's directory and returns its path.
    pub fn write(&self, name: &str, text: &str) -> Result<String> {
        let path = self.dir.join(name);
        std::fs::write(&path, text).with_context(|| format!("failed to write `{}`", path.display()))?;
        Ok(path.display().to_string())
    }
    /// Returns the system's mount point as seen inside the sandbox.
    pub fn point(&self) -> String {
        format!("{MOUNT_ROOT}/{}", self.name)
    }
    /// Returns the mount point as seen from this process.
    pub fn mount_dir(&self) -> PathBuf {
        PathBuf::from(format!("/proc/{}/root{}", self.namespaces.init_pid(), self.point()))
    }
    /// Returns all processes in the sandbox.
    pub fn processes(&self) -> Vec<Pid> {
        self.namespaces.processes().into_iter().collect()
    }
    /// Builds a command that runs in the sandbox.
    pub fn command(&self, program: &str) -> Command {
        let mut command = self.namespaces.command(program);
        command.current_dir(&self.dir);
        command
    }
    /// Runs a command to completion and returns its standard output. Fails unless it succeeds. Daemons that it starts
    /// keep running.
    pub fn run_ok(&self, argv: &[&str]) -> Result<String> {
        let [program, args @ ..] = argv else { bail!("empty command") };
        let mut command = self.command(program);
        command.args(args);
        let output = run(command, &argv.join(" "), &self.dir, TIMEOUT)?;
        if !output.status.success() {
            let all = format!("{} {}", output.stderr.trim(), output.stdout.trim());
            bail!("`{}` failed with {}: {}", argv.join(" "), output.status, all.trim());
        }
        Ok(output.stdout)
    }
    /// Like [`Self::run_ok`], for a command line that is split at whitespace.
    pub fn run_line(&self, command_line: &str) -> Result<String> {
        self.run_ok(&command_line.split_whitespace().collect::<Vec<_>>())
    }
    /// Starts a command in the background. It dies with the sandbox.
    pub fn spawn(&self, program: impl AsRef<OsStr>, args: &[&str]) -> Result<Process> {
        let mut command = self.namespaces.command(program);
        command.args(args);
        Ok(Process::start(self.name, command, &self.dir.join("output.log"))?)
    }
}
