//! The responses to failed operations, and the modes in which the planner keeps its hands off.

use crate::fixture::*;
use ha_policy::model::PlacementRules::Native;
use ha_policy::model::*;

fn running(rules: PlacementRules, meta: &str) -> Fixture {
    let mut cluster = Fixture::new(rules, 2);
    cluster.add("a", meta).prefer("a", "n1", 5).settle();
    cluster
}

#[test]
fn the_exit_code_decides_how_far_a_resource_must_go() {
    for rules in BOTH {
        for (code, expected) in
            [(1, &["start a n1", "stop a n1"][..]), (5, &["start a n2", "stop a n1"]), (6, &["stop a n1"])]
        {
            assert_eq!(running(rules, "").fail(&format!("a_monitor_10000@n1={code}")).ops(), expected);
        }
    }
}

#[test]
fn on_fail_selects_the_response() {
    let cases: [(OnFail, &[&str], &[&str]); 5] = [
        (OnFail::Ignore, &[], &[]),
        (OnFail::Block, &[], &[]),
        (OnFail::Stop, &["stop a n1"], &[]),
        (OnFail::Standby, &["start a n2", "stop a n1", "stop power n1"], &[]),
        (OnFail::Fence, &["start a n2"], &["n1:reboot"]),
    ];
    for (on_fail, ops, fence) in cases {
        let mut cluster = running(Native, "");
        cluster.edit("a").operations[0].on_fail = Some(on_fail);
        let summary = cluster.fail("a_monitor_10000@n1=1").plan().summary();
        assert_eq!(summary.ops, ops, "{on_fail}");
        assert_eq!(summary.fence, fence, "{on_fail}");
        assert_eq!(cluster.warnings().contains(&"resource-blocked"), on_fail == OnFail::Block);
    }
}

#[test]
fn the_threshold_bans_a_node_until_the_failures_expire() {
    let mut cluster = running(PlacementRules::Pacemaker, "migration-threshold=2 failure-timeout=60s");
    assert_eq!(cluster.fail("a_monitor_10000@n1=7").place("a"), "n1:S");
    assert_eq!(cluster.fail("a_monitor_10000@n1=7").place("a"), "n2:S");
    assert_eq!(cluster.warnings(), ["threshold-reached"]);
    while let Some(time) = cluster.plan().recheck_at {
        assert!((60..=61).contains(&(time.0 - NOW.0)));
        cluster.0.now = time;
    }
    assert_sequence(&cluster.plan(), &["clear the failures of a on n1", "start a on n1"]);
}

#[test]
fn multiple_active_selects_the_recovery() {
    let cases: [(&str, &[&str]); 4] = [
        ("stop_start", &["start a n1", "stop a n1", "stop a n2"]),
        ("stop_only", &["stop a n1", "stop a n2"]),
        ("stop_unexpected", &["stop a n2"]),
        ("block", &[]),
    ];
    for (policy, expected) in cases {
        let mut cluster = running(Native, &format!("multiple-active={policy}"));
        assert_eq!(cluster.fail("a_start_0@n2=0").ops(), expected, "{policy}");
        assert!(cluster.warnings().contains(&"multiple-active"));
    }
}

#[test]
fn maintenance_pauses_monitors_and_an_unmanaged_resource_keeps_them() {
    for (meta, expected) in [("maintenance=true", &["cancel monitor (10s) a on n1"][..]), ("is-managed=false", &[])] {
        let mut cluster = running(Native, "");
        cluster.edit("a").meta = options(meta);
        assert_eq!(work(&cluster.prefer("a", "n1", -MUST).plan()), expected);
    }
}

#[test]
fn an_orphan_is_stopped_unless_the_cluster_says_otherwise() {
    let mut cluster = running(Native, "");
    cluster.config().resources.pop();
    cluster.config().locations.clear();
    assert_eq!(cluster.ops(), ["stop a n1"]);
    assert_eq!(cluster.set("stop-orphan-resources=false").place("a"), "n1:S");
}

#[test]
fn without_quorum_the_policy_decides() {
    for (policy, expected) in [("stop", ["", ""]), ("freeze", ["n1:S", ""]), ("ignore", ["n1:S", "n2:S"])] {
        let mut cluster = running(Native, "");
        cluster.set(&format!("no-quorum-policy={policy}")).add("new", "").0.set_quorum(false);
        assert_eq!([cluster.place("a"), cluster.place("new")], expected, "{policy}");
    }
}
