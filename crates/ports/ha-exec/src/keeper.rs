//! The parent of a service's command. It adopts all processes of the service, and none of them outlives it.

use crate::command::{deadline, time_until};
use agentd::children::{Descendants, kill_with_parent, running_descendants};
use agentd::signals::{self, Caught};
use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, PidfdFlags, Signal, getppid, kill_process, pidfd_open};
use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::fd::AsFd;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// The exit codes of a shell for a command that is not found, and for one that cannot be run.
pub(crate) const NOT_FOUND: u8 = 127;
const CANNOT_RUN: u8 = 126;
/// How long the service gets to stop once the worker has exited. That is within the last fifth of any lease.
const ORPHAN_GRACE: Duration = Duration::from_millis(300);
const TURN_LIMIT: Duration = Duration::from_millis(200);
const STOPPING_TURN: Duration = Duration::from_millis(5);

/// Runs the command until it exits, SIGTERM arrives, or the process `worker` exits. Returns the command's exit code.
///
/// Standard output gets one line, which is empty if the command has been started and otherwise says why not.
pub fn run(worker: i32, grace: Duration, directory: &Path, command: &[OsString]) -> Result<u8> {
    let signals = Caught::install(signals::TERMINATING).context("failed to install signal handlers")?;
    let worker = Pid::from_raw(worker.max(0)).context("invalid process id")?;
    let worker_exit = pidfd_open(worker, PidfdFlags::empty())?;
    ensure!(getppid() == Some(worker), "the HA manager has already exited");
    let (program, args) = command.split_first().context("no command")?;
    let mut child = Command::new(program);
    child.args(args).current_dir(directory).stdout(std::io::stderr());
    let report = |line: String| _ = rustix::io::write(std::io::stdout(), format!("{line}\n").as_bytes());
    let mut processes = match Descendants::spawn(kill_with_parent(&mut child)) {
        Ok(processes) => processes,
        Err(e) => {
            report(format!("cannot run `{}` in `{}`: {e}", program.display(), directory.display()));
            return Ok(if e.kind() == ErrorKind::NotFound { NOT_FOUND } else { CANNOT_RUN });
        }
    };
    report(String::new());
    let has_worker = || getppid() == Some(worker);
    while processes.status().is_none() && !signals.take() && has_worker() {
        processes.wait(Some(worker_exit.as_fd()), TURN_LIMIT)?;
    }
    if processes.status().is_none() {
        for pid in running_descendants(&[]) {
            // A stopped process would not act on it.
            let _ = kill_process(pid, Signal::TERM).and_then(|()| kill_process(pid, Signal::CONT));
        }
        let mut until = deadline(grace);
        while (processes.status().is_none() || !processes.is_empty()) && !time_until(until).is_zero() {
            until = if has_worker() { until } else { until.min(deadline(ORPHAN_GRACE)) };
            processes.wait(None, STOPPING_TURN)?;
        }
    }
    processes.kill();
    let code = processes.status().map_or(0, |status| status.code().unwrap_or(128 + status.signal().unwrap_or(0)));
    processes.release();
    Ok(code as u8)
}
