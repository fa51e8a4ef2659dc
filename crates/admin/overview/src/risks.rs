//! Describes what the failure of one more disk or host would do, and which networks have failed.

use crate::advice::Advice;
use crate::paths::{REPAIR_PATHS, describe_obstacle};
use crate::step::{Remedy, Step};
use crate::warning::Part;
use crate::{Answer, Safety, Verdict, Warning};
use serde_json::{Value, json};
use session::monitor::Snapshot;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use terminal::escape;
use terminal::prometheus::{Metrics, label};
use types::plural::{count, select};
use types::{CsId, Layout, MdsId, NodeId};
use warning_codes::WarningCode;
use wire::risks::{Cause, Effect, FailurePoint, NewChunks, Risks};
use wire::sites::SitesReport;
use wire::status::ClusterReport;

/// A line names at most this many disks, hosts or addresses. `status --json` has all.
const NAMED_MAX: usize = 4;

fn effect_on_chunks(point: &FailurePoint) -> Option<Effect> {
    let existing = match point {
        FailurePoint { lost_chunks: 1.., .. } => Some(Effect::LosesData),
        FailurePoint { blocked_chunks: 1.., .. } => Some(Effect::BlocksWrites),
        _ => None,
    };
    existing.max(point.new_chunks.map(|new| new.effect))
}

fn effect(point: &FailurePoint) -> Option<Effect> {
    effect_on_chunks(point).max(point.metadata)
}

/// Whether the name is a device number such as `0:58`, which a file system without a block device of its own has.
fn is_device_number(disk: &str) -> bool {
    disk.split_once(':').is_some_and(|(major, minor)| major.parse::<u32>().is_ok() && minor.parse::<u32>().is_ok())
}

fn name(point: &FailurePoint) -> String {
    match &point.disk {
        Some(disk) if is_device_number(disk) => {
            let server = match (point.cs.first(), point.mds.first()) {
                (Some(cs), _) => format!("chunk server {cs}"),
                (None, Some(mds)) => format!("metadata server {mds}"),
                (None, None) => format!("device {disk}"),
            };
            format!("the disk of {server} on {}", escape::text(&point.host))
        }
        Some(disk) => format!("disk {} on {}", escape::text(disk), escape::text(&point.host)),
        None => format!("host {}", escape::text(&point.host)),
    }
}

pub(crate) fn join(mut items: Vec<String>, separator: &str) -> String {
    let more = items.len().saturating_sub(NAMED_MAX);
    items.truncate(NAMED_MAX);
    items.extend((more > 0).then(|| format!("{more} more")));
    items.join(separator)
}

fn list(ids: &[impl ToString]) -> String {
    join(ids.iter().map(ToString::to_string).collect(), ", ")
}

/// Returns the points with an effect. A disk is left out if it has all of its host's affected servers, with the same effect.
fn distinct<T: PartialEq>(
    risks: &Risks,
    of: impl Fn(&FailurePoint) -> Option<T>,
) -> impl Iterator<Item = &FailurePoint> {
    let mut host = None;
    risks.points.iter().filter(move |point| {
        let own = of(point).map(|value| (&point.host, value));
        let is_distinct = own.is_some() && (point.disk.is_none() || own != host);
        if point.disk.is_none() {
            host = own;
        }
        is_distinct
    })
}

/// Says why the effect of a further failure is not known, if it is not.
pub(crate) fn obstacle(report: &ClusterReport, sites: &SitesReport) -> Option<&'static str> {
    // The leader counts only the chunks that a failure would newly block.
    let is_blocked = report.blocked > 0 || report.cs.iter().filter(|cs| cs.alive).count() < report.min.into();
    let may_be_blocked = crate::sites::full_site_with_outage(report, sites).is_some();
    match (is_blocked, may_be_blocked) {
        (true, _) => Some("some writes are blocked already"),
        (false, true) => Some("some writes may be blocked already"),
        (false, false) => None,
    }
}

/// Whether `status` says that I/O continues, and that no data is lost, if the host or disk with exactly these servers fails.
pub fn is_survived(snapshot: &Snapshot, cs: &[CsId], mds: &[MdsId]) -> bool {
    let Some(risks) = &snapshot.risks else { return false };
    let is_named = risks.points.iter().any(|point| point.cs == cs && point.mds == mds);
    let are_paths_known = snapshot.failover.as_ref().is_none_or(|paths| paths.is_complete);
    !is_named && are_paths_known && risks.counted.is_some() && obstacle(&snapshot.report, &snapshot.sites).is_none()
}

