//! Handwritten histories that the checker must accept or reject.

use super::checker::{CheckResult, check_history};
use super::history::{Fault, History, Mount, Worker};
use super::record::{NEVER, parse};

/// Builds a history. Workers 1 (direct) and 2 (buffered) use the first mount, 3 and 4 the second, and 5 and 6 the
/// third, which replaces the first after its host has died.
fn history(ops: &[(u32, &str, &str)]) -> History {
    let workers = (1..=6).map(|n| (n, Worker { mount: (n as usize - 1) / 2, direct: n % 2 == 1 })).collect();
    let mounts = [1, 2, 1].map(|host| Mount { host, ..Mount::default() }).to_vec();
    let mut h = History { workers, mounts, ..History::default() };
    for (worker, request, reply) in ops {
        let text = format!("{request}\n{reply}{}", if reply.is_empty() { "" } else { "\n" });
        h.ops.extend(parse(*worker, &text).unwrap());
    }
    h
}
fn fault(started: u64, recovered: u64) -> Fault {
    Fault { what: "something".into(), host: None, started, recovered }
}
/// Returns the violations in a history that has a fault from time 100 to 200.
fn violations(ops: &[(u32, &str, &str)]) -> Vec<String> {
    texts(&check_history(&with_fault(ops)))
}
fn with_fault(ops: &[(u32, &str, &str)]) -> History {
    History { faults: vec![fault(100, 200)], ..history(ops) }
}
fn texts(v: &CheckResult) -> Vec<String> {
    v.violations.iter().map(|v| v.text.clone()).collect()
}
const NOTHING: [&str; 0] = [];

/// Like `violations`, but the first mount has died.
fn violations_with_dead_mount(ops: &[(u32, &str, &str)]) -> Vec<String> {
    let mut h = with_fault(ops);
    h.mounts[0].died = true;
    texts(&check_history(&h))
}

#[test]
fn stale_reads_are_detected_for_all_worker_types() {
    let stale = |writer: u32, reader: u32| {
        let write = format!("20 write 0 0 {writer}.1");
        violations(&[
            (3, "10 write 0 0 3.1", "15 done"),
            (writer, &write, "30 done"),
            (reader, "40 read 0 0", "50 saw 3.1"),
        ])
    };
    for (writer, reader) in [(1, 1), (1, 3), (2, 1), (2, 3), (2, 4), (4, 2)] {
        assert_eq!(stale(writer, reader).len(), 1, "{writer} {reader}");
    }
}

#[test]
fn two_readers_see_one_order() {
    let writes = [(1, "10 write 0 0 1.1", "90 done"), (3, "10 write 0 0 3.1", "90 done")];
    let with = |reads: &[(u32, &'static str, &'static str)]| violations(&[&writes, reads].concat());
    assert_eq!(with(&[(3, "20 read 0 0", "30 saw 1.1"), (1, "40 read 0 0", "50 saw 3.1")]), NOTHING);
    let inverted =
        [(3, "20 read 0 0", "30 saw 1.1"), (1, "40 read 0 0", "50 saw 3.1"), (5, "92 read 0 0", "93 saw 1.1")];
    assert_eq!(with(&inverted), ["ordering cycle between 1.1 and 3.1"]);
    // Each block is a separate register.
    assert_eq!(with(&[(3, "20 read 0 0", "30 saw 1.1"), (5, "92 read 0 1", "93 saw 0.0")]), NOTHING);
}

#[test]
fn incomplete_write_takes_effect_at_most_once() {
    for reply in ["", "30 error 5"] {
        let write = (1, "10 write 0 0 1.1", reply);
        assert_eq!(violations(&[write, (3, "40 read 0 0", "50 saw 0.0")]), NOTHING);
        assert_eq!(violations(&[write, (3, "40 read 0 0", "50 saw 0.0"), (3, "60 read 0 0", "61 saw 1.1")]), NOTHING);
        let twice = [
            write,
            (3, "40 read 0 0", "50 saw 1.1"),
            (3, "60 write 0 0 3.1", "61 done"),
            (5, "62 read 0 0", "63 saw 1.1"),
        ];
        assert_eq!(violations(&twice).len(), 1, "the write took effect twice");
    }
    assert!(violations(&[(3, "4 read 0 0", "5 saw 1.1"), (1, "10 write 0 0 1.1", "")])[0].contains("before it was"));
    assert!(violations(&[(3, "4 read 0 0", "5 saw 7.7")])[0].contains("never written"));
}

