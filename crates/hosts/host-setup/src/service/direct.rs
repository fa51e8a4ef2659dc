//! Manages servers without systemd. They are started in the background and found through their repository locks.

use super::Change;
use super::exit::Exit;
use super::state::Server;
use anyhow::{Context, Result, bail, ensure};
use daemon::registry::{Entry, Kind};
use lifecycle::notify;
use rustix::process::{Pid, Signal, kill_process};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// Time limit for a server to stop. It exceeds the server's own shutdown timeout.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between checks whether a server has stopped.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Returns the init script for this kind of server.
pub fn init_script(kind: Kind) -> PathBuf {
    Path::new("/etc/init.d").join(kind.service())
}

fn log_path(e: &Entry) -> Result<PathBuf> {
    Ok(notify::log_dir()?.join(format!("{}-{}-{}.log", e.kind.daemon(), e.cluster, e.id)))
}

pub fn start(server: &Server, program: &Path) -> Result<Change> {
    match server.pid().filter(|_| server.is_healthy()) {
        Some(pid) => Ok(Change::AlreadyRunning(pid)),
        None => launch(server, program),
    }
}

pub fn launch(server: &Server, program: &Path) -> Result<Change> {
    let e = &server.entry;
    if let Some(problem) = server.problem() {
        bail!("failed to start {e}: {problem}");
    }
    let mut command = Command::new(program);
    command.args([e.kind.daemon(), "-r"]).arg(&e.repository).current_dir("/");
    let pid = notify::start(command, &log_path(e)?).with_context(|| format!("failed to start {e}"))?;
    Ok(Change::Started(pid))
}

fn signal(pid: u32, signal: Signal) -> Result<()> {
    let Some(p) = Pid::from_raw(pid.cast_signed()) else { return Ok(()) };
    kill_process(p, signal).with_context(|| format!("failed to signal process {pid}"))
}

pub fn stop(server: &Server) -> Result<Change> {
    let e = &server.entry;
    ensure!(!server.is_denied(), "{e} belongs to another user; run this command as root");
    let Some(process) = server.process.as_ref().filter(|process| process.is_running()) else {
        return Ok(Change::NotRunning);
    };
    let (pid, exit) = (process.pid, Exit::of(process.pid));
    signal(pid, Signal::TERM)?;
    let started = Instant::now();
    while process.is_running() {
        if started.elapsed() > STOP_TIMEOUT {
            signal(pid, Signal::KILL)?;
            bail!(
                "{e} did not stop within {} s and was killed; it will recover on its next start",
                STOP_TIMEOUT.as_secs()
            );
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    exit.wait();
    Ok(Change::Stopped)
}

pub fn reload(server: &Server) -> Result<Change> {
    let e = &server.entry;
    if let Some(problem) = server.problem() {
        bail!("cannot reload {e}: {problem}");
    }
    let Some(pid) = server.pid() else { bail!("{e} is not running; start it first") };
    signal(pid, Signal::HUP)?;
    Ok(Change::Reloading)
}