/// The `failures` line of `status`.
pub fn summary(snapshot: &Snapshot, risks: &Risks) -> String {
    let r = &snapshot.report;
    let named = |wanted: Effect, what: &str| {
        // A disk adds nothing if the loss of its host, which has the same servers, is named.
        let of = |p: &FailurePoint| effect(p).filter(|e| *e == wanted).map(|_| (p.cs.clone(), p.mds.clone()));
        let names: Vec<String> = distinct(risks, of).map(name).collect();
        (!names.is_empty()).then(|| format!("the loss of {} would {what}", join(names, " or ")))
    };
    let is_loopback = |address: &str| address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback());
    let found = [named(Effect::LosesData, "lose data"), named(Effect::BlocksWrites, "block writes")];
    let mut parts: Vec<String> = found.into_iter().flatten().collect();
    let has_weak_stripes = snapshot.encoding.as_ref().is_some_and(|stripes| stripes.survives == Some(0));
    parts.extend(has_weak_stripes.then(|| "some stripes have no shard to spare".into()));
    parts.extend(obstacle(r, &snapshot.sites).map(|why| format!("other failures are not assessed, because {why}")));
    match (risks.counted, parts.is_empty()) {
        (None, true) => parts.push("unknown: the replicas are being counted".into()),
        (None, false) => parts.push("the replicas are still being counted".into()),
        (Some(_), true) if r.mds.iter().all(|m| is_loopback(&m.addr)) => {
            parts.push("any single simulated host can fail, but all of them run on this machine".into())
        }
        (Some(_), true) => parts.push("any single disk or host can fail".into()),
        (Some(_), false) => {}
    }
    if snapshot.failover.as_ref().is_some_and(|paths| !paths.is_complete) {
        parts.push("some paths that a new leader would need have not been checked".into());
    }
    parts.extend(risks.counted.filter(|age| *age > 0).map(|age| format!("replicas counted {age} s ago")));
    parts.join("; ")
}

fn remedy_for_new_chunks(advice: Advice, NewChunks { layout, cause, .. }: NewChunks) -> Remedy {
    let Layout { norm, min, tier, .. } = layout;
    let set = |replicas| {
        let step = Step::SetReplicas(replicas);
        let text = format!("run {} on the files that matter", advice.run(&step));
        Remedy::new(step, text)
    };
    let tier = if tier == 0 { String::new() } else { format!(" on tier {tier}") };
    match cause {
        Cause::OneReplica => set((3, 2)).after("Files with replicas=1 have no second replica:"),
        Cause::NoSpareReplica => set((norm + 1, min)).after(&format!("With replicas={norm}:{min} a write needs every replica:")),
        Cause::DiskDomain => Remedy::from(format!(
            "With the disk as their failure domain, replicas can share one host: run {} on the files that matter",
            advice.command("attr set -p -R PATH failure-domain=host")
        )),
        Cause::UnavailableServers => advice.restore_servers(),
        Cause::SharedDisk => Remedy::from(
            "Several replicas share that disk: give each chunk server its own for data and journal, or add chunk servers on \
             other hosts"
                .to_owned(),
        ),
        Cause::TooFewHosts => {
            let add = match layout.tier {
                0 => advice.add_host(),
                tier => format!("run {} on another host", advice.command(&format!("disk add --tier {tier} PATH"))).into(),
            };
            add.after(&format!(
                "Files with replicas={norm}:{min}{tier} depend on one host, because too few hosts have chunk servers for them:"
            ))
        }
    }
}

fn remedy_for_existing_chunks(advice: Advice) -> Remedy {
    let r = &advice.snapshot.report;
    // No file with a name asks for one replica, or its new chunks would be at risk too.
    if r.norm > 1 && r.single > 0 && r.degraded + r.standby + r.blocked == 0 && r.cs.iter().all(|cs| cs.alive) {
        let step = Step::SetAllReplicas((r.norm, r.min));
        let cause = "Deleted files that snapshots or clones keep still ask for one replica";
        let afterwards = "Afterwards, set any files again that should have other replicas";
        return Remedy::new(step.clone(), format!("{cause}: run {}. {afterwards}", advice.run(&step)));
    }
    let cause =
        "These chunks have no replica to spare, or several in one failure domain, and writes would wait for new ones:";
    let remedy = if advice.is_copying() {
        Remedy::new(Step::Wait, format!("wait for the copying that {} shows", advice.command("jobs")))
    } else if advice.full_hosts().is_empty() {
        advice.add_host()
    } else {
        advice.add_disks(advice.full_hosts()).after("free space, or")
    };
    remedy.after(cause)
}

