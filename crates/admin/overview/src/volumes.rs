//! Volumes and gateways in `volume list`, `status`, `top`, the web page and the metrics.

use crate::{Verdict, Warning};
use manage::layout::FailureDomain;
use manage::volumes::{Attachment, Owner, VolumeDetails, VolumeInfo};
use serde_json::{Value, json};
use session::monitor::Snapshot;
use std::collections::BTreeSet;
use terminal::table::{Cell, Table};
use terminal::units;
use types::plural;
use volume_admin::volumes::rewrite;
use warning_codes::WarningCode;
use wire::description::{Purpose, SessionDescription};
use wire::status::{ClientReport, ClusterReport};
use wire::volume::{DIRECTORY, IncompleteVolume, RestoreFault, VolumeSummary, VolumeUser};

/// The most incomplete volumes that get a warning of their own.
const WARNINGS_MAX: usize = 5;

/// Returns one client for each gateway. That of NBD has a session per thread, all with its address as their description.
fn gateways(report: &ClusterReport) -> impl Iterator<Item = &ClientReport> {
    let mut seen = BTreeSet::new();
    report.clients.iter().filter(move |client| match SessionDescription::parse(&client.about).purpose {
        Purpose::NbdGateway => seen.insert(&client.about),
        Purpose::VhostUserGateway | Purpose::IscsiGateway | Purpose::MappedDevice => true,
        Purpose::Mount | Purpose::FileCommand | Purpose::Other => false,
    })
}

/// Describes the gateways. One on a host that is down keeps its session for a while.
pub fn gateway_lines(snapshot: &Snapshot) -> Vec<String> {
    let hosts = crate::hosts::hosts_of(snapshot);
    let line = |ClientReport { about, .. }: &ClientReport| {
        let host = hosts.iter().find(|host| SessionDescription::parse(about).host == host.name);
        let is_down = host.is_some_and(|host| host.node.is_some() && host.is_storage_host() && !host.is_responding());
        format!("{about}{}", if is_down { " (host is down)" } else { "" })
    };
    gateways(&snapshot.report).map(line).collect()
}

pub fn name_of(volume: &VolumeSummary) -> String {
    String::from_utf8_lossy(&volume.name).into_owned()
}

pub fn describe_user(user: &VolumeUser) -> String {
    let description = if user.description.is_empty() { "unknown client" } else { &user.description };
    format!("{description}{}", if user.is_responding { "" } else { " (not responding)" })
}

pub fn users(volume: &VolumeSummary) -> String {
    match &volume.users[..] {
        [] => "-".into(),
        users => users.iter().map(describe_user).collect::<Vec<_>>().join("; "),
    }
}

fn owner(attachment: &Attachment) -> String {
    match (&attachment.owner, &attachment.target) {
        _ if !attachment.is_exclusive() => "(shared)".into(),
        (None, _) => "-".into(),
        (Some(owner), None) => owner.name.clone(),
        (Some(owner), Some(target)) => format!("{}->{}", owner.name, target.name),
    }
}

/// Builds the table of volumes without their used space, which would take a query to every chunk server.
pub fn table(volumes: &[VolumeSummary]) -> Table {
    let row = |v: &VolumeSummary| {
        let scheme = v.layout.encoding().map(|encoding| format!(",{}", encoding.scheme)).unwrap_or_default();
        let (size, replicas) = (units::bytes(v.size), format!("{}:{}{scheme}", v.layout.norm, v.layout.min));
        let tier = Cell::number(v.layout.tier, v.layout.tier);
        vec![
            Cell::text(name_of(v)),
            Cell::number(size, v.size as f64),
            Cell::text(replicas),
            tier,
            Cell::text(owner(&v.attachment)),
            Cell::text(users(v)),
        ]
    };
    Table {
        columns: &["VOLUME", "SIZE", "REPLICAS", "TIER", "OWNER", "OPEN BY"],
        rows: volumes.iter().map(row).collect(),
    }
}

