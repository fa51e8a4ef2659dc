//! The names in the `wire` crate that appear in JSON output, including those that a short test cannot provoke.

use crate::entries;
use serde_json::{Value, from_value, json, to_value};
use wire::jobs::Job;
use wire::locks::{Family, LockKind};
use wire::status::{ClusterReport, CsState, EventReport};

/// Renaming a field does not change the wire bytes, so the golden tests would not notice it.
#[test]
fn report_fields_keep_their_json_keys() {
    let released: Value = serde_json::from_str(include_str!("released/report.json")).unwrap();
    let report: ClusterReport = from_value(released.clone()).expect("a released key of the report is gone");
    assert_eq!(to_value(report).unwrap(), released);
}

#[test]
fn enum_variants_keep_their_json_values() {
    let released = json!([
        ["active", "inactive", "offline", "failed", "releasing", "slow", "maintenance"],
        ["replicate", "release", "relocate", "balance", "trim", "scrub"],
        ["Bytes", "Whole"],
        ["Read", "Write"],
    ]);
    let parsed: (Vec<CsState>, Vec<Job>, Vec<Family>, Vec<LockKind>) = from_value(released.clone()).unwrap();
    assert_eq!(to_value(parsed).unwrap(), released);
}

#[test]
fn stored_events_keep_their_kind_source_and_severity() {
    for entry in entries(include_str!("released/event-kinds.txt")) {
        let kind = entry.split(' ').next().unwrap();
        let event = EventReport::new(1, 0, &format!("{kind} 1025\ttext"));
        assert_eq!(format!("{} {} {}", event.kind, event.source, event.severity), entry);
    }
}
