//! Shows volumes: `volume list`, `volume retained` and `volume info`.

use crate::observer::Terminal;
use manage::retained::RetainedFile;
use manage::volumes::{Attachment, Owner, Ranking, Usage, VolumeDetails, VolumeInfo, Volumes};
use manage::{Cluster, ClusterSpec, ErrorKind};
use operations::printed;
use overview::volume_status;
use overview::volumes::{table, users};
use serde_json::{Value, json};
use terminal::escape;
use terminal::table::{Cell, Table};
use terminal::units;
use types::plural;

fn used(usage: Usage) -> String {
    format!("{}{}", if usage.is_exact { "" } else { "<= " }, units::bytes(usage.bytes))
}

#[derive(Clone, Copy, clap::ValueEnum)]
pub enum Order {
    Name,
    Health,
    Iops,
    Throughput,
    Latency,
}

pub fn list(cluster: &Volumes, pattern: Option<&str>, order: Order, as_json: bool) -> anyhow::Result<()> {
    let mut volumes = match pattern {
        Some(pattern) => cluster.list_matching(pattern)?,
        None => cluster.list()?,
    };
    let load = |volume: &VolumeInfo| volume.status.load;
    match order {
        Order::Name => {}
        Order::Health => volumes.sort_by_key(|volume| std::cmp::Reverse(volume.status.health)),
        Order::Iops => Ranking::Iops.sort(&mut volumes, load),
        Order::Throughput => Ranking::Throughput.sort(&mut volumes, load),
        Order::Latency => Ranking::Latency.sort(&mut volumes, load),
    }
    // A pattern selects only volumes.
    let retained = match pattern.is_none().then(|| cluster.retained()) {
        None => Vec::new(),
        Some(Err(e)) if e.kind() == ErrorKind::Unsupported => Vec::new(),
        Some(result) => result?,
    };
    if as_json {
        let mut json = json!({ "volumes": Value::from_iter(volumes.iter().map(printed::volumes::volume)) });
        if !retained.is_empty() {
            json["retained"] = retained_json(&retained);
        }
        println!("{json}");
    } else if let Some(pattern) = pattern.filter(|_| volumes.is_empty()) {
        println!("No volume matches `{pattern}`. In a pattern, `*` stands for any text.");
    } else {
        print_table(&volumes);
        overview::retained::footer(&retained).iter().for_each(|line| println!("\n{line}"));
    }
    Ok(())
}

fn retained_json(files: &[RetainedFile]) -> Value {
    files.iter().map(printed::volumes::retained).collect()
}

pub fn retained(files: &[RetainedFile], as_json: bool) {
    match (as_json, files.is_empty()) {
        (true, _) => println!("{}", json!({ "retained": retained_json(files) })),
        (false, true) => println!("No deleted volume or file remains for clones."),
        (false, false) => overview::retained::table(files).print(),
    }
}

fn print_table(volumes: &[VolumeInfo]) {
    if volumes.is_empty() {
        println!("No volumes. Create one with `pstorage volume create NAME --size 10G`.");
    } else {
        let summaries = Vec::from_iter(volumes.iter().map(|volume| volume.summary.clone()));
        let has_keys = summaries.iter().any(|volume| volume.encryption_key.is_some());
        let has_claims = volumes.iter().any(|volume| volume.claim.is_some());
        let mut columns = vec!["VOLUME", "SIZE", "USED", "REPLICAS", "TIER"];
        columns.extend(has_keys.then_some("ENCRYPTION KEY"));
        columns.extend(has_claims.then_some("CLAIM"));
        columns.extend(["OWNER", "OPEN BY"].into_iter().chain(volume_status::COLUMNS));
        let mut table = Table { columns: columns.leak(), ..table(&summaries) };
        for (row, volume) in table.rows.iter_mut().zip(volumes) {
            if has_claims {
                row.insert(4, volume.claim.as_ref().map_or(Cell::text("-"), Cell::text));
            }
            if has_keys {
                row.insert(4, Cell::text(volume.summary.encryption_key.as_deref().unwrap_or("-")));
            }
            row.insert(2, Cell::number(used(volume.usage), volume.usage.bytes as f64));
            row.extend(volume_status::cells(&volume.status));
        }
        table.print();
    }
}

pub fn info(at: &ClusterSpec, name: &str, as_json: bool) -> anyhow::Result<()> {
    let terminal = Terminal::default().keeping_warnings();
    let details = Cluster::new(at.clone()).with_observer(terminal.clone()).volumes().info(name)?;
    let json = printed::volumes::details(&details, terminal.warnings());
    if as_json {
        println!("{json}");
    } else {
        print_details(details, &json);
    }
    Ok(())
}

fn print_details(details: VolumeDetails, json: &Value) {
    let VolumeDetails {
        info: VolumeInfo { name, summary: volume, usage, limits, claim, status },
        clone_of,
        incomplete,
        damage,
        locality,
        replicas_for_clones,
        is_mirror_copy,
        backup_schedule,
        serial_numbers,
    } = details;
    let text = |key: &str| json[key].as_str().unwrap_or("?").to_owned();
    let lines = [
        ("name", name),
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
        ("access", text("access")),
        ("open by", users(&volume)),
    ];
    let Attachment { owner, target, is_explicit, fencing, .. } = &volume.attachment;
    let until = if *is_explicit { "until it is detached" } else { "until its writer closes it" };
    let since = |owner: &Owner| format!("{} since {}", owner.name, units::time(owner.since));
    let writer = |owner: &Option<Owner>| {
        let writer = owner.as_ref()?.writer.as_ref()?;
        Some(
            escape::text(&format!("{writer}{}", if writer.session.is_none() { " (disconnected)" } else { "" }))
                .to_string(),
        )
    };
    let optional = [
        (
            "serial number",
            serial_numbers.map(|both| format!("{} over iSCSI, {} over vhost-user", both.iscsi, both.vhost_user)),
        ),
        ("claim", claim.as_ref().map(|claim| escape::text(&claim.to_string()).to_string())),
        ("Kubernetes PV", claim.as_ref().map(|claim| escape::text(&claim.persistent_volume).to_string())),
        ("owner", owner.as_ref().map(|owner| format!("{}, {until}", since(owner)))),
        ("writer", writer(owner)),
        ("local replicas", locality.map(|l| l.to_string())),
        ("migrating to", target.as_ref().map(since)),
        ("target's writer", writer(target)),
        ("fencing", (!fencing.is_empty()).then(|| "a former writer is being fenced".into())),
        (
            "encoding",
            overview::stripes::attributes(&volume.layout).map(|(scheme, after)| format!("{scheme} after {after}")),
        ),
        ("encryption key", volume.encryption_key.as_ref().map(|key| escape::text(key).to_string())),
        (
            "for clones",
            replicas_for_clones
                .map(|count| format!("{} of the chunks that they read", plural::count(count, "replica"))),
        ),
        ("backup schedule", backup_schedule.map(|name| escape::text(&name).to_string())),
        ("mirror", is_mirror_copy.then(|| "read-only copy; see `pstorage mirror status`".into())),
        ("clone of", clone_of.map(|base| base.to_string())),
        ("incomplete", incomplete),
        ("damaged", damage),
    ]
    .into_iter()
    .filter_map(|(label, value)| Some((label, value?)));
    let all = lines.into_iter().chain(optional).chain(volume_status::lines(&status));
    all.for_each(|(label, value)| println!("{:<17}{value}", format!("{label}:")));
}