/// Warns of incomplete volumes. An interrupted command leaves the cluster healthy, because none of its parts has failed.
pub fn evaluate(incomplete: &[IncompleteVolume], verdict: &mut Verdict) {
    if let count @ 1.. = incomplete.iter().filter(|volume| RestoreFault::parse(&volume.operation).is_some()).count() {
        verdict
            .limit(&format!("{} for `pstorage volume recover`", plural::phrase(count, "volume waits", "volumes wait")));
    }
    for volume in incomplete.iter().take(WARNINGS_MAX) {
        let name = String::from_utf8_lossy(&volume.name);
        let text = match wire::volume::backups::unfinished_restore_of(&volume.name).map(terminal::escape::text) {
            Some(name) => format!(
                "the restore of volume `{name}` was interrupted, and keeps its space; repeat its `pstorage backup restore` to \
                 continue it, or run `pstorage backup restore {name} --discard`"
            ),
            None => {
                format!("volume `{name}` cannot be attached, because {}", rewrite::explain(&name, &volume.operation))
            }
        };
        verdict.warn(Warning::new(WarningCode::VolumeIncomplete, text).with_subject(name));
    }
    if let more @ 1.. = incomplete.len().saturating_sub(WARNINGS_MAX) {
        verdict.warn(Warning::new(
            WarningCode::VolumeIncomplete,
            format!(
                "{} incomplete; `status --json` lists them",
                plural::phrase(more, "more volume is", "more volumes are")
            ),
        ));
    }
}

/// The volumes and gateways of a cluster in figures.
#[derive(serde::Serialize)]
pub struct Totals {
    pub count: usize,
    pub attached: usize,
    pub exclusive: usize,
    pub encrypted: usize,
    /// The exclusive volumes that have an owner.
    pub owned: usize,
    /// The volumes whose migration has begun, and is neither finished nor aborted.
    pub migrating: Vec<String>,
    /// The sum of their sizes, in bytes.
    pub provisioned: u64,
    /// The host, protocol and address of each gateway that has a session.
    pub gateways: Vec<String>,
    /// The attached volumes whose gateways are all not responding.
    pub with_unresponsive_user: Vec<String>,
    /// The volumes that interrupted commands have left unusable. `None` if the leader does not list them.
    pub incomplete: Option<Vec<String>>,
}

impl Totals {
    pub fn of(snapshot: &Snapshot) -> Option<Totals> {
        let volumes = snapshot.volumes.as_ref()?;
        // A restarted gateway is listed twice until its old session expires.
        let is_stalled =
            |volume: &&VolumeSummary| !volume.users.is_empty() && volume.users.iter().all(|u| !u.is_responding);
        let name = |volume: &IncompleteVolume| String::from_utf8_lossy(&volume.name).into_owned();
        Some(Totals {
            count: volumes.len(),
            attached: volumes.iter().filter(|volume| !volume.users.is_empty()).count(),
            exclusive: volumes.iter().filter(|volume| volume.attachment.is_exclusive()).count(),
            encrypted: volumes.iter().filter(|volume| volume.encryption_key.is_some()).count(),
            owned: volumes.iter().filter(|volume| volume.attachment.owner.is_some()).count(),
            migrating: volumes.iter().filter(|volume| volume.attachment.target.is_some()).map(name_of).collect(),
            provisioned: volumes.iter().fold(0, |sum, volume| sum.saturating_add(volume.size)),
            gateways: gateways(&snapshot.report).map(|client| client.about.clone()).collect(),
            with_unresponsive_user: volumes.iter().filter(is_stalled).map(name_of).collect(),
            incomplete: snapshot.incomplete_volumes.as_ref().map(|all| all.iter().map(name).collect()),
        })
    }

