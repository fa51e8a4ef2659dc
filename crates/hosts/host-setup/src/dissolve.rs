//! Dissolves a cluster that `init` has created, and returns its hosts to their state before `init` or `join`. See
//! `docs/internals/protocols/dissolving.md`.

mod handshake;
mod local;
mod uses;

pub(crate) use handshake::{Committed, prepare};

use crate::host_config::HostConfig;
use anyhow::{Context, Result};
use handshake::{Line, Secret};
use local::LocalHost;
use manage::dissolution::{Dissolution, Dissolutions, HostPlan};
use manage::hosts::Topology;
use manage::{Cluster, ErrorKind};
use serde::{Deserialize, Serialize};
use session::cluster::ClusterSpec;
use session::observer::Observer;
use session::{bail_as, ensure_as};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};
use volume_admin::volumes::inventory::Inventory;

/// The host managers of earlier releases never answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Extent {
    Cluster,
    /// For a client host, or a host that cannot reach a quorum.
    ThisHost,
}

/// Why a host needs `pstorage dissolve --this-host`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Remaining {
    Down,
    /// It runs no host manager that could take part.
    Client,
    NoAnswer,
}

/// What dissolving would do.
#[derive(Debug, Serialize)]
pub struct Plan {
    pub cluster: String,
    /// What the user must repeat. It differs between clusters with the same name.
    pub confirmation: String,
    /// `None` unless the whole cluster is dissolved.
    pub volumes: Option<Vec<String>>,
    pub hosts: BTreeMap<String, HostPlan>,
    pub remaining: BTreeMap<String, Remaining>,
    /// The mounts, volumes and gateways that are in use.
    pub uses: Vec<String>,
}

/// What has happened on one host.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Outcome {
    /// Why it is not known to be complete.
    pub error: Option<String>,
    /// What was left, and why.
    pub kept: Vec<String>,
}

/// The hosts are waiting for [`Self::commit`]. Dropping this lets them continue as they were.
pub struct Prepared {
    pub plan: Plan,
    local: LocalHost,
    secret: Secret,
    lines: BTreeMap<String, Line>,
}

/// Finds out what dissolving would destroy. It changes nothing.
pub fn plan(at: &ClusterSpec, extent: Extent, observer: &dyn Observer) -> Result<Prepared> {
    let meant = at.name()?;
    let not_set_up =
        "neither `pstorage init` nor `pstorage join` has set this host up, so there is nothing to dissolve";
    let config = HostConfig::read()?.ok_or_else(|| ErrorKind::NotFound.error(not_set_up))?;
    let name = config.cluster.clone();
    ensure_as!(InvalidInput, meant == name, "this host is set up for cluster `{name}`, and cannot dissolve `{meant}`");
    let is_allowed = rustix::process::geteuid().is_root() || session::cluster::config_dir_override().is_some();
    ensure_as!(PermissionDenied, is_allowed, "only root can dissolve a cluster; run with sudo");
    let local = LocalHost::examine(&config)?;
    let cluster = Cluster::new(config.cluster_spec(at));
    let reached = cluster.hosts().watch().and_then(|mut watcher| Ok((watcher.poll()?, watcher)));
    // The name may lead to a new cluster by now, which would refuse this host's key, or have another id.
    let reached = reached.map_err(anyhow::Error::from).and_then(|(topology, watcher)| {
        ensure_as!(NotFound, local.has_cluster_id(&topology.report.id), "another cluster has its name now");
        Ok((topology, watcher))
    });
    let plan = Plan {
        cluster: name.clone(),
        confirmation: local.confirmation(),
        volumes: None,
        hosts: [(config.name.clone(), local.plan()?)].into(),
        remaining: BTreeMap::new(),
        uses: Vec::new(),
    };
    let mut prepared = Prepared { plan, local, secret: Secret::generate()?, lines: BTreeMap::new() };
    let topology = reached.as_ref().ok().map(|(topology, _)| topology);
    let is_managed = topology.is_some_and(|topology| topology.policy.is_some());
    match (extent, reached) {
        (Extent::ThisHost, Ok(_)) if config.is_storage_host() && is_managed => bail_as!(
            InUse,
            "cluster `{name}` is running, and may need this host's data; omit --this-host to dissolve the whole cluster, or run \
             `pstorage host remove {}` on another host",
            config.name
        ),
        (Extent::ThisHost, Ok(_)) => observer.warn(&format!(
            "cluster `{name}` keeps running, and loses any replicas on this host; afterwards, run `pstorage host remove {}` there",
            config.name
        )),
        (Extent::ThisHost, Err(_)) if config.is_storage_host() => observer.warn(&format!(
            "this host cannot reach a quorum of cluster `{name}`; if that still runs elsewhere, it loses this host's replicas"
        )),
        (Extent::ThisHost, Err(_)) => {}
        (Extent::Cluster, _) if !config.is_storage_host() => bail_as!(
            PermissionDenied,
            "this is a client host; run `pstorage dissolve` on a storage host, and `pstorage dissolve --this-host` here"
        ),
        (Extent::Cluster, Err(e)) => Err(e).with_context(|| {
            format!("run `pstorage dissolve --this-host` on each host, because this one cannot reach a quorum of `{name}`")
        })?,
        (Extent::Cluster, Ok(_)) if !is_managed => bail_as!(
            Unsupported,
            "`pstorage init` has not created cluster `{name}`; `pstorage dissolve --this-host` undoes `join` on this host"
        ),
        (Extent::Cluster, Ok((topology, mut watcher))) => {
            prepared.ask_hosts(&mut Dissolutions::new(&cluster), &topology, observer)?;
            let volumes = Inventory::open(&config.cluster_spec(at))?.volumes()?;
            prepared.plan.uses = uses::in_cluster(&watcher.poll()?.report, &volumes);
            prepared.plan.volumes = Some(volumes.iter().map(|v| String::from_utf8_lossy(&v.name).into()).collect());
        }
    }
    let Plan { hosts, uses, .. } = &mut prepared.plan;
    for used in hosts.iter().flat_map(|(host, plan)| plan.uses.iter().map(move |what| format!("{what} on {host}"))) {
        if !uses.contains(&used) {
            uses.push(used);
        }
    }
    Ok(prepared)
}

