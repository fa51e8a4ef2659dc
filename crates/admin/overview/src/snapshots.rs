//! Snapshots and their stores in the commands and the dashboard.

use manage::snapshots::{Engine, Listing, NativeSpace, Snapshot, SnapshotInfo, VolumeSnapshots, interval_text};
use manage::stores::{Catalog, Configured, FullPolicy, Status, StoreId, UNLIMITED};
use serde_json::{Value, json};
use terminal::table::{Cell, Table};
use terminal::units;

pub(crate) fn time(seconds: u64) -> String {
    units::time(i64::try_from(seconds).unwrap_or(i64::MAX).saturating_mul(1_000_000_000))
}

pub fn snapshot_json(snapshot: &Snapshot) -> Value {
    let Snapshot { name, size, priority, uuid, created, schedule, .. } = snapshot;
    let (uuid, created, schedule) = (format!("{uuid:032x}"), time(*created), schedule.map(interval_text));
    json!({ "name": name, "uuid": uuid, "size": size, "created": created, "priority": priority, "schedule": schedule })
}

fn policy_name(policy: FullPolicy) -> &'static str {
    if policy == FullPolicy::FailWrites { "fail" } else { "drop" }
}

fn consequence(policy: FullPolicy) -> &'static str {
    if policy == FullPolicy::FailWrites { "writes fail" } else { "snapshots are dropped" }
}

fn bytes_or_unknown(bytes: Option<u64>) -> String {
    bytes.map_or("unknown".into(), units::bytes)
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
        "when_full": policy_name(catalog.when_full),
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
    format!("It grows {limit}, and then {}", consequence(catalog.when_full))
}

fn describe_space(space: &NativeSpace) -> String {
    let limit = match space.size_limit {
        UNLIMITED => "as far as the cluster allows".into(),
        limit => format!("up to {}", units::bytes(limit)),
    };
    let used = space.used.map_or("an unknown amount".into(), units::bytes);
    format!("The snapshots use {used}. They grow {limit}, and then {}.", consequence(space.when_full))
}

/// It has the keys of [`store_json`].
fn space_json(space: &NativeSpace) -> Value {
    json!({
        "id": null,
        "epoch": null,
        "chunk_size": types::BLOCK,
        "size": space.used,
        "used": space.used,
        "size_limit": Some(space.size_limit).filter(|limit| *limit != UNLIMITED),
        "when_full": policy_name(space.when_full),
        "reclaiming": u8::from(space.is_reclaiming),
        "writers": [],
        "full": space.is_full,
    })
}

/// Describes the space of a store or of native snapshots, for people and for programs.
pub fn describe_configured(configured: &Configured) -> (String, Value) {
    match configured {
        Configured::Native(space) => (describe_space(space), space_json(space)),
        Configured::Store(id, status) => {
            let text = format!("The store uses {}. {}.", units::bytes(status.used), growth(&status.catalog));
            (text, store_json(*id, status))
        }
    }
}

pub fn listing_json(listing: &Listing) -> Value {
    let Listing { snapshots, retained, schedules, native_space, .. } = listing;
    let describe = |info: &SnapshotInfo| {
        let mut json = snapshot_json(&info.snapshot);
        (json["used"], json["in_use"], json["clones"]) = (json!(info.used), json!(info.is_open), json!(info.clones));
        (json["frees"], json["damaged"]) = (json!(info.frees), json!(info.is_damaged));
        json
    };
    let schedules = schedules.iter().map(|schedule| {
        let retention = listing.retention_of(schedule).to_string();
        json!({ "every": interval_text(schedule.interval), "keep": schedule.keep, "retention": retention })
    });
    json!({
        "snapshots": snapshots.iter().map(describe).collect::<Value>(),
        "retained": retained.iter().map(describe).collect::<Value>(),
        "schedules": schedules.collect::<Value>(),
        "space": native_space.as_ref().map(space_json),
    })
}

pub fn volume_json(volume: &str, all: &VolumeSnapshots) -> Value {
    let mut json = listing_json(&all.listing);
    (json["volume"], json["engine"]) = (json!(volume), json!(all.engine.map(Engine::name)));
    (json["is_clone"], json["incomplete"]) = (json!(all.is_clone), json!(all.incomplete.is_some()));
    (json["resume"], json["damaged"]) = (json!(all.resume), json!(all.damage.is_some()));
    json
}

pub fn listing_lines(listing: &Listing) -> Vec<String> {
    let Listing { snapshots, retained, schedules, native_space, .. } = listing;
    let amount = |bytes: Option<u64>| Cell::number(bytes_or_unknown(bytes), bytes.unwrap_or(0) as f64);
    let row = |SnapshotInfo { snapshot, used, frees, is_open, clones, .. }: &SnapshotInfo| {
        vec![
            Cell::text(&snapshot.name),
            Cell::text(time(snapshot.created)),
            amount(Some(snapshot.size)),
            amount(*used),
            Cell::number(snapshot.priority, snapshot.priority),
            Cell::text(if *is_open { "yes" } else { "no" }),
            amount(*frees),
            Cell::text(if clones.is_empty() { "-".into() } else { clones.join(", ") }),
        ]
    };
    let columns = &["SNAPSHOT", "CREATED", "SIZE", "USED", "PRIORITY", "OPEN", "FREES", "CLONES"];
    let mut lines = match snapshots.is_empty() {
        true => vec!["No snapshots.".into()],
        false => Table { columns, rows: snapshots.iter().map(row).collect() }.lines("  "),
    };
    lines.extend(retained.iter().map(|SnapshotInfo { snapshot, clones, .. }| {
        format!("Retained: `{}` is deleted, and remains for its clones: {}.", snapshot.name, clones.join(", "))
    }));
    lines.extend(snapshots.iter().chain(retained).filter(|info| info.is_damaged).map(|info| {
        format!(
            "Damaged: `{}` has lost data, or was taken of data that has, so parts of it may be wrong. Check its clones, and delete it.",
            info.snapshot.name
        )
    }));
    lines.extend(
        schedules
            .iter()
            .map(|s| format!("Schedule: every {}, keeping {}.", interval_text(s.interval), listing.retention_of(s))),
    );
    if let Some(space) = native_space {
        let has_defaults = (space.size_limit, space.when_full) == (UNLIMITED, FullPolicy::default());
        lines.extend((!has_defaults).then(|| describe_space(space)));
        let full = "Writes fail, because the snapshots have reached their limit or a quota; delete some, or raise it.";
        lines.extend(space.is_full.then(|| full.into()));
    }
    lines
}
