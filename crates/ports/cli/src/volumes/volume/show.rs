//! Shows volumes: `volume list` and `volume info`, and their parts of `status`, `top` and the web page.

use crate::files::attributes::DOMAINS;
use crate::volumes::serve;
use anyhow::Result;
use connect::cluster::ClusterSpec;
use connect::inventory::{Inventory, Usage};
use connect::monitor::Snapshot;
use connect::snapshots::rewrite::Rewrite;
use connect::snapshots::{manage, registry};
use serde_json::{Value, json};
use terminal::table::{Cell, Table};
use terminal::units;
use volume::Limits;
use wire::volume::{DIRECTORY, VolumeSummary, VolumeUser};

fn name_of(volume: &VolumeSummary) -> String {
    String::from_utf8_lossy(&volume.name).into_owned()
}

fn describe(user: &VolumeUser) -> String {
    let description = if user.description.is_empty() { "unknown client" } else { &user.description };
    format!("{description}{}", if user.is_responding { "" } else { " (not responding)" })
}

fn users(volume: &VolumeSummary) -> String {
    match &volume.users[..] {
        [] => "-".into(),
        users => users.iter().map(describe).collect::<Vec<_>>().join("; "),
    }
}

fn used(usage: Usage) -> String {
    format!("{}{}", if usage.is_exact { "" } else { "<= " }, units::bytes(usage.bytes))
}

fn to_json(volume: &VolumeSummary, usage: Usage) -> Value {
    let (layout, limits) = (volume.layout, Limits::decode(&volume.limits));
    let users = volume.users.iter().map(|user| json!({ "client": user.description, "responding": user.is_responding }));
    json!({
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
        "failure_domain": DOMAINS.get(usize::from(layout.domain)),
        "durability": format!("{:?}", layout.durability).to_lowercase(),
        "iops_limit": limits.iops,
        "bandwidth_limit": limits.bandwidth,
        "created": units::time(volume.created),
    })
}

/// Builds the table of volumes without their used space, which would take a query to every chunk server.
pub fn table(volumes: &[VolumeSummary]) -> Table {
    let row = |v: &VolumeSummary| {
        let (size, replicas) = (units::bytes(v.size), format!("{}:{}", v.layout.norm, v.layout.min));
        let tier = Cell::number(v.layout.tier, v.layout.tier);
        vec![
            Cell::text(name_of(v)),
            Cell::number(size, v.size as f64),
            Cell::text(replicas),
            tier,
            Cell::text(users(v)),
        ]
    };
    Table { columns: &["VOLUME", "SIZE", "REPLICAS", "TIER", "OPEN BY"], rows: volumes.iter().map(row).collect() }
}

pub fn list(at: &ClusterSpec, as_json: bool) -> Result<()> {
    let mut inventory = Inventory::open(at)?;
    let volumes = inventory.volumes()?;
    let usages = volumes.iter().map(|volume| inventory.usage(volume)).collect::<Result<Vec<_>>>()?;
    if as_json {
        let all: Vec<Value> = volumes.iter().zip(usages).map(|(volume, usage)| to_json(volume, usage)).collect();
        println!("{}", json!({ "volumes": all }));
    } else if volumes.is_empty() {
        println!("No volumes. Create one with `pstorage volume create NAME --size 10G`.");
    } else {
        let mut table =
            Table { columns: &["VOLUME", "SIZE", "USED", "REPLICAS", "TIER", "OPEN BY"], ..table(&volumes) };
        for (row, usage) in table.rows.iter_mut().zip(usages) {
            row.insert(2, Cell::number(used(usage), usage.bytes as f64));
        }
        table.print();
    }
    Ok(())
}

pub fn info(at: &ClusterSpec, name: &str, as_json: bool) -> Result<()> {
    let mut inventory = Inventory::open(at)?;
    let found = inventory.volumes()?.into_iter().find(|volume| volume.name == name.as_bytes());
    let volume = found.ok_or_else(|| connect::volumes::not_found(name))?;
    let usage = inventory.usage(&volume)?;
    let mut json = to_json(&volume, usage);
    let marks = super::with_link(at, |link| {
        let marks = registry::marks(link, volume.ino)?;
        let base = marks.clone.map(|clone| manage::base_of(link, clone).unwrap_or_else(|_| "unknown".into()));
        Ok((base, marks.incomplete.map(|text| Rewrite::parse(&text).explain())))
    });
    // A fenced node gets no session, but may still look at volumes.
    let (base, rewrite) = marks.unwrap_or_else(|e| {
        eprintln!("pstorage: warning: cannot tell whether the volume is a clone or incomplete: {e:#}");
        (None, None)
    });
    (json["clone_of"], json["incomplete"]) = (json!(base), json!(rewrite));
    if as_json {
        println!("{json}");
        return Ok(());
    }
    let (limits, text) = (Limits::decode(&volume.limits), |key: &str| json[key].as_str().unwrap_or("?").to_owned());
    let lines = [
        ("name", name.to_owned()),
        ("path", text("path")),
        ("size", format!("{} ({} bytes)", units::bytes(volume.size), volume.size)),
        ("used", used(usage)),
        ("replicas", format!("{}:{}", volume.layout.norm, volume.layout.min)),
        ("failure domain", text("failure_domain")),
        ("tier", volume.layout.tier.to_string()),
        ("durability", text("durability")),
        ("IOPS limit", limits.iops.map_or("none".into(), |iops| iops.to_string())),
        ("bandwidth limit", limits.bandwidth.map_or("none".into(), |bytes| format!("{}/s", units::bytes(bytes.get())))),
        ("created", text("created")),
        ("open by", users(&volume)),
    ];
    let optional =
        [("clone of", base), ("incomplete", rewrite)].into_iter().filter_map(|(label, value)| Some((label, value?)));
    lines.into_iter().chain(optional).for_each(|(label, value)| println!("{:<17}{value}", format!("{label}:")));
    Ok(())
}

/// The volumes and gateways of a cluster in figures.
#[derive(serde::Serialize)]
pub struct Totals {
    pub count: usize,
    pub attached: usize,
    /// The sum of their sizes, in bytes.
    pub provisioned: u64,
    /// The host, protocol and address of each gateway that has a session.
    pub gateways: Vec<String>,
    /// The attached volumes whose gateways are all not responding.
    pub with_unresponsive_user: Vec<String>,
}

impl Totals {
    pub fn of(snapshot: &Snapshot) -> Option<Totals> {
        let volumes = snapshot.volumes.as_ref()?;
        // A restarted gateway is listed twice until its old session expires.
        let is_stalled =
            |volume: &&VolumeSummary| !volume.users.is_empty() && volume.users.iter().all(|u| !u.is_responding);
        Some(Totals {
            count: volumes.len(),
            attached: volumes.iter().filter(|volume| !volume.users.is_empty()).count(),
            provisioned: volumes.iter().fold(0, |sum, volume| sum.saturating_add(volume.size)),
            gateways: serve::gateways(&snapshot.report).map(|client| client.about.clone()).collect(),
            with_unresponsive_user: volumes.iter().filter(is_stalled).map(name_of).collect(),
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
        (count + gateways > 0)
            .then(|| format!("{count} ({attached} attached), {provisioned} provisioned; gateways: {gateways}{stalled}"))
    }
}
