//! Child processes of a test, which log to a file and are killed together with their descendants.

use crate::procfs;
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{PidfdFlags, pidfd_open};
use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// The shortest interval between checks while waiting for a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Checks that cost little are repeated at least this often, however long the wait has been.
const MAX_BACKOFF: Duration = Duration::from_millis(50);
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// A child process in its own process group. Dropping it kills the group.
#[derive(Debug)]
pub struct Process {
    name: String,
    log: PathBuf,
    child: Child,
    status: Option<ExitStatus>,
}

impl Process {
    /// Starts `command` without standard input, appending its output to the file `log`.
    pub fn start(name: &str, mut command: Command, log: &Path) -> io::Result<Process> {
        let out = File::options().create(true).append(true).open(log)?;
        command.stdin(Stdio::null()).stdout(out.try_clone()?).stderr(out).process_group(0);
        let child = command.spawn().map_err(|e| {
            io::Error::new(e.kind(), format!("failed to start {name} ({}): {e}", command.get_program().display()))
        })?;
        Ok(Process { name: name.into(), log: log.into(), child, status: None })
    }
    /// Returns the name given to [`Self::start`].
    pub fn name(&self) -> &str {
        &self.name
    }
    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }
    /// Returns the content of the log file.
    pub fn output(&self) -> io::Result<String> {
        std::fs::read(&self.log).map(|b| String::from_utf8_lossy(&b).into_owned())
    }
    /// Returns the exit status, or `None` if the process is still running.
    pub fn try_wait(&mut self) -> io::Result<Option<ExitStatus>> {
        if self.status.is_none() {
            self.status = self.child.try_wait()?;
        }
        Ok(self.status)
    }
    /// Sends a signal to the process group. Like [`send_signal`], it waits until SIGSTOP has taken effect.
    pub fn signal(&mut self, signal: Signal) -> io::Result<()> {
        // The process id may have been reused.
        if self.try_wait()?.is_some() {
            return Ok(());
        }
        let leader = Pid::from_raw(self.child.id().cast_signed());
        killpg(leader, signal)?;
        if signal == Signal::SIGSTOP { wait_until_stopped(&procfs::group(leader)) } else { Ok(()) }
    }
    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill9(&mut self) -> io::Result<ExitStatus> {
        self.signal(Signal::SIGKILL)?;
        let status = self.child.wait()?;
        self.status = Some(status);
        Ok(status)
    }
    /// Waits for the process to exit. After `timeout`, fails with `TimedOut` and the end of the log.
    pub fn wait(&mut self, timeout: Duration) -> io::Result<ExitStatus> {
        self.status = wait_for_exit(&mut self.child, timeout)?;
        self.status.ok_or_else(|| {
            self.timeout_error(&format!("timed out after {timeout:?} waiting for {} to exit", self.name))
        })
    }
    /// Sends SIGTERM and waits for the process to exit.
    pub fn terminate(&mut self, timeout: Duration) -> io::Result<ExitStatus> {
        self.signal(Signal::SIGTERM)?;
        self.wait(timeout)
    }
    /// Waits until the log contains `text` more than `before` times.
    pub fn wait_for(&mut self, text: &str, before: usize, timeout: Duration) -> io::Result<()> {
        let start = Instant::now();
        loop {
            if self.output()?.matches(text).count() > before {
                return Ok(());
            }
            if let Some(status) = self.try_wait()? {
                return Err(self.timeout_error(&format!("{} exited ({status}) before printing `{text}`", self.name)));
            }
            if start.elapsed() > timeout {
                return Err(self.timeout_error(&format!(
                    "timed out after {timeout:?} waiting for {} to print `{text}`",
                    self.name
                )));
            }
            std::thread::sleep(backoff(start));
        }
    }
    fn timeout_error(&self, what: &str) -> io::Error {
        let output = self.output().unwrap_or_default();
        let lines: Vec<&str> = output.lines().collect();
        let tail = lines[lines.len().saturating_sub(20)..].join("\n");
        io::Error::new(io::ErrorKind::TimedOut, format!("{what}; last output:\n{tail}"))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Err(e) = self.kill9() {
            eprintln!("failed to kill {}: {e}", self.name);
        }
        // The log is usually deleted next, and a test may not notice that a server has crashed.
        let output = self.output().unwrap_or_default();
        if let Some(violation) = output.lines().find(|line| line.starts_with(marks::VIOLATED)) {
            eprintln!("{}: {violation}", self.name);
            assert!(std::thread::panicking(), "{} has violated an invariant", self.name);
        }
    }
}

/// Sends a signal to one process, and waits until SIGSTOP has taken effect.
pub fn send_signal(pid: Pid, signal: Signal) -> io::Result<()> {
    kill(pid, signal)?;
    if signal == Signal::SIGSTOP { wait_until_stopped(&[pid]) } else { Ok(()) }
}

/// The kernel gives SIGSTOP to one thread, and the others keep running until that one gets a CPU.
pub fn wait_until_stopped(pids: &[Pid]) -> io::Result<()> {
    wait_until("all threads to stop", STOP_TIMEOUT, || pids.iter().all(|pid| procfs::is_stopped(*pid))).map(drop)
}

/// Polls until `done` returns true, and returns the elapsed time. The timeout error includes `what`.
pub fn wait_until(what: &str, timeout: Duration, mut done: impl FnMut() -> bool) -> io::Result<Duration> {
    let start = Instant::now();
    loop {
        let check_start = Instant::now();
        if done() {
            return Ok(start.elapsed());
        }
        if start.elapsed() > timeout {
            return Err(io::Error::new(
                io::ErrorKind::TimedOut,
                format!("timed out after {timeout:?} waiting for {what}"),
            ));
        }
        std::thread::sleep(pause_for_check(check_start).max(backoff(start)));
    }
}

/// Sleeps for a multiple of the time that a check has taken. Many checks run a command, and would otherwise keep a CPU from the
/// servers that they wait for.
pub fn pause_after_check(check_start: Instant) {
    std::thread::sleep(pause_for_check(check_start));
}

fn pause_for_check(check_start: Instant) -> Duration {
    (check_start.elapsed() * 4).clamp(POLL_INTERVAL, MAX_POLL_INTERVAL)
}

/// Returns a pause that grows with the wait. Each wake-up takes the CPU's caches from the servers.
fn backoff(wait_start: Instant) -> Duration {
    (wait_start.elapsed() / 20).clamp(POLL_INTERVAL, MAX_BACKOFF)
}

/// Waits for a child without polling. Returns `None` if it is still running after `timeout`.
pub fn wait_for_exit(child: &mut Child, timeout: Duration) -> io::Result<Option<ExitStatus>> {
    // The id of a child that has been reaped may have been reused.
    if let Some(status) = child.try_wait()? {
        return Ok(Some(status));
    }
    let exit = pidfd_open(rustix::process::Pid::from_child(child), PidfdFlags::empty())?;
    let start = Instant::now();
    loop {
        let remaining = Timespec::try_from(timeout.saturating_sub(start.elapsed())).map_err(io::Error::other)?;
        match poll(&mut [PollFd::new(&exit, PollFlags::IN)], Some(&remaining)) {
            Ok(0) => return child.try_wait(),
            Ok(_) => return child.wait().map(Some),
            Err(Errno::INTR) => {}
            Err(e) => return Err(e.into()),
        }
    }
}
