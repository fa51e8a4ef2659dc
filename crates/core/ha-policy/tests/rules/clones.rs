//! Anonymous, unique, ordered and promotable clones.

use crate::fixture::*;
use ha_policy::model::*;

#[test]
fn surplus_instances_stop_when_clone_max_falls() {
    for rules in BOTH {
        let mut cluster = Fixture::new(rules, 3);
        assert_eq!(cluster.clone_of("c", "").place("c"), "n1:S n2:S n3:S");
        set_value(cluster.config().resources[1].meta_mut(), "clone-max", "2");
        assert_eq!(cluster.ops(), ["stop c n3"]);
    }
}

#[test]
fn unique_instances_share_a_node_and_only_pacemaker_spreads_them_again() {
    for (rules, moves) in [(PlacementRules::Pacemaker, 2), (PlacementRules::Native, 0)] {
        let mut cluster = Fixture::new(rules, 2);
        cluster
            .clone_of("ip", "globally-unique=true clone-node-max=2 resource-stickiness=0")
            .attributes("n2", "standby=on");
        assert_eq!([cluster.place("ip:0"), cluster.place("ip:1")], ["n1:S", "n1:S"]);
        let ops = cluster.attributes("n2", "standby=off").ops();
        assert_eq!(ops.iter().filter(|op| op.contains(" ip:")).count(), moves);
    }
}

#[test]
fn the_instances_of_an_ordered_clone_start_in_turn() {
    let plan = Fixture::new(PlacementRules::Native, 3).clone_of("c", "ordered=true").plan();
    assert_sequence(&plan, &["start c:0 on n1", "start c:1 on n2", "start c:2 on n3"]);
}

#[test]
fn interleaving_confines_a_restart_to_one_node() {
    for (meta, expected) in [("interleave=true", &["stop top n1"][..]), ("", &["stop top n1", "stop top n2"])] {
        let mut cluster = Fixture::new(PlacementRules::Native, 2);
        cluster.clone_of("base", "").clone_of("top", meta).order("base-clone", "top-clone");
        let mut ops = cluster.settle().fail("base_monitor_10000@n1=7").ops();
        ops.retain(|op| op.starts_with("stop top"));
        assert_eq!(ops, expected);
    }
}

#[test]
fn a_dependent_waits_for_clone_min_instances() {
    let mut cluster = Fixture::new(PlacementRules::Native, 2);
    cluster.clone_of("c", "clone-min=2").add("a", "").attributes("n2", "standby=on").order("c-clone", "a");
    assert_eq!(cluster.place("a"), "");
    assert_eq!(cluster.attributes("n2", "standby=off").place("a"), "n1:S");
}

fn database(rules: PlacementRules) -> Fixture {
    let mut cluster = Fixture::new(rules, 2);
    cluster.clone_of("db", "promotable=true notify=true").add("ip", "");
    cluster.attributes("n1", "master-db=5").attributes("n2", "master-db=10");
    cluster.colocate_with_role("ip", "db-clone", Some(Role::Promoted), MUST).order_after(
        "db-clone",
        OrderAction::Promote,
        "ip",
    );
    cluster
}

#[test]
fn the_promoted_role_follows_the_agents_scores_and_takes_its_dependents_along() {
    for rules in BOTH {
        let mut cluster = database(rules);
        assert_eq!([cluster.place("db"), cluster.place("ip")], ["n1:U n2:P", "n2:S"]);
        let sequence = [
            "stop ip on n2",
            "notify (pre-demote) db:0 on n1",
            "demote db:1 on n2",
            "notify (post-demote) db:0 on n1",
            "promote db:0 on n1",
            "notify (post-promote) db:1 on n2",
            "start ip on n1",
        ];
        assert_sequence(&cluster.attributes("n2", "master-db=-1").plan(), &sequence);
    }
}

#[test]
fn only_pacemaker_moves_the_promoted_role_for_a_higher_score() {
    for (rules, expected) in [(PlacementRules::Pacemaker, "n1:P n2:U"), (PlacementRules::Native, "n1:U n2:P")] {
        assert_eq!(database(rules).settle().attributes("n1", "master-db=100").place("db"), expected);
    }
}

#[test]
fn without_quorum_the_demote_policy_keeps_the_instances_running() {
    let mut cluster = database(PlacementRules::Native);
    cluster.set("no-quorum-policy=demote").settle().0.set_quorum(false);
    assert_eq!([cluster.place("db"), cluster.place("ip")], ["n1:U n2:U", ""]);
}
