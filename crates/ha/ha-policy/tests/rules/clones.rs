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

/// Two instances on three nodes. `n1` is promoted and runs the group `g`.
fn mirror(rules: PlacementRules) -> Fixture {
    let mut cluster = Fixture::new(rules, 3);
    cluster.clone_of("disk", "promotable=true clone-max=2").prefer("disk-clone", "n3", -MUST).group("g", &["fs", "ip"]);
    cluster.attributes("n1", "master-disk=100").attributes("n2", "master-disk=100");
    cluster.colocate_with_role("g", "disk-clone", Some(Role::Promoted), MUST);
    cluster.order_after("disk-clone", OrderAction::Promote, "g");
    assert_eq!([cluster.place("disk"), cluster.place("ip")], ["n1:P n2:U", "n1:S"]);
    cluster
}

#[test]
fn the_ban_of_a_mandatory_dependent_moves_the_promoted_role() {
    let bans: [fn(&mut Fixture) -> &mut Fixture; 4] = [
        |cluster| cluster.prefer("g", "n1", -MUST),
        |cluster| cluster.prefer("ip", "n1", -MUST),
        |cluster| cluster.prefer("g", "n1", -MUST).prefer("g", "n2", -5),
        |cluster| cluster.fail("fs_start_0@n1=1"),
    ];
    for (index, ban) in bans.into_iter().enumerate() {
        let mut cluster = mirror(PlacementRules::Native);
        ban(&mut cluster);
        assert_eq!([cluster.place("disk"), cluster.place("ip")], ["n1:U n2:P", "n2:S"], "ban {index}");
    }
}

#[test]
fn the_promoted_role_stays_if_its_dependent_can_run_beside_no_promotable_instance() {
    let mut cluster = mirror(PlacementRules::Native);
    cluster.prefer("g", "n1", -MUST).prefer("g", "n2", -MUST);
    assert_eq!([cluster.place("disk"), cluster.place("fs")], ["n1:P n2:U", ""]);
    let mut cluster = mirror(PlacementRules::Native);
    cluster.prefer("g", "n1", -MUST).attributes("n2", "master-disk=-1");
    assert_eq!([cluster.place("disk"), cluster.place("fs")], ["n1:P n2:U", ""]);
}

#[test]
fn the_recovery_of_an_anonymous_instance_leaves_the_healthy_one_alone() {
    for code in [1, 7, 9] {
        let mut cluster = mirror(PlacementRules::Native);
        let ops = cluster.fail(&format!("disk_monitor_10000@n1={code}")).ops();
        assert!(ops.contains(&"start disk n1".into()) && !ops.contains(&"stop disk n2".into()), "{ops:?}");
        assert_eq!(explain(&cluster, "disk:1")[0].winner.as_deref(), Some("n2"));
        assert!(cluster.place("disk").contains(":P") && !cluster.place("ip").is_empty());
    }
}

#[test]
fn a_node_that_must_have_an_instance_gets_a_new_one() {
    let mut cluster = Fixture::new(PlacementRules::Native, 3);
    cluster.clone_of("c", "").prefer("c-clone", "n3", MUST);
    assert_eq!(cluster.attributes("n2", "standby=on").attributes("n3", "standby=on").place("c"), "n1:S");
    let mut ops = cluster.attributes("n2", "standby=off").attributes("n3", "standby=off").ops();
    ops.retain(|op| op.contains(" c "));
    assert_eq!(ops, ["start c n2", "start c n3"]);
}

fn explain(cluster: &Fixture, resource: &str) -> Vec<ha_policy::Explanation> {
    let Cluster { configuration, state } = &cluster.0.cluster;
    ha_policy::explain(configuration, state, NOW, cluster.0.rules, resource).unwrap()
}

#[test]
fn the_history_of_a_node_without_an_instance_is_not_explained_as_an_instance() {
    let mut cluster = mirror(PlacementRules::Native);
    cluster.fail("disk_stop_0@n3=0");
    assert_eq!(explain(&cluster, "disk-clone").len(), 2);
}
