//! `shutdown` and `startup`: prepare the whole cluster for a power cut, and bring it back.

use anyhow::{Context, Result, ensure};
use connect::cluster::ClusterSpec;
use connect::leader::require_server_key;
use connect::link::Link;
use overview::servers::format_ids;
use serde_json::json;
use std::time::{Duration, Instant};
use terminal::confirm::confirm;
use types::CsId;
use wire::names::MetaOp;
use wire::status::{CsReport, CsState};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Stop all HA resources, and prepare the storage for all hosts to be switched off.
#[derive(clap::Args)]
#[command(after_help = "Example:
  pstorage -c mycl shutdown      and then `poweroff` on each host, in any order

The resources stop in their order, and stay stopped until `pstorage startup`. The chunk servers go into maintenance, so that no
data is re-replicated while the hosts go down and come up. The storage stays usable for as long as its servers run.")]
pub struct Shutdown {
    /// Fail if the resources have not stopped after this time.
    #[arg(long, value_name = "TIME", default_value = "30m", value_parser = input::duration::seconds)]
    timeout: Duration,
    /// Do not ask. Without a terminal, the command never does.
    #[arg(short, long)]
    yes: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

/// Wait for the servers after a `shutdown`, and start the HA resources again.
#[derive(clap::Args)]
#[command(after_help = "Example:
  pstorage -c mycl startup

It waits for a quorum and for all chunk servers that are in maintenance, and ends their maintenance.")]
pub struct Startup {
    /// How long to wait for the servers, and then for the resources.
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = input::duration::seconds)]
    timeout: Duration,
    /// Do not wait for chunk servers. Those that are down stay in maintenance.
    #[arg(short, long)]
    force: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

fn servers(link: &mut Link, is_meant: impl Fn(&CsReport) -> bool) -> Result<Vec<CsId>> {
    Ok(link.status()?.cs.iter().filter(|server| is_meant(server)).map(|server| server.id).collect())
}

fn change_all(mut link: Link, servers: &[CsId], op: impl Fn(CsId) -> MetaOp) -> Result<()> {
    for cs in servers {
        link.meta(op(*cs))?.with_context(|| format!("failed to change chunk server {cs}; repeat the command"))?;
    }
    link.close()
}

fn numbers(servers: &[CsId]) -> Vec<u32> {
    servers.iter().map(|cs| cs.0).collect()
}

pub fn shutdown(at: &ClusterSpec, a: &Shutdown) -> Result<()> {
    let name = at.name()?;
    require_server_key(name)?;
    confirm(&format!("Stop all HA resources of cluster `{name}`?"), a.yes)?;
    eprintln!("Stopping the HA resources...");
    let stopped = ha_control::power::stop_all(at, a.timeout)?;
    let mut link = Link::open(at, CONNECT_TIMEOUT)?;
    let running = servers(&mut link, |server| server.alive && server.state != CsState::Releasing)?;
    change_all(link, &running, |cs| MetaOp::MaintainCs { cs })?;
    if a.json {
        println!("{}", json!({ "stopped_resources": stopped, "maintenance": numbers(&running) }));
    } else {
        println!("HA resources stopped: {stopped}. Chunk servers in maintenance: {}.", format_ids(&running));
        println!("Stop any other guests and programs that use the cluster, and then shut the hosts down in any order.");
        println!("When they are back, run: pstorage -c {name} startup");
    }
    Ok(())
}

/// Returns a link once the cluster has a quorum, and the chunk servers in maintenance run.
fn wait_for_storage(at: &ClusterSpec, a: &Startup) -> Result<Link> {
    let attempt = || {
        let mut link = Link::open(at, CONNECT_TIMEOUT.min(a.timeout))?;
        let down = servers(&mut link, |server| server.state == CsState::Maintenance && !server.alive)?;
        if down.is_empty() || a.force {
            return Ok(link);
        }
        link.close()?;
        anyhow::bail!("these chunk servers are down: {}; start them, or add --force", format_ids(&down))
    };
    let (started, mut shown) = (Instant::now(), String::new());
    loop {
        match attempt() {
            Err(e) if started.elapsed() < a.timeout => {
                if std::mem::replace(&mut shown, format!("{e:#}")) != shown {
                    eprintln!("Waiting: {shown}");
                }
            }
            result => return result,
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

pub fn startup(at: &ClusterSpec, a: &Startup) -> Result<()> {
    require_server_key(at.name()?)?;
    let mut link = wait_for_storage(at, a)?;
    let back = servers(&mut link, |server| server.state == CsState::Maintenance && server.alive)?;
    change_all(link, &back, |cs| MetaOp::KeepCs { cs })?;
    eprintln!("Starting the HA resources...");
    let resources = ha_control::power::start_all(at, a.timeout)?;
    if a.json {
        let resources: Vec<_> = resources.iter().map(|(name, state)| json!({ "name": name, "state": state })).collect();
        println!("{}", json!({ "maintenance_ended": numbers(&back), "resources": resources }));
    } else {
        resources.iter().for_each(|(name, state)| println!("{name}: {state}"));
        println!("The cluster has started.");
    }
    let has_failed = resources.iter().any(|(_, state)| !["running", "stopped"].contains(state));
    ensure!(!has_failed, "not all resources have started; see `pstorage ha status`");
    Ok(())
}
