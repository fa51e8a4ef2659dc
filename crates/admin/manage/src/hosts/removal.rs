//! Removes a host. Every step is skipped if it is done, and the host's record goes last, so that a removal can be repeated.

use super::membership::Step;
use super::{Host, RecordState, Topology, Watcher, records};
use crate::jobs::JobReport;
use crate::{Cluster, ErrorKind, Result};
use anyhow::{Context, bail};
use session::link::Link;
use session::records::Record as _;
use session::{bail_as, ensure_as, error_as, keys};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use types::plural;
use types::{CsId, MdsId};
use volume_admin::volumes::inventory::Inventory;
use wire::access::{KeyKind, KeyRecord};
use wire::coordination::query::NodeState;
use wire::names::{MetaError, MetaOp};
use wire::status::CsState;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long the removal waits for another host to create a metadata server, and for that to catch up.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(90);
/// How long a metadata server may take to leave, and a node to lose its lease.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a host may take to stop its services, which includes moving its HA resources away.
const STOP_TIMEOUT: Duration = Duration::from_secs(120);

/// See [`Hosts::plan_removal`](super::Hosts::plan_removal).
#[derive(Debug)]
pub struct RemovalPlan {
    pub host: Host,
    pub revokes_key: bool,
    /// Why the host cannot be removed now.
    pub refusal: Option<crate::Error>,
}

/// The metadata server of a host whose removal was cancelled. A removal takes that server away before the replicas have moved.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MetadataServerAfterCancel {
    Kept,
    /// The host has none, and gets one if the cluster has too few.
    AddedIfNeeded,
    /// The host has none, and only an operator can create one.
    Absent,
}

/// Returns the host whose key this process uses.
pub(super) fn own_host(cluster: &Cluster) -> anyhow::Result<Option<String>> {
    Ok(keys::find(cluster.name()?)?.map(|key| key.facts.host.clone()))
}

pub(super) fn check(cluster: &Cluster, name: &str) -> Result<Host> {
    let RemovalPlan { host, refusal, .. } = plan(cluster, name)?;
    refusal.map_or(Ok(host), Err)
}

pub(super) fn plan(cluster: &Cluster, name: &str) -> Result<RemovalPlan> {
    cluster.require_server_key()?;
    let topology = cluster.hosts().watch()?.poll()?;
    let (host, own) = (&find(cluster, &topology, name)?, own_host(cluster)?);
    let checks = || -> anyhow::Result<()> {
        ensure_as!(
            InvalidInput,
            own.as_deref() != Some(name),
            "it is this host, whose key would be revoked; run the command on another storage host, or use the dashboard there"
        );
        topology.check_not_restoring()?;
        check_quorum(&topology, host)?;
        if !host.cs.is_empty() {
            cluster.disks().check_removal(&chunk_servers(host)).map_err(|e| e.kind().error(format!("{e:#}")))?;
        }
        check_unused(cluster, &topology, host)
    };
    let refusal = checks().with_context(|| format!("cannot remove host `{name}`")).err().map(Into::into);
    Ok(RemovalPlan { host: host.clone(), revokes_key: own.is_some(), refusal })
}

/// A host whose `join` or removal was interrupted may have only a key.
fn find(cluster: &Cluster, topology: &Topology, name: &str) -> anyhow::Result<Host> {
    if let Some(host) = topology.host(name) {
        return Ok(host.clone());
    }
    let is_its_key = |key: &KeyRecord| key.name == name && !matches!(key.kind, KeyKind::Scoped(_));
    ensure_as!(
        NotFound,
        cluster.keys().list().is_ok_and(|all| all.iter().any(is_its_key)),
        "cluster `{}` has no host `{name}`; `pstorage host list` shows its hosts",
        topology.report.name
    );
    Ok(Host { name: name.into(), ..Host::default() })
}

fn chunk_servers(host: &Host) -> Vec<CsId> {
    host.cs.iter().map(|cs| cs.id).collect()
}

/// Anticipates the leader's check, which comes only after other steps have been taken.
fn check_quorum(topology: &Topology, host: &Host) -> anyhow::Result<()> {
    let is_own = |id: MdsId| host.mds.iter().any(|own| own.id == id);
    let others = || topology.report.mds.iter().filter(|server| !is_own(server.id) && !server.leaving);
    let voters = others().filter(|server| server.voter).count();
    let running = others().filter(|server| server.voter && server.alive).count();
    let has_spare = others().any(|server| !server.voter && server.alive) || !topology.candidates().is_empty();
    let promoted = usize::from(has_spare && voters.is_multiple_of(2));
    if host.mds.iter().any(|own| own.voter) && 2 * (running + promoted) <= voters + promoted {
        let down = Vec::from_iter(others().filter(|server| !server.alive).map(|s| format!("{} ({})", s.id, s.addr)));
        ensure_as!(InUse, !down.is_empty(), "it has the only metadata server; add another host first");
        bail_as!(
            InUse,
            "the other metadata servers would not form a quorum; start {}, or first remove the hosts that have failed",
            down.join(", ")
        );
    }
    Ok(())
}

