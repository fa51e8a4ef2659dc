//! The child processes of a share: its mounts and its server.

use super::heartbeats::{Heartbeats, MISSES_MAX};
use agentd::children::kill_with_parent;
use anyhow::{Context, Result, bail, ensure};
use rustix::net::{getsockname, sockopt};
use rustix::process::{
    Pid, PidfdFlags, PidfdGetfdFlags, Signal, getpgid, kill_process, kill_process_group, pidfd_getfd, pidfd_open,
};
use session::cluster::ClusterSpec;
use std::fs;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

/// How long a process gets to exit. One that waits for the cluster cannot, even if it is killed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Dropping it kills the process and its process group.
pub struct Process {
    what: &'static str,
    child: Child,
    /// Those of a mount that is ready.
    heartbeats: Option<Heartbeats<ChildStdout>>,
}

impl Process {
    pub fn start(what: &'static str, command: &mut Command) -> Result<Process> {
        let child = kill_with_parent(command.stdin(Stdio::null()).process_group(0)).spawn();
        Ok(Process { what, child: child.with_context(|| format!("cannot start {what}"))?, heartbeats: None })
    }

    /// Starts to mount a directory of the cluster. [`Self::wait_until_mounted`] must follow.
    pub fn mount(at: &ClusterSpec, path: &str, point: &str, arguments: &[&str]) -> Result<Process> {
        super::sandbox::create_directory(point, 0o700)?;
        let mut command = Command::new("/proc/self/exe");
        command.arg0("pstorage").arg(format!("--cluster={}", at.name()?));
        command.args(at.node.iter().map(|node| format!("--node={node}")));
        command.args(at.current_bootstrap().into_iter().map(|servers| format!("--bootstrap={servers}")));
        command.args(["mount", "--foreground", "--heartbeat", "-o", "metadata=sync"]).args(arguments);
        command.arg(format!("pstorage://{}{path}", at.name()?)).arg(point);
        Process::start("the mount", command.stdout(Stdio::piped()))
    }

    pub fn wait_until_mounted(&mut self) -> Result<()> {
        let (mut line, mut output) = (String::new(), self.child.stdout.take().context("not a mount")?);
        BufReader::new(&mut output).read_line(&mut line)?;
        ensure!(!line.is_empty(), "cannot mount the shared directory");
        self.heartbeats = Some(Heartbeats::new(output, Instant::now())?);
        Ok(())
    }

    /// Duplicates the FUSE device of a mount. While that is open, the kernel does not fail the requests of a mount that has died.
    pub fn duplicate_device(&self) -> Result<OwnedFd> {
        let is_device = |fd: &fs::DirEntry| fs::read_link(fd.path()).is_ok_and(|file| file.as_os_str() == "/dev/fuse");
        let device = fs::read_dir(format!("/proc/{}/fd", self.child.id()))?.flatten().find(is_device);
        let number = device.and_then(|fd| fd.file_name().to_str()?.parse().ok()).context("it has no FUSE device")?;
        let process = pidfd_open(Pid::from_child(&self.child), PidfdFlags::empty())?;
        Ok(pidfd_getfd(process, number, PidfdGetfdFlags::empty())?)
    }

    /// Duplicates the socket on which a server listens.
    pub fn duplicate_listener(&self, address: SocketAddr) -> Result<OwnedFd> {
        let process = pidfd_open(Pid::from_child(&self.child), PidfdFlags::empty())?;
        let is_socket = |fd: &fs::DirEntry| fs::read_link(fd.path()).is_ok_and(|file| file.is_relative());
        let sockets = fs::read_dir(format!("/proc/{}/fd", self.id()))?.flatten().filter(is_socket);
        for number in sockets.filter_map(|fd| fd.file_name().to_str()?.parse().ok()) {
            let Ok(socket) = pidfd_getfd(&process, number, PidfdGetfdFlags::empty()) else { continue };
            let local = getsockname(&socket).ok().and_then(|local| SocketAddr::try_from(local).ok());
            if local == Some(address) && sockopt::socket_acceptconn(&socket)? {
                return Ok(socket);
            }
        }
        bail!("cannot get the listening socket of {}", self.what)
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Fails if the process has exited, or is a mount that hangs.
    pub fn check(&mut self) -> Result<()> {
        self.ensure_running()?;
        if self.heartbeats.as_mut().is_some_and(|heartbeats| heartbeats.has_stopped(Instant::now())) {
            // The server cannot exit before the requests in which it is stuck have failed.
            self.signal(Signal::KILL);
            bail!("{} has been hanging for {MISSES_MAX} s", self.what);
        }
        Ok(())
    }

    fn ensure_running(&mut self) -> Result<()> {
        match self.child.try_wait()? {
            Some(status) => bail!("{} has exited ({status})", self.what),
            None => Ok(()),
        }
    }

    pub fn signal(&mut self, signal: Signal) {
        if self.ensure_running().is_ok() {
            let _ = kill_process(Pid::from_child(&self.child), signal);
        }
    }

    /// Signals another process, if that is in this one's process group.
    pub fn signal_member(&self, id: i32, signal: Signal) {
        let is_member = |pid: &Pid| getpgid(Some(*pid)) == Ok(Pid::from_child(&self.child));
        if let Some(pid) = Pid::from_raw(id.max(0)).filter(is_member) {
            let _ = kill_process(pid, signal);
        }
    }

    /// Sends a signal, and waits for the exit.
    pub fn end(&mut self, signal: Signal) {
        self.signal(signal);
        self.wait_for_exit();
    }

    pub fn wait_for_exit(&mut self) {
        let started = Instant::now();
        while self.ensure_running().is_ok() && started.elapsed() < EXIT_TIMEOUT {
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
    }
}
