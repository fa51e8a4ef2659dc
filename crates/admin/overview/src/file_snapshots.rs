//! The snapshots of an ordinary file or a directory in `fs snapshot` and `fs snapshots`.

use crate::snapshots::time;
use manage::files::{FileSnapshots, Snapshot, SnapshotInfo};
use manage::snapshots::interval_text;
use serde_json::{Value, json};
use terminal::table::{Cell, Table};
use terminal::units;

pub fn snapshot_json(path: &str, Snapshot { name, uuid, size, created, .. }: &Snapshot) -> Value {
    json!({ "path": path, "name": name, "uuid": format!("{uuid:032x}"), "size": size, "created": time(*created) })
}

pub fn listing_json(path: &str, all: &FileSnapshots) -> Value {
    let describe = |SnapshotInfo { snapshot, used, clones }: &SnapshotInfo| {
        let mut json = snapshot_json(path, snapshot);
        if !all.is_directory {
            (json["used"], json["clone_count"]) = (json!(used), json!(clones));
        }
        (json["deleted"], json["damaged"]) = (json!(snapshot.is_deleted), json!(snapshot.is_damaged));
        json
    };
    let schedules = all.schedules.iter().map(|(interval, keep)| {
        json!({ "every": interval_text(*interval), "keep": keep.kept_max(), "retention": keep.to_string() })
    });
    json!({
        "path": path, "is_clone": all.is_clone, "is_directory": all.is_directory,
        "snapshots": all.snapshots.iter().map(describe).collect::<Value>(), "schedules": schedules.collect::<Value>(),
    })
}

pub fn listing_lines(all: &FileSnapshots) -> Vec<String> {
    let row = |SnapshotInfo { snapshot, used, clones }: &SnapshotInfo| {
        let state = match (snapshot.is_deleted, snapshot.is_damaged) {
            (false, false) => "ok",
            (false, true) => "damaged",
            (true, false) => "deleted",
            (true, true) => "deleted, damaged",
        };
        let mut cells = vec![
            Cell::text(&snapshot.name),
            Cell::text(time(snapshot.created)),
            Cell::number(units::bytes(snapshot.size), snapshot.size as f64),
        ];
        if !all.is_directory {
            cells.extend([Cell::number(units::bytes(*used), *used as f64), Cell::number(clones, *clones as f64)]);
        }
        cells.push(Cell::text(state));
        cells
    };
    let columns: &[&str] = match all.is_directory {
        true => &["SNAPSHOT", "CREATED", "SIZE", "STATE"],
        false => &["SNAPSHOT", "CREATED", "SIZE", "USED", "CLONES", "STATE"],
    };
    let mut lines = match all.snapshots.is_empty() {
        true => vec!["No snapshots.".into()],
        false => Table { columns, rows: all.snapshots.iter().map(row).collect() }.lines("  "),
    };
    let schedules = all.schedules.iter();
    lines.extend(
        schedules.map(|(interval, keep)| format!("Schedule: every {}, keeping {keep}.", interval_text(*interval))),
    );
    lines.extend(all.is_clone.then(|| "The file is a clone.".into()));
    lines
}
