//! The parent of a service's command. It adopts all processes of the service, and none of them outlives it.

use crate::teardown::KILL_MARGIN;
use agentd::children::{Descendants, kill_with_parent, running_descendants};
use agentd::signals::{self, Caught};
use anyhow::{Context, Result, ensure};
use host::clock;
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::{Pid, PidfdFlags, Signal, getppid, kill_process, pidfd_open};
use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use types::Nanos;

/// The exit codes of a shell for a command that is not found, and for one that cannot be run.
pub(crate) const NOT_FOUND: u8 = 127;
const CANNOT_RUN: u8 = 126;
/// How long the service gets to stop if neither the worker nor the guard is left to time its stop. With the margin, that is
/// within the last fifth of any lease.
const ORPHAN_GRACE: Nanos = Nanos::from_millis(300);
const TURN_LIMIT: Duration = Duration::from_millis(200);
const STOPPING_TURN: Duration = Duration::from_millis(5);

/// The end of the worker's latest lease and the id of its guard, in a file in memory that is each keeper's standard input.
pub(crate) struct Deadline(OwnedFd);

impl Deadline {
    pub fn new() -> std::io::Result<Deadline> {
        Ok(Deadline(memfd_create("deadline", MemfdFlags::CLOEXEC)?))
    }

    pub fn set(&self, time: Nanos) {
        _ = rustix::io::pwrite(&self.0, [time.0.to_ne_bytes(), parent_id()].as_flattened(), 0);
    }

    pub fn share(&self) -> Stdio {
        self.0.try_clone().map_or_else(|_| Stdio::null(), Stdio::from)
    }

    /// Returns zero unless the guard is this process's parent.
    fn read() -> Nanos {
        let mut fields = [[0; 8]; 2];
        _ = rustix::io::pread(std::io::stdin(), fields.as_flattened_mut(), 0);
        if fields[1] == parent_id() { Nanos(u64::from_ne_bytes(fields[0])) } else { Nanos::ZERO }
    }
}

fn parent_id() -> [u8; 8] {
    i64::from(Pid::as_raw(getppid())).to_ne_bytes()
}

/// Follows who is in charge of the service.
struct Parent {
    pid: Option<Pid>,
    has_worker: bool,
    kill_at: Nanos,
}

impl Parent {
    /// Returns the time at which the service must be killed. The guard adopts this process from a worker that exits, and has
    /// the rest of the lease to stop the services in their order.
    fn kill_at(&mut self) -> Nanos {
        if std::mem::replace(&mut self.pid, getppid()) != self.pid {
            let soon = clock::now() + ORPHAN_GRACE;
            self.kill_at = match std::mem::take(&mut self.has_worker) {
                true => Deadline::read().since(KILL_MARGIN).max(soon),
                false => self.kill_at.min(soon),
            };
        }
        self.kill_at
    }
}

fn terminate(pid: Pid) {
    // A stopped process would not act on it.
    let _ = kill_process(pid, Signal::TERM).and_then(|()| kill_process(pid, Signal::CONT));
}

/// Runs the command until it exits, SIGTERM arrives, or the lease of the process `worker` ends after its exit. Returns the
/// command's exit code.
///
/// Standard output gets one line, which is empty if the command has been started and otherwise says why not.
///
/// With `only_command`, no other process gets SIGTERM, so that the command can stop them in order. Processes that
/// outlast the command are then killed at once. Samba, for example, detaches its RPC servers, and never ends them.
pub fn run(worker: i32, grace: Duration, only_command: bool, directory: &Path, command: &[OsString]) -> Result<u8> {
    let signals = Caught::install(signals::TERMINATING).context("failed to install signal handlers")?;
    let worker = Pid::from_raw(worker.max(0)).context("invalid process id")?;
    let worker_exit = pidfd_open(worker, PidfdFlags::empty())?;
    ensure!(getppid() == Some(worker), "the HA manager has already exited");
    let (program, args) = command.split_first().context("no command")?;
    let mut child = Command::new(program);
    child.args(args).current_dir(directory).stdin(Stdio::null()).stdout(std::io::stderr());
    let report = |line: String| _ = rustix::io::write(std::io::stdout(), format!("{line}\n").as_bytes());
    let mut processes = match Descendants::spawn(kill_with_parent(&mut child)) {
        Ok(processes) => processes,
        Err(e) => {
            report(format!("cannot run `{}` in `{}`: {e}", program.display(), directory.display()));
            return Ok(if e.kind() == ErrorKind::NotFound { NOT_FOUND } else { CANNOT_RUN });
        }
    };
    report(String::new());
    let mut parent = Parent { pid: Some(worker), has_worker: true, kill_at: Nanos::NEVER };
    while processes.status().is_none() && !signals.take() && parent.kill_at() > clock::now() + ORPHAN_GRACE {
        match parent.has_worker {
            true => processes.wait(Some(worker_exit.as_fd()), TURN_LIMIT)?,
            false => processes.wait(None, STOPPING_TURN)?,
        }
    }
    if processes.status().is_none() {
        let signalled = if only_command { vec![processes.child()] } else { running_descendants(&[]) };
        signalled.iter().copied().for_each(terminate);
        let until = clock::now() + Nanos::from_millis(grace.as_millis() as u64);
        while processes.status().is_none() && clock::now() < until.min(parent.kill_at()) {
            processes.wait(None, STOPPING_TURN)?;
        }
        if !only_command && processes.status().is_some() {
            // The command may have started these during its stop.
            running_descendants(&[]).into_iter().filter(|pid| !signalled.contains(pid)).for_each(terminate);
            while !processes.is_empty() && clock::now() < until.min(parent.kill_at()) {
                processes.wait(None, STOPPING_TURN)?;
            }
        }
    }
    processes.kill();
    let code = processes.status().map_or(0, |status| status.code().unwrap_or(128 + status.signal().unwrap_or(0)));
    processes.release();
    Ok(code as u8)
}
