//! Starts one gateway of a target, and keeps it in step with the target's configuration.

use crate::restart::Predecessor;
use crate::server::{Membership, TargetServer};
use anyhow::{Result, bail, ensure};
use client::ClientError;
use gateway::{Cutoff, Gateway, Server as _};
use gatewayd::{Ready, Return, SHUTDOWN_TIMEOUT};
use iscsi::Portals;
use iscsi_cluster::lockspace;
use iscsi_cluster::portals::list;
use iscsi_cluster::sessions::Publisher;
use iscsi_cluster::store::{self, GATEWAY_LOCK, PortState, StoredTarget};
use serde_json::json;
use session::agent::Session;
use session::cluster::ClusterSpec;
use session::leader::Leader;
use session::link::Link;
use std::cell::Cell;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};
use terminal::exit::Fenced;
use volume_admin::volumes::{self, RELEASE_TIMEOUT};
use volume_stack::VolumeStack;
use wire::coordination::query::{Answer, NodeInfo, Query};
use wire::locks::LockKind;
use wire::volume::VolumeEvent;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a gateway waits for an agent that may be starting, and for that agent's node to join.
const AGENT_TIMEOUT: Duration = Duration::from_secs(3);
const JOIN_TIMEOUT: Duration = Duration::from_secs(15);
/// Long enough for a predecessor with the same portal to stop or to be fenced.
const PORT_TIMEOUT: Duration = Duration::from_secs(10);

/// What a gateway serves, and where.
pub struct Options {
    /// The target's name or IQN.
    pub target: String,
    /// The addresses to listen on, each as `ADDR[:PORT]`.
    pub portals: Vec<String>,
    /// Any initiator that reaches a portal may log in.
    pub insecure: bool,
    pub gateway: gatewayd::Options,
}

/// Reads the target's configuration at intervals.
struct Follower {
    target: StoredTarget,
    reading: Option<u64>,
    next_read: Instant,
    last_error: String,
}

impl Follower {
    fn tick(&mut self, Gateway { server, storage, .. }: &mut Gateway<TargetServer, VolumeStack>) -> Result<()> {
        let Some(ticket) = self.reading else {
            if Instant::now() >= self.next_read {
                self.reading = Some(storage.link().submit(store::read_operation(self.target.ino)));
            }
            return Ok(());
        };
        let Some(result) = storage.link().take_result(ticket) else { return Ok(()) };
        (self.reading, self.next_read) = (None, Instant::now() + POLL_INTERVAL);
        if result == Err(ClientError::SessionLost) {
            return Ok(());
        }
        let name = self.target.config.name();
        match store::decode(name, result) {
            Ok(None) => bail!("iSCSI target `{name}` has been deleted"),
            Ok(Some(config)) if config != self.target.config => {
                config.check_secrets()?;
                tracing::info!("the configuration of the target has changed");
                server.iscsi.reconfigure(storage, config.clone());
                self.target.config = config;
            }
            Err(e) if e.to_string() != self.last_error => {
                self.last_error = e.to_string();
                tracing::warn!("keeping the previous configuration: {e}");
            }
            _ => {}
        }
        Ok(())
    }
}

/// A gateway that has everything it needs.
struct Prepared {
    server: TargetServer,
    target: StoredTarget,
    port: u16,
}

/// Serves until a signal arrives, or the target is deleted.
pub fn serve(at: &ClusterSpec, a: &Options) -> Result<()> {
    let predecessor = Predecessor::of_this_process();
    let actual = Cell::new(predecessor.iter().flat_map(|failed| failed.portals.clone()).collect());
    // An agent restarts its own gateways.
    if a.gateway.exit_with_parent {
        return run(at, a, predecessor, None, &actual);
    }
    let pass_on = |command: &mut Command| {
        let reason = "its node was fenced".into();
        Predecessor { reason, portals: actual.take(), epoch: None, was_ready: false }.pass_to(command);
    };
    let own = Return::new(at, format!("iscsi {} {}", a.target, a.portals.join(", ")))?;
    own.run(|own| run(at, a, predecessor, Some(own), &actual), pass_on)
}

