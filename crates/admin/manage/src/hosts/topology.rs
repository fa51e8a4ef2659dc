//! Observes a cluster's hosts, and prepares the input for the decisions about metadata servers and replicas.

use super::membership::{self, Candidate, Condition, Member, Step};
use super::replicas::Rise;
use super::{Host, HostState, Policy, PortCheck, Record, assemble, port_checks, records, replicas};
use crate::{Cluster, Result};
use session::ensure_as;
use session::leader::Leader;
use session::quorum::NoQuorum;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use types::MdsId;
use wire::admin::MetadataStatus;
use wire::sites::{SITES_LEVEL, SitesReport};
use wire::space::SpaceReport;
use wire::status::{ClusterReport, MdsReport};
use wire::volume::HOSTS_DIRECTORY;

/// A metadata server that has not responded for this long is replaced. It allows for a reboot.
const LOST_AFTER: Duration = Duration::from_secs(300);
/// The lag, in log entries, up to which a server counts as caught up.
const CAUGHT_UP_LAG_MAX: u64 = 256;

/// The leader's view of the hosts at one moment.
pub struct Topology {
    pub report: Box<ClusterReport>,
    pub hosts: Vec<Host>,
    pub sites: SitesReport,
    /// `None` if the leader's release does not report it.
    pub space: Option<SpaceReport>,
    /// `None` if the cluster is never reconfigured automatically.
    pub policy: Option<Policy>,
    /// By the name of the joining host.
    pub port_checks: Vec<(String, PortCheck)>,
    pub(super) metadata: Option<MetadataStatus>,
    lost: Vec<MdsId>,
}

impl Topology {
    pub fn host(&self, name: &str) -> Option<&Host> {
        self.hosts.iter().find(|host| host.name == name)
    }

    /// Fails if the cluster's feature level is too low for sites and witnesses.
    pub fn check_sites_supported(&self) -> anyhow::Result<()> {
        anyhow::ensure!(
            self.metadata.as_ref().is_some_and(|status| u16::from(status.level) >= SITES_LEVEL),
            "sites and witnesses need feature level {SITES_LEVEL}; upgrade all hosts, and run `pstorage upgrade finalize`"
        );
        Ok(())
    }

    /// Whether the metadata may be outdated, so that nothing must be concluded from it.
    pub fn is_restoring(&self) -> bool {
        self.metadata.as_ref().is_none_or(|status| {
            !status.servers_ahead.is_empty() || status.restore.as_ref().is_some_and(|restore| !restore.is_finished)
        })
    }

    /// Hosts cannot be changed while a restore waits for chunk servers.
    pub fn check_not_restoring(&self) -> anyhow::Result<()> {
        ensure_as!(
            Busy,
            self.metadata.as_ref().and_then(|status| status.restore.as_ref()).is_none_or(|restore| restore.is_finished),
            "the restore of the metadata has not finished; start the chunk servers that `pstorage status` names, or give them up \
             with `pstorage cs remove --force ID`, and repeat this command"
        );
        Ok(())
    }

    /// Whether the metadata may lack the records of hosts that joined after its backup.
    pub fn was_restored(&self) -> bool {
        self.metadata.as_ref().is_some_and(|status| status.restore.is_some())
    }

    pub fn has_caught_up(&self, server: &MdsReport) -> bool {
        let status = self.metadata.iter().flat_map(|status| &status.members).find(|member| member.id == server.id);
        let is_close = status.is_some_and(|s| !s.needs_snapshot && s.lag.is_some_and(|lag| lag <= CAUGHT_UP_LAG_MAX));
        server.alive && (server.leader || is_close)
    }