#[test]
fn fsynced_writes_must_persist() {
    let write = (2, "10 write 0 0 2.1", "20 done");
    let after = (5, "300 read 0 0", "310 saw 0.0");
    assert_eq!(violations_with_dead_mount(&[write, after]), NOTHING);
    // An fsync by any process on the mount covers the write.
    assert_eq!(violations_with_dead_mount(&[write, (2, "30 fsync 0", "40 done"), after]).len(), 1);
    assert_eq!(violations_with_dead_mount(&[write, (1, "30 fsync 0", "40 done"), after]).len(), 1);
    // An fsync does not cover the write if it is for another file, starts too early, never returns or uses another
    // mount.
    for (worker, request, reply) in [
        (2, "30 fsync 1", "40 done"),
        (1, "15 fsync 0", "40 done"),
        (2, "30 fsync 0", ""),
        (3, "30 fsync 0", "40 done"),
    ] {
        assert_eq!(
            violations_with_dead_mount(&[write, (worker, request, reply), after]),
            NOTHING,
            "{worker} {request}"
        );
    }
    // A direct write needs no fsync.
    assert_eq!(violations_with_dead_mount(&[(1, "10 write 0 0 1.1", "20 done"), after]).len(), 1);
    // The mount survived and no loss was reported.
    assert_eq!(violations(&[write, after]).len(), 1);
}

#[test]
fn failed_fsync_reports_loss_once() {
    let write = (2, "10 write 0 0 2.1", "20 done");
    let failed_sync = (1, "210 fsync 0", "220 error 5");
    let later = (2, "230 fsync 0", "240 done");
    let after = (3, "300 read 0 0", "310 saw 0.0");
    assert_eq!(violations(&[write, failed_sync, after]), NOTHING);
    assert_eq!(violations(&[write, failed_sync, later, after]), NOTHING, "an earlier fsync reported the loss");
    assert_eq!(violations(&[write, later, after]).len(), 1, "the loss was never reported");
    let covered = (2, "30 fsync 0", "40 done");
    assert_eq!(violations(&[write, covered, failed_sync, after]).len(), 1, "an earlier fsync covered the write");
    assert_eq!(
        violations(&[write, (1, "12 fsync 0", "18 error 5"), after]).len(),
        1,
        "the error reported a different loss"
    );
    assert_eq!(
        violations(&[write, (1, "210 fsync 0", "220 error 4"), later, after]).len(),
        1,
        "EINTR does not report a loss"
    );
    // Without a fault nothing may be lost.
    assert_eq!(texts(&check_history(&history(&[write, failed_sync, after]))).len(), 1);
}

#[test]
fn write_read_by_another_mount_must_persist() {
    let write = (2, "10 write 0 0 2.1", "20 done");
    let failed_sync = (2, "210 fsync 0", "220 error 5");
    let after = (3, "300 read 0 0", "310 saw 0.0");
    assert_eq!(violations(&[write, (3, "30 read 0 0", "40 saw 2.1"), failed_sync, after]).len(), 1);
    // Reads on the same mount prove persistence only after the loss has been reported.
    assert_eq!(violations(&[write, (1, "30 read 0 0", "40 saw 2.1"), failed_sync, after]), NOTHING);
    assert_eq!(violations(&[write, (1, "230 read 0 0", "240 saw 2.1"), failed_sync, after]).len(), 1);
    // Another mount may observe the loss before the writer's mount does.
    let early = [write, (3, "120 read 0 0", "130 saw 0.0"), (1, "140 read 0 0", "150 saw 2.1"), failed_sync, after];
    assert_eq!(violations(&early), NOTHING);
    // The loss must not be visible before the fault.
    let before_fault = [write, (3, "30 read 0 0", "40 saw 0.0"), (1, "50 read 0 0", "60 saw 2.1"), failed_sync, after];
    assert_eq!(violations(&before_fault).len(), 1);
    // A write that is read after its mount died has persisted.
    let back = [write, (5, "300 read 0 0", "310 saw 2.1"), (3, "320 read 0 0", "330 saw 0.0")];
    assert_eq!(violations_with_dead_mount(&back).len(), 1);
}