impl Plan {
    /// Fails while anything is in use.
    pub fn check_unused(&self) -> Result<()> {
        ensure_as!(
            InUse,
            self.uses.is_empty(),
            "cluster `{}` is in use: {}. Stop the guests and gateways, and unmount, first; nothing was changed",
            self.cluster,
            self.uses.join("; ")
        );
        Ok(())
    }
}

impl Prepared {
    fn ask_hosts(&mut self, requests: &mut Dissolutions, topology: &Topology, observer: &dyn Observer) -> Result<()> {
        let mut waiting = Vec::new();
        for host in topology.hosts.iter().filter(|host| host.name != self.local.name()) {
            let reason = match (host.is_storage_host(), host.is_responding()) {
                (false, _) => Remaining::Client,
                (true, false) => Remaining::Down,
                (true, true) => Remaining::NoAnswer,
            };
            self.plan.remaining.insert(host.name.clone(), reason);
            waiting.extend((reason == Remaining::NoAnswer && host.record.is_some()).then_some(host.name.as_str()));
        }
        let (asked, request) = (waiting.clone(), Dissolution::Requested { digest: self.secret.digest() });
        if !asked.is_empty() {
            observer.status(&format!("asking {}", asked.join(", ")));
            requests.set(&asked, Some(&request))?;
        }
        let started = Instant::now();
        while !waiting.is_empty() && started.elapsed() < ANSWER_TIMEOUT {
            std::thread::sleep(POLL_INTERVAL);
            for (host, answer) in requests.poll(&waiting)? {
                let Dissolution::Prepared { address, plan } = answer else { continue };
                waiting.retain(|name| *name != host);
                match Line::open(address, &self.secret) {
                    Ok(line) => {
                        self.plan.remaining.remove(&host);
                        self.plan.hosts.insert(host.clone(), plan);
                        self.lines.insert(host, line);
                    }
                    Err(e) => observer.warn(&format!("cannot connect to host `{host}` at {address}: {e}")),
                }
            }
        }
        if asked.is_empty() { Ok(()) } else { Ok(requests.set(&asked, None)?) }
    }

    /// Destroys what the plan lists. A failure on one host does not hold up the others. `program` is the `pstorage` executable.
    pub fn commit(
        &mut self,
        confirmation: &str,
        program: &Path,
        observer: &dyn Observer,
    ) -> Result<BTreeMap<String, Outcome>> {
        ensure_as!(
            InvalidInput,
            confirmation == self.plan.confirmation,
            "`{confirmation}` is not the confirmation for cluster `{}`; nothing was changed. `pstorage dissolve --dry-run` shows it",
            self.plan.cluster
        );
        self.plan.check_unused()?;
        // The services stop quickly only while the cluster has its quorum, so no server stops before all services have.
        observer.status("stopping the services");
        self.lines.values_mut().for_each(|line| line.commit(&self.secret));
        let stopped = self.local.stop_services();
        self.lines.values_mut().for_each(Line::wait_until_stopped);
        observer.status("stopping the servers, and deleting their data");
        self.lines.values_mut().for_each(Line::proceed);
        let own = self.local.finish(stopped, program, observer);
        let others = std::mem::take(&mut self.lines).into_iter().map(|(host, line)| (host, line.outcome()));
        Ok(others.chain([(self.local.name().into(), own)]).collect())
    }
}
