//! Starts and stops everything that `init` or `join` has set up on this host.
//!
//! With systemd and the packaged units, each service is a unit. Otherwise the host manager is started in the background, and
//! [supervises](super::supervisor) the others.

use super::process::Process;
use super::{Verb, boot, select, systemd};
use crate::host_config::{HostConfig, config_dir, remove_file, system_path};
use anyhow::{Context, Result};
use daemon::registry::{self, Kind};
use lifecycle::notify;
use rustix::process::Signal;
use session::observer::Observer;
use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The agent's unit starts these, but does not stop them.
const AGENT_COMPANIONS: [&str; 3] = ["pstorage-ha.service", "pstorage-disks.service", "pstorage-backups.service"];

/// A service other than the metadata and chunk servers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HostService {
    Manager,
    Gateway,
    Dashboard,
    Agent,
}

impl HostService {
    /// Returns this host's services, in the reverse of the order in which they start.
    pub fn all(config: &HostConfig) -> Vec<HostService> {
        let is_wanted = |service: &HostService| match service {
            HostService::Manager => config.is_storage_host() || !has_units(),
            HostService::Gateway | HostService::Dashboard
                if config.container.is_some() || session::location::is_witness() =>
            {
                false
            }
            HostService::Dashboard => config.is_storage_host(),
            HostService::Gateway | HostService::Agent => true,
        };
        [Self::Manager, Self::Gateway, Self::Dashboard, Self::Agent].into_iter().filter(is_wanted).collect()
    }

    /// The `pstorage` command that runs it.
    pub fn command(self) -> &'static str {
        match self {
            HostService::Manager => "host-manager",
            HostService::Gateway => "nbd",
            HostService::Dashboard => "web",
            HostService::Agent => "agent",
        }
    }

    /// Each cluster has its own instance of it.
    fn is_per_cluster(self) -> bool {
        matches!(self, HostService::Gateway | HostService::Dashboard)
    }

    fn unit(self, config: &HostConfig) -> String {
        let instance = if self.is_per_cluster() { format!("@{}", config.cluster) } else { String::new() };
        format!("pstorage-{}{instance}.service", self.command())
    }

    /// Returns the arguments by which its process is recognized. They are those of its unit.
    pub(super) fn arguments(self, config: &HostConfig) -> Vec<OsString> {
        let option = |name: &str, path: PathBuf| vec![name.into(), path.into()];
        let options: Vec<OsString> = match self {
            HostService::Manager => vec!["--supervise".into()],
            HostService::Gateway => option("--socket", config.nbd_socket()),
            HostService::Dashboard => option("--state-dir", system_path("/var/lib/pstorage-web").join(&config.cluster)),
            HostService::Agent if config.container.is_some() => vec!["--no-ha".into()],
            HostService::Agent => vec!["--restart-on-interrupt".into()],
        };
        let cluster = ["-c", &config.cluster].into_iter().filter(|_| self != HostService::Agent);
        cluster.chain([self.command()]).map(OsString::from).chain(options).collect()
    }

    /// Returns the value of `OPTIONS` in the file that its unit reads.
    pub(super) fn configured_options(self, config: &HostConfig) -> Vec<String> {
        let name = if self.is_per_cluster() {
            format!("{}/{}", self.command(), config.cluster)
        } else {
            self.command().into()
        };
        let text = session::cluster::read_config(&config_dir().join(name + ".conf")).unwrap_or_default();
        let value = text.lines().rev().find_map(|line| line.trim().strip_prefix("OPTIONS="));
        value.map(input::config::unquote).and_then(shlex::split).unwrap_or_default()
    }

    /// Whether an operator has given it options, which may include another address.
    pub(crate) fn has_options(self, config: &HostConfig) -> bool {
        !self.configured_options(config).is_empty()
    }

    pub(super) fn log_file(self) -> Result<PathBuf> {
        Ok(notify::log_dir()?.join(format!("{}.log", self.command())))
    }

    /// Tells the user where its messages are.
    pub fn log_hint(self, config: &HostConfig) -> String {
        match self.log_file().ok().filter(|_| !has_units()) {
            Some(path) => format!("`{}`", path.display()),
            None => format!("`journalctl -e -u {}`", self.unit(config)),
        }
    }

    pub fn pid(self, config: &HostConfig) -> Option<u32> {
        if has_units() {
            systemd::main_pid(&self.unit(config))
        } else {
            self.process(config).map(|process| process.pid)
        }
    }

    pub(super) fn process(self, config: &HostConfig) -> Option<Process> {
        Process::find(&self.arguments(config))
    }

    pub(crate) fn stop(self, config: &HostConfig) -> Result<()> {
        if has_units() {
            let companions = AGENT_COMPANIONS.iter().filter(|unit| self == Self::Agent && systemd::is_installed(unit));
            let unit = self.unit(config);
            return systemd::run(&Vec::from_iter(["stop", &unit].into_iter().chain(companions.copied())));
        }
        self.process(config)
            .map_or(Ok(()), |process| process.terminate())
            .with_context(|| format!("failed to stop the {self}"))?;
        if self == HostService::Agent { remove_file(&agent_pid_file()) } else { Ok(()) }
    }
}

