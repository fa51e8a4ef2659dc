//! The JSON of `volume snapshot` and `volume snapshots`.

use super::{rfc3339_key, with_released, with_released_times};
use crate::resources::snapshots::Snapshot;
use crate::values::Time;
use manage::snapshots::{SnapshotInfo, VolumeSnapshots};
use overview::snapshots::{snapshot_json, volume_json};
use serde_json::{Value, json};

/// The rest of the output would need a listing.
pub fn taken(volume: &str, snapshot: &manage::snapshots::Snapshot) -> Value {
    let known = json!({ "volume": volume, "sequence": snapshot.id, rfc3339_key("created"): Time(snapshot.created) });
    with_released(known, snapshot_json(snapshot))
}

pub fn list(volume: &str, all: &VolumeSnapshots) -> Value {
    let describe = |info: &SnapshotInfo| {
        let output = Snapshot::with_all_clones(volume, info.clone());
        with_released_times(output, snapshot_json(&info.snapshot), &["created"])
    };
    let snapshots = Value::from_iter(all.listing.snapshots.iter().map(describe));
    let retained = Value::from_iter(all.listing.retained.iter().map(describe));
    with_released(json!({ "snapshots": snapshots, "retained": retained }), volume_json(volume, all))
}
