//! Manages servers without systemd. They are started in the background and found through their repository locks.

use super::state::Server;
use anyhow::{Context, Result, bail, ensure};
use daemon::notify;
use daemon::registry::{Entry, Kind};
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

pub fn start(server: &Server) -> Result<()> {
    match server.pid().filter(|_| server.is_healthy()) {
        Some(pid) => println!("The {} is already running, pid {pid}.", server.entry),
        None => launch(server)?,
    }
    Ok(())
}

pub fn restart(server: &Server) -> Result<()> {
    stop(server).and_then(|()| launch(server))
}

fn launch(server: &Server) -> Result<()> {
    let e = &server.entry;
    if let Some(problem) = server.problem() {
        bail!("failed to start {e}: {problem}");
    }
    let mut command = Command::new(std::env::current_exe().context("failed to get the path of this executable")?);
    command.args([e.kind.daemon(), "-r"]).arg(&e.repository).current_dir("/");
    let pid = notify::start(command, &log_path(e)?).with_context(|| format!("failed to start {e}"))?;
    println!("The {e} is running, pid {pid}.");
    Ok(())
}

fn signal(pid: u32, signal: Signal) -> Result<()> {
    let Some(p) = Pid::from_raw(pid.cast_signed()) else { return Ok(()) };
    kill_process(p, signal).with_context(|| format!("failed to signal process {pid}"))
}

pub fn stop(server: &Server) -> Result<()> {
    let e = &server.entry;
    ensure!(!server.is_denied(), "{e} belongs to another user; run this command as root");
    let Some(process) = server.process.as_ref().filter(|process| process.is_running()) else {
        println!("The {e} is not running.");
        return Ok(());
    };
    let pid = process.pid;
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
    println!("The {e} has stopped.");
    Ok(())
}

pub fn reload(server: &Server) -> Result<()> {
    let e = &server.entry;
    if let Some(problem) = server.problem() {
        bail!("cannot reload {e}: {problem}");
    }
    let Some(pid) = server.pid() else { bail!("{e} is not running; start it first") };
    signal(pid, Signal::HUP)?;
    println!("The {e} is reloading its configuration.");
    Ok(())
}

pub fn print_status(server: &Server) {
    let (e, dir) = (&server.entry, server.entry.repository.display());
    match (server.pid(), server.problem()) {
        (Some(pid), None) => println!("The {e} in `{dir}` is running, pid {pid}."),
        (None, None) => println!("The {e} in `{dir}` is not running."),
        (_, Some(problem)) if server.is_denied() => println!("The state of the {e} in `{dir}` is unknown: {problem}"),
        (Some(pid), Some(problem)) => println!("The {e} still has a process, pid {pid}, but {problem}"),
        (None, Some(problem)) => println!("The {e} is not running because {problem}"),
    }
}