fn describe_chunks(point: &FailurePoint) -> String {
    let mut effects = Vec::new();
    effects.extend((point.lost_chunks > 0).then(|| format!("lose {}", count(point.lost_chunks, "chunk"))));
    effects.extend(
        (point.blocked_chunks > 0).then(|| format!("block writes to {}", count(point.blocked_chunks, "chunk"))),
    );
    match point.new_chunks.map(|new| new.effect) {
        Some(Effect::LosesData) if point.lost_chunks == 0 => {
            effects.push("lose data that is written from now on".into())
        }
        Some(Effect::BlocksWrites) if effects.is_empty() => effects.push("block writes to new data".into()),
        _ => {}
    }
    let servers = select(point.cs.len(), "chunk server", "chunk servers");
    format!("the loss of {} ({servers} {}) would {}", name(point), list(&point.cs), effects.join(" and "))
}

fn describe_metadata(point: &FailurePoint) -> String {
    let effect = match point.metadata {
        Some(Effect::LosesData) => "lose the metadata of all files",
        _ => "leave no quorum, which blocks all writes",
    };
    let servers = select(point.mds.len(), "metadata server", "metadata servers");
    format!("the loss of {} ({servers} {}) would {effect}", name(point), list(&point.mds))
}

pub(crate) fn describe_server(r: &ClusterReport, server: NodeId) -> String {
    match server {
        NodeId::Mds(id) => format!("metadata server {id}"),
        NodeId::Cs(id) => match r.cs.iter().find(|c| c.id == id && !c.host.is_empty()) {
            Some(c) => format!("chunk server {id} on {}", escape::text(&c.host)),
            None => format!("chunk server {id}"),
        },
        NodeId::Client(_) => server.to_string(),
    }
}

/// Adds to the `safe` line which data depends on one host or disk. The line otherwise only counts replicas, but the placement
/// puts several of them on one host if the other hosts are full or down.
fn qualify_safety(risks: &Risks, safe: &mut Safety) {
    if safe.answer == Answer::YesWithoutRedundancy {
        return;
    }
    let holders = || risks.points.iter().filter(|point| !point.is_only_one && point.lost_chunks > 0);
    if safe.answer == Answer::Yes && holders().next().is_some() {
        let is_disk = holders().any(|point| point.disk.is_some());
        safe.answer = if is_disk { Answer::YesWithoutRedundancy } else { Answer::YesWithoutHostRedundancy };
    }
    let existing = distinct(risks, |p| (!p.is_only_one && p.lost_chunks > 0).then_some(p.lost_chunks));
    let existing = Vec::from_iter(existing.map(|p| format!("{} only on {}", count(p.lost_chunks, "chunk"), name(p))));
    if !existing.is_empty() {
        safe.add_detail(&format!("the cluster stores {}", join(existing, ", ")));
    }
    // A layout with one replica asks for that.
    let loses_data = |new: NewChunks| new.effect == Effect::LosesData && new.cause != Cause::OneReplica;
    let future = distinct(risks, |p| (!p.is_only_one && p.new_chunks.is_some_and(loses_data)).then_some(()));
    let future = Vec::from_iter(future.map(name));
    if !future.is_empty() {
        safe.add_detail(&format!("new data may be stored only on {}", join(future, " or ")));
    }
}

