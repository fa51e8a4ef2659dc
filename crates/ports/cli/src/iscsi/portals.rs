//! `portal-add`, `portal-delete`, `start` and `stop`: the gateways that the agents run.

use super::serve::list;
use super::store::{self, PortState, StoredTarget};
use crate::cluster::{ClusterSpec, parse_address};
use crate::leader::Leader;
use crate::link::Link;
use crate::{escape, node};
use agentd::Services;
use anyhow::{Result, bail, ensure};
use iscsi::config::{Port, Target};
use std::ffi::OsString;
use std::time::{Duration, Instant};
use wire::coordination::query::{Answer, NodeInfo, NodeState, Query};
use wire::events::Kind;

const WAIT_TIMEOUT: Duration = Duration::from_secs(45);
const PROGRESS_AFTER: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the gateways that a node's agent has to run.
pub fn services(link: &mut Link, node: &str) -> Result<Services> {
    let (targets, unreadable) = store::read_all(link)?;
    let label = |name: &str| format!("the gateway of iSCSI target {name}");
    let started = targets.iter().map(|target| &target.config).filter(|target| target.ports().is_started());
    let service = |target: &Target| {
        let port = target.ports().managed().find(|port| port.node == node)?;
        let mut arguments = vec!["iscsi".to_owned(), "serve".into(), format!("--target={}", target.name())];
        arguments.extend(port.portals.iter().map(|portal| format!("--portal={portal}")));
        arguments.extend(target.ports().is_insecure().then(|| "--insecure".into()));
        Some((label(target.name()), arguments.into_iter().map(OsString::from).collect()))
    };
    Ok(started.filter_map(service).chain(unreadable.iter().map(|name| (label(name), Vec::new()))).collect())
}

fn nodes(at: &ClusterSpec) -> Result<Vec<NodeInfo>> {
    match Leader::open(at)?.query(&Query::Overview)? {
        Answer::Overview(overview) => Ok(overview.nodes),
        other => Err(node::unexpected(&other)),
    }
}

pub fn add(at: &ClusterSpec, link: &mut Link, target: &mut StoredTarget, address: &str) -> Result<String> {
    let (node, portal) = (connect::node::name(at)?, parse_address(address, iscsi::DEFAULT_PORT)?);
    ensure!(
        nodes(at)?.iter().any(|other| other.name == node),
        "there is no node `{node}`; start `pstorage agent` on that host, or choose one of `pstorage node list` with --node"
    );
    let (busy, config) = (store::busy_ports(link, target.ino)?, &mut target.config);
    let port = config.ports_mut().add_portal(&node, portal, &busy)?;
    let next = match config.ports().is_started() {
        true => config.check_portal(portal, config.ports().is_insecure()).map(|()| "Its gateway starts now.".into())?,
        false => format!("`pstorage iscsi start -t {}` starts the gateways.", config.name()),
    };
    Ok(format!("Added portal {portal} on node {node} to target port {port}. {next}"))
}

pub fn delete(at: &ClusterSpec, target: &mut Target, address: Option<&str>) -> Result<String> {
    let portal = address.map(|address| parse_address(address, iscsi::DEFAULT_PORT)).transpose()?;
    let mut owners = target.ports().all().iter().filter(|port| portal.is_some_and(|p| port.portals.contains(&p)));
    let node = match (&at.node, owners.next(), owners.next()) {
        (None, Some(only), None) => only.node.clone(),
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
        let gateway = format!(" iscsi {name} {} has failed: ", list(&port.portals));
        let failures = link.events(last_event)?.into_iter().filter(|event| event.kind == Kind::GatewayFailed.name());
        let problem = match failures.filter_map(|event| Some(event.text.split_once(&gateway)?.1.to_owned())).next() {
            _ if !nodes.iter().any(|node| node.name == port.node && node.state == NodeState::Online) => {
                "the node is not online; see `pstorage node list`".into()
            }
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
    if !store::busy_ports(link, target.ino)?.is_empty() {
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