impl fmt::Display for HostService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            HostService::Manager => "host manager",
            HostService::Gateway => "NBD gateway",
            HostService::Dashboard => "dashboard",
            HostService::Agent => "agent",
        })
    }
}

/// The agent's init script finds it through this file.
pub(super) fn agent_pid_file() -> PathBuf {
    system_path("/run/pstorage-agent.pid")
}

/// Whether a package has installed pstorage, and owns its top directories.
pub(crate) fn is_packaged() -> bool {
    systemd::is_installed("pstorage-host-manager.service") || super::direct::init_script(Kind::Mds).exists()
}

fn has_units() -> bool {
    systemd::is_managed(Kind::Mds) && systemd::is_installed("pstorage-host-manager.service")
}

/// Applies `verb` to the servers that `which` selects; see [`select`]. All are tried, and the first failure is returned.
pub(crate) fn control_servers(kind: Kind, which: &str, verb: Verb, program: &Path) -> Result<()> {
    let mut first = Ok(());
    select(kind, Some(which))?.control(verb, program, |_, result| {
        if first.is_ok() {
            first = result.map(drop);
        }
    })?;
    first
}

pub(crate) fn control_all_servers(config: &HostConfig, kind: Kind, verb: Verb, program: &Path) -> Result<()> {
    let has_any = registry::read()?.iter().any(|entry| entry.kind == kind && entry.cluster == config.cluster);
    if has_any { control_servers(kind, &config.cluster, verb, program) } else { Ok(()) }
}

/// Activates the unit that stands for all servers of a kind, as a boot does. `systemctl reload` fails while it is inactive.
pub(crate) fn start_group_unit(kind: Kind) -> Result<()> {
    if has_units() { systemd::run(&["start", "--no-block", &format!("{}.service", kind.service())]) } else { Ok(()) }
}

/// Starts what is not running. A server that fails to start does not hold up the rest.
pub fn start(config: &HostConfig, program: &Path) -> Result<()> {
    let servers = [Kind::Mds, Kind::Cs].map(|kind| control_all_servers(config, kind, Verb::Start, program));
    [Kind::Mds, Kind::Cs].into_iter().try_for_each(start_group_unit)?;
    start_services(config, program)?;
    servers.into_iter().collect()
}

/// It does not wait for the services, which may be waiting for the cluster.
fn start_services(config: &HostConfig, program: &Path) -> Result<()> {
    if has_units() {
        return run_on_units(&["start", "--no-block"], config);
    }
    if let Some(manager) = HostService::Manager.process(config) {
        return manager.signal(Signal::HUP);
    }
    let mut command = Command::new(program);
    command.args(HostService::Manager.arguments(config)).current_dir("/");
    notify::start(command, &HostService::Manager.log_file()?).map(drop).context("failed to start the host manager")
}

/// The gateway outlasts the agent, whose HA resources use it until they have moved away.
pub(crate) fn in_stop_order(config: &HostConfig) -> impl Iterator<Item = HostService> {
    let mut services = HostService::all(config);
    services.sort_by_key(|service| *service == HostService::Gateway);
    services.into_iter()
}

/// Stops all but the servers.
pub(crate) fn stop_services(config: &HostConfig) -> Result<()> {
    in_stop_order(config).try_for_each(|service| service.stop(config))
}

pub fn stop(config: &HostConfig, program: &Path) -> Result<()> {
    stop_services(config)?;
    stop_servers(config, program)
}

pub(crate) fn stop_servers(config: &HostConfig, program: &Path) -> Result<()> {
    [Kind::Cs, Kind::Mds].map(|kind| control_all_servers(config, kind, Verb::Stop, program)).into_iter().collect()
}

fn run_on_units(verb: &[&str], config: &HostConfig) -> Result<()> {
    let units: Vec<String> = HostService::all(config).into_iter().map(|service| service.unit(config)).collect();
    systemd::run(&Vec::from_iter(verb.iter().copied().chain(units.iter().map(String::as_str))))
}

/// Makes everything start at boot. Returns false if this host offers no way to do so.
pub(crate) fn enable(config: &HostConfig, program: &Path, observer: &dyn Observer) -> Result<bool> {
    if has_units() {
        return run_on_units(&["enable", "--quiet", "pstorage-mdsd.service", "pstorage-csd.service"], config)
            .map(|()| true);
    }
    boot::install(program, observer)
}

pub(crate) fn disable(config: &HostConfig) -> Result<()> {
    if has_units() { run_on_units(&["disable", "--quiet"], config) } else { boot::uninstall() }
}