/// Adds one warning for each remedy. None of them makes the cluster unhealthy.
pub(crate) fn evaluate(advice: Advice, risks: &Risks, verdict: &mut Verdict) {
    let r = &*advice.snapshot.report;
    qualify_safety(risks, &mut verdict.safe);
    if !risks.unreachable.is_empty() {
        let mut servers: BTreeMap<IpAddr, Vec<String>> = BTreeMap::new();
        risks
            .unreachable
            .iter()
            .for_each(|(id, ip)| servers.entry((*ip).into()).or_default().push(describe_server(r, *id)));
        let finding =
            |ip| format!("a redundant network has failed: running servers are unreachable at {ip}. Check that link");
        let each = Vec::from_iter(servers.keys().map(|ip| (ip.to_string(), finding(*ip))));
        let addresses = servers.into_iter().map(|(ip, servers)| format!("{ip} ({})", join(servers, ", "))).collect();
        verdict.warn(
            Warning::new(
                WarningCode::NetworkDown,
                format!(
                    "a redundant network has failed: running servers are unreachable at {}. Check their links and the \
             switch, and the link of metadata server {}, which does the probing",
                    join(addresses, ", "),
                    r.answered_by
                ),
            )
            .with_subjects(each),
        );
    }
    // The flag is set if servers that are unavailable are to blame.
    let mut by_remedy: BTreeMap<(String, bool), (Remedy, Vec<String>)> = BTreeMap::new();
    let mut add = |remedy: Remedy, is_consequence, effect| {
        by_remedy.entry((remedy.text.clone(), is_consequence)).or_insert((remedy, Vec::new())).1.push(effect)
    };
    for point in distinct(risks, |p| Some((effect_on_chunks(p)?, p.cs.clone()))).filter(|p| !p.is_only_one) {
        let (remedy, is_consequence) = match point.new_chunks {
            // `single-replica` has said so.
            Some(NewChunks { cause: Cause::OneReplica, .. }) if r.norm == 1 => continue,
            Some(new) => (remedy_for_new_chunks(advice, new), new.cause == Cause::UnavailableServers),
            None => (remedy_for_existing_chunks(advice), true),
        };
        add(remedy, is_consequence, describe_chunks(point));
    }
    // `mds-unreachable` says when one more failure would stop the cluster, and `too-few-hosts` when hosts have yet to join.
    let is_growing = advice.has_joined_hosts() && crate::replicas::describe_risk(r, &advice.snapshot.sites).is_some();
    let is_news = r.mds.iter().all(|m| m.alive || !m.voter) && !is_growing;
    for point in distinct(risks, |p| Some((p.metadata?, p.mds.clone()))).filter(|p| is_news && !p.is_only_one) {
        if let Some(obstacle) =
            advice.snapshot.failover.as_ref().and_then(|paths| paths.obstacle_without(&point.cs, &point.mds))
        {
            let finding =
                format!("the loss of {} would block writes, because {}", name(point), describe_obstacle(obstacle));
            verdict.warn(
                Warning::new(WarningCode::SinglePointOfFailure, finding).advise(REPAIR_PATHS).about([Part::Paths]),
            );
            continue;
        }
        let remedy = format!("The metadata must not depend on one host: {}", advice.add_metadata_servers());
        add(remedy.into(), false, describe_metadata(point));
    }
    for ((_, is_consequence), (remedy, effects)) in by_remedy {
        let servers = advice.unavailable_servers().into_iter().filter(|_| is_consequence).map(Part::ChunkServer);
        verdict.warn(
            Warning::new(WarningCode::SinglePointOfFailure, join(effects, "; ")).with_remedy(remedy).about(servers),
        );
    }
}

pub(crate) fn server_id(server: NodeId) -> (&'static str, u64) {
    match server {
        NodeId::Mds(id) => ("mds", id.0.into()),
        NodeId::Cs(id) => ("cs", id.0.into()),
        NodeId::Client(id) => ("client", id.0),
    }
}

/// The value of `failures` in `status --json`.
pub(crate) fn to_json(snapshot: &Snapshot, risks: &Risks) -> Value {
    let point = |p: &FailurePoint| {
        let new_chunks = p.new_chunks.map(|NewChunks { effect, layout, cause }| {
            json!({ "effect": effect, "cause": cause, "replicas": format!("{}:{}", layout.norm, layout.min), "tier": layout.tier })
        });
        json!({
            "host": p.host, "disk": p.disk, "effect": effect(p), "chunk_servers": p.cs, "metadata_servers": p.mds,
            "lost_chunks": p.lost_chunks, "blocked_chunks": p.blocked_chunks, "new_chunks": new_chunks, "metadata": p.metadata,
        })
    };
    let address = |(server, ip): &(NodeId, wire::paths::Ip)| {
        let (role, id) = server_id(*server);
        json!({ "role": role, "id": id, "address": IpAddr::from(*ip) })
    };
    json!({
        "summary": summary(snapshot, risks), "counted_seconds_ago": risks.counted,
        "single_points": risks.points.iter().map(point).collect::<Value>(),
        "unreachable_addresses": risks.unreachable.iter().map(address).collect::<Value>(),
    })
}

pub(crate) fn add_metrics(m: &mut Metrics, snapshot: &Snapshot) {
    let Some(risks) = &snapshot.risks else { return };
    // Two hosts may have the same name.
    let mut points = BTreeMap::new();
    for p in &risks.points {
        let effect = if effect(p) == Some(Effect::LosesData) { "loses-data" } else { "blocks-writes" };
        points.insert(
            label("host", &p.host) + &label("disk", p.disk.as_deref().unwrap_or("")) + &label("effect", effect),
            1.0,
        );
    }
    m.gauge("single_point_of_failure", "1 for each host or disk whose loss would block writes or lose data.", points);
    let unreachable = risks.unreachable.iter().map(|(server, ip)| {
        let (role, id) = server_id(*server);
        (label("role", role) + &label("id", &id.to_string()) + &label("address", &IpAddr::from(*ip).to_string()), 1.0)
    });
    m.gauge("address_unreachable", "1 for each address of a running server that the leader cannot reach.", unreachable);
}
