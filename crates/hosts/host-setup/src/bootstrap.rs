//! `init` and `join`: set up everything that a host runs. Both check first, and skip the steps that an earlier call has taken.

mod checks;
mod init;
mod join;
mod renumber;

pub use init::{Password, init};
pub use join::join;
pub(crate) use renumber::renumber;

use crate::disk::{self, AddOptions, Added};
use crate::host_config::{Container, DASHBOARD_ADDRESS, HostConfig};
use crate::manager::{self, MetadataKeeper};
use crate::memory::{self, Budget, Plan};
use crate::service::host::{self, HostService};
use crate::site::{self, Location};
use anyhow::{Result, bail};
use checks::Checked;
use manage::hosts::{Host, Topology, Watcher, replicas};
use manage::{Cluster, ErrorKind};
use session::cluster::ClusterSpec;
use session::observer::Observer;
use std::net::{IpAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use volume_admin::volumes::encryption::KeyName;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const SERVICE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the command waits for the metadata servers and the replicas to follow. They continue to do so afterwards.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone, Debug, Default)]
pub struct HostOptions {
    /// Defaults to the address that leads to the cluster or, for a new one, to that of the default route.
    pub address: Option<IpAddr>,
    /// Directories and block devices.
    pub disks: Vec<PathBuf>,
    /// Devices may be formatted although they have a signature.
    pub wipe: bool,
    /// Devices are formatted without a question.
    pub assumes_yes: bool,
    /// The disks and the metadata server's directory are encrypted with this key.
    pub encryption_key: Option<KeyName>,
    pub container: Option<Container>,
    /// `None` keeps the location in the host's configuration.
    pub location: Option<Location>,
    /// `None` gives a new host [`Budget::Auto`], and keeps the budget of any other.
    pub memory: Option<Budget>,
}

/// A host that is set up and running.
pub struct Ready {
    pub config: HostConfig,
    pub disks: Vec<Added>,
    pub starts_at_boot: bool,
    pub memory: Plan,
    /// The cluster as it was at the end.
    pub topology: Topology,
}

/// The steps that follow once this host has its key and the cluster is running.
struct Setup<'a> {
    at: &'a ClusterSpec,
    config: HostConfig,
    program: &'a Path,
    observer: &'a dyn Observer,
    watcher: Watcher,
}

/// Makes the metadata server's directory ready, before anything looks for a repository in it.
fn prepare_metadata_directory(config: &HostConfig, options: &HostOptions, observer: &dyn Observer) -> Result<()> {
    match options.encryption_key {
        Some(key) => disk::metadata_image::create(&config.cluster, &config.mds_repository(), key, observer),
        None => disk::metadata_image::require_unlocked(&config.mds_repository()),
    }
}

fn finish(
    at: &ClusterSpec,
    Checked { config, disks }: Checked,
    location: Option<&Location>,
    metadata_bytes: impl FnOnce() -> u64,
    program: &Path,
    observer: &dyn Observer,
) -> Result<Ready> {
    let mut setup = Setup { at, config, program, observer, watcher: Cluster::new(at.clone()).hosts().watch()? };
    // A restore may be waiting for the chunk servers that this host has.
    let has_servers = !disk::local_servers(&setup.config.cluster)?.is_empty() || !disks.iter().all(disk::Disk::is_new);
    if setup.config.is_storage_host() && !has_servers {
        setup.poll()?.check_not_restoring()?;
    }
    let options = AddOptions { address: Some(setup.config.address), ..AddOptions::default() };
    let disks = disks.iter().map(|disk| disk::add(at, disk, &options, program, observer)).collect::<Result<_>>()?;
    observer.status("starting the services");
    // After a dead disk, the other services are still worth starting.
    if let Err(e) = host::start(&setup.config, program) {
        observer.warn(&format!("{e:#}"));
    }
    let starts_at_boot = host::enable(&setup.config, program, observer)?;
    let mut topology = setup.wait_for_services()?;
    if setup.config.is_storage_host() && location.and_then(Location::site).is_some() {
        let is_first = topology.hosts.iter().all(|host| host.cs.is_empty() || host.name == setup.config.name);
        site::enable_if_complete(&Cluster::new(at.clone()), &mut topology, is_first, observer)?;
    }
    if setup.config.is_storage_host() && topology.policy.is_some() {
        manager::register(&Cluster::new(at.clone()), &setup.config)?;
        topology = setup.settle()?;
    } else if setup.config.is_storage_host() {
        observer.note("`init` has not created this cluster, so its metadata servers and replicas stay as they are");
    }
    let memory = memory::plan()?;
    memory::warn_of_metadata(metadata_bytes, &memory, observer);
    Ok(Ready { config: setup.config, disks, starts_at_boot, memory, topology })
}

impl Setup<'_> {
    /// Waits through an election.
    fn poll(&mut self) -> Result<Topology> {
        let started = Instant::now();
        loop {
            match self.watcher.poll() {
                Err(e) if e.kind() == ErrorKind::NoQuorum && started.elapsed() < SETTLE_TIMEOUT => {
                    std::thread::sleep(POLL_INTERVAL)
                }
                result => return Ok(result?),
            }
        }
    }

    fn wait_for_services(&mut self) -> Result<Topology> {
        let started = Instant::now();
        loop {
            let (topology, config) = (self.poll()?, &self.config);
            let is_ready = |service: &HostService| match service {
                HostService::Agent => topology.host(&config.name).is_some_and(Host::is_online),
                HostService::Gateway => UnixStream::connect(config.nbd_socket()).is_ok(),
                HostService::Dashboard if !service.has_options(config) => TcpStream::connect(DASHBOARD_ADDRESS).is_ok(),
                HostService::Dashboard | HostService::Manager => service.pid(config).is_some(),
            };
            match HostService::all(config).into_iter().rev().find(|service| !is_ready(service)) {
                None => return Ok(topology),
                Some(late) if started.elapsed() > SERVICE_TIMEOUT => {
                    bail!("the {late} has not started; see {}, and then repeat this command", late.log_hint(config))
                }
                Some(_) => std::thread::sleep(POLL_INTERVAL),
            }
        }
    }

    /// The host manager would take the same steps, but their errors would only be in its log.
    fn settle(&mut self) -> Result<Topology> {
        let (config, started) = (self.config.clone(), Instant::now());
        let mut keeper = MetadataKeeper::new(self.at, &config, self.program, self.observer);
        loop {
            let topology = self.poll()?;
            let own = topology.host(&config.name).map(|host| &host.mds[..]).unwrap_or_default();
            let voters = topology.report.mds.iter().filter(|server| server.voter).count();
            let spares = topology.report.mds.iter().filter(|server| !server.voter && server.alive).count();
            let is_settled = keeper.reconcile(&mut self.watcher, &topology)?
                && own.iter().all(|server| topology.has_caught_up(server))
                && spares < 1 + voters % 2
                && topology.next_replicas().is_none_or(|next| !replicas::is_due(next, &topology.report));
            if is_settled {
                return Ok(topology);
            }
            if started.elapsed() > SETTLE_TIMEOUT {
                if own.iter().any(|server| !server.alive) {
                    bail!(
                        "the other hosts cannot reach this host's metadata server; let its firewall admit the TCP ports 2510, \
                         2511 and 2700 to 2999, and repeat this command"
                    );
                }
                return Ok(topology);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}
