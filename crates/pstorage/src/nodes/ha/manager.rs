//! `ha-manager`: the processes that run this node's HA resources.

use anyhow::Result;
use ha_exec::{Site, guard, keeper, resignation, worker};
use lifecycle::logging;
use session::cluster::ClusterSpec;
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// Run this node's HA resources. The agent does this by itself once the cluster has some.
#[derive(clap::Args)]
#[command(after_help = "Example:
  pstorage -c mycl agent --no-ha &
  pstorage -c mycl ha-manager --watchdog /dev/watchdog1

It needs a server key and the node's agent. On SIGTERM it moves the resources to other nodes, and exits.")]
pub struct HaManager {
    /// Have this device reset the host if its resources cannot be stopped in time. Defaults to /dev/watchdog.
    #[arg(long, value_name = "DEVICE")]
    watchdog: Option<PathBuf>,
    /// Use no watchdog device.
    #[arg(long, env = "PSTORAGE_NO_WATCHDOG", conflicts_with = "watchdog")]
    #[arg(value_parser = clap::builder::FalseyValueParser::new())]
    no_watchdog: bool,
    /// Stop when the parent process exits.
    #[arg(long)]
    exit_with_parent: bool,
    #[arg(long, hide = true)]
    simulated: bool,
    #[arg(long, hide = true)]
    agent: Option<i32>,
    #[arg(long, hide = true)]
    worker: Option<i32>,
    #[arg(long, hide = true)]
    clean_up: bool,
    #[arg(long, hide = true)]
    resign: bool,
    #[arg(long, hide = true)]
    keeper: Option<i32>,
    #[arg(long, hide = true, default_value = "0")]
    grace: u64,
    #[arg(long, hide = true)]
    only_command: bool,
    #[arg(long, hide = true, default_value = "/")]
    directory: PathBuf,
    #[arg(last = true, hide = true)]
    command: Vec<OsString>,
}

pub fn run(at: &ClusterSpec, a: &HaManager) -> Result<ExitCode> {
    if let Some(worker) = a.keeper {
        return keeper::run(worker, Duration::from_millis(a.grace), a.only_command, &a.directory, &a.command)
            .map(ExitCode::from);
    }
    let site = Site::new(at, lifecycle::notify::mappings_dir(), a.simulated, ha_cli::parse)?;
    lifecycle::stop_with_parent(a.exit_with_parent)?;
    logging::log_as_server("ha".into());
    let default_watchdog = || guard::default_watchdog().filter(|_| !a.no_watchdog && !a.simulated);
    match a.worker {
        Some(guard) => worker::run(&site, guard),
        None if a.clean_up => guard::clean_up(&site),
        None if a.resign => resignation::send(&site),
        None if session::location::is_witness() => {
            tracing::info!("this host is a witness, and runs no resources");
            Ok(())
        }
        None => guard::run(&site, a.watchdog.clone().or_else(default_watchdog), a.agent),
    }?;
    Ok(ExitCode::SUCCESS)
}
