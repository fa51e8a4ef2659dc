//! The names and settings in the `wire` crate that users see, including those that a short test cannot provoke.

use crate::{entries, recorded};
use serde_json::{Value, from_value, json, to_value};
use wire::events::Kind;
use wire::jobs::Job;
use wire::locks::{Family, LockKind};
use wire::settings::Setting;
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

/// Returns the lines of `event-kinds.txt` for the current kinds.
pub fn event_kinds() -> impl Iterator<Item = String> {
    Kind::ALL.iter().map(|kind| describe_event(kind.name()))
}

fn describe_event(kind: &str) -> String {
    let event = EventReport::new(1, 0, &format!("{kind} 1025\ttext"));
    format!("{} {} {}", event.kind, event.source, event.severity)
}

/// Returns the lines of `settings.txt` for the current settings.
pub fn settings() -> impl Iterator<Item = String> {
    wire::settings::ALL.iter().map(|s| format!("{} {} {} {}", s.name, s.default, s.range.0, s.range.1))
}

#[test]
fn stored_events_keep_their_kind_source_and_severity() {
    for entry in entries(&recorded::read("event-kinds.txt")) {
        let kind = entry.split(' ').next().unwrap();
        assert_eq!(describe_event(kind), entry);
    }
}

#[test]
fn settings_keep_their_defaults_and_accept_their_ranges() {
    for entry in entries(&recorded::read("settings.txt")) {
        let (name, numbers) = entry.split_once(' ').unwrap();
        let numbers: Vec<u64> = numbers.split(' ').map(|number| number.parse().unwrap()).collect();
        let Setting { default, range: (min, max), .. } = *Setting::from_name(name).expect(name);
        assert!(default == numbers[0] && min <= numbers[1] && max >= numbers[2], "`{entry}` is {default} {min} {max}");
    }
}
