//! The JSON of `attr get`, and of the `fs` commands for snapshots.

use super::with_released;
use crate::resources::directories::Directory;
use crate::resources::directory_snapshots::{DirectorySchedule, DirectorySnapshot, DirectorySnapshots};
use manage::files::{Attributes, FileSnapshots, Snapshot};
use manage::snapshots::{Retention, interval_text};
use overview::file_snapshots::{listing_json, snapshot_json};
use serde_json::{Value, json};

pub fn directory(path: &str, attributes: Attributes, released: Value) -> Value {
    with_released(Directory::new(path.into(), attributes), released)
}

pub fn snapshot(path: &str, snapshot: &Snapshot) -> Value {
    with_released(DirectorySnapshot::from(snapshot), snapshot_json(path, snapshot))
}

pub fn snapshots(path: &str, all: &FileSnapshots) -> Value {
    with_released(DirectorySnapshots::from(all), listing_json(path, all))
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
