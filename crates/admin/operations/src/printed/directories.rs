//! The JSON of `attr get`, and of the `fs` commands for snapshots.

use super::{rfc3339_key, with_released, with_released_times};
use crate::resources::directories::Directory;
use crate::resources::directory_snapshots::{DirectorySchedule, DirectorySnapshot, DirectorySnapshots};
use crate::values::Time;
use manage::files::{Attributes, FileSnapshots, Snapshot};
use manage::snapshots::{Retention, interval_text};
use overview::file_snapshots::{listing_json, snapshot_json};
use serde_json::{Value, json};

pub fn directory(path: &str, attributes: Attributes, released: Value) -> Value {
    with_released(Directory::new(path.into(), attributes), released)
}

pub fn snapshot(path: &str, snapshot: &Snapshot) -> Value {
    with_released_times(DirectorySnapshot::from(snapshot), snapshot_json(path, snapshot), &["created"])
}

pub fn snapshots(path: &str, all: &FileSnapshots) -> Value {
    let times =
        Vec::from_iter(all.snapshots.iter().map(|info| json!({ rfc3339_key("created"): Time(info.snapshot.created) })));
    let with_times = with_released(json!({ "snapshots": times }), listing_json(path, all));
    with_released(DirectorySnapshots::from(all), with_times)
}

/// `keep` is `None` for a schedule that has ended.
pub fn schedule(path: &str, interval: u64, keep: Option<Retention>) -> Value {
    let released = json!({
        "path": path,
        "every": interval_text(interval),
        "keep": keep.map(|keep| keep.kept_max()),
        "retention": keep.map(|keep| keep.to_string()),
    });
    with_released(keep.map(|keep| DirectorySchedule::new(interval, keep)), released)
}
