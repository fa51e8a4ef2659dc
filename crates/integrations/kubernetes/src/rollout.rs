//! Keeps a node's servers running when their pod is deleted at a bad time, or without a successor that would serve their data.
//!
//! A DaemonSet knows only whether its other pods are ready. It does not know of a deleted node, a drained node or a dead disk.

use crate::objects::{ALLOW_DRAIN, DaemonSet, Node, Pod, STOP_SERVERS};
use crate::operator::{hosts_in_automatic_maintenance, hosts_on, protected_nodes};
use crate::plan::hold::{Finding, Wait};
use crate::plan::successor::{defect, goes_first};
use crate::pod::Context;
use crate::release::{DAEMON_SETS, PODS, Release};
use crate::report::Report;
use anyhow::Result;
use kube_api::Unreachable;
use manage::hosts::HostState;
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(5);
const POD_GENERATION: &str = "pod-template-generation";
const SET_GENERATION: &str = "deprecated.daemonset.template.generation";

/// Why the servers keep running.
enum Hold {
    /// No successor would serve this node's data.
    Defect(String),
    /// A tool has deleted the pod before the guard has allowed the drain, and the node's taint keeps a successor away.
    Drain,
    /// The storage cannot spare this node now.
    Obstacle(String),
}

/// Does not wait if only this pod or the whole release is deleted, or if the storage is unavailable anyway.
pub fn wait_until_safe(cx: &Context, release: &mut Release) {
    let (started, since, node) = (Instant::now(), session::keys::unix_time(), &cx.node);
    let mut wait = Wait::default();
    loop {
        let finding = match find_hold(cx, release, wait.has_lacked_successor()) {
            Ok(Some(Hold::Defect(defect))) => {
                let message = format!(
                    "This node's storage pod has been deleted, but keeps running, because {defect}. It would not survive a reboot. \
                     To stop its servers now, run `kubectl annotate node {node} {STOP_SERVERS}=true`."
                );
                release.warn_since(since, node, "UpgradeRefused", &message);
                Finding::NoSuccessor
            }
            // The guard's event says why the drain waits.
            Ok(Some(Hold::Drain)) => Finding::NoSuccessor,
            Ok(Some(Hold::Obstacle(obstacle))) => {
                let message = format!(
                    "The replacement of this node's storage pod waits for up to an hour, because {obstacle}. See `pstorage status`. To \
                     accept a pause of the storage, run `kubectl annotate node {node} {ALLOW_DRAIN}=true`."
                );
                release.warn_since(since, node, "UpgradeDelayed", &message);
                Finding::Obstacle
            }
            Ok(None) => Finding::MayStop,
            Err(e) if e.is::<Unreachable>() || e.is::<manage::Error>() => Finding::NoAnswer,
            Err(_) => Finding::Refusal,
        };
        if !wait.step(finding, started.elapsed()) {
            return;
        }
        std::thread::sleep(INTERVAL);
    }
}

fn find_hold(cx: &Context, release: &Release, has_lacked_successor: bool) -> Result<Option<Hold>> {
    if !cx.health.get().is_ready {
        return Ok(None);
    }
    let set: DaemonSet = release.get(DAEMON_SETS, "storage")?;
    let own = release.api.find::<Pod>(&release.path(PODS, &cx.options.pod))?;
    let is_deleted = |pod: &Pod| pod.metadata.deletion_timestamp.is_some() && set.metadata.deletion_timestamp.is_none();
    let Some(own) = own.filter(is_deleted) else { return Ok(None) };
    let node = release.node(&cx.node)?;
    let disks = cx.health.get().disks.clone().unwrap_or_default();
    if let Some(defect) = defect(&own.spec, set.template(), &node, &disks) {
        return Ok(Some(Hold::Defect(defect)));
    }
    // Without a defect, only a node that is being drained can be excluded.
    if set.template().placement.exclusion(&node).is_some() && !protected_nodes(release, &[&cx.node])?.is_empty() {
        return Ok(Some(Hold::Drain));
    }
    let is_outdated = own.metadata.labels.get(POD_GENERATION) != set.metadata.annotations.get(SET_GENERATION);
    if !(is_outdated || has_lacked_successor) || node.metadata.has_flag(ALLOW_DRAIN) {
        return Ok(None);
    }
    Ok(find_obstacle(cx, release, &set)?.map(Hold::Obstacle))
}

fn find_obstacle(cx: &Context, release: &Release, set: &DaemonSet) -> Result<Option<String>> {
    let (nodes, pods) = (release.nodes()?, release.storage_pods()?);
    let cordoned = nodes.iter().filter(|node| node.is_cordoned() && node.metadata.name != cx.node);
    let mut drained = Vec::from_iter(cordoned.map(|node| node.metadata.name.as_str()));
    // The drain of a protected node waits for this pod, so this pod must not wait for that node.
    let protected = protected_nodes(release, &drained)?;
    drained.retain(|node| !protected.contains(node));
    let (topology, own) = (cx.cluster.hosts().watch()?.poll()?, session::host_name());
    let [mut stopping, mut staying] = [drained, protected].map(|nodes| {
        let reports = pods.iter().filter(|pod| nodes.contains(&pod.spec.node_name.as_str())).filter_map(Report::of);
        Vec::from_iter(reports.filter_map(|report| Some(topology.host(&report.host)?.name.as_str())))
    });
    let is_first = |node: &&Node| goes_first(node, &cx.node, &pods, set.template());
    let restarting =
        hosts_on(release, &Vec::from_iter(nodes.iter().filter(is_first).map(|node| &*node.metadata.name)))?;
    for host in restarting.iter().filter_map(|name| topology.host(name)) {
        if !stopping.contains(&host.name.as_str()) {
            stopping.push(&host.name);
        }
    }
    let automatic = hosts_in_automatic_maintenance(release)?;
    staying.retain(|host| automatic.iter().any(|other| other == host) && !stopping.contains(host));
    let mut others = topology.hosts.iter().filter(|host| host.is_storage_host() && host.name != own);
    // Waiting cannot help a healthy cluster that has too few nodes or replicas.
    if stopping.is_empty()
        && others.all(|host| host.state() == HostState::Up || staying.contains(&host.name.as_str()))
        && topology.report.healthy == topology.report.chunks
    {
        return Ok(None);
    }
    stopping.push(&own);
    Ok(cx.cluster.servers().check_stop_beside(&stopping, &staying)?.obstacles.first().map(ToString::to_string))
}