/// Sets `actual` to the portals with their actual ports.
fn run(
    at: &ClusterSpec,
    a: &Options,
    predecessor: Option<Predecessor>,
    mut own: Option<&mut Return>,
    actual: &Cell<Vec<SocketAddr>>,
) -> Result<()> {
    own.iter_mut().filter(|_| predecessor.is_some()).for_each(|own| own.note_guests());
    let cutoff = own.as_ref().and_then(|own| own.cutoff());
    let (mut link, Prepared { server, target, port }) = start(at, a, predecessor.as_ref(), cutoff)?;
    own.iter().try_for_each(|own| own.check_missed_fence(&mut link))?;
    let (iqn, portals) = (target.config.iqn(), server.iscsi.portals());
    actual.set(portals.clone());
    let text = format!("Serving iSCSI target {iqn} on {}", list(&portals));
    let mut ready = Some(Ready { text, json: json!({ "iqn": iqn, "portals": portals, "port": port }) });
    predecessor.iter().for_each(|failed| link.report(VolumeEvent::GatewayFailed { reason: failed.reason.clone() }));
    let (ino, name) = (target.ino, target.config.name().to_owned());
    let mut follower = Follower { target, reading: None, next_read: Instant::now(), last_error: String::new() };
    let (mut publisher, mut has_lost_agent) = (Publisher::new(ino, port), false);
    let options = gatewayd::Options { target: Some(name.clone()), ..a.gateway.clone() };
    options.serve(at, server, link, SHUTDOWN_TIMEOUT, |gateway| {
        own.iter_mut().for_each(|own| own.tick(gateway.storage.link()));
        has_lost_agent = gateway.server.is_agent_stopping();
        for (lun, event) in gateway.server.take_changes() {
            gateway.storage.link().report(VolumeEvent::Lun { target: name.clone(), lun, event });
        }
        if gateway.server.is_finished() {
            return Ok(None);
        }
        // The requests that ended with the session would be repeated in a new one, whatever has happened since.
        if gateway.storage.sessions_lost() > 0 {
            return Err(gateway.server.give_up("its storage session has ended").into());
        }
        follower.tick(gateway)?;
        publisher.tick(gateway.storage.link(), &gateway.server.iscsi);
        let ready = ready.take_if(|_| gateway.server.iscsi.engine().is_ready());
        if ready.is_some() {
            gateway.storage.link().submit(volumes::lock_operation(
                ino,
                store::port_lock(port, PortState::Running),
                true,
            ));
        }
        Ok(ready.filter(|_| predecessor.as_ref().is_none_or(|failed| !failed.was_ready)))
    })?;
    ensure!(
        !has_lost_agent || a.gateway.exit_with_parent,
        "the gateway has stopped, because this host's agent is stopping"
    );
    Ok(())
}

/// A gateway that has restarted itself waits for the cluster as long as it takes.
fn start(
    at: &ClusterSpec,
    a: &Options,
    predecessor: Option<&Predecessor>,
    cutoff: Option<Arc<Cutoff>>,
) -> Result<(Link, Prepared)> {
    let parse = |text: &String| input::address::listen(text, iscsi::DEFAULT_PORT).map_err(anyhow::Error::msg);
    let portals = match predecessor {
        Some(predecessor) => predecessor.portals.clone(),
        None => a.portals.iter().map(parse).collect::<Result<Vec<_>>>()?,
    };
    let (mut last_error, mut watchdog) = (String::new(), lifecycle::notify::Watchdog::from_environment());
    loop {
        let purpose = format!("{} {} {}", wire::volume::ISCSI_GATEWAY_PURPOSE, a.target, list(&portals));
        let connected = a.gateway.connect(at, &purpose);
        let started =
            connected.and_then(|mut link| match prepare(at, a, &portals, predecessor, cutoff.clone(), &mut link) {
                Ok(prepared) => Ok((link, prepared)),
                Err(e) => {
                    // An agent's log is on its own host, and the event is where `iscsi start` finds the cause.
                    if a.gateway.exit_with_parent && std::env::var_os(agentd::RESTART_VARIABLE).is_none() {
                        link.report(VolumeEvent::GatewayFailed { reason: format!("{e:#}") });
                    }
                    Err(e)
                }
            });
        match started {
            Err(e) if predecessor.is_some() && !a.gateway.exit_with_parent && !e.is::<Fenced>() => {
                if std::mem::replace(&mut last_error, format!("{e:#}")) != last_error {
                    tracing::warn!("the gateway cannot restart yet: {last_error}");
                }
                watchdog.tick();
                std::thread::sleep(POLL_INTERVAL);
            }
            other => return other,
        }
    }
}

