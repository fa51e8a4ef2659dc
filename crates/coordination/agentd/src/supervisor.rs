//! Keeps a set of child processes running.

use rustix::process::{Pid, Signal, kill_process, setpriority_process};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// The delay before a restart doubles within this range, until a process has run for [`STABLE_AFTER`].
const RESTART_DELAYS: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(10));
const STABLE_AFTER: Duration = Duration::from_secs(10);
/// A process is killed if it has not exited this long after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// Set in the environment of a process that replaces one which has failed.
pub const RESTART_VARIABLE: &str = "PSTORAGE_SERVICE_RESTART";

/// The arguments of each service, by the name that it has in the log.
pub type Services = BTreeMap<String, Vec<OsString>>;

struct Process {
    child: Child,
    arguments: Vec<OsString>,
    started: Instant,
    kill_at: Option<Instant>,
}

pub struct Supervisor {
    /// Returns the command to which a service's arguments are added.
    command: Box<dyn Fn() -> Command>,
    wanted: Services,
    running: BTreeMap<String, Process>,
    /// The time of the next start of each service that has failed, and the delay before it.
    restarts: BTreeMap<String, (Instant, Duration)>,
}

impl Supervisor {
    pub fn new(command: impl Fn() -> Command + 'static) -> Supervisor {
        let (wanted, running, restarts) = Default::default();
        Supervisor { command: Box::new(command), wanted, running, restarts }
    }

    /// Replaces the set of services. One whose arguments have changed is stopped and started again.
    pub fn set_wanted(&mut self, wanted: Services) {
        self.restarts.clear();
        self.wanted = wanted;
    }

    /// Leaves a service's process running, and forgets it.
    pub fn release(&mut self, name: &str) {
        self.wanted.remove(name);
        self.running.remove(name);
    }

    pub fn is_idle(&self) -> bool {
        self.wanted.is_empty() && self.running.is_empty()
    }

    /// Starts and stops processes. Call it several times per second unless the supervisor is idle.
    pub fn tick(&mut self) {
        let now = Instant::now();
        for (name, mut process) in std::mem::take(&mut self.running) {
            match process.child.try_wait() {
                Ok(None) => {
                    if process.kill_at.is_none() && self.wanted.get(&name) != Some(&process.arguments) {
                        tracing::info!("stopping {name}");
                        _ = kill_process(Pid::from_child(&process.child), Signal::TERM);
                        process.kill_at = Some(now + STOP_TIMEOUT);
                    } else if process.kill_at.is_some_and(|at| now >= at) {
                        _ = process.child.kill();
                    }
                    self.running.insert(name, process);
                }
                _ if process.kill_at.is_some() || !self.wanted.contains_key(&name) => {}
                Ok(Some(status)) => self.delay_restart(name, now - process.started, &format!("has ended ({status})")),
                Err(e) => self.delay_restart(name, now - process.started, &format!("was lost ({e})")),
            }
        }
        let is_due = |name: &String| {
            !self.running.contains_key(name) && self.restarts.get(name).is_none_or(|(at, _)| now >= *at)
        };
        let due: Vec<_> =
            self.wanted.iter().filter(|(name, _)| is_due(name)).map(|(n, a)| (n.clone(), a.clone())).collect();
        for (name, arguments) in due {
            let mut command = (self.command)();
            command.args(&arguments).envs(self.restarts.contains_key(&name).then_some((RESTART_VARIABLE, "1")));
            match command.stdin(Stdio::null()).stdout(Stdio::null()).spawn() {
                Ok(child) => {
                    // The agent runs at a high priority, which a busy service must not share.
                    _ = setpriority_process(Some(Pid::from_child(&child)), 0);
                    tracing::info!("started {name} as process {}", child.id());
                    self.running.insert(name, Process { child, arguments, started: now, kill_at: None });
                }
                Err(e) => self.delay_restart(name, Duration::ZERO, &format!("cannot be started ({e})")),
            }
        }
    }

    fn delay_restart(&mut self, name: String, ran_for: Duration, what: &str) {
        let previous = self.restarts.get(&name).filter(|_| ran_for < STABLE_AFTER);
        let delay = previous.map_or(RESTART_DELAYS.0, |(_, delay)| RESTART_DELAYS.1.min(2 * *delay));
        tracing::warn!("{name} {what}; starting it again in {:.1} s", delay.as_secs_f32());
        self.restarts.insert(name, (Instant::now() + delay, delay));
    }
}
