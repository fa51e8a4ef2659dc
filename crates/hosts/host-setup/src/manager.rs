//! The host manager. On a storage host of a cluster that `init` has created, it runs a metadata server when the cluster needs
//! one there, raises the replicas, and cleans up when the host is removed or the cluster is dissolved. It can be killed at any time.

mod departure;
mod metadata;

pub(crate) use departure::release_removed_disks;
pub(crate) use metadata::{MetadataKeeper, start_server};

use crate::dissolve::{self, Committed};
use crate::host_config::{HostConfig, set_default_umask};
use crate::service::supervisor::Supervisor;
use anyhow::{Context, Result};
use lifecycle::{logging, notify};
use manage::Cluster;
use manage::dissolution::Dissolutions;
use manage::hosts::{FailureDomains, Record, RecordState, Watcher, replicas};
use service_loop::Warnings;
use session::cluster::ClusterSpec;
use session::observer::Unattended;
use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

const TICK: Duration = Duration::from_millis(500);
/// The interval between polls while no record changes, unless a step has been pending for less than this time.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
const ERROR_DELAY: Duration = Duration::from_secs(3);
const SUPERVISION_INTERVAL: Duration = Duration::from_millis(100);

/// Returns this host's place, from its files `location` and `host_id`.
fn failure_domains(config: &HostConfig) -> Result<FailureDomains> {
    let site = daemon::site::of_this_host()?;
    let [room, row, rack] = site.location;
    Ok([room, row, rack, if site.host_id.is_empty() { config.name.clone() } else { site.host_id }])
}

/// From now on, the host counts towards the number of metadata servers, and can be given one.
pub(crate) fn register(cluster: &Cluster, config: &HostConfig) -> Result<()> {
    let mut locked = cluster.hosts().lock()?;
    let (mds, domains) = (locked.record(&config.name)?.and_then(|record| record.mds), failure_domains(config)?);
    let (address, has_password) = (config.address, config.password_file().exists());
    Ok(locked.set_record(&config.name, &Record { address, domains, mds, state: RecordState::Active, has_password })?)
}

/// Runs until the host has been removed. With `supervises`, it also runs the agent, the NBD gateway and the dashboard.
pub fn run(at: &ClusterSpec, config: &HostConfig, program: &Path, supervises: bool) -> Result<()> {
    logging::log_as_server("host manager".into());
    let hangup = net::HangupFlag::install().context("failed to install signal handlers")?;
    // The gateway's socket admits every user who may write to it.
    set_default_umask();
    notify::ready(&format!("managing host {} of cluster {}", config.name, config.cluster));
    let (mut supervisor, (stop, stopped)) = (supervises.then(|| Supervisor::new(config)), channel::<()>());
    let supervise = move || {
        while let Some(supervisor) = &mut supervisor {
            supervisor.tick(hangup.take());
            if stopped.recv_timeout(SUPERVISION_INTERVAL) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        }
    };
    let thread =
        std::thread::Builder::new().name("supervisor".into()).spawn(supervise).context("failed to start a thread")?;
    let at = config.cluster_spec(at);
    if !config.is_storage_host() {
        return thread.join().map_err(|_| anyhow::anyhow!("the supervisor has failed"));
    }
    crate::disk::unlock::retry_in_background(program);
    let mut manager = Manager::new(&at, config, program);
    let warnings = Warnings::default();
    loop {
        match warnings.report("cannot manage this host, and will keep trying", manager.tick()) {
            Some(RecordState::Stopping) => break,
            Some(_) => {}
            None => {
                manager.watcher.take_if(|watcher| watcher.has_changed().is_err());
                std::thread::sleep(ERROR_DELAY);
            }
        }
        std::thread::sleep(TICK);
    }
    drop(stop);
    _ = thread.join();
    match manager.dissolution {
        Some(committed) => committed.run(program),
        None => departure::leave(config, program, &Unattended),
    }
}

struct Manager<'a> {
    config: &'a HostConfig,
    cluster: Cluster,
    watcher: Option<Watcher>,
    metadata: MetadataKeeper<'a>,
    next_poll: Instant,
    pending_since: Option<Instant>,
    requests: Dissolutions,
    dissolution: Option<Committed>,
}

impl<'a> Manager<'a> {
    fn new(at: &'a ClusterSpec, config: &'a HostConfig, program: &'a Path) -> Manager<'a> {
        let metadata = MetadataKeeper::new(at, config, program, &Unattended);
        Manager {
            config,
            cluster: Cluster::new(at.clone()),
            watcher: None,
            metadata,
            next_poll: Instant::now(),
            pending_since: None,
            requests: Dissolutions::new(&Cluster::new(at.clone())),
            dissolution: None,
        }
    }

    fn tick(&mut self) -> Result<RecordState> {
        self.dissolution = dissolve::prepare(&mut self.requests, self.config)?;
        if self.dissolution.is_some() {
            return Ok(RecordState::Stopping);
        }
        let watcher = match &mut self.watcher {
            Some(watcher) => watcher,
            none => none.insert(self.cluster.hosts().watch()?),
        };
        if Instant::now() < self.next_poll && !watcher.has_changed()? {
            return Ok(RecordState::Active);
        }
        if Instant::now() < self.next_poll {
            self.pending_since = None;
        }
        self.next_poll = Instant::now();
        let topology = watcher.poll()?;
        let host = topology.host(&self.config.name).filter(|_| !topology.is_restoring());
        if host.is_some_and(|host| host.record.is_none()) && topology.policy.is_some() && topology.was_restored() {
            register(&self.cluster, self.config)?;
        }
        let Some((host, record)) = host.and_then(|host| Some((host, host.record.as_ref()?))) else {
            self.next_poll += IDLE_INTERVAL;
            return Ok(RecordState::Active);
        };
        if record.state == RecordState::Stopping {
            departure::check_drained(self.config, &topology.report)?;
        }
        if record.state != RecordState::Active {
            return Ok(record.state);
        }
        crate::reachability::answer(&self.cluster, &self.config.name, &topology)?;
        // A few hosts are enough for the work that any could do.
        let next_replicas = topology.next_replicas().filter(|_| !host.mds.is_empty());
        let is_settled = self.metadata.reconcile(watcher, &topology);
        if next_replicas.is_some_and(|next| replicas::is_due(next, &topology.report)) {
            self.cluster.hosts().raise_replicas().context("failed to raise the replicas")?;
        }
        let domains = failure_domains(self.config)?;
        if domains != record.domains {
            self.cluster.hosts().lock()?.update_record(&self.config.name, |record| record.domains = domains)?;
        }
        let is_pending = !is_settled? || next_replicas.is_some();
        self.pending_since = is_pending.then(|| self.pending_since.unwrap_or_else(Instant::now));
        if self.pending_since.is_none_or(|since| since.elapsed() > IDLE_INTERVAL) {
            self.next_poll += IDLE_INTERVAL;
        }
        Ok(RecordState::Active)
    }
}
