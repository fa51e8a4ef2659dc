//! Manages servers without systemd. They are started in the background and found through their repository locks.

use anyhow::{Context, Result, bail};
use daemon::notify;
use daemon::registry::{Entry, Kind};
use host::lock::LOCK_NAME;
use rustix::process::{Pid, Signal, kill_process};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};
use terminal::exit::NOT_RUNNING;

/// Time limit for a server to stop. It exceeds the server's own shutdown timeout.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between checks whether a server has stopped.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Returns the init script for this kind of server.
pub fn init_script(kind: Kind) -> PathBuf {
    Path::new("/etc/init.d").join(kind.service())
}

/// Returns the process that holds a repository's lock. It does not try to take the lock, because that could make a
/// starting server fail.
pub fn lock_holder(repository: &Path) -> Result<Option<u32>> {
    let lock = repository.join(LOCK_NAME);
    let text = match std::fs::read_to_string(&lock) {
        Ok(t) => t,
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(None),
        Err(e) => {
            return Err(e).with_context(|| format!("failed to read `{}`; run this command as root", lock.display()));
        }
    };
    let Ok(pid) = text.trim().parse::<u32>() else { return Ok(None) };
    let file = std::fs::metadata(&lock)?;
    let open = match std::fs::read_dir(format!("/proc/{pid}/fd")) {
        Ok(o) => o,
        Err(e) if e.kind() == ErrorKind::PermissionDenied => {
            bail!("process {pid} belongs to another user; run this command as root")
        }
        Err(_) => return Ok(None),
    };
    // The process id may have been reused, so check that the process has the lock file open.
    let same = |m: std::fs::Metadata| (m.dev(), m.ino()) == (file.dev(), file.ino());
    Ok(open.flatten().any(|f| std::fs::metadata(f.path()).is_ok_and(same)).then_some(pid))
}

fn log_path(e: &Entry) -> Result<PathBuf> {
    Ok(notify::log_dir()?.join(format!("{}-{}-{}.log", e.kind.daemon(), e.cluster, e.id)))
}

pub fn start(e: &Entry) -> Result<()> {
    if let Some(pid) = lock_holder(&e.repository)? {
        println!("The {e} is already running, pid {pid}.");
        return Ok(());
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

pub fn stop(e: &Entry) -> Result<()> {
    let Some(pid) = lock_holder(&e.repository)? else {
        println!("The {e} is not running.");
        return Ok(());
    };
    signal(pid, Signal::TERM)?;
    let started = Instant::now();
    while lock_holder(&e.repository)? == Some(pid) {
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

pub fn reload(e: &Entry) -> Result<()> {
    let Some(pid) = lock_holder(&e.repository)? else { bail!("{e} is not running; start it first") };
    signal(pid, Signal::HUP)?;
    println!("The {e} is reloading its configuration.");
    Ok(())
}

pub fn status(chosen: &[&Entry]) -> Result<ExitCode> {
    let mut code = ExitCode::SUCCESS;
    for e in chosen {
        let dir = e.repository.display();
        match lock_holder(&e.repository)? {
            Some(pid) => println!("The {e} in `{dir}` is running, pid {pid}."),
            None => {
                code = ExitCode::from(NOT_RUNNING);
                match e.repository.exists() {
                    true => println!("The {e} in `{dir}` is not running."),
                    false => println!(
                        "The {e} is not running because `{dir}` is missing; mount its disk, or unregister \
                         it with `pstorage service {} unregister {dir}`",
                        e.kind.daemon()
                    ),
                }
            }
        }
    }
    Ok(code)
}
