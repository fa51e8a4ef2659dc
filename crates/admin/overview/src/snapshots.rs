//! Snapshots and their stores in the commands and the dashboard.

use manage::snapshots::{Listing, Snapshot, SnapshotInfo, VolumeSnapshots, interval_text};
use manage::stores::{Catalog, FullPolicy, Status, StoreId, UNLIMITED};
use serde_json::{Value, json};
use terminal::table::{Cell, Table};
use terminal::units;

fn time(seconds: u64) -> String {
    units::time(i64::try_from(seconds).unwrap_or(i64::MAX).saturating_mul(1_000_000_000))
}

pub fn snapshot_json(snapshot: &Snapshot) -> Value {
    let Snapshot { name, size, priority, uuid, created, schedule, .. } = snapshot;
    let (uuid, created, schedule) = (format!("{uuid:032x}"), time(*created), schedule.map(interval_text));
    json!({ "name": name, "uuid": uuid, "size": size, "created": created, "priority": priority, "schedule": schedule })
}

pub fn store_json(store: StoreId, status: &Status) -> Value {
    let Status { epoch, chunk_size, size, used, catalog, .. } = status;
    json!({
        "id": store.to_string(),
        "epoch": epoch,
        "chunk_size": chunk_size,
        "size": size,
        "used": used,
        "size_limit": Some(catalog.size_limit).filter(|limit| *limit != UNLIMITED),
        "when_full": if catalog.when_full == FullPolicy::FailWrites { "fail" } else { "drop" },
        "reclaiming": catalog.snapshots.iter().filter(|snapshot| snapshot.is_deleted).count(),
        "writers": catalog.writers.iter().map(|writer| &writer.description).collect::<Vec<_>>(),
    })
}

/// Describes a store's limit and policy.
pub fn growth(catalog: &Catalog) -> String {
    let limit = match catalog.size_limit {
        UNLIMITED => "as far as its device allows".into(),
        limit => format!("up to {}", units::bytes(limit)),
    };
    let then = if catalog.when_full == FullPolicy::FailWrites { "writes fail" } else { "snapshots are dropped" };
    format!("It grows {limit}, and then {then}")
}

pub fn listing_json(Listing { snapshots, schedules }: &Listing) -> Value {
    let describe = |info: &SnapshotInfo| {
        let mut json = snapshot_json(&info.snapshot);
        (json["used"], json["in_use"], json["clones"]) = (json!(info.used), json!(info.is_open), json!(info.clones));
        json
    };
    let schedules =
        schedules.iter().map(|schedule| json!({ "every": interval_text(schedule.interval), "keep": schedule.keep }));
    json!({ "snapshots": snapshots.iter().map(describe).collect::<Value>(), "schedules": schedules.collect::<Value>() })
}

pub fn volume_json(volume: &str, VolumeSnapshots { listing, is_clone, incomplete, resume }: &VolumeSnapshots) -> Value {
    let mut json =
        json!({ "volume": volume, "is_clone": is_clone, "incomplete": incomplete.is_some(), "resume": resume });
    let mut listing = listing_json(listing);
    (json["snapshots"], json["schedules"]) = (listing["snapshots"].take(), listing["schedules"].take());
    json
}

pub fn listing_lines(Listing { snapshots, schedules }: &Listing) -> Vec<String> {
    let row = |SnapshotInfo { snapshot, used, is_open, clones }: &SnapshotInfo| {
        vec![
            Cell::text(&snapshot.name),
            Cell::text(time(snapshot.created)),
            Cell::number(units::bytes(snapshot.size), snapshot.size as f64),
            Cell::number(units::bytes(*used), *used as f64),
            Cell::number(snapshot.priority, snapshot.priority),
            Cell::text(if *is_open { "yes" } else { "no" }),
            Cell::text(if clones.is_empty() { "-".into() } else { clones.join(", ") }),
        ]
    };
    let columns = &["SNAPSHOT", "CREATED", "SIZE", "USED", "PRIORITY", "OPEN", "CLONES"];
    let mut lines = match snapshots.is_empty() {
        true => vec!["No snapshots.".into()],
        false => Table { columns, rows: snapshots.iter().map(row).collect() }.lines("  "),
    };
    lines.extend(
        schedules.iter().map(|s| format!("Schedule: every {}, keeping {}.", interval_text(s.interval), s.keep)),
    );
    lines
}
