//! Readiness and watchdog notifications from a server to systemd, or to the command that started it in the background.

use anyhow::{Context, Result, bail};
use net::Stop;
use sd_notify::NotifyState;
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// Environment variable that marks a server started in the background.
pub const BACKGROUND: &str = "PSTORAGE_SERVER_BACKGROUND";
/// The line that a background server prints to standard output when it is ready.
const READY: &str = "ready";

/// Whether this process was started by [`start`].
pub fn is_in_background() -> bool {
    std::env::var_os(BACKGROUND).is_some()
}
/// Reports that the server is ready, with a one-line `status`.
pub fn ready(status: &str) {
    notify_systemd(&[NotifyState::Ready, NotifyState::Status(status)]);
    if is_in_background() {
        println!("{READY}");
        let _ = std::io::stdout().flush();
        // Detach from the terminal, and close the pipe so that its reader sees the end of the output.
        let _ = rustix::process::setsid();
        let _ = rustix::stdio::dup2_stdout(std::io::stderr());
    }
}
/// Updates the line that `systemctl status` shows.
pub fn status(status: &str) {
    // start-stop-daemon(8) removes its socket once the process is ready.
    let _ = sd_notify::notify(&[NotifyState::Status(status)]);
}
/// Reports that the server has begun to shut down.
pub fn stopping() {
    let _ = sd_notify::notify(&[NotifyState::Stopping]);
}
fn notify_systemd(what: &[NotifyState<'_>]) {
    // This is a no-op without systemd. If a notification is lost, systemd reports that itself.
    if let Err(e) = sd_notify::notify(what) {
        eprintln!("pstorage: failed to notify systemd: {e}");
    }
}

/// Pings the systemd watchdog from the event loop, so that systemd restarts a server whose loop has stalled.
pub struct Watchdog {
    every: Option<Duration>,
    last: Instant,
}
impl Watchdog {
    /// For a loop that turns every few seconds by itself.
    pub fn from_environment() -> Watchdog {
        Watchdog { every: sd_notify::watchdog_enabled().map(|d| d / 4), last: Instant::now() }
    }
    /// If the watchdog is enabled, starts a thread that wakes an idle event loop often enough to ping it.
    pub fn start(waker: Stop) -> Result<Watchdog> {
        let watchdog = Watchdog::from_environment();
        if let Some(every) = watchdog.every {
            let ring = move || {
                loop {
                    std::thread::sleep(every);
                    waker.wake();
                }
            };
            std::thread::Builder::new()
                .name("watchdog".into())
                .spawn(ring)
                .context("failed to start the watchdog thread")?;
        }
        Ok(watchdog)
    }
    /// Must be called after each event loop iteration.
    pub fn tick(&mut self) {
        if self.every.is_some_and(|e| self.last.elapsed() >= e / 2) {
            self.last = Instant::now();
            notify_systemd(&[NotifyState::Watchdog]);
        }
    }
}

/// Returns a command that runs this program, even if an upgrade has replaced its file.
pub fn this_program() -> Command {
    let mut command =
        Command::new(std::env::current_exe().ok().filter(|path| path.exists()).unwrap_or("/proc/self/exe".into()));
    command.arg0("pstorage");
    command
}
/// Returns a command with which this process can replace itself: [`this_program`] with the same name and arguments.
pub fn replacement() -> Command {
    let mut command = this_program();
    let mut arguments = std::env::args_os();
    arguments.next().into_iter().for_each(|name| _ = command.arg0(name));
    command.args(arguments);
    command
}
/// Returns a command that re-runs this process with the same program name and arguments.
pub fn same_command() -> Result<Command> {
    let mut c = Command::new(std::env::current_exe().context("failed to get the path of this executable")?);
    let mut args = std::env::args_os();
    if let Some(name) = args.next() {
        c.arg0(name);
    }
    c.args(args);
    Ok(c)
}
/// Creates and returns the directory for the logs of background processes: `/var/log/pstorage`, which logrotate covers, or
/// one below `PSTORAGE_CONFIG` if that is set.
pub fn log_dir() -> Result<PathBuf> {
    let dir = input::config::config_dir_override().map_or_else(|| "/var/log/pstorage".into(), |d| d.join("log"));
    crate::create_dirs(&dir)?;
    Ok(dir)
}
/// Returns the directory with the records of this host's mapped volumes.
pub fn mappings_dir() -> PathBuf {
    input::config::config_dir_override().unwrap_or_else(|| "/run/pstorage".into()).join("map")
}
/// Opens a log file for appending.
pub fn open_log(path: &Path) -> Result<File> {
    File::options()
        .create(true)
        .append(true)
        .open(path)
        .with_context(|| format!("failed to open log file `{}`", path.display()))
}

/// Starts a server in the background with its standard error appended to `log`, and waits until it is ready. Returns
/// its process id. If it exits first, the error holds its last log line.
pub fn start(mut command: Command, log: &Path) -> Result<u32> {
    let file = open_log(log)?;
    let before = file.metadata()?.len();
    command.env(BACKGROUND, "1").stdin(Stdio::null()).stdout(Stdio::piped()).stderr(file);
    let mut child =
        command.spawn().with_context(|| format!("failed to start `{}`", command.get_program().display()))?;
    let mut line = String::new();
    if let Some(out) = child.stdout.take() {
        BufReader::new(out).read_line(&mut line).context("failed to wait for the server")?;
    }
    if line.trim_end() == READY {
        let pid = child.id();
        // A caller that keeps running would otherwise collect a zombie for each server that has ended.
        _ = std::thread::Builder::new().name("reaper".into()).spawn(move || child.wait());
        return Ok(pid);
    }
    let status = child.wait()?;
    let mut output = String::new();
    let mut file = File::open(log)?;
    file.seek(SeekFrom::Start(before))?;
    file.read_to_string(&mut output)?;
    let why = output.lines().rev().find(|l| !l.trim().is_empty()).unwrap_or("the server printed no error");
    bail!("{} ({status}; see the full log in `{}`)", why.trim_start_matches("pstorage: "), log.display())
}

/// Redirects standard error to the end of a file.
pub fn log_to(path: &Path) -> Result<()> {
    Ok(rustix::stdio::dup2_stderr(open_log(path)?)?)
}