/// Revoking the key of a running host would cut its guests and applications off.
fn check_unused(cluster: &Cluster, topology: &Topology, host: &Host) -> anyhow::Result<()> {
    if !host.is_running() {
        return Ok(());
    }
    let purpose = |about: &str| Some(about.strip_prefix(&host.name)?.strip_prefix(' ')?.to_owned());
    let purposes = topology.report.clients.iter().filter_map(|client| purpose(&client.about));
    let mut uses: BTreeSet<String> =
        purposes.filter(|p| p.starts_with('/')).map(|p| format!("the mount `{p}`")).collect();
    for volume in Inventory::open(&cluster.at)?.volumes()? {
        if volume.users.iter().any(|user| user.is_responding && purpose(&user.description).is_some()) {
            uses.insert(format!("volume `{}`", String::from_utf8_lossy(&volume.name)));
        }
    }
    let uses = Vec::from_iter(uses).join(", ");
    ensure_as!(InUse, uses.is_empty(), "it still uses {uses}; stop or move its guests, and unmount, first");
    Ok(())
}

pub(super) fn remove(cluster: &Cluster, name: &str, on_progress: impl FnMut(&JobReport)) -> Result<Host> {
    let host = check(cluster, name)?;
    let key = if keys::find(cluster.name()?)?.is_some() { ", and revoke its key" } else { "" };
    let (cs, mds) = (plural::count(host.cs.len(), "chunk server"), plural::count(host.mds.len(), "metadata server"));
    let question = format!("Remove host `{name}` with {cs} and {mds}{key}?");
    if host.record.as_ref().is_some_and(|record| record.has_password) {
        cluster.observer().warn(&format!(
            "the removal deletes /etc/pstorage/{}.password on `{name}`; copy it first, or set a new password with \
             `pstorage auth change-password`",
            cluster.name()?
        ));
    }
    // The question below also covers a lack of space.
    if let Some(need) = cluster.servers().need_of_removal(&chunk_servers(&host), None)? {
        need.announce(cluster.observer());
    }
    cluster.observer().confirm(&question)?;
    let mut removal = Removal { cluster, watcher: cluster.hosts().watch()?, host: &host };
    removal.begin().with_context(|| format!("cannot remove host `{name}`"))?;
    let unfinished =
        || format!("the removal of host `{name}` is not complete; repeat the command to continue it, or add --cancel");
    removal.run(on_progress).with_context(unfinished)?;
    Ok(host)
}

pub(super) fn cancel(cluster: &Cluster, name: &str) -> Result<MetadataServerAfterCancel> {
    cluster.require_server_key()?;
    let topology = cluster.hosts().watch()?.poll()?;
    let host = find(cluster, &topology, name)?;
    let state = host.record.as_ref().map(|record| record.state);
    let draining = Vec::from_iter(host.cs.iter().filter(|cs| cs.state == CsState::Releasing).map(|cs| cs.id));
    match state {
        Some(RecordState::Stopping) => Err(error_as!(
            InvalidInput,
            "the servers of host `{name}` are removed already; complete its removal, and let it join again"
        ))?,
        Some(RecordState::Leaving) => {
            cluster.hosts().lock()?.update_record(name, |record| record.state = RecordState::Active)?
        }
        _ if draining.is_empty() => Err(error_as!(InvalidInput, "host `{name}` is not being removed"))?,
        _ => {}
    }
    cluster.servers().cancel_drain(&draining)?;
    Ok(if host.mds.iter().any(|server| !server.leaving) {
        MetadataServerAfterCancel::Kept
    } else if topology.policy.is_some() && host.record.is_some() {
        MetadataServerAfterCancel::AddedIfNeeded
    } else {
        MetadataServerAfterCancel::Absent
    })
}

struct Removal<'a> {
    cluster: &'a Cluster,
    watcher: Watcher,
    /// As it was at the start.
    host: &'a Host,
}

