//! Keeps a node's servers running when a rollout replaces their pod at a bad time.
//!
//! A DaemonSet knows only whether its other pods are ready. It does not know of a deleted node, a drained node or a dead disk.

use crate::objects::{ALLOW_DRAIN, Node, Object};
use crate::operator::{hosts_in_automatic_maintenance, protected_nodes};
use crate::pod::Context;
use crate::release::{DAEMON_SETS, PODS, Release};
use crate::report::Report;
use anyhow::Result;
use manage::hosts::HostState;
use std::time::{Duration, Instant};

/// The chart gives the pod an hour to stop.
const WAIT_MAX: Duration = Duration::from_secs(55 * 60);
const INTERVAL: Duration = Duration::from_secs(5);
/// A pod does not give up because of one election, or one request that has timed out.
const FAILURES_MAX: u32 = 3;
const POD_GENERATION: &str = "pod-template-generation";
const SET_GENERATION: &str = "deprecated.daemonset.template.generation";

/// Does not wait if the pod ends for another reason than a rollout, or if the storage is unavailable anyway.
pub fn wait_until_safe(cx: &Context, release: &mut Release) {
    let (started, since, mut failures) = (Instant::now(), session::keys::unix_time(), 0);
    while started.elapsed() < WAIT_MAX {
        match find_obstacle(cx, release) {
            Ok(Some(obstacle)) => {
                failures = 0;
                let message = format!(
                    "The replacement of this node's storage pod waits for up to an hour, because {obstacle}. See `pstorage status`. To \
                     accept a pause of the storage, run `kubectl annotate node {} {ALLOW_DRAIN}=true`.",
                    cx.node
                );
                release.warn_since(since, &cx.node, "UpgradeDelayed", &message);
            }
            Err(_) if failures < FAILURES_MAX => failures += 1,
            Ok(None) | Err(_) => return,
        }
        std::thread::sleep(INTERVAL);
    }
}

fn is_rollout(cx: &Context, release: &Release) -> Result<bool> {
    let set: Object = release.get(DAEMON_SETS, "storage")?;
    let Some(Object { metadata, .. }) = release.api.find(&release.path(PODS, &cx.options.pod))? else {
        return Ok(false);
    };
    let is_outdated = metadata.labels.get(POD_GENERATION) != set.metadata.annotations.get(SET_GENERATION);
    Ok(is_outdated && metadata.deletion_timestamp.is_some() && set.metadata.deletion_timestamp.is_none())
}

fn find_obstacle(cx: &Context, release: &Release) -> Result<Option<String>> {
    let is_exempt = |node: Node| node.metadata.has_flag(ALLOW_DRAIN);
    if !cx.health.get().is_ready || !is_rollout(cx, release)? || is_exempt(release.node(&cx.node)?) {
        return Ok(None);
    }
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
    let automatic = hosts_in_automatic_maintenance(release)?;
    staying.retain(|host| automatic.iter().any(|other| other == host));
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
