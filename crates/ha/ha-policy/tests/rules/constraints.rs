//! Locations, colocations, orders and capacities.

use crate::fixture::*;
use ha_policy::model::PlacementRules::{Native, Pacemaker};
use ha_policy::model::*;
use ha_policy::{Blocked, Decision, Source};

fn rule(score: i32, condition: Condition) -> Preference {
    Preference::Rules(vec![Rule {
        score: Some(RuleScore::Fixed(score.into())),
        conditions: vec![condition],
        ..Rule::default()
    }])
}

#[test]
fn a_ban_beats_a_demand_and_stickiness_adds_up_in_a_group() {
    let mut cluster = Fixture::new(Pacemaker, 3);
    cluster.config().resource_defaults = options("resource-stickiness=60");
    cluster.group("g", &["a", "b"]).prefer("g", "n1", MUST).prefer("b", "n1", -MUST).prefer("g", "n2", 1);
    assert_eq!(cluster.place("a"), "n2:S");
    assert_eq!(cluster.prefer("g", "n3", 100).place("a"), "n2:S");
    assert_eq!(cluster.prefer("g", "n3", 100).place("a"), "n3:S");
}

#[test]
fn an_opt_in_cluster_uses_only_the_named_nodes() {
    for rules in BOTH {
        let mut cluster = Fixture::new(rules, 2);
        cluster.set("symmetric-cluster=false").add("a", "").add("b", "").prefer("a", "n2", 0);
        assert_eq!([cluster.place("a"), cluster.place("b")], ["n2:S", ""]);
        assert_eq!(cluster.warnings(), ["no-node"]);
    }
}

#[test]
fn the_type_of_a_comparison_decides() {
    let cases = [
        (None, "10", "9", true),
        (Some(ValueType::String), "10", "9", false),
        (Some(ValueType::Integer), "9.7", "9.2", false),
        (None, "9.7", "9.2", true),
        (Some(ValueType::Version), "1.10", "1.9", true),
        (Some(ValueType::Number), "B", "a", true),
    ];
    for (value_type, actual, bound, is_greater) in cases {
        let test = AttributeTest {
            id: String::new(),
            attribute: "level".into(),
            comparison: Comparison::Greater,
            value: Some(bound.into()),
            value_type,
            value_source: ValueSource::Literal,
        };
        let mut cluster = Fixture::new(Pacemaker, 2);
        cluster
            .attributes("n2", &format!("level={actual}"))
            .add("a", "")
            .locate("a", rule(5, Condition::Attribute(test)));
        assert_eq!(cluster.place("a"), if is_greater { "n2:S" } else { "n1:S" }, "{actual} > {bound}");
    }
}

#[test]
fn a_date_rule_asks_for_a_new_plan_when_it_changes() {
    let (start, end) = (Timestamp(NOW.0 + 60), Timestamp(NOW.0 + 120));
    let test = DateTest::InRange { start: Some(start), end: Some(end), duration: None };
    let mut cluster = Fixture::new(Pacemaker, 2);
    cluster.add("a", "").locate("a", rule(-MUST, Condition::Date { id: String::new(), test }));
    let after = Timestamp(end.0 + 1);
    for (now, place, recheck) in [(NOW, "n1:S", Some(start)), (start, "", Some(after)), (after, "n1:S", None)] {
        cluster.0.now = now;
        assert_eq!((&*cluster.place("a"), cluster.plan().recheck_at), (place, recheck));
    }
}

#[test]
fn an_unhealthy_node_loses_all_but_exempt_resources() {
    for rules in BOTH {
        let mut cluster = Fixture::new(rules, 2);
        cluster.set("node-health-strategy=migrate-on-red").add("a", "").add("check", "allow-unhealthy-nodes=true");
        cluster.prefer("a", "n1", 5).prefer("check", "n1", 5).settle().attributes("n1", "#health-disk=red");
        assert_eq!([cluster.place("a"), cluster.place("check")], ["n2:S", "n1:S"]);
    }
}

#[test]
fn a_dependent_moves_its_primary_unless_it_is_not_critical() {
    for rules in BOTH {
        for (meta, expected) in [("", ["n2:S", "n2:S"]), ("critical=false", ["n1:S", ""])] {
            let mut cluster = Fixture::new(rules, 2);
            cluster.add("db", "resource-stickiness=1").add("report", meta).colocate("report", "db", MUST).settle();
            cluster.prefer("report", "n1", -MUST);
            assert_eq!([cluster.place("db"), cluster.place("report")], expected);
        }
    }
}

#[test]
fn all_members_of_an_anti_colocation_set_stay_apart() {
    for rules in BOTH {
        let mut cluster = Fixture::new(rules, 2);
        cluster.add("a", "").add("b", "").add("c", "");
        cluster.colocation("apart", ColocationSubject::Sets(vec![set(&["a", "b", "c"])]), -MUST);
        assert_eq!(["a", "b", "c"].map(|id| cluster.place(id)), ["n1:S", "n2:S", ""]);
    }
}

#[test]
fn a_dependent_restarts_around_what_it_is_ordered_after() {
    for rules in BOTH {
        let mut cluster = Fixture::new(rules, 2);
        cluster
            .group("g", &["disk", "fs"])
            .add("app", "")
            .prefer("g", "n1", 5)
            .prefer("app", "n2", 5)
            .order("g", "app");
        let plan = cluster.settle().fail("disk_monitor_10000@n1=7").plan();
        let stops = ["stop app on n2", "stop fs on n1", "stop disk on n1"];
        assert_sequence(&plan, &[stops, ["start disk on n1", "start fs on n1", "start app on n2"]].concat());
    }
}

