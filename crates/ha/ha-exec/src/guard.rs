//! The manager's first process. It outlives each worker, adopts all that the worker's agents leave running, and stops the
//! node's resources when the worker exits or stops passing on the lease.

use crate::command::wait_readable;
use crate::teardown::{self, DEFAULT_GRACE, Stopped};
use crate::watchdog::Watchdog;
use crate::{Site, resignation, worker};
use agentd::signals::{self, Caught};
use anyhow::{Context, Result, ensure};
use host::clock;
use rustix::process::{
    Pid, PidfdFlags, Signal, WaitOptions, getpid, getppid, pidfd_open, pidfd_send_signal, set_child_subreaper, wait,
};
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::PathBuf;
use std::process::{ChildStdout, Stdio};
use std::time::Duration;
use types::Nanos;
use wire::coordination::local::Lease;

pub use crate::watchdog::default_device as default_watchdog;

const LOCK: &str = "guard.lock";
/// The longest time between checks for a signal, and for processes to reap.
const TURN_LIMIT: Duration = Duration::from_millis(200);
const WORKER_EXIT_WAIT: Duration = Duration::from_millis(100);
/// A worker that exits sooner than this is restarted only after this long.
const RESTART_INTERVAL: Nanos = Nanos::from_secs(1);
/// The pause between attempts to stop a resource that has failed to.
const RETRY_INTERVAL: Nanos = Nanos::from_secs(10);

struct Guard {
    signals: Caught,
    is_stopping: bool,
    /// The agent that has started this process.
    agent: Option<i32>,
    watchdog: Watchdog,
}

/// Runs until a signal arrives, or until the parent process `agent` has exited and no worker is enrolled any more.
pub fn run(site: &Site, watchdog: Option<PathBuf>, agent: Option<i32>) -> Result<()> {
    let signals = Caught::install(&[signals::INTERRUPTING, signals::TERMINATING].concat())?;
    // A guard that stopped with its job could not enforce the lease.
    Caught::install(signals::STOPPING).context("failed to install signal handlers")?;
    set_child_subreaper(Some(getpid()))?;
    let mut guard = Guard { signals, is_stopping: false, agent, watchdog: Watchdog::new(watchdog) };
    let lock = site.lock_file(LOCK)?;
    if !guard.acquire(&lock, site) || !guard.acquire(&site.lock_file(worker::LOCK)?, site) {
        return Ok(());
    }
    let (mut expires, mut next_start) = (clock::now() + DEFAULT_GRACE, Nanos::ZERO);
    loop {
        let stopped = teardown::run(site, expires, || guard.watchdog.feed())?;
        if stopped != Stopped::All {
            resignation::forget(site);
        }
        if stopped != Stopped::NotAll {
            guard.watchdog.disarm();
            resignation::attempt(site);
            if !guard.pause(next_start) {
                return Ok(());
            }
            next_start = clock::now() + RESTART_INTERVAL;
            site.prepare()?;
            expires = guard.supervise(site)?.map_or(clock::now() + DEFAULT_GRACE, |lease| lease.expires);
        } else {
            ensure!(guard.pause(clock::now() + RETRY_INTERVAL), "exiting although a resource could not be stopped");
            expires = clock::now();
        }
    }
}

/// Stops the resources of a worker that has lost its guard, unless a new guard will.
pub fn clean_up(site: &Site) -> Result<()> {
    let lock = site.lock_file(LOCK)?;
    if lock.try_lock().is_ok() {
        set_child_subreaper(Some(getpid()))?;
        resignation::forget(site);
        let stopped = teardown::run(site, clock::now() + DEFAULT_GRACE, || ())?;
        ensure!(stopped != Stopped::NotAll, "a resource could not be stopped");
    }
    Ok(())
}

impl Guard {
    fn has_lost_agent(&self) -> bool {
        self.agent.is_some_and(|agent| getppid().map(Pid::as_raw_pid) != Some(agent))
    }

    /// Waits, and returns false if this process is to stop instead.
    fn pause(&mut self, until: Nanos) -> bool {
        loop {
            self.is_stopping |= self.signals.take() || self.has_lost_agent();
            if self.is_stopping || clock::now() >= until {
                return !self.is_stopping;
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// The processes of the previous manager may still be stopping its resources.
    fn acquire(&mut self, lock: &File, site: &Site) -> bool {
        if lock.try_lock().is_err() {
            tracing::warn!("waiting for another HA manager of node {} on this host to exit", site.node);
        }
        while lock.try_lock().is_err() {
            if !self.pause(clock::now() + Nanos::from_millis(100)) {
                return false;
            }
        }
        true
    }

    /// Runs a worker until it has exited or its lease has lapsed. Returns that lease.
    fn supervise(&mut self, site: &Site) -> Result<Option<Lease>> {
        let mut command = site.protected_manager(&format!("--worker={}", std::process::id()));
        #[allow(clippy::zombie_processes, reason = "all children are reaped below")]
        let mut worker =
            command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().context("failed to start a process")?;
        let pid = Pid::from_child(&worker);
        let process = pidfd_open(pid, PidfdFlags::empty())?;
        let mut pipe = worker.stdout.take().context("the worker has no pipe")?;
        rustix::io::ioctl_fionbio(&pipe, true)?;
        let (mut lease, mut is_running) = (None, true);
        while is_running {
            let left = lease.map_or(TURN_LIMIT, |l: Lease| Duration::from_nanos(l.stop_at.since(clock::now()).0));
            wait_readable(&pipe, left.min(TURN_LIMIT));
            // The clock is read first, so that a stall of this process does not count against the worker.
            let now = clock::now();
            is_running = read_leases(&mut pipe, &mut lease);
            if is_running && lease.is_some_and(|lease| now >= lease.stop_at) {
                tracing::warn!("the lease of node {} was not renewed in time", site.node);
                is_running = false;
            }
            if let Some(lease) = lease.filter(|_| is_running) {
                // The stop begins with a fifth of the lease left.
                self.watchdog.arm((5 * lease.expires.since(lease.stop_at).as_millis()).div_ceil(1000).max(2));
                self.watchdog.feed();
            }
            self.is_stopping |= self.signals.take() || lease.is_none() && self.has_lost_agent();
            if self.is_stopping {
                let _ = pidfd_send_signal(&process, Signal::TERM);
                // A worker without a lease runs nothing, and may be blocked in a request to a cluster that is down.
                is_running &= lease.is_some();
            }
            while let Ok(Some((other, _))) = wait(WaitOptions::NOHANG) {
                is_running &= other != pid;
            }
        }
        let _ = pidfd_send_signal(&process, Signal::KILL);
        wait_readable(&process, WORKER_EXIT_WAIT);
        while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
        if lease.is_none() {
            read_leases(&mut pipe, &mut lease);
        }
        Ok(lease)
    }
}

/// Takes the latest lease from the worker. Returns false if that has exited.
fn read_leases(pipe: &mut ChildStdout, latest: &mut Option<Lease>) -> bool {
    let mut record = [0; worker::LEASE_RECORD];
    loop {
        match pipe.read(&mut record) {
            Ok(worker::LEASE_RECORD) => *latest = Some(worker::decode_lease(record)),
            Err(e) if e.kind() == ErrorKind::Interrupted => {}
            Err(e) => return e.kind() == ErrorKind::WouldBlock,
            Ok(_) => return false,
        }
    }
}