    fn member<'a>(&self, host: &'a Host, server: &MdsReport) -> Member<'a> {
        let condition = if server.leaving || host.is_leaving() {
            Condition::Leaving
        } else if self.has_caught_up(server) {
            Condition::Ready
        } else if self.lost.contains(&server.id) && host.state() != HostState::Maintenance {
            Condition::Lost
        } else {
            Condition::Unready
        };
        Member {
            id: server.id,
            domains: host.record.as_ref().map(|record| &record.domains),
            is_managed: host.record.as_ref().is_some_and(|record| record.mds == Some(server.id)),
            is_voter: server.voter,
            is_leader: server.leader,
            condition,
        }
    }

    /// The hosts that could create a metadata server now.
    pub(super) fn candidates(&self) -> Vec<Candidate<'_>> {
        let is_free = |host: &&Host| {
            host.mds.is_empty() && host.is_online() && matches!(host.state(), HostState::Up | HostState::Degraded)
        };
        let free = self.hosts.iter().filter(is_free);
        free.filter_map(|host| Some(Candidate { name: &host.name, domains: &host.record.as_ref()?.domains })).collect()
    }

    /// Returns the next change of the metadata servers.
    pub fn next_step(&self) -> Option<Step> {
        self.policy.filter(|_| !self.is_restoring())?;
        let records = self.hosts.iter().filter(|host| !host.is_leaving()).filter_map(|host| host.record.as_ref());
        let hosts = match self.sites.is_enabled {
            true => membership::hosts_that_count(records.map(|record| &record.domains)),
            false => records.count(),
        };
        let members = self.hosts.iter().flat_map(|host| host.mds.iter().map(|server| self.member(host, server)));
        membership::plan(hosts, &Vec::from_iter(members), &self.candidates())
    }

    /// Returns the replicas, and their minimum, that files are to get next. The step fits, but may still have to wait for
    /// replication.
    pub fn next_replicas(&self) -> Option<(u8, u8)> {
        self.rise().next
    }

    pub fn rise(&self) -> Rise {
        let plan = |policy: Policy| replicas::plan(policy.replicas, &self.report, &self.sites, self.space.as_ref());
        self.policy.filter(|_| !self.is_restoring()).map(plan).unwrap_or_default()
    }
}

/// Polls the leader. It needs a session only to read records that have changed.
pub struct Watcher {
    cluster: Cluster,
    leader: Leader,
    version: Option<u64>,
    policy: Option<Policy>,
    records: BTreeMap<String, Record>,
    port_checks: Vec<(String, PortCheck)>,
    silent_since: BTreeMap<MdsId, Instant>,
    /// Whether an unreadable record fails a poll. A decision must not take its host for one that has left the cluster.
    needs_all_records: bool,
}

impl Watcher {
    pub(super) fn open(cluster: &Cluster) -> anyhow::Result<Watcher> {
        let (version, policy, records, silent_since) = Default::default();
        Ok(Watcher {
            cluster: cluster.clone(),
            leader: Leader::open(&cluster.at)?,
            version,
            policy,
            records,
            port_checks: Vec::new(),
            silent_since,
            needs_all_records: true,
        })
    }

    /// Like [`Self::open`], but an unreadable record only causes a warning.
    pub(super) fn open_for_listing(cluster: &Cluster) -> anyhow::Result<Watcher> {
        Ok(Watcher { needs_all_records: false, ..Watcher::open(cluster)? })
    }

    /// A leader that refuses the query is too old to have records.
    fn current_version(&mut self) -> anyhow::Result<Option<u64>> {
        session::records::version(&mut self.leader, HOSTS_DIRECTORY)
    }

    /// Whether a record or the policy has changed since the last poll. It costs the leader much less than a poll.
    pub fn has_changed(&mut self) -> Result<bool> {
        Ok(self.current_version()? != self.version)
    }

    pub fn poll(&mut self) -> Result<Topology> {
        // Silence counts only while it is observed.
        let mut silent_before = std::mem::take(&mut self.silent_since);
        let version = self.current_version()?;
        if version != self.version {
            (self.policy, self.records, self.port_checks) = self.cluster.with_link(|link| {
                let policy = records::read_policy(link)?;
                let checks = if policy.is_some() { port_checks::read_all(link)? } else { Vec::new() };
                let entries = records::list(link)?.require(|_| self.needs_all_records, self.cluster.observer())?;
                Ok((policy, records::by_name(entries), checks))
            })?;
            self.version = version;
        }
        let snapshot = self.leader.monitor().poll()?;
        if !snapshot.report.current {
            return Err(anyhow::Error::from(NoQuorum::from_snapshot(self.cluster.name()?, &snapshot)).into());
        }
        let report = snapshot.report;
        let silent = report.mds.iter().filter(|server| !server.alive).map(|server| server.id);
        self.silent_since = silent.map(|id| (id, silent_before.remove(&id).unwrap_or_else(Instant::now))).collect();
        let lost = self.silent_since.iter().filter(|(_, since)| since.elapsed() >= LOST_AFTER).map(|(id, _)| *id);
        let hosts = assemble(&report, snapshot.nodes.as_ref(), &self.records);
        let (policy, port_checks) = (self.policy, self.port_checks.clone());
        Ok(Topology {
            report,
            hosts,
            sites: snapshot.sites,
            space: snapshot.space,
            policy,
            port_checks,
            metadata: snapshot.metadata,
            lost: lost.collect(),
        })
    }
}