    /// Returns a summary line, unless the cluster has neither volumes nor gateways.
    pub fn line(&self) -> Option<String> {
        let (provisioned, gateways) = (units::bytes(self.provisioned), self.gateways.len());
        let stalled = match self.with_unresponsive_user.len() {
            0 => String::new(),
            count => format!("; the gateways of {count} are not responding, see `pstorage volume list`"),
        };
        let Totals { count, attached, .. } = self;
        let migrating =
            if self.migrating.is_empty() { String::new() } else { format!(", {} migrating", self.migrating.len()) };
        let encrypted = if self.encrypted == 0 { String::new() } else { format!(", {} encrypted", self.encrypted) };
        (count + gateways > 0).then(|| {
            format!(
                "{count} ({attached} attached{migrating}{encrypted}), {provisioned} provisioned; gateways: {gateways}{stalled}"
            )
        })
    }
}

/// Returns the keys that describe a volume's access mode and owner.
pub fn attachment_json(attachment: &Attachment) -> Value {
    let Attachment { mode, owner, is_explicit, target, fenced, fencing } = attachment;
    let writer = |owner: &Option<Owner>| {
        let writer = owner.as_ref()?.writer.as_ref()?;
        Some(json!({ "client": writer.id.to_string(), "host": writer.host, "connected": writer.session.is_some() }))
    };
    json!({
        "access": mode.name(),
        "owner": owner.as_ref().map(|owner| &owner.name),
        "owner_since": owner.as_ref().map(|owner| units::time(owner.since)),
        "owner_is_explicit": is_explicit,
        "writer": writer(owner),
        "migrating_to": target.as_ref().map(|target| &target.name),
        "target_writer": writer(target),
        "fenced_writers": Vec::from_iter(fenced.iter().map(|w| json!({ "client": w.id.to_string(), "owner": w.owner }))),
        "fencing": !fencing.is_empty(),
    })
}

pub fn info_json(VolumeInfo { summary: volume, usage, limits, claim, status, .. }: &VolumeInfo) -> Value {
    let layout = volume.layout;
    let users = volume.users.iter().map(|user| json!({ "client": user.description, "responding": user.is_responding }));
    let mut json = json!({
        "name": name_of(volume),
        "path": format!("/{DIRECTORY}/{}", name_of(volume)),
        "size": volume.size,
        "used": usage.bytes,
        "used_is_exact": usage.is_exact,
        "attached": !volume.users.is_empty(),
        "open_by": users.collect::<Vec<_>>(),
        "replicas": layout.norm,
        "min_replicas": layout.min,
        "tier": layout.tier,
        "failure_domain": FailureDomain::of(&layout).map(FailureDomain::name),
        "durability": format!("{:?}", layout.durability).to_lowercase(),
        "encoding": layout.encoding().map(|encoding| encoding.scheme.to_string()),
        "encode_after": layout.encoding().map(|encoding| encoding.after),
        "encryption_key": volume.encryption_key,
        "claim": claim,
        "iops_limit": limits.iops,
        "bandwidth_limit": limits.bandwidth,
        "created": units::time(volume.created),
        "health": status.health.name(),
        "health_reason": status.reason,
        "load": status.load,
    });
    if let (Some(all), Value::Object(more)) = (json.as_object_mut(), attachment_json(&volume.attachment)) {
        all.extend(more);
    }
    json
}

pub fn list_json(volumes: &[VolumeInfo]) -> Value {
    json!({ "volumes": volumes.iter().map(info_json).collect::<Value>() })
}

pub fn details_json(details: &VolumeDetails) -> Value {
    let mut json = info_json(&details.info);
    json["clone_of"] = json!(details.clone_of.as_ref().map(ToString::to_string));
    json["incomplete"] = json!(details.incomplete);
    json["damaged"] = json!(details.damage.is_some());
    json["replicas_for_clones"] = json!(details.replicas_for_clones);
    json["mirror_copy"] = json!(details.is_mirror_copy);
    json["backup_schedule"] = json!(details.backup_schedule);
    json["iscsi_serial"] = json!(details.serial_numbers.as_ref().map(|both| &both.iscsi));
    json["vhost_user_serial"] = json!(details.serial_numbers.as_ref().map(|both| &both.vhost_user));
    json["locality"] = json!(details.locality.map(|l| json!({"local_chunks": l.local_chunks, "chunks": l.chunks})));
    json
}
