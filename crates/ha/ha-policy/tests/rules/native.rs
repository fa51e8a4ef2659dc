//! Spare nodes, load and the cost of disruption.

use crate::fixture::*;
use ha_policy::model::PlacementRules::{Native, Pacemaker};
use ha_policy::model::*;

/// Three services that prefer one node each, and a fourth node.
fn services(rules: PlacementRules) -> Fixture {
    let mut cluster = Fixture::new(rules, 4);
    for (service, node) in [("a", "n1"), ("b", "n2"), ("c", "n3")] {
        cluster.add(service, "").prefer(service, node, 100);
    }
    cluster.settle();
    cluster
}

#[test]
fn the_node_that_nothing_prefers_takes_over() {
    for (rules, expected) in [(Native, "n4:S"), (Pacemaker, "n2:S")] {
        let mut cluster = services(rules);
        cluster.0.node_fail("n1").unwrap();
        assert_eq!(cluster.place("a"), expected);
    }
}

#[test]
fn once_the_spare_is_busy_the_least_loaded_node_takes_over() {
    let mut cluster = services(Native);
    cluster.0.node_fail("n3").unwrap();
    cluster.settle().0.node_up("n3");
    assert_eq!(cluster.place("c"), "n4:S");
    cluster.0.node_fail("n1").unwrap();
    assert_eq!(cluster.place("a"), "n3:S");
}

#[test]
fn a_marked_spare_stays_idle_until_a_failover() {
    let mut cluster = Fixture::new(Native, 3);
    cluster.attributes("n1", "spare=true").add("a", "").add("b", "").add("c", "");
    assert_eq!(["a", "b", "c"].map(|id| cluster.place(id)), ["n2:S", "n3:S", "n2:S"]);
    assert_eq!(cluster.attributes("n3", "standby=on").place("b"), "n1:S");
}

#[test]
fn a_second_preference_comes_before_the_spare() {
    let mut cluster = services(Native);
    cluster.prefer("a", "n3", 50).0.node_fail("n1").unwrap();
    assert_eq!(cluster.place("a"), "n3:S");
}

#[test]
fn only_a_mandatory_constraint_moves_a_healthy_resource() {
    let mut cluster = services(Native);
    cluster.prefer("a", "n4", MUST - 1).prefer("b", "n2", -5000).colocate("c", "a", 900_000);
    assert_eq!(cluster.ops(), [""; 0]);
    assert_eq!(cluster.prefer("b", "n4", MUST).ops(), ["start b n4", "stop b n2"]);
}

#[test]
fn a_new_primary_joins_its_healthy_dependent() {
    let mut cluster = services(Native);
    cluster.add("base", "").prefer("base", "n1", 500).colocate("b", "base", MUST);
    assert_eq!(cluster.ops(), ["start base n2"]);
}

#[test]
fn a_new_dependent_joins_its_healthy_primary_despite_a_dislike() {
    let mut cluster = services(Native);
    cluster.add("extra", "").prefer("extra", "n1", -50).colocate("extra", "a", MUST);
    assert_eq!(cluster.ops(), ["start extra n1"]);
}

#[test]
fn a_disabled_dependent_moves_nothing() {
    let mut cluster = services(Native);
    cluster.add("off", "target-role=Stopped").prefer("off", "n1", -MUST).colocate("off", "a", MUST);
    assert_eq!(cluster.ops(), [""; 0]);
}
