//! Presents hosts in `host list`, `status` and the metrics.

use crate::advice::Advice;
use crate::servers::has_disk_failed;
use crate::space::{Rebuilds, rebuilds};
use crate::warning::{Part, Warning};
use crate::{Step, Verdict};
use manage::hosts::{Host, assemble};
use serde_json::{Value, json};
use session::monitor::Snapshot;
use std::collections::BTreeMap;
use terminal::prometheus::{Metrics, label};
use terminal::table::{Cell, Table};
use terminal::{escape, units};
use warning_codes::WarningCode;
use wire::status::MdsReport;

const COLUMNS: &[&str] =
    &["HOST", "STATE", "ROLE", "METADATA", "DISKS", "USED", "CAPACITY", "LOCATION", "ADDRESSES", "REBUILD"];

fn role(host: &Host) -> &'static str {
    if host.is_storage_host() { "storage" } else { "client" }
}

pub(crate) fn mds_state(server: &MdsReport) -> &'static str {
    match server {
        MdsReport { leaving: true, .. } => "leaving",
        MdsReport { alive: false, .. } => "down",
        MdsReport { leader: true, .. } => "leader",
        MdsReport { voter: true, .. } => "follower",
        _ => "non-voter",
    }
}

fn location(host: &Host) -> String {
    host.location().join(".").trim_matches('.').into()
}

/// Returns the allocated bytes and the capacity.
fn space(host: &Host) -> (u64, u64) {
    (host.cs.iter().map(|cs| cs.allocated).sum(), host.cs.iter().map(|cs| cs.capacity).sum())
}

pub fn table(hosts: &[Host], rebuilds: &Rebuilds) -> Table {
    let list = |items: Vec<String>| Cell::text(if items.is_empty() { "-".into() } else { items.join(", ") });
    let row = |host: &Host| {
        let ((used, capacity), disks) = (space(host), host.cs.len());
        let running = host.cs.iter().filter(|cs| cs.alive).count();
        let bytes = |n: u64| Cell::number(units::bytes(n), n as f64);
        vec![
            Cell::text(&host.name),
            Cell::text(host.state().name()),
            Cell::text(if host.is_witness() { "witness" } else { role(host) }),
            list(host.mds.iter().map(|server| format!("{} ({})", server.id, mds_state(server))).collect()),
            Cell::number(
                if running == disks { disks.to_string() } else { format!("{running} of {disks}") },
                disks as f64,
            ),
            bytes(used),
            bytes(capacity),
            list(Some(location(host)).into_iter().filter(|text| !text.is_empty()).collect()),
            list(host.addresses.iter().map(ToString::to_string).collect()),
            Cell::text(rebuilds.of_host(host).map_or("-".into(), rebuilds::cell)),
        ]
    };
    Table { columns: COLUMNS, rows: hosts.iter().map(row).collect() }
}

/// The released keys of a host in `host list --json`.
pub fn listed_json(host: &Host, rebuilds: &Rebuilds) -> Value {
    let mut out = to_json(host);
    out["rebuild"] = json!(rebuilds.of_host(host).map(rebuilds::to_json));
    out
}

pub fn to_json(host: &Host) -> Value {
    let (used, capacity) = space(host);
    let mds =
        host.mds.iter().map(|server| json!({ "id": server.id, "state": mds_state(server), "voter": server.voter }));
    json!({
        "name": host.name, "state": host.state().name(), "role": role(host), "addresses": host.addresses,
        "location": location(host), "node": host.node.as_ref().map(|node| node.state),
        "metadata_servers": mds.collect::<Value>(), "chunk_servers": host.cs.iter().map(|cs| cs.id.0).collect::<Value>(),
        "used": used, "capacity": capacity, "witness": host.is_witness(),
    })
}