#[test]
fn only_a_mandatory_symmetrical_order_stops_an_active_dependent() {
    let cases =
        [(OrderKind::Mandatory, true, ""), (OrderKind::Mandatory, false, "n1:S"), (OrderKind::Optional, true, "n1:S")];
    for (kind, symmetrical, expected) in cases {
        let mut cluster = Fixture::new(Pacemaker, 1);
        let order = cluster.add("a", "").add("b", "").order("a", "b");
        (order.kind, order.symmetrical) = (kind, Some(symmetrical));
        cluster.settle().0.set_target_role("a", Role::Stopped).unwrap();
        assert_eq!(cluster.place("b"), expected);
    }
}

#[test]
fn a_blocked_group_member_holds_back_what_is_colocated_with_it() {
    for (rules, expected) in [(Native, ""), (Pacemaker, "n1:S")] {
        for primary in ["b", "g"] {
            let mut cluster = Fixture::new(rules, 1);
            cluster.add("base", "").group("g", &["a", "b"]).add("app", "").add("other", "").order("base", "b");
            cluster.colocate("app", primary, MUST).colocate("other", "a", MUST);
            assert_eq!(cluster.place("app"), "n1:S");
            cluster.0.set_target_role("base", Role::Stopped).unwrap();
            assert_eq!(["a", "b", "app", "other"].map(|id| cluster.place(id)), ["n1:S", "", expected, "n1:S"]);
            assert_eq!(cluster.add("late", "").colocate("late", primary, MUST).place("late"), expected);
        }
    }
}

#[test]
fn a_blocked_instance_holds_back_only_the_dependents_on_its_node() {
    for (rules, expected) in [(Native, ""), (Pacemaker, "n2:S")] {
        let mut cluster = Fixture::new(rules, 2);
        cluster.clone_of("base", "").prefer("base-clone", "n2", -MUST);
        cluster.clone_of("fs", "interleave=true").order("base-clone", "fs-clone");
        for (app, banned) in [("a", "n2"), ("b", "n1")] {
            cluster.add(app, "").prefer(app, banned, -MUST).colocate(app, "fs-clone", MUST);
        }
        assert_eq!(["fs", "a", "b"].map(|id| cluster.place(id)), ["n1:S", "n1:S", expected]);
    }
}

#[test]
fn one_member_of_a_set_may_be_enough() {
    let mut cluster = Fixture::new(Pacemaker, 1);
    let either = ResourceSet { sequential: false, require_all: Some(false), ..set(&["a", "b"]) };
    cluster
        .add("a", "target-role=Stopped")
        .add("b", "")
        .add("c", "")
        .ordering(OrderSubject::Sets(vec![either, set(&["c"])]));
    assert_sequence(&cluster.plan(), &["start b on n1", "start c on n1"]);
    cluster.0.set_target_role("b", Role::Stopped).unwrap();
    let plan = cluster.plan();
    assert_eq!(plan.actions[find(&plan, "start c on n1")].blocked, Some(Blocked::TooFewPredecessors));
}

#[test]
fn a_cycle_of_orders_blocks_its_actions_and_no_others() {
    let mut cluster = Fixture::new(Pacemaker, 1);
    cluster.add("a", "").add("b", "").add("c", "").order("a", "b");
    cluster.order("b", "a");
    assert_eq!(["a", "b", "c"].map(|id| cluster.place(id)), ["", "", "n1:S"]);
    assert_eq!(cluster.warnings(), ["order-cycle"]);
}

#[test]
fn scarce_capacity_goes_to_the_higher_priority() {
    for rules in BOTH {
        let mut cluster = Fixture::new(rules, 1);
        cluster.set("placement-strategy=utilization").node("n1").utilization = options("cpu=3");
        cluster.add("low", "").edit("low").utilization = options("cpu=2");
        cluster.settle().add("high", "priority=1").edit("high").utilization = options("cpu=2");
        assert_sequence(&cluster.plan(), &["stop low on n1", "start high on n1"]);
        assert_eq!(cluster.place("low"), "");
    }
}

#[test]
fn an_explanation_names_each_term_and_adds_up() {
    let mut cluster = Fixture::new(Pacemaker, 3);
    cluster.add("db", "resource-stickiness=7").add("app", "").prefer("db", "n1", 20).prefer("app", "n2", 5);
    cluster.colocate("app", "db", MUST).settle().attributes("n3", "standby=on");
    let Cluster { configuration, state } = &cluster.0.cluster;
    let explain = |resource| ha_policy::explain(configuration, state, NOW, Some(Pacemaker), resource);
    let [db] = &explain("db").unwrap()[..] else { panic!("db has one instance") };
    assert_eq!(
        (db.winner.as_deref(), db.runner_up.as_deref(), db.decided_by),
        (Some("n1"), Some("n2"), Decision::Score)
    );
    let sources: Vec<Vec<Source>> =
        db.nodes.iter().map(|node| node.terms.iter().map(|term| term.source.clone()).collect()).collect();
    let dependent = Source::Dependent { constraint: "app-with-db".into(), resource: "app".into() };
    let location = Source::Location { constraint: "db-at-0".into() };
    assert_eq!(sources, [vec![location, Source::Stickiness], vec![dependent], vec![Source::Standby]]);
    assert!(db.nodes.iter().all(|node| node.total == node.terms.iter().map(|term| term.score).sum()));
    assert_eq!(explain("nothing"), None);
}
