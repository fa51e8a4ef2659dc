//! The snapshots of an ordinary file in `fs snapshot` and `fs snapshots`.

use crate::snapshots::time;
use manage::files::{FileSnapshots, Snapshot, SnapshotInfo};
use serde_json::{Value, json};
use terminal::table::{Cell, Table};
use terminal::units;

pub fn snapshot_json(path: &str, Snapshot { name, uuid, size, created, .. }: &Snapshot) -> Value {
    json!({ "path": path, "name": name, "uuid": format!("{uuid:032x}"), "size": size, "created": time(*created) })
}

pub fn listing_json(path: &str, all: &FileSnapshots) -> Value {
    let describe = |SnapshotInfo { snapshot, used, clones }: &SnapshotInfo| {
        let mut json = snapshot_json(path, snapshot);
        (json["used"], json["clone_count"]) = (json!(used), json!(clones));
        (json["deleted"], json["damaged"]) = (json!(snapshot.is_deleted), json!(snapshot.is_damaged));
        json
    };
    json!({ "path": path, "is_clone": all.is_clone, "snapshots": all.snapshots.iter().map(describe).collect::<Value>() })
}

pub fn listing_lines(all: &FileSnapshots) -> Vec<String> {
    let row = |SnapshotInfo { snapshot, used, clones }: &SnapshotInfo| {
        let state = match (snapshot.is_deleted, snapshot.is_damaged) {
            (false, false) => "ok",
            (false, true) => "damaged",
            (true, false) => "deleted",
            (true, true) => "deleted, damaged",
        };
        vec![
            Cell::text(&snapshot.name),
            Cell::text(time(snapshot.created)),
            Cell::number(units::bytes(snapshot.size), snapshot.size as f64),
            Cell::number(units::bytes(*used), *used as f64),
            Cell::number(clones, *clones as f64),
            Cell::text(state),
        ]
    };
    let columns = &["SNAPSHOT", "CREATED", "SIZE", "USED", "CLONES", "STATE"];
    let mut lines = match all.snapshots.is_empty() {
        true => vec!["No snapshots.".into()],
        false => Table { columns, rows: all.snapshots.iter().map(row).collect() }.lines("  "),
    };
    lines.extend(all.is_clone.then(|| "The file is a clone.".into()));
    lines
}