/// Says what `host remove` would move, remove and delete.
pub fn describe_removal(cluster: &str, host: &Host, revokes_key: bool) -> Vec<String> {
    let disks = host.cs.iter().map(|cs| match (cs.copies, cs.alive) {
        (1.., true) => {
            format!("Disk {} is removed once its {} have moved to other hosts.", cs.id, units::bytes(cs.allocated))
        }
        (1.., false) => format!("Disk {} is removed once its data has been re-replicated from other hosts.", cs.id),
        (0, _) => format!("Disk {} is removed once no data depends on it.", cs.id),
    });
    let successor =
        if host.record.is_some() { " If the cluster needs one, a host without one creates another." } else { "" };
    let mut all = Vec::from_iter(disks);
    all.extend(host.mds.iter().map(|mds| format!("Metadata server {} is removed.{successor}", mds.id)));
    all.extend(
        host.node
            .iter()
            .map(|node| format!("Node `{}` is removed, and runs no HA resources or gateways any more.", node.name)),
    );
    all.extend(
        revokes_key.then(|| "The host's key is revoked. To return, the host must join again with empty disks.".into()),
    );
    all.extend(host.is_running().then(|| match host.record {
        Some(_) => "The host stops its pstorage services. Its disks are not erased.".into(),
        None => "The host's other services keep running until you stop them. Its disks are not erased.".into(),
    }));
    if host.record.as_ref().is_some_and(|record| record.has_password) {
        all.push(format!(
            "The cluster password in /etc/pstorage/{cluster}.password on the host is lost. Copy it first, or set a new one with \
             `pstorage auth change-password`."
        ));
    }
    all
}

pub(crate) fn hosts_of(snapshot: &Snapshot) -> Vec<Host> {
    assemble(&snapshot.report, snapshot.nodes.as_ref(), &BTreeMap::new())
}

/// Returns the running hosts to which the metadata servers of `host` may belong, if it has nothing else. After a change of its
/// address, a host's agent and chunk servers move by themselves, and leave the metadata server at the old address.
pub(crate) fn renumbered_hosts(snapshot: &Snapshot, host: &Host) -> Vec<Host> {
    if !snapshot.has_host_records || host.node.is_some() || !host.cs.is_empty() {
        return Vec::new();
    }
    let lacks_server = |other: &Host| other.is_responding() && other.is_storage_host() && other.mds.is_empty();
    hosts_of(snapshot).into_iter().filter(lacks_server).collect()
}

/// The storage hosts on which nothing responds. One process that has stopped is no evidence against its host, unless `join` has
/// set that up.
pub(crate) fn down_hosts(snapshot: &Snapshot) -> Vec<Host> {
    let is_down = |host: &Host| {
        let servers = host.mds.len() + host.cs.iter().filter(|cs| !has_disk_failed(cs)).count();
        let has_evidence = snapshot.has_host_records || servers + usize::from(host.node.is_some()) > 1;
        host.is_storage_host() && !host.is_responding() && has_evidence && renumbered_hosts(snapshot, host).is_empty()
    };
    hosts_of(snapshot).into_iter().filter(is_down).collect()
}

pub(crate) fn evaluate(advice: Advice, verdict: &mut Verdict) {
    for host in down_hosts(advice.snapshot) {
        let remedy = format!("Start it or, if it is running, check its network and run {}", advice.start_host(&host));
        verdict.warn(
            Warning::new(WarningCode::HostDown, format!("host {} is down", escape::text(&host.name)))
                .with_subject(&host.name)
                .advise(remedy)
                .with_step(Step::StartHosts(vec![host.name.clone()]))
                .if_lost(advice.remove_host(&host).after("If it is lost,"))
                .about_servers(host.cs.iter().map(|cs| cs.id))
                .about(host.mds.iter().map(|mds| Part::MetadataServer(mds.id)))
                .about([Part::Node(host.name.clone())]),
        );
    }
}

pub(crate) fn add_metrics(m: &mut Metrics, snapshot: &Snapshot) {
    let hosts = hosts_of(snapshot);
    let each = hosts
        .iter()
        .map(|host| (label("host", &host.name) + &label("role", role(host)), f64::from(host.is_responding())));
    m.gauge("host_up", "1 if the host's agent or any of its servers responds.", each);
}
