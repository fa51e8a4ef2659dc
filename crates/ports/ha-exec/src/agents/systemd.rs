//! Runs systemd units as resources.

use super::{Outcome, duration, misconfigured, script};
use crate::{Site, command};
use ha::work::{Call, CallResult};
use ha_policy::model::{ReturnCode, Task};
use std::path::{Path, PathBuf};
use std::time::Instant;

const RUNTIME_UNITS: &str = "/run/systemd/system";
const SUFFIXES: [&str; 9] = ["service", "socket", "mount", "automount", "swap", "target", "path", "timer", "scope"];
/// At shutdown, systemd leaves the unit to the manager.
const ORDER: &str = "[Unit]\nBefore=pstorage-ha.service\n";
/// The manager must see a failure, or the service would never move.
const NO_RESTART: &str = "[Service]\nRestart=no\n";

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
    match call.task {
        Task::Monitor => unit.state(),
        Task::Start | Task::Stop if unit.state()?.code == ReturnCode::NOT_INSTALLED => {
            if call.task == Task::Stop {
                Ok(CallResult::OK)
            } else {
                unit.state()
            }
        }
        Task::Start => unit.take_over().and_then(|()| unit.systemctl("start")).and_then(|_| unit.state()),
        // While the manager's own unit is stopping, the order would hold this stop back.
        Task::Stop => unit.hand_back().and_then(|()| unit.systemctl("stop")).map(|_| CallResult::OK),
        _ => Ok(CallResult::of(ReturnCode::UNIMPLEMENTED)),
    }
}

pub fn kill(site: &Site, call: &Call) {
    // It fails if the unit has no processes.
    let _ = Unit::new(site, call).and_then(|unit| unit.systemctl("kill --signal=KILL"));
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

    fn state(&self) -> Outcome {
        if !is_running() {
            return Ok(CallResult::failure(ReturnCode::NOT_INSTALLED, "this host does not run systemd"));
        }
        let shown = self.systemctl("show --property=LoadState,ActiveState,SubState")?;
        let value = |name| shown.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
        Ok(match (value("LoadState="), value("ActiveState=")) {
            _ if value("SubState=").starts_with("auto-restart") => {
                CallResult::error("the unit is about to be restarted")
            }
            (_, "active" | "reloading" | "refreshing" | "activating" | "deactivating") => CallResult::OK,
            ("not-found", _) => {
                CallResult::failure(ReturnCode::NOT_INSTALLED, format!("there is no unit `{}`", self.name))
            }
            (_, state) => CallResult::failure(ReturnCode::NOT_RUNNING, format!("the unit is {state}")),
        })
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
