//! A handle for the namespaces of one host, which runs commands in them and freezes or kills their processes.

use super::init::{HostIdentity, READY};
use crate::process::{Process, wait_until_stopped};
use crate::procfs;
use anyhow::{Context, Result, anyhow, bail};
use nix::errno::Errno;
use nix::sched::{CloneFlags, setns};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const START_TIMEOUT: Duration = Duration::from_secs(20);
const EXIT_TIMEOUT: Duration = Duration::from_secs(20);

/// A set of namespaces. Dropping it kills all processes in them.
#[derive(Debug)]
pub struct Namespaces {
    tool: PathBuf,
    supervisor: Process,
    init_pid: Pid,
}

impl Namespaces {
    /// Creates the namespaces. `tool` is a binary that offers [`crate::cli::Tool`], and its errors go to the file
    /// `log`.
    pub fn create(tool: &Path, own: &HostIdentity, log: &Path) -> Result<Namespaces> {
        let mut c = Command::new(tool);
        c.arg("host-supervisor").arg(std::process::id().to_string()).args(own.arguments());
        let up = |log: &Path| std::fs::read_to_string(log).unwrap_or_default().matches(READY).count();
        let before = up(log);
        let mut supervisor = Process::start(&own.name, c, log)?;
        supervisor.wait_for(READY, before, START_TIMEOUT)?;
        let pid = Pid::from_raw(supervisor.pid().cast_signed());
        let init_pid =
            procfs::children(pid).first().copied().with_context(|| format!("{} has no init process", own.name))?;
        Ok(Namespaces { tool: tool.into(), supervisor, init_pid })
    }
    /// Returns the id of the init process in the caller's PID namespace.
    pub fn init_pid(&self) -> Pid {
        self.init_pid
    }
    /// Builds a command that runs in these namespaces. The caller adds the arguments.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut c = Command::new(&self.tool);
        c.args(["host-exec", &self.init_pid.to_string(), "--"]).arg(program);
        c
    }
    /// Builds a command that enters only the network namespace.
    pub fn network_command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut c = Command::new("nsenter");
        c.arg(format!("--net=/proc/{}/ns/net", self.init_pid)).arg(program);
        c
    }
    /// Runs `f` on a thread in the network namespace. Sockets that it creates stay in that namespace.
    pub fn run_in_network<T: Send>(&self, f: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        let network = File::open(format!("/proc/{}/ns/net", self.init_pid))
            .context("failed to open the host's network namespace")?;
        let inside = || {
            setns(network, CloneFlags::CLONE_NEWNET).context("failed to enter the host's network namespace")?;
            f()
        };
        std::thread::scope(|s| s.spawn(inside).join())
            .map_err(|_| anyhow!("the thread in the host's network namespace panicked"))?
    }
    /// Returns the ids, in the caller's PID namespace, of all processes including init.
    pub fn processes(&self) -> BTreeSet<Pid> {
        let space = |pid: Pid| std::fs::read_link(format!("/proc/{pid}/ns/pid")).ok();
        let own = space(self.init_pid);
        procfs::all().into_iter().filter(|p| own.is_some() && space(*p) == own).collect()
    }
    /// Stops all processes with SIGSTOP and waits until they have stopped.
    pub fn freeze(&self) -> Result<()> {
        let mut signalled = BTreeSet::new();
        // A process can fork before it is signalled, so repeat until a pass finds no new process.
        loop {
            let new: Vec<Pid> = self.processes().into_iter().filter(|p| signalled.insert(*p)).collect();
            if new.is_empty() {
                break;
            }
            new.into_iter().try_for_each(|p| signal(p, Signal::SIGSTOP))?;
        }
        Ok(wait_until_stopped(&Vec::from_iter(signalled))?)
    }
    /// Resumes all processes.
    pub fn thaw(&self) -> Result<()> {
        self.processes().into_iter().try_for_each(|p| signal(p, Signal::SIGCONT))
    }
    /// Kills all processes at once and waits until they have exited.
    pub fn kill(mut self) -> Result<()> {
        signal(self.init_pid, Signal::SIGKILL)?;
        self.supervisor.wait(EXIT_TIMEOUT).context("failed to wait for the host to exit")?;
        Ok(())
    }
}
impl Drop for Namespaces {
    fn drop(&mut self) {
        if matches!(self.supervisor.try_wait(), Ok(Some(_))) {
            return; // The init process's id may have been reused.
        }
        if signal(self.init_pid, Signal::SIGKILL).is_err() || self.supervisor.wait(EXIT_TIMEOUT).is_err() {
            eprintln!("{} did not exit; killing its supervisor", self.supervisor.name());
        }
    }
}

/// Sends a signal. It is not an error if the process has already exited.
fn signal(pid: Pid, signal: Signal) -> Result<()> {
    match kill(pid, signal) {
        Ok(()) | Err(Errno::ESRCH) => Ok(()),
        Err(e) => bail!("failed to send {signal} to process {pid}: {e}"),
    }
}
