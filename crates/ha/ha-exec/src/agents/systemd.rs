//! Runs systemd units as resources.

use super::{Outcome, duration, misconfigured, script};
use crate::{Site, command};
use ha::work::{Call, CallResult};
use ha_policy::model::{ExecutionStatus, ReturnCode, Task};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const RUNTIME_UNITS: &str = "/run/systemd/system";
const SUFFIXES: [&str; 9] = ["service", "socket", "mount", "automount", "swap", "target", "path", "timer", "scope"];
/// At shutdown, systemd leaves the unit to the manager.
const ORDER: &str = "[Unit]\nBefore=pstorage-ha.service\n";
/// The manager must see a failure, or the service would never move.
const NO_RESTART: &str = "[Service]\nRestart=no\n";
/// The pause between queries about a unit that is starting or stopping.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

enum State {
    Settled(CallResult),
    /// The unit is `activating` or `deactivating`.
    Changing(String),
}

struct Unit<'a> {
    site: &'a Site,
    name: String,
    until: Instant,
}

pub fn is_running() -> bool {
    Path::new(RUNTIME_UNITS).exists()
}

pub fn call(site: &Site, call: &Call) -> Outcome {
    let unit = Unit::new(site, call)?;
    if matches!(call.task, Task::Start | Task::Stop)
        && let State::Settled(absent) = unit.state()?
        && absent.code == ReturnCode::NOT_INSTALLED
    {
        return Ok(if call.task == Task::Stop { CallResult::OK } else { absent });
    }
    match call.task {
        Task::Monitor => unit.settled_state(),
        Task::Start => unit.take_over().and_then(|()| unit.systemctl("start")).and_then(|_| unit.settled_state()),
        Task::Stop => unit.hand_back().and_then(|()| unit.stop()).map(|_| CallResult::OK),
        _ => Ok(CallResult::of(ReturnCode::UNIMPLEMENTED)),
    }
}

pub fn kill(site: &Site, call: &Call) {
    // It fails if the unit has no processes.
    let _ = Unit::new(site, call).and_then(|unit| unit.systemctl("kill --signal=KILL"));
}

/// Interprets the output of `systemctl show`.
fn parse_state(unit: &str, shown: &str) -> State {
    let value = |name| shown.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
    State::Settled(match (value("LoadState="), value("ActiveState=")) {
        _ if value("SubState=").starts_with("auto-restart") => CallResult::error("the unit is about to be restarted"),
        (_, state @ ("activating" | "deactivating")) => return State::Changing(state.into()),
        (_, "active" | "reloading" | "refreshing") => CallResult::OK,
        ("not-found", _) => CallResult::failure(ReturnCode::NOT_INSTALLED, format!("there is no unit `{unit}`")),
        (_, state) => CallResult::failure(ReturnCode::NOT_RUNNING, format!("the unit is {state}")),
    })
}

/// A unit that is starting or stopping has processes but does not serve, so it counts neither as running nor as stopped.
fn wait_until_settled(until: Instant, mut query: impl FnMut() -> Result<State, CallResult>) -> Outcome {
    loop {
        match query()? {
            State::Settled(result) => return Ok(result),
            State::Changing(state) if command::time_until(until) < 2 * POLL_INTERVAL => {
                return Err(CallResult::aborted(ExecutionStatus::Timeout, format!("the unit is still {state}")));
            }
            State::Changing(_) => std::thread::sleep(POLL_INTERVAL),
        }
    }
}

impl<'a> Unit<'a> {
    fn new(site: &'a Site, call: &Call) -> Result<Unit<'a>, CallResult> {
        let kind = &call.resource.agent.kind;
        if kind.contains('/') {
            return Err(misconfigured(format!("`{kind}` is not the name of a unit")));
        }
        let has_suffix = kind.rsplit_once('.').is_some_and(|(_, suffix)| SUFFIXES.contains(&suffix));
        let name = if has_suffix { kind.clone() } else { format!("{kind}.service") };
        Ok(Unit { site, name, until: command::deadline(duration(call.timeout)) })
    }

    fn run(&self, args: &[&str]) -> Result<String, CallResult> {
        script::check(self.site.command("systemctl").args(args), command::time_until(self.until))
    }

    fn systemctl(&self, words: &str) -> Result<String, CallResult> {
        self.run(&Vec::from_iter(words.split(' ').chain(["--", &self.name])))
    }

    /// While the manager's own unit is stopping, systemd would hold back the stop of any unit that is ordered before it,
    /// such as a gateway, until the manager has exited.
    fn stop(&self) -> Result<String, CallResult> {
        let manager = self.run(&["show", "--property=ActiveState", "--value", "pstorage-ha.service"]);
        let is_manager_stopping = manager.is_ok_and(|state| state.trim() == "deactivating");
        self.systemctl(if is_manager_stopping { "stop --job-mode=ignore-dependencies" } else { "stop" })
    }

    fn state(&self) -> Result<State, CallResult> {
        if !is_running() {
            return Ok(State::Settled(CallResult::failure(
                ReturnCode::NOT_INSTALLED,
                "this host does not run systemd",
            )));
        }
        Ok(parse_state(&self.name, &self.systemctl("show --property=LoadState,ActiveState,SubState")?))
    }

    fn settled_state(&self) -> Outcome {
        wait_until_settled(self.until, || self.state())
    }

    fn drop_in(&self) -> PathBuf {
        format!("{RUNTIME_UNITS}/{}.d/50-pstorage-ha.conf", self.name).into()
    }

    fn take_over(&self) -> Result<(), CallResult> {
        let (path, service) = (self.drop_in(), if self.name.ends_with(".service") { NO_RESTART } else { "" });
        let written = path.parent().map_or(Ok(()), std::fs::create_dir_all);
        let written = written.and_then(|()| std::fs::write(&path, [ORDER, service].concat()));
        written.map_err(|e| CallResult::error(format!("cannot write `{}`: {e}", path.display())))?;
        self.run(&["daemon-reload"]).map(drop)
    }

    fn hand_back(&self) -> Result<(), CallResult> {
        if std::fs::remove_file(self.drop_in()).is_ok() { self.run(&["daemon-reload"]).map(drop) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The result for a unit that goes through these states.
    fn observe(states: &[&str], timeout: Duration) -> CallResult {
        let mut shown = states.iter().map(|state| format!("LoadState=loaded\nActiveState={state}\nSubState=start\n"));
        let outcome = wait_until_settled(command::deadline(timeout), || Ok(parse_state("a", &shown.next().unwrap())));
        outcome.unwrap_or_else(|failure| failure)
    }

    #[test]
    fn a_unit_that_is_starting_or_stopping_does_not_count_as_running() {
        assert_eq!(observe(&["activating", "active"], Duration::MAX), CallResult::OK);
        assert!(observe(&["activating", "failed"], Duration::MAX).is(ReturnCode::NOT_RUNNING));
        assert!(observe(&["deactivating", "inactive"], Duration::MAX).is(ReturnCode::NOT_RUNNING));
        let stuck = observe(&["activating"], Duration::ZERO);
        assert_eq!(stuck, CallResult::aborted(ExecutionStatus::Timeout, "the unit is still activating"));
    }
}
