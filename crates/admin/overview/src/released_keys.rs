//! Pins the released keys and labels that appear only during a fault or a transfer, which the record of the interface lacks. A
//! later release may add to an expected value, but must not remove anything.

use crate::restore::Finding;
use crate::{backups, metadata, mirrors, risks, status, stripes};
use manage::encoding::{EncodingReport, EncodingStatus, Problem};
use serde_json::json;
use session::monitor::Snapshot;
use session::quorum::{AuthFailure, NoQuorum};
use std::net::IpAddr;
use terminal::prometheus::Metrics;
use types::{CsId, InodeId, NodeId};
use wire::admin::{AffectedFile, FileProblem, MetadataStatus};
use wire::file_snapshots::FileSummary;
use wire::risks::Risks;

fn status_json(snapshot: &Snapshot) -> serde_json::Value {
    status::to_json(snapshot, &crate::Verdict::healthy(), true)
}

#[test]
fn authentication_failures() {
    let mut outage = NoQuorum::all_down("c", &[]);
    outage.auth_failures.push(AuthFailure { addr: "10.0.0.1:2511".into(), reason: "expired".into() });
    let expected = json!([{ "addr": "10.0.0.1:2511", "reason": "expired" }]);
    assert_eq!(status::outage_json(&outage, "", crate::pods::Platform::Host)["auth_failures"], expected);
}

#[test]
fn unreachable_addresses() {
    let unreachable = vec![(NodeId::Cs(CsId(1025)), IpAddr::from([10, 0, 0, 1]).into())];
    let snapshot = Snapshot { risks: Some(Risks { unreachable, ..Risks::default() }), ..Snapshot::default() };
    let expected = json!([{ "role": "cs", "id": 1025, "address": "10.0.0.1" }]);
    assert_eq!(status_json(&snapshot)["failures"]["unreachable_addresses"], expected);

    let mut metrics = Metrics::new("c", "");
    risks::add_metrics(&mut metrics, &snapshot);
    let page = metrics.text();
    let series = r#"pstorage_address_unreachable{cluster="c",role="cs",id="1025",address="10.0.0.1"} 1"#;
    assert!(page.lines().any(|line| line == series), "{page}");
}

/// `scrub` and `metadata accept-loss` print a file with the same function.
#[test]
fn servers_ahead_and_unreadable_files() {
    let file = AffectedFile { ino: InodeId(7), path: Some("/file".into()), problem: FileProblem::Lost };
    let status = MetadataStatus { servers_ahead: vec![CsId(1025)], unreadable: vec![file], ..Default::default() };
    let printed = metadata::to_json(&status);
    assert_eq!(printed["servers_ahead"], json!([1025]));
    assert_eq!(printed["unreadable"], json!([{ "inode": 7, "path": "/file", "problem": "lost" }]));
}

#[test]
fn volumes_that_a_restore_has_affected() {
    let finding = Finding { volume: "vm".into(), problem: "damaged".into() };
    assert_eq!(json!(finding), json!({ "volume": "vm", "problem": "damaged" }));
}

#[test]
fn problems_of_erasure_coding() {
    let expected = json!([{ "path": "/file", "reason": "no space" }]);
    let status = EncodingStatus { problems: vec![("no space".into(), "/file".into())], ..Default::default() };
    assert_eq!(stripes::to_json(&status)["problems"], expected);
    let problem = Problem { path: "/file".into(), reason: "no space".into() };
    let report = EncodingReport { problems: vec![problem], ..Default::default() };
    assert_eq!(json!(report)["problems"], expected);
}

#[test]
fn problems_of_snapshots() {
    let file = FileSummary {
        ino: InodeId(7),
        snapshots: 1,
        retained: 0,
        damaged: 1,
        is_clone: false,
        is_full: false,
        is_trimming: false,
        failure: None,
        path: Some("/file".into()),
    };
    let snapshot = Snapshot { snapshotted: Some(vec![file]), volumes: Some(Vec::new()), ..Snapshot::default() };
    let problems = &status_json(&snapshot)["native_snapshots"]["problems"];
    let message = problems[0]["message"].as_str().unwrap();
    assert_eq!(*problems, json!([{ "code": "snapshot-damaged", "volume": null, "path": "/file", "message": message }]));
}

#[test]
fn a_running_backup_and_an_unreadable_schedule() {
    use manage::backups::{Attempt, Definition, Progress, Runs, Schedule, ScheduleListing};

    let progress =
        Progress { activity: "backing up vm".into(), done: 1, total: 2, stalled: 3, note: Some("retry".into()) };
    let schedule = Schedule {
        name: "daily".into(),
        definition: Definition { interval: 86_400, ..Definition::default() },
        runs: Runs { last: Some(Attempt { progress: Some(progress), ..Attempt::default() }), ..Runs::default() },
        is_running: true,
    };
    let listing = ScheduleListing { now: 0, schedules: vec![schedule], unreadable: vec!["newer".into()] };
    let printed = backups::to_json(&listing);
    let expected = json!({ "activity": "backing up vm", "done": 1, "total": 2, "stalled": 3, "note": "retry" });
    assert_eq!(printed["schedules"][0]["last_run"]["progress"], expected);
    assert_eq!(printed["unreadable"], json!(["newer"]));
}

#[test]
fn a_running_transfer_and_an_unreadable_mirror() {
    use manage::mirrors::{Attempt, Listing, Progress, Status};

    let record = json!({
        "id": 1, "peer": "west", "volumes": ["db"], "settings": { "interval": 60 }, "paused": false, "role": "primary",
        "created": 0,
    });
    let progress = Progress { volume: "db".into(), done: 1, total: 2 };
    let status = Status {
        name: "db".into(),
        mirror: serde_json::from_value(record).unwrap(),
        attempt: Attempt { progress: Some(progress), ..Attempt::default() },
        is_running: true,
        is_held: false,
        faulty_volume: None,
        now: 0,
    };
    let listing = Listing { mirrors: vec![status], unreadable: vec!["newer".into()] };
    let printed = mirrors::to_json(&listing);
    assert_eq!(printed["mirrors"][0]["progress"], json!({ "volume": "db", "done": 1, "total": 2 }));
    assert_eq!(printed["unreadable"], json!(["newer"]));
}
