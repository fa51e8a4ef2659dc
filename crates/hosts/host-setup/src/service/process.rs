//! Finds a service that runs without systemd by its command line. Unlike a pid file, that cannot be stale or missing.

use super::exit::Exit;
use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use session::service_user::Account;
use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

/// The agent waits this long for its HA resources to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(30 * 60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub struct Process {
    pub pid: u32,
    arguments: Vec<OsString>,
}

fn process_ids() -> impl Iterator<Item = u32> {
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// Returns the `pstorage` processes that have this process's configuration. A service may have a mount namespace of its own.
pub fn all() -> impl Iterator<Item = Process> {
    let network = |process: &str| fs::read_link(format!("/proc/{process}/ns/net")).ok();
    process_ids().map(|pid| Process { pid, arguments: Vec::new() }).filter(move |process| {
        process.is_running()
            && process.variable("PSTORAGE_CONFIG") == std::env::var("PSTORAGE_CONFIG").ok()
            && network(&process.pid.to_string()) == network("self")
    })
}

impl Process {
    fn words(&self, file: &str) -> Vec<String> {
        let bytes = fs::read(format!("/proc/{}/{file}", self.pid)).unwrap_or_default();
        String::from_utf8_lossy(&bytes).split_terminator('\0').map(String::from).collect()
    }

    /// Without the program.
    pub fn command_line(&self) -> Vec<String> {
        self.words("cmdline").into_iter().skip(1).collect()
    }

    pub fn variable(&self, name: &str) -> Option<String> {
        self.words("environ").iter().find_map(|entry| entry.strip_prefix(name)?.strip_prefix('=').map(String::from))
    }

    /// Finds a process of this host and configuration whose arguments begin with these.
    pub fn find(arguments: &[OsString]) -> Option<Process> {
        let mut all = process_ids().map(|pid| Process { pid, arguments: arguments.into() });
        all.find(|process| process.is_running() && process.shares_our_configuration())
    }

    pub fn is_running(&self) -> bool {
        let line = fs::read(format!("/proc/{}/cmdline", self.pid)).unwrap_or_default();
        let mut words = line.split(|byte| *byte == 0);
        let program = words.next().and_then(|path| path.rsplit(|byte| *byte == b'/').next());
        program.is_some_and(|name| name.starts_with(b"pstorage"))
            && self.arguments.iter().all(|argument| words.next() == Some(argument.as_bytes()))
    }

    fn shares_our_configuration(&self) -> bool {
        let setting = |process: &str| {
            let environment = fs::read(format!("/proc/{process}/environ")).unwrap_or_default();
            environment.split(|byte| *byte == 0).find(|entry| entry.starts_with(b"PSTORAGE_CONFIG=")).map(Vec::from)
        };
        let place =
            |process: &str| ["ns/mnt", "root"].map(|name| fs::read_link(format!("/proc/{process}/{name}")).ok());
        let mounts = |process: &str| fs::read(format!("/proc/{process}/mountinfo")).ok();
        let other = self.pid.to_string();
        let is_here = match place(&other) {
            // Without CAP_SYS_PTRACE, as in a container, root cannot read the links of the service user's processes.
            [None, None] if self.belongs_to_service_user() => mounts(&other) == mounts("self"),
            links => links == place("self"),
        };
        is_here && setting(&other) == setting("self")
    }

    fn belongs_to_service_user(&self) -> bool {
        let owner = fs::metadata(format!("/proc/{}", self.pid)).ok().map(|dir| dir.uid());
        Account::service().is_some_and(|user| Some(user.uid) == owner)
    }

    pub fn signal(&self, signal: Signal) -> Result<()> {
        let Some(pid) = Pid::from_raw(self.pid.cast_signed()) else { return Ok(()) };
        let sent = kill_process(pid, signal).or_else(|e| if e == rustix::io::Errno::SRCH { Ok(()) } else { Err(e) });
        sent.with_context(|| format!("failed to signal process {}", self.pid))
    }

    /// Waits until it has exited.
    pub fn terminate(&self) -> Result<()> {
        let exit = Exit::of(self.pid);
        self.signal(Signal::TERM)?;
        let started = Instant::now();
        while self.is_running() {
            ensure!(started.elapsed() < STOP_TIMEOUT, "process {} is still running", self.pid);
            std::thread::sleep(POLL_INTERVAL);
        }
        exit.wait();
        Ok(())
    }
}
