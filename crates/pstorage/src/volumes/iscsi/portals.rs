//! `portal-add`, `portal-delete`, `start` and `stop`: the gateways that the agents run.

use anyhow::{Result, bail, ensure};
use connect::cluster::{ClusterSpec, parse_address};
use connect::leader::Leader;
use connect::link::Link;
use iscsi::config::{Port, Target};
use iscsi_cluster::portals::{list, obstacle};
use iscsi_cluster::store::{self, PortState, StoredTarget};
use std::time::{Duration, Instant};
use terminal::escape;
use wire::coordination::query::NodeInfo;

const WAIT_TIMEOUT: Duration = Duration::from_secs(45);
const PROGRESS_AFTER: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub fn nodes(at: &ClusterSpec) -> Result<Vec<NodeInfo>> {
    Ok(Leader::open(at)?.overview()?.nodes)
}

pub fn add(at: &ClusterSpec, link: &mut Link, target: &mut StoredTarget, address: &str) -> Result<String> {
    let (node, portal) = (connect::node::name(at)?, parse_address(address, iscsi::DEFAULT_PORT)?);
    ensure!(
        nodes(at)?.iter().any(|other| other.name == node),
        "there is no node `{node}`; start `pstorage agent` on that host, or choose one of `pstorage node list` with --node"
    );
    let has_portal = |other: &StoredTarget| other.config.ports().managed().any(|port| port.has_portal(&node, portal));
    if let Some(other) = store::all(link)?.into_iter().filter(|other| other.ino != target.ino).find(has_portal) {
        bail!("{portal} is a portal of iSCSI target `{}`; choose another address or port", other.config.name());
    }
    let (busy, config) = (store::busy_ports(link, target)?, &mut target.config);
    let port = config.ports_mut().add_portal(&node, portal, &busy)?;
    let next = match config.ports().is_started() {
        true => config
            .check_portal(portal, config.ports().is_insecure())
            .map(|()| "Its agent now starts the gateway; `pstorage iscsi list` shows whether that works.".into())?,
        false => format!("`pstorage iscsi start -t {}` starts the gateways.", config.name()),
    };
    Ok(format!("Added portal {portal} on node {node} to target port {port}. {next}"))
}

pub fn delete(at: &ClusterSpec, target: &mut Target, address: Option<&str>) -> Result<String> {
    let portal = address.map(|address| parse_address(address, iscsi::DEFAULT_PORT)).transpose()?;
    let mut owners = target.ports().all().iter().filter(|port| portal.is_some_and(|p| port.portals.contains(&p)));
    let node = match (&at.node, owners.next(), owners.next()) {
        (None, Some(only), None) => only.node.clone(),
        (None, None, _) if portal.is_some() => {
            bail!("the target has no portal {}; `pstorage iscsi list` shows its portals", list(portal.as_slice()))
        }
        _ => connect::node::name(at)?,
    };
    target.ports_mut().remove_portals(&node, portal)?;
    let what = portal.map_or("all portals".into(), |portal| format!("portal {portal}"));
    Ok(format!("Removed {what} on node {}.", escape::text(&node)))
}

pub fn start(at: &ClusterSpec, link: &mut Link, name: &str, insecure: bool) -> Result<(StoredTarget, String)> {
    let last_event = link.events(0)?.last().map_or(0, |event| event.seq);
    let target = store::update(link, name, "start", |_, StoredTarget { config, .. }| {
        ensure!(
            config.ports().managed().next().is_some(),
            "iSCSI target `{0}` has no portal; add one with `pstorage iscsi portal-add -t {0} --node NODE -a ADDR`",
            config.name()
        );
        let mut portals = config.ports().managed().flat_map(|port| &port.portals);
        portals.try_for_each(|portal| config.check_portal(*portal, insecure))?;
        drop(portals);
        config.ports_mut().start(insecure);
        Ok(())
    })?;
    let (name, nodes) = (target.config.name(), nodes(at)?);
    let mut problems = Vec::new();
    wait(link, &target, PortState::Running, |link, port, is_overdue| {
        let problem = match obstacle(link, name, port, &nodes, last_event)? {
            Some(reason) => reason,
            None if is_overdue => "it is not ready yet; see the log of the node's agent".into(),
            None => return Ok(false),
        };
        problems.push(format!("{} on node {}: {problem}", list(&port.portals), port.node));
        Ok(true)
    })?;
    if !problems.is_empty() {
        bail!(
            "iSCSI target `{name}` is started, and the agents keep trying to run these gateways: {}",
            escape::text(&problems.join("; "))
        );
    }
    let portals: Vec<_> = target.config.ports().managed().flat_map(|port| port.portals.clone()).collect();
    let text = format!("Serving iSCSI target {} on {}.", target.config.iqn(), list(&portals));
    Ok((target, text))
}

pub fn stop(link: &mut Link, name: &str) -> Result<(StoredTarget, String)> {
    let target = store::update(link, name, "stop", |_, target| {
        target.config.ports_mut().stop();
        Ok(())
    })?;
    wait(link, &target, PortState::Stopped, |_, port, is_overdue| {
        ensure!(
            !is_overdue,
            "the gateway on node {} has not stopped yet; see `pstorage node list` and the log of its agent",
            escape::text(&port.node)
        );
        Ok(false)
    })?;
    let mut text = format!("Stopped iSCSI target `{}`.", target.config.name());
    if !store::busy_ports(link, &target)?.is_empty() {
        text += " Gateways that were started with `iscsi serve` are still running.";
    }
    Ok((target, text))
}

/// Waits until each managed port is in a state, or `give_up` returns true for it. Its last argument says that time is up.
fn wait(
    link: &mut Link,
    target: &StoredTarget,
    state: PortState,
    mut give_up: impl FnMut(&mut Link, &Port, bool) -> Result<bool>,
) -> Result<()> {
    store::end_change(link, target.ino)?;
    let started = Instant::now();
    for port in target.config.ports().managed() {
        let mut has_reported = false;
        while store::port_state(link, target.ino, port.id)? != state
            && !give_up(link, port, started.elapsed() > WAIT_TIMEOUT)?
        {
            if started.elapsed() > PROGRESS_AFTER && !std::mem::replace(&mut has_reported, true) {
                eprintln!("waiting for the gateway on node {}", escape::text(&port.node));
            }
            link.sleep(POLL_INTERVAL)?;
        }
    }
    Ok(())
}
