//! Carries out this host's part in the changes of the metadata servers that [`manage::hosts::membership`] decides.

use crate::host_config::{HostConfig, remove_dir};
use crate::mds::{self, MdsOptions};
use crate::service::host::{control_servers, start_group_unit};
use crate::service::{self, Verb};
use anyhow::{Context, Result, ensure};
use daemon::registry::{self, Kind};
use daemon::repo::{self, MdsRepo};
use manage::Cluster;
use manage::hosts::membership::Step;
use manage::hosts::{Locked, RecordState, Topology, Watcher};
use session::cluster::{ClusterSpec, client_address};
use session::observer::Observer;
use std::net::TcpListener;
use std::path::Path;
use std::time::{Duration, Instant};
use types::MdsId;

/// How long each better candidate gets to create a server, before the next one tries.
const CANDIDATE_DELAY: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Action {
    Create,
    /// The repository is complete, but the record does not name it yet.
    Start(MdsId),
    /// The server of the repository has been removed from the cluster.
    Retire,
    Remove(MdsId),
}

pub(crate) struct MetadataKeeper<'a> {
    at: &'a ClusterSpec,
    config: &'a HostConfig,
    program: &'a Path,
    observer: &'a dyn Observer,
    /// Since when the cluster has been waiting for a new server.
    wanted_since: Option<Instant>,
}

impl<'a> MetadataKeeper<'a> {
    pub fn new(at: &'a ClusterSpec, config: &'a HostConfig, program: &'a Path, observer: &'a dyn Observer) -> Self {
        MetadataKeeper { at, config, program, observer, wanted_since: None }
    }

    /// Takes at most one step. Returns true if no host has one to take.
    pub fn reconcile(&mut self, watcher: &mut Watcher, topology: &Topology) -> Result<bool> {
        if self.next_action(topology)?.is_none() {
            return Ok(topology.next_step().is_none());
        }
        // Another host may have taken the step in the meantime.
        let mut locked = Cluster::new(self.at.clone()).hosts().lock()?;
        match self.next_action(&watcher.poll()?)? {
            Some(Action::Create) => self.create(&mut locked).context("failed to create a metadata server")?,
            Some(Action::Start(id)) => self.start(&mut locked, id)?,
            Some(Action::Retire) => retire_server(self.config, self.program, self.observer)?,
            Some(Action::Remove(id)) => {
                self.observer.status(&format!("removing metadata server {id}"));
                locked.remove_metadata_server(id)?;
                // The other hosts notice a change of the records at once.
                locked.update_record(&self.config.name, |_| ())?;
            }
            None => {}
        }
        Ok(false)
    }

    fn next_action(&mut self, topology: &Topology) -> Result<Option<Action>> {
        let step = topology.next_step();
        let is_wanted = matches!(step, Some(Step::Add(_)));
        self.wanted_since = is_wanted.then(|| self.wanted_since.unwrap_or_else(Instant::now));
        let Some(host) = topology.host(&self.config.name).filter(|_| !topology.is_restoring()) else { return Ok(None) };
        let Some(record) = host.record.as_ref().filter(|r| r.state == RecordState::Active) else { return Ok(None) };
        let dir = self.config.mds_repository();
        if dir.join(Kind::Mds.config_file()).try_exists()? {
            let own: MdsRepo = repo::read(&dir, Kind::Mds.config_file(), "join")?;
            ensure!(
                own.cluster_id == topology.report.id,
                "`{}` belongs to another cluster; move it away",
                dir.display()
            );
            match topology.report.mds.iter().find(|server| server.id.0 == own.id) {
                None => return Ok(Some(Action::Retire)),
                Some(server) if record.mds != Some(server.id) && !server.leaving => {
                    return Ok(Some(Action::Start(server.id)));
                }
                Some(_) => {}
            }
        } else {
            // An interrupted creation or a new installation leaves a server that can never run. The disk of a registered one
            // may only be unmounted.
            let (address, registered) = (client_address(self.config.mds_address()).to_string(), registry::read()?);
            let is_registered = |id: MdsId| {
                registered.iter().any(|e| e.kind == Kind::Mds && e.cluster == self.config.cluster && e.id == id.0)
            };
            let mut own =
                topology.report.mds.iter().filter(|server| record.mds == Some(server.id) || server.addr == address);
            if let Some(orphan) = own.find(|server| !server.alive && !server.leaving && !is_registered(server.id)) {
                return Ok(Some(Action::Remove(orphan.id)));
            }
        }
        Ok(match step {
            Some(Step::Add(hosts)) => {
                let rank = hosts.iter().position(|name| *name == host.name).and_then(|rank| u32::try_from(rank).ok());
                let is_due =
                    rank.zip(self.wanted_since).is_some_and(|(rank, since)| since.elapsed() >= rank * CANDIDATE_DELAY);
                is_due.then_some(Action::Create)
            }
            Some(Step::Remove(id)) if host.mds.iter().any(|own| own.alive) => Some(Action::Remove(id)),
            _ => None,
        })
    }

    fn create(&self, locked: &mut Locked) -> Result<()> {
        let (repository, address) = (self.config.mds_repository(), self.config.mds_address());
        // A server that is a member but cannot start would keep the next candidate from creating one.
        for address in [address, client_address(address)] {
            TcpListener::bind(address).with_context(|| format!("cannot listen on {address}"))?;
        }
        crate::disk::metadata_image::require_unlocked(&repository)?;
        // It may have been locked until now.
        ensure!(
            !repository.join(Kind::Mds.config_file()).try_exists()?,
            "`{}` has just appeared",
            repository.display()
        );
        remove_dir(&repository)?;
        let options = MdsOptions {
            repository,
            address,
            extra_addresses: Vec::new(),
            announce: self.config.container.is_none(),
            no_password: false,
        };
        let id = mds::join(self.at, &options)?;
        self.start(locked, id)
    }

    fn start(&self, locked: &mut Locked, id: MdsId) -> Result<()> {
        start_server(self.config, id, self.program, self.observer)?;
        self.observer.status(&format!("metadata server {id} runs on this host"));
        Ok(locked.update_record(&self.config.name, |record| record.mds = Some(id))?)
    }
}

pub(crate) fn start_server(config: &HostConfig, id: MdsId, program: &Path, observer: &dyn Observer) -> Result<()> {
    let dir = config.mds_repository();
    service::register(Kind::Mds, &config.cluster, id.0, &dir, observer)?;
    control_servers(Kind::Mds, &dir.to_string_lossy(), Verb::Start, program)?;
    start_group_unit(Kind::Mds)
}

/// Stops and unregisters this host's server. Its repository is kept under another name, because it has backups.
pub(super) fn retire_server(config: &HostConfig, program: &Path, observer: &dyn Observer) -> Result<()> {
    let Ok(dir) = config.mds_repository().canonicalize() else { return Ok(()) };
    if registry::read()?.iter().any(|entry| entry.repository == dir) {
        control_servers(Kind::Mds, &dir.to_string_lossy(), Verb::Stop, program)?;
        service::unregister(&dir, observer)?;
    }
    let aside = dir.with_extension("removed");
    remove_dir(&aside)?;
    std::fs::rename(&dir, &aside).with_context(|| format!("failed to rename `{}`", dir.display()))?;
    observer.status(&format!("this host's metadata server has been removed; `{}` can be deleted", aside.display()));
    Ok(())
}
