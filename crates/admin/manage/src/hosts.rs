//! Hosts: what runs on each, their removal, and the numbers of metadata servers and replicas that follow from them.
//!
//! Any cluster can list and remove hosts. Only one that `pstorage init` has created has a [`Policy`] and [`Record`]s, and only
//! such a cluster is reconfigured automatically; see `docs/internals/protocols/metadata-group.md`.

mod forecast;
mod inventory;
mod machines;
pub mod membership;
mod port_checks;
mod preference;
mod records;
mod removal;
pub mod replicas;
mod topology;

pub use forecast::Intent;
pub(crate) use forecast::with_new_server;
pub use inventory::{Host, HostState, assemble, is_silent};
pub use machines::Machine;
pub use port_checks::PortCheck;
pub(crate) use records::has_joined;
pub use records::{FailureDomains, Policy, Record, RecordState};
pub use removal::{MetadataServerAfterCancel, RemovalPlan};
pub use topology::{Topology, Watcher};
pub use wire::failover::PreferenceState;

use crate::jobs::JobReport;
use crate::{Cluster, Result};
use records::HostRecord;
use session::keys;
use session::leader::Leader;
use session::link::{CONNECT_TIMEOUT, Link};
use session::monitor::Snapshot;
use session::quorum::NoQuorum;
use session::records::Record as _;
use std::collections::BTreeMap;
use types::MdsId;
use wire::admin::MetadataStatus;
use wire::names::MetaOp;
use wire::settings::{INITIAL_VALUES, SITES};

/// The result of one poll of the leader.
struct Survey {
    hosts: Vec<Host>,
    metadata: Option<MetadataStatus>,
}

/// See [`Cluster::hosts`].
pub struct Hosts<'a>(pub(crate) &'a Cluster);

impl Hosts<'_> {
    /// Lists the hosts that have a server or have run an agent, by name.
    pub fn list(&self) -> Result<Vec<Host>> {
        Ok(self.survey()?.hosts)
    }

    fn survey(&self) -> Result<Survey> {
        if !keys::is_scoped(self.0.name()?) {
            let topology = Watcher::open_for_listing(self.0)?.poll()?;
            return Ok(Survey { hosts: topology.hosts, metadata: topology.metadata });
        }
        // A scoped key cannot read the records.
        let snapshot = Leader::open(&self.0.at)?.monitor().poll()?;
        let hosts = assemble(&snapshot.report, snapshot.nodes.as_ref(), &BTreeMap::new());
        Ok(Survey { hosts, metadata: snapshot.metadata })
    }

    pub fn watch(&self) -> Result<Watcher> {
        Ok(Watcher::open(self.0)?)
    }

    /// Fails, without changing anything, if [`Self::remove`] would refuse.
    pub fn check_removal(&self, name: &str) -> Result<Host> {
        removal::check(self.0, name)
    }

    /// Like [`Self::check_removal`], but also returns the host if its removal would be refused.
    pub fn plan_removal(&self, name: &str) -> Result<RemovalPlan> {
        removal::plan(self.0, name)
    }

    /// Removes a host's servers and its node, and revokes its key. The host may be dead. After an interruption, a second call
    /// continues the removal.
    pub fn remove(&self, name: &str, on_progress: impl FnMut(&JobReport)) -> Result<Host> {
        removal::remove(self.0, name, on_progress)
    }

    /// Ends an unfinished removal. Replicas that have moved stay where they are.
    pub fn cancel_removal(&self, name: &str) -> Result<MetadataServerAfterCancel> {
        removal::cancel(self.0, name)
    }

    /// Gives a new cluster its policy and the [`INITIAL_VALUES`] of its settings. Does nothing if the cluster has a policy.
    pub fn create_policy(&self) -> Result<()> {
        self.0.with_link(|link| {
            if records::read_policy(link)?.is_some() {
                return Ok(());
            }
            let values = INITIAL_VALUES.iter().filter(|initial| initial.needs_init);
            let changes = values.map(|initial| (initial.setting.name.into(), initial.value.to_string())).collect();
            link.meta(MetaOp::Configure { changes, version: None })??;
            records::write_policy(link, &Policy { replicas: replicas::FIRST })
        })
    }

    /// Returns the servers, what the loss of each site would do, and the preferred site.
    pub fn sites(&self) -> Result<Snapshot> {
        session::monitor::check_monitor(self.0.name()?)?;
        let snapshot = Leader::open(&self.0.at)?.monitor().poll()?;
        match snapshot.report.current {
            true => Ok(snapshot),
            false => Err(anyhow::Error::from(NoQuorum::from_snapshot(self.0.name()?, &snapshot)).into()),
        }
    }

    /// Makes the cluster treat its rooms as sites.
    pub fn enable_sites(&self) -> Result<()> {
        let changes = vec![(SITES.name.into(), "1".into())];
        self.0.with_link(|link| Ok(link.meta(MetaOp::Configure { changes, version: None })?.map(drop)?))
    }

    /// Starts, answers or, with `None`, ends the check of a joining host's ports. Fails if the cluster has no policy.
    pub fn set_port_check(&self, host: &str, check: Option<&PortCheck>) -> Result<()> {
        self.0.with_link(|link| port_checks::write(link, host, check))
    }

    /// Excludes other changes of the records and of the metadata servers. Fails if the cluster has no policy.
    pub fn lock(&self) -> Result<Locked> {
        let mut link = self.0.link(CONNECT_TIMEOUT)?;
        records::lock(&mut link)?;
        Ok(Locked(link))
    }

    /// Takes the step that [`Topology::next_replicas`] names. Returns false if there is none, or another host is taking it.
    pub fn raise_replicas(&self) -> Result<bool> {
        self.0.with_link(|link| replicas::raise(link, self.0.observer()))
    }
}

/// See [`Hosts::lock`]. Dropping it releases the lock.
pub struct Locked(Link);

impl Locked {
    pub fn record(&mut self, host: &str) -> Result<Option<Record>> {
        Ok(HostRecord::get(&mut self.0, host)?)
    }

    pub fn set_record(&mut self, host: &str, record: &Record) -> Result<()> {
        Ok(HostRecord::put(&mut self.0, host, record)?)
    }

    /// Does nothing if the host has no record.
    pub fn update_record(&mut self, host: &str, change: impl FnOnce(&mut Record)) -> Result<()> {
        let Some(mut record) = self.record(host)? else { return Ok(()) };
        change(&mut record);
        self.set_record(host, &record)
    }

    /// Waits until the server has left. The leader refuses a removal that would lose the quorum.
    pub fn remove_metadata_server(&mut self, id: MdsId) -> Result<()> {
        Ok(removal::remove_metadata_server(&mut self.0, id)?)
    }
}
