//! Remembers which nodes are hosts of the cluster, and keeps their maintenance in step with their cordons.
//!
//! The operator leaves a host alone that it has never seen as a node. That host may be outside Kubernetes, or may not have been
//! added to a rebuilt Kubernetes yet.

use super::View;
use crate::objects::Node;
use crate::plan::maintenance::{Facts, Maintenance};
use crate::pod::Context;
use crate::release::{Release, STATE};
use anyhow::Result;
use manage::hosts::{Host, HostState};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use terminal::units;

/// The entry of the ConfigMap.
const ENTRY: &str = "hosts";

#[derive(Serialize, Deserialize)]
pub struct Record {
    pub node: String,
    #[serde(default)]
    pub maintenance: Maintenance,
    /// It has been added in this round.
    #[serde(skip)]
    pub is_new: bool,
}

/// By the name of the host.
pub type Records = BTreeMap<String, Record>;

fn is_in_maintenance(host: &Host) -> bool {
    host.state() == HostState::Maintenance
}

fn read(state: &crate::objects::Object) -> Records {
    state.data.get(ENTRY).and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
}

/// Returns the hosts whose maintenance the operator has begun. A host that an administrator has put there may stop at any time.
pub fn hosts_in_automatic_maintenance(release: &Release) -> Result<Vec<String>> {
    let records = read(&release.read(STATE)?).into_iter();
    Ok(records.filter(|(_, record)| record.maintenance.is_automatic()).map(|(host, _)| host).collect())
}

/// Returns the hosts of these nodes.
pub fn hosts_on(release: &Release, nodes: &[&str]) -> Result<Vec<String>> {
    let records = read(&release.read(STATE)?).into_iter();
    Ok(records.filter(|(_, record)| nodes.contains(&record.node.as_str())).map(|(host, _)| host).collect())
}

pub fn update(cx: &Context, release: &Release, view: &View) -> Result<Records> {
    let mut records = read(&view.state);
    let Some(topology) = view.topology.as_ref().filter(|topology| !topology.is_restoring()) else { return Ok(records) };
    let now = session::keys::unix_time();
    for (node, report) in view.reports().filter(|(_, report)| report.cluster_id.as_ref() == Some(&topology.report.id)) {
        // An earlier installation may have started the maintenance, which would otherwise never end.
        let is_inherited = topology.host(&report.host).is_some_and(is_in_maintenance);
        let maintenance = if is_inherited { Maintenance::Running(now) } else { Maintenance::None };
        // A node that has been reinstalled joins under its own name. Its earlier host then counts as deleted.
        records.values_mut().filter(|record| record.node == node).for_each(|record| record.node.clear());
        records.entry(report.host).or_insert(Record { node: String::new(), maintenance, is_new: true }).node =
            node.into();
    }
    records.retain(|name, record| {
        let Some(host) = topology.host(name) else { return false };
        let facts = Facts {
            is_cordoned: view.nodes.get(&record.node).is_some_and(Node::is_cordoned),
            is_responding: host.cs.iter().any(|server| server.alive) && !host.is_leaving(),
            is_in_maintenance: is_in_maintenance(host),
        };
        record.maintenance = record.maintenance.next(facts, now, cx.options.maintenance.as_secs());
        true
    });
    release.write(STATE, &view.state, &[(ENTRY, Some(&serde_json::to_string(&records)?))])?;
    Ok(records)
}

/// All hosts are tried, and the first failure is returned.
pub fn apply_maintenance(cx: &Context, release: &mut Release, view: &View, records: &Records) -> Result<()> {
    let apply = |(name, record): (&String, &Record)| {
        match (record.maintenance, view.host(name).map(is_in_maintenance)) {
            (Maintenance::Starting(_), Some(false)) => {
                cx.cluster.servers().force_maintenance(&[name])?;
                let limit = units::duration(cx.options.maintenance);
                let message = format!("The node is cordoned, so its data is not re-replicated for up to {limit}.");
                release.announce(&record.node, "MaintenanceStarted", &message);
            }
            (Maintenance::Ending, Some(true)) => {
                cx.cluster.servers().end_maintenance(&[name])?;
                release.announce(
                    &record.node,
                    "MaintenanceEnded",
                    "The maintenance is over. If the node is down, its data is re-replicated.",
                );
            }
            _ => {}
        }
        Ok(())
    };
    Vec::from_iter(records.iter().map(apply)).into_iter().collect()
}