#[test]
fn torn_reads_are_violations_except_during_local_writes() {
    let old = (3, "10 write 0 0 3.1", "20 done");
    let new = (1, "30 write 0 0 1.1", "60 done");
    let mixed = "45 saw 1.1+3.1";
    assert_eq!(violations(&[old, new, (2, "40 read 0 0", mixed)]), NOTHING, "buffered, on the same host");
    assert_eq!(violations(&[old, new, (1, "40 read 0 0", mixed)]), ["torn: 1.1+3.1"], "by O_DIRECT");
    assert_eq!(violations(&[old, new, (4, "40 read 0 0", mixed)]), ["torn: 1.1+3.1"], "on another host");
    assert_eq!(violations(&[old, new, (2, "61 read 0 0", "65 saw 1.1+3.1")]).len(), 1, "after the write returned");
    assert_eq!(
        violations(&[old, new, (2, "40 read 0 0", "45 saw 1.1+3.1+0.0")]).len(),
        1,
        "two stamps from other writes"
    );
    assert_eq!(violations(&[old, (2, "40 read 0 0", "45 saw 3.1+0.0")]).len(), 1);
    assert_eq!(violations(&[(2, "40 read 0 0", "45 saw foreign")]).len(), 1);
}

#[test]
fn buffered_read_is_widened_to_concurrent_local_write() {
    // The kernel exposes the page first, and other mounts write before this mount receives the write.
    let early = |reader: u32| {
        violations(&[
            (2, "10 write 0 0 2.1", "90 done"),
            (reader, "20 read 0 0", "30 saw 2.1"),
            (3, "40 write 0 0 3.1", "50 done"),
            (3, "60 read 0 0", "70 saw 3.1"),
            (3, "92 read 0 0", "93 saw 2.1"),
        ])
    };
    assert_eq!((early(1).len(), early(4).len()), (1, 1));
    let mut h = history(&[]);
    h.workers.insert(7, Worker { mount: 0, direct: false });
    h.ops = history(&[
        (2, "10 write 0 0 2.1", "90 done"),
        (6, "20 read 0 0", "30 saw 2.1"),
        (3, "40 write 0 0 3.1", "50 done"),
        (3, "60 read 0 0", "70 saw 3.1"),
        (3, "92 read 0 0", "93 saw 2.1"),
    ])
    .ops;
    h.ops[1].worker = 7;
    let v = check_history(&h);
    assert_eq!((texts(&v).len(), v.widened), (0, 1));
}

#[test]
fn stale_reads_are_allowed_only_if_buffered_and_during_thaw() {
    let stale = |worker: u32, request: &str, from: u64, to: u64| {
        let mut h = with_fault(&[
            (3, "10 write 0 0 3.1", "20 done"),
            (3, "110 write 0 0 3.2", "120 done"),
            (worker, request, "1300000000 saw 3.1"),
        ]);
        h.mounts[0].frozen.push((from, to));
        texts(&check_history(&h)).len()
    };
    assert_eq!(stale(2, "150 read 0 0", 100, 190), 0);
    assert_eq!(stale(2, "999999999 read 0 0", 100, 190), 0);
    assert_eq!(stale(2, "1200000000 read 0 0", 100, 190), 1, "the grace period has ended");
    assert_eq!(stale(1, "150 read 0 0", 100, 190), 1, "by O_DIRECT");
    assert_eq!(stale(4, "150 read 0 0", 100, 190), 1, "on another host");
}

#[test]
fn unfinished_fault_permits_later_loss() {
    let ops =
        [(2, "110 write 0 0 2.1", "120 done"), (2, "210 fsync 0", "220 error 5"), (3, "300 read 0 0", "310 saw 0.0")];
    let h = History { faults: vec![fault(50, 60), fault(100, NEVER)], ..history(&ops) };
    assert_eq!(texts(&check_history(&h)), NOTHING);
    assert_eq!(check_history(&h).lost, 1);
}
