//! Fencing, its topology, and unfencing.

use crate::fixture::*;
use ha_policy::model::PlacementRules::{Native, Pacemaker};
use ha_policy::model::*;
use ha_policy::scenario::Baseline;
use ha_policy::{Blocked, Task as Step};

fn with_lost_node(rules: PlacementRules, properties: &str) -> Fixture {
    let mut cluster = Fixture::new(rules, 2);
    cluster.set(properties).add("a", "priority=1").prefer("a", "n2", 5).settle().0.node_fail("n2").unwrap();
    cluster
}

fn fencing_of_n2(cluster: &Fixture) -> (Vec<Vec<String>>, u64) {
    let plan = cluster.plan();
    let Step::Fence { levels, delay_ms, .. } = &plan.actions[find(&plan, "fence n2 (reboot)")].task else {
        unreachable!()
    };
    (levels.clone(), *delay_ms)
}

#[test]
fn recovery_waits_for_fencing() {
    for rules in BOTH {
        let plan = with_lost_node(rules, "stonith-action=off").plan();
        assert_sequence(&plan, &["fence n2 (off)", "start a on n1"]);
        assert_eq!(plan.summary().ops, ["start a n1"]);
    }
}

#[test]
fn a_failed_stop_is_fenced_or_else_blocks() {
    let mut cluster = Fixture::new(Native, 2);
    cluster.add("a", "").settle().fail("a_stop_0@n1=1");
    assert_sequence(&cluster.plan(), &["fence n1 (reboot)", "start a on n2"]);
    assert_eq!(cluster.set("stonith-enabled=false").ops(), [""; 0]);
    assert!(cluster.warnings().contains(&"resource-blocked"));
}

#[test]
fn the_native_rules_recover_without_fencing_only_if_allowed() {
    let mut cluster = with_lost_node(Native, "stonith-enabled=false");
    let plan = cluster.plan();
    assert_eq!(plan.actions[find(&plan, "start a on n1")].blocked, Some(Blocked::WaitsFor("stop a on n2".into())));
    assert_eq!(cluster.warnings(), ["fencing-disabled", "unfenced-node"]);
    assert_eq!(cluster.set("allow-unfenced-recovery=true").ops(), ["start a n1"]);
    assert_eq!(with_lost_node(Pacemaker, "stonith-enabled=false").ops(), ["start a n1"]);
}

#[test]
fn the_most_specific_topology_gives_the_levels() {
    let mut cluster = with_lost_node(Native, "");
    assert_eq!(fencing_of_n2(&cluster).0, [["power"]]);
    let level = |target, index, devices: &[&str]| {
        let devices = devices.iter().map(|device| device.to_string()).collect();
        FencingLevel { id: String::new(), target, index, devices }
    };
    let rack = FencingTarget::Attribute { name: "rack".into(), value: "1".into() };
    cluster.attributes("n2", "rack=1").config().fencing_levels.push(level(rack, 1, &["rack"]));
    assert_eq!(fencing_of_n2(&cluster).0, [["rack"]]);
    let node = || FencingTarget::Node("n2".into());
    cluster.config().fencing_levels.extend([level(node(), 2, &["left", "right"]), level(node(), 1, &["bmc"])]);
    assert_eq!(fencing_of_n2(&cluster).0, [&["bmc"][..], &["left", "right"]]);
}

#[test]
fn a_node_that_no_device_covers_is_reported() {
    let mut cluster = with_lost_node(Native, "");
    cluster.edit("power").parameters = options("pcmk_host_map=n1:3;n20:4");
    assert_eq!(cluster.warnings(), ["no-device-for-node"]);
}

#[test]
fn the_node_with_the_highest_priority_is_fenced_late() {
    assert_eq!(fencing_of_n2(&with_lost_node(Native, "priority-fencing-delay=15s")).1, 15_000);
}

#[test]
fn a_node_is_unfenced_once_before_it_is_probed() {
    let mut cluster = Fixture::new(Native, 1);
    cluster.add("a", "").edit("power").meta = options("provides=unfencing");
    assert_sequence(&cluster.plan(), &["unfence n1", "probe a on n1", "start a on n1"]);
    assert_eq!(cluster.settle().plan().actions, []);
}

#[test]
fn a_node_shuts_down_after_its_resources() {
    let mut cluster = Fixture::new(Native, 2);
    cluster.add("a", "").settle().attributes("n1", "shutdown=1");
    assert_sequence(&cluster.plan(), &["stop a on n1", "shut down n1"]);
}

#[test]
fn nothing_is_recovered_from_a_node_that_no_device_can_fence() {
    let faults: [fn(&mut Fixture); 3] = [
        |cluster| cluster.0.set_target_role("power-clone", Role::Stopped).unwrap(),
        |cluster| cluster.edit("power").parameters = options("pcmk_host_list=n3"),
        |cluster| {
            for node in ["n1", "n2"] {
                let (target, devices) = (FencingTarget::Node(node.into()), vec!["power".into(), "absent".into()]);
                cluster.config().fencing_levels.push(FencingLevel { id: String::new(), target, index: 1, devices });
            }
        },
    ];
    for fault in faults {
        let mut cluster = Fixture::new(Native, 3);
        cluster.add("a", "").prefer("a", "n2", 5);
        assert!(Baseline::new(cluster.0.clone()).lose(&["n2"]).unwrap().survives());
        fault(&mut cluster);
        let baseline = Baseline::new(cluster.0.clone());
        let (busy, idle) = (baseline.lose(&["n2"]).unwrap(), baseline.lose(&["n1"]).unwrap());
        assert_eq!([busy.lost, busy.unfenced], [["a"], ["n2"]]);
        assert!(idle.lost.is_empty() && !idle.survives());
        let Cluster { configuration, state } = &cluster.0.cluster;
        assert_eq!(ha_policy::unfenceable_nodes(configuration, state, NOW)[..2], ["n1", "n2"]);
    }
}