impl Removal<'_> {
    fn run(&mut self, on_progress: impl FnMut(&JobReport)) -> Result<()> {
        let (cluster, name) = (self.cluster, &self.host.name);
        self.remove_metadata_servers()?;
        if !self.host.cs.is_empty() {
            self.status("moving the replicas to other hosts");
            cluster.disks().remove(&chunk_servers(self.host), on_progress)?;
        }
        self.stop_services()?;
        let is_revoked = cluster.with_link(|link| revoke(link, name))?;
        self.remove_node(is_revoked)?;
        cluster.with_link(|link| records::HostRecord::delete(link, name))
    }

    /// Takes the step that can still be refused first. The lock keeps two removals from each counting on the other's host.
    fn begin(&self) -> Result<()> {
        let mut locked = self.host.record.as_ref().map(|_| self.cluster.hosts().lock()).transpose()?;
        if !self.host.cs.is_empty() {
            self.cluster.disks().start_removal(&chunk_servers(self.host))?;
        }
        match &mut locked {
            Some(locked) if !self.host.is_leaving() => {
                locked.update_record(&self.host.name, |record| record.state = RecordState::Leaving)
            }
            _ => Ok(()),
        }
    }

    fn status(&self, message: &str) {
        self.cluster.observer().status(message);
    }

    fn set_state(&self, state: RecordState) -> Result<()> {
        match self.host.record {
            Some(_) => self.cluster.hosts().lock()?.update_record(&self.host.name, |record| record.state = state),
            None => Ok(()),
        }
    }

    /// Returns false after `limit`.
    fn wait_until(&mut self, limit: Duration, is_done: impl Fn(&Topology) -> bool) -> Result<bool> {
        let started = Instant::now();
        while started.elapsed() < limit {
            match self.watcher.poll() {
                Ok(topology) if is_done(&topology) => return Ok(true),
                Err(e) if e.kind() != ErrorKind::NoQuorum => return Err(e),
                _ => std::thread::sleep(POLL_INTERVAL),
            }
        }
        Ok(false)
    }

    fn remove_metadata_servers(&mut self) -> Result<()> {
        if self.host.mds.is_empty() {
            return Ok(());
        }
        let before = self.watcher.poll()?;
        let is_adding = |topology: &Topology| matches!(topology.next_step(), Some(Step::Add(_)));
        if is_adding(&before) {
            self.status("waiting for a metadata server on another host");
        }
        let is_old = |id: MdsId| before.report.mds.iter().any(|old| old.id == id && !old.alive && old.voter);
        let is_replaced = |now: &Topology| {
            let is_own = |id: MdsId| self.host.mds.iter().any(|own| own.id == id);
            !is_adding(now) && now.report.mds.iter().all(|s| is_own(s.id) || is_old(s.id) || now.has_caught_up(s))
        };
        if before.policy.is_some() && !self.wait_until(REPLACEMENT_TIMEOUT, is_replaced)? {
            self.cluster.observer().warn("the other metadata servers are not complete; see `pstorage status`");
        }
        for server in &self.host.mds {
            self.status(&format!("removing metadata server {}", server.id));
            self.cluster.with_link(|link| remove_metadata_server(link, server.id))?;
        }
        Ok(())
    }

    /// Lets a host that has a record leave cleanly, while its key is still valid.
    fn stop_services(&mut self) -> Result<()> {
        self.set_state(RecordState::Stopping)?;
        let name = &self.host.name;
        if self.host.record.is_none() && self.host.is_online() {
            self.cluster.observer().warn(
                "its services keep running; stop them there, after `join` with `pstorage service host stop`, and then delete \
                 /etc/pstorage/host.json",
            );
        }
        let has_stopped = |topology: &Topology| !topology.host(name).is_some_and(Host::is_online);
        if self.host.record.is_some() && !has_stopped(&self.watcher.poll()?) {
            self.status("waiting for the host to stop its services");
            if !self.wait_until(STOP_TIMEOUT, has_stopped)? {
                self.cluster.observer().warn("its agent has not stopped; run `pstorage service host stop` there");
            }
        }
        Ok(())
    }

    fn remove_node(&mut self, is_revoked: bool) -> Result<()> {
        let (name, nodes) = (&self.host.name, self.cluster.nodes());
        let node_in = |topology: &Topology| topology.host(name).and_then(|host| host.node.clone());
        let is_out =
            |t: &Topology| node_in(t).is_none_or(|n| !matches!(n.state, NodeState::Online | NodeState::Fencing));
        if is_revoked {
            self.wait_until(LEAVE_TIMEOUT, is_out)?;
        }
        let Some(node) = node_in(&self.watcher.poll()?) else { return Ok(()) };
        // Without its key, the host stays out anyway.
        if node.fenced_by_operator && is_revoked {
            nodes.unfence(name)?;
        }
        nodes.remove(name)
    }
}

/// Returns false in a cluster without keys.
fn revoke(link: &mut Link, host: &str) -> anyhow::Result<bool> {
    if link.key().is_none() {
        return Ok(false);
    }
    link.meta(MetaOp::Revoke { host: host.into() })?.context("failed to revoke its key")?;
    Ok(true)
}

pub(super) fn remove_metadata_server(link: &mut Link, id: MdsId) -> anyhow::Result<()> {
    let started = Instant::now();
    loop {
        match link.meta(MetaOp::RmMds { mds: id })? {
            Ok(_) | Err(MetaError::NoMds) => break,
            // A new leader has yet to hear from the others.
            Err(MetaError::Quorum) if started.elapsed() < LEAVE_TIMEOUT / 3 => link.sleep(POLL_INTERVAL)?,
            Err(MetaError::Quorum) => bail_as!(
                InUse,
                "cannot remove metadata server {id}: the others would not form a quorum, or have not caught up; see \
                 `pstorage status`"
            ),
            Err(e) => bail!("cannot remove metadata server {id}: {e}"),
        }
    }
    while link.status()?.mds.iter().any(|server| server.id == id) {
        ensure_as!(TimedOut, started.elapsed() < LEAVE_TIMEOUT, "timed out waiting for metadata server {id} to leave");
        link.sleep(POLL_INTERVAL)?;
    }
    Ok(())
}
