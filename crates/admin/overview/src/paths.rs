//! Presents the broken paths between running servers, and the links between sites that are down.

use crate::advice::Advice;
use crate::risks::{describe_server, join, server_id};
use crate::warning::Part;
use crate::{Verdict, Warning};
use serde_json::{Value, json};
use session::monitor::Snapshot;
use std::collections::BTreeMap;
use terminal::escape;
use terminal::prometheus::{Metrics, label};
use types::{MdsId, NodeId};
use warning_codes::WarningCode;
use wire::failover::{FailoverReport, Link, Obstacle, Path};
use wire::sites::{Location, SiteReport};

/// Completes "the loss of the leader's host or site is not survived, because".
pub(crate) fn describe_obstacle(obstacle: Obstacle) -> &'static str {
    match obstacle {
        Obstacle::VotersCutOff => "the other metadata servers cannot reach each other",
        Obstacle::ChunkServersCutOff => "chunk servers cannot reach a metadata server that may become the leader",
    }
}

/// The remedy for a risk that comes from broken paths.
pub(crate) const REPAIR_PATHS: &str = "Repair the network between the servers";

fn part_of(server: NodeId) -> Option<Part> {
    match server {
        NodeId::Mds(id) => Some(Part::MetadataServer(id)),
        NodeId::Cs(id) => Some(Part::ChunkServer(id)),
        NodeId::Client(_) => None,
    }
}

fn warn_of_link(advice: Advice, report: &FailoverReport, link: &Link) -> Warning {
    let is_end = |site: &&SiteReport| link.ends.iter().any(|end| end.site() == Some(&site.name));
    let (down, others): (Vec<_>, Vec<_>) =
        advice.snapshot.sites.sites.iter().filter(is_end).partition(|site| site.is_down);
    let effect = match (&down[..], &others[..]) {
        ([down], [other]) => format!(". Site {} continues without site {}", other.name, down.name),
        _ => String::new(),
    };
    let finding = format!("{link} is down, although servers run at both ends{effect}");

    // The leader takes the servers at the other end for failed.
    let leader = report.leader.and_then(|leader| report.location_of(leader));
    let far = link.ends.iter().filter(|end| leader.is_some_and(|own| link.ends.contains(own) && own != *end));
    let mut parts = vec![Part::Paths];
    for end in far {
        let site = advice.snapshot.sites.sites.iter().find(|site| end.site() == Some(&site.name));
        parts.extend(site.into_iter().flat_map(|site| &site.cs).copied().map(Part::ChunkServer));
        let servers = report.locations.iter().filter(|(_, location)| location == end);
        parts.extend(servers.map(|(id, _)| Part::MetadataServer(*id)));
    }
    Warning::new(WarningCode::SiteLinkDown, escape::text(&finding))
        .with_subject(escape::text(&link.name()))
        .advise("Check that network, and its firewalls and VPN. The servers reconnect by themselves")
        .with_step(crate::Step::RepairPaths)
        .about(parts)
}

fn warn_of_paths(advice: Advice, report: &FailoverReport) -> Warning {
    let cluster = &*advice.snapshot.report;
    let mut by_target: BTreeMap<MdsId, Vec<String>> = BTreeMap::new();
    for path in &report.broken {
        by_target.entry(path.mds).or_default().push(describe_server(cluster, path.server));
    }
    let describe = |(mds, servers): (MdsId, Vec<String>)| {
        let address = cluster.mds.iter().find(|server| server.id == mds).map(|server| format!(" ({})", server.addr));
        format!("between metadata server {mds}{} and {}", address.unwrap_or_default(), join(servers, ", "))
    };
    let paths = join(by_target.into_iter().map(describe).collect(), "; ");
    let is_listed = |server: &&NodeId| report.broken.iter().any(|path| path.ends().contains(server));
    let cut_off = report.cut_off.iter().filter(is_listed).copied().filter_map(part_of);
    Warning::new(WarningCode::PathDown, format!("running servers cannot reach each other: no path works {paths}"))
        .advise(
            "Check the network and the firewalls between their hosts. Every server must reach every metadata server",
        )
        .with_step(crate::Step::RepairPaths)
        .about(cut_off.chain([Part::Paths]))
}

fn warn_of_stalls(advice: Advice, report: &FailoverReport) -> Warning {
    let servers = report.unstable.iter().map(|server| describe_server(&advice.snapshot.report, *server));
    let servers = join(servers.collect(), ", ");
    let finding = format!("the network between the metadata leader and {servers} stalls again and again, for seconds");
    Warning::new(WarningCode::PathUnstable, finding)
        .advise("Check that network for lost packets and for overload. The warning ends two minutes after the stalls")
        .with_step(crate::Step::RepairPaths)
}

pub(crate) fn evaluate(advice: Advice, report: &FailoverReport, verdict: &mut Verdict) {
    for link in &report.links_down {
        verdict.warn(warn_of_link(advice, report, link));
    }
    if !report.broken.is_empty() {
        verdict.warn(warn_of_paths(advice, report));
    }
    if !report.unstable.is_empty() && !report.has_broken_paths() {
        verdict.warn(warn_of_stalls(advice, report));
    }
}

/// The value of `paths` in `status --json`.
pub(crate) fn to_json(report: &FailoverReport) -> Value {
    let path = |path: &Path| {
        let (role, id) = server_id(path.server);
        json!({ "role": role, "id": id, "metadata_server": path.mds })
    };
    let link = |link: &Link| json!(link.ends.each_ref().map(Location::room));
    json!({
        "complete": report.is_complete,
        "links_down": report.links_down.iter().map(link).collect::<Value>(),
        "broken": report.broken.iter().map(path).collect::<Value>(),
    })
}

pub(crate) fn add_metrics(m: &mut Metrics, snapshot: &Snapshot) {
    let Some(report) = &snapshot.failover else { return };
    let help =
        "Broken paths from a running server to a running metadata server, apart from those of links that are down.";
    m.single_gauge("broken_paths", help, report.broken.len() as f64);
    let links = report.links_down.iter().map(|link| (label("link", &link.name()), 1.0));
    m.gauge("site_link_down", "1 for each link between sites, or to the witness, on which no path works.", links);
}

#[cfg(test)]
mod tests;