fn prepare(
    at: &ClusterSpec,
    a: &Options,
    portals: &[SocketAddr],
    predecessor: Option<&Predecessor>,
    cutoff: Option<Arc<Cutoff>>,
    link: &mut Link,
) -> Result<Prepared> {
    let node = session::node::name(at)?;
    let own = |nodes: Vec<NodeInfo>| nodes.into_iter().find(|other| other.name == node);
    if let Some(predecessor) = predecessor {
        predecessor.check_not_fenced(own(nodes(at)?).as_ref())?;
    }
    let target = store::get(link, &a.target)?;
    target.config.check_secrets()?;
    portals.iter().try_for_each(|portal| target.config.check_portal(*portal, a.insecure))?;
    let session = open_session(at, link, &target)?;
    let kind = if session.is_some() { LockKind::Read } else { LockKind::Write };
    if let Err(holders) = volumes::lock_as(kind, link, target.ino, GATEWAY_LOCK, RELEASE_TIMEOUT)? {
        bail!(
            "iSCSI target `{}` already has a gateway ({}); several need an agent on each of their hosts when they start \
             (`pstorage agent`). A gateway whose host has failed is given up within 35 s",
            a.target,
            holders.join(", ")
        );
    }
    let portals = Portals::bind(portals)?.with_cutoff(cutoff);
    let (target, port) = claim_port(link, &a.target, &node, portals.addresses())?;
    let epoch = if session.is_some() { own(nodes(at)?).map(|node| node.epoch) } else { None };
    let boot = session::node::boot_id().map_or(0, |boot| boot.0);
    let member = session.as_ref().map(|_| scsi::Gateway { port, client: link.me.0, node, boot });
    let config = iscsi::Config::new(target.config.clone(), Vec::new());
    let server = iscsi::Server::on_portals(iscsi::Config { insecure: a.insecure, port, member, ..config }, portals)?;
    let membership = session.map(|session| Membership::new(at, session, link.event_loop().stop_handle()));
    let was_ready = predecessor.is_some_and(|failed| failed.was_ready);
    Ok(Prepared { server: TargetServer::new(server, membership, epoch, was_ready)?, target, port })
}

/// Returns the cluster's nodes. A cluster whose feature level is too low for agents has none.
fn nodes(at: &ClusterSpec) -> Result<Vec<NodeInfo>> {
    let ask = |c: &mut session::monitor::Connection| match c.serves_nodes() {
        true => c.query_nodes(Query::Overview),
        false => Ok(Some(Answer::Done)),
    };
    Ok(if let Answer::Overview(overview) = Leader::open(at)?.call(|_| true, ask)? {
        overview.nodes
    } else {
        Vec::new()
    })
}

/// Returns `None` if the gateway has to do without an agent, and can because no LUN relies on a lockspace.
fn open_session(at: &ClusterSpec, link: &mut Link, target: &StoredTarget) -> Result<Option<Session>> {
    let started = Instant::now();
    while let Err(no_agent) = Session::check_agent(at) {
        if nodes(at)?.is_empty() || !lockspace::is_needed(at, link, &target.config)? {
            tracing::warn!(
                "this host has no agent, so the gateway is the target's only one and stores no reservations"
            );
            return Ok(None);
        } else if started.elapsed() > AGENT_TIMEOUT {
            return Err(
                no_agent.context("a gateway needs its host's agent for LUNs in cluster mode or with reservations")
            );
        }
        link.sleep(POLL_INTERVAL)?;
    }
    Ok(Some(Session::open_at(at, JOIN_TIMEOUT)?))
}

/// Finds or assigns the gateway's port, and locks it.
fn claim_port(link: &mut Link, name: &str, node: &str, portals: &[SocketAddr]) -> Result<(StoredTarget, u16)> {
    let mut target = store::get_for_change(link, name)?;
    let (before, busy) = (target.config.clone(), store::busy_ports(link, &target)?);
    let port = target.config.ports_mut().assign(node, portals, &busy)?;
    if volumes::lock(link, target.ino, store::port_lock(port, PortState::Starting), PORT_TIMEOUT)?.is_err() {
        bail!(
            "another gateway of iSCSI target `{name}` has one of these portals, or had one and is not fenced yet; see \
             `pstorage iscsi list` and `pstorage status`"
        );
    }
    if target.config != before {
        store::replace(link, target.ino, &before, &target.config)?;
    }
    store::end_change(link, target.ino)?;
    Ok((target, port))
}
