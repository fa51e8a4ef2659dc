//! Runs the agent, the NBD gateway and the dashboard where systemd does not. As under their units, one that fails is started
//! again, and one that was stopped or fenced is not. They outlive the supervisor, and the next one adopts them.

use super::host::{HostService, agent_pid_file};
use crate::host_config::HostConfig;
use anyhow::{Context, Result};
use lifecycle::notify;
use lifecycle::supervised::{End, Process, Supervised};
use rustix::process::{Pid, setpriority_process};
use std::os::unix::process::CommandExt;
use std::process::Stdio;
use std::time::Duration;
use terminal::exit::FENCED;

const RESTART_DELAY: Duration = Duration::from_secs(1);
/// A node whose heartbeats are late is fenced.
const AGENT_PRIORITY: i32 = -10;

pub(crate) struct Supervisor {
    config: HostConfig,
    services: Vec<(HostService, Supervised)>,
}

impl Supervisor {
    pub fn new(config: &HostConfig) -> Supervisor {
        let services = HostService::all(config).into_iter().rev().filter(|service| *service != HostService::Manager);
        let services = services.map(|service| (service, Supervised::new(|_| RESTART_DELAY))).collect();
        Supervisor { config: config.clone(), services }
    }

    /// With `starts_stopped`, it also starts the services that have been stopped.
    pub fn tick(&mut self, starts_stopped: bool) {
        for (service, process) in &mut self.services {
            let launch = |_| launch(*service, &self.config);
            let mut end = process.tick(launch);
            let is_intended = |end: &mut End| matches!(end, End::Exited(status) if status.success() || status.code() == Some(FENCED.into()));
            if let Some(End::Exited(status)) = end.take_if(is_intended) {
                tracing::info!("the {service} has stopped ({status}); `pstorage service host start` starts it");
            }
            if starts_stopped && end.is_none() && process.is_stopped() {
                process.reset();
                end = process.tick(launch);
            }
            if let Some(end) = end {
                tracing::warn!("the {service} {end}; starting it again");
                process.restart_later();
            }
        }
    }
}

fn launch(service: HostService, config: &HostConfig) -> Result<Process> {
    if let Some(process) = service.process(config) {
        return Ok(Process::Adopted(Box::new(move || process.is_running())));
    }
    config.nbd_socket().parent().map_or(Ok(()), lifecycle::create_dirs)?;
    let log = notify::open_log(&service.log_file()?)?;
    let mut command = notify::this_program();
    command.args(service.arguments(config)).args(service.configured_options(config));
    command.env("PSTORAGE_NAME", &config.cluster).env_remove(notify::BACKGROUND).process_group(0);
    let child =
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn().context("failed to run it")?;
    tracing::info!("started the {service} as process {}", child.id());
    if service == HostService::Agent {
        // The agent works without either.
        _ = setpriority_process(Some(Pid::from_child(&child)), AGENT_PRIORITY);
        _ = std::fs::write(agent_pid_file(), format!("{}\n", child.id()));
    }
    Ok(Process::Child(child))
}
