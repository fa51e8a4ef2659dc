//! Shows volumes: `volume list` and `volume info`.

use crate::files::attributes::DOMAINS;
use anyhow::Result;
use connect::cluster::ClusterSpec;
use connect::inventory::{Inventory, Usage};
use connect::snapshots::rewrite;
use connect::snapshots::{manage, registry};
use overview::volumes::{name_of, table, users};
use serde_json::{Value, json};
use terminal::table::{Cell, Table};
use terminal::units;
use volume::Limits;
use wire::volume::{DIRECTORY, VolumeSummary};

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
        Ok((base, marks.incomplete.map(|text| rewrite::explain(name, &text))))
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
