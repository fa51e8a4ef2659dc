//! Probes, monitors, changed definitions and live migration.

use crate::fixture::*;
use ha_policy::model::PlacementRules::Native;
use ha_policy::model::*;

fn records_of_a(cluster: &mut Fixture) -> &mut Vec<OperationRecord> {
    let histories = &mut cluster.0.cluster.state.node_mut("n1").unwrap().resources;
    &mut histories.iter_mut().find(|history| history.id == "a").unwrap().operations
}

#[test]
fn a_start_waits_for_all_probes_and_its_monitor_for_the_start() {
    let plan = Fixture::new(Native, 2).add("a", "").plan();
    assert_sequence(&plan, &["probe a on n2", "start a on n1", "monitor (10s) a on n1"]);
}

#[test]
fn a_changed_monitor_is_replaced_without_a_restart() {
    let mut cluster = Fixture::new(Native, 1);
    cluster.add("a", "").settle().edit("a").operations[0].interval = Millis::from_secs(5);
    assert_eq!(work(&cluster.plan()), ["cancel monitor (10s) a on n1", "monitor (5s) a on n1"]);
    cluster.settle().edit("a").operations[0].timeout = Some(Millis::from_secs(3));
    assert_eq!(work(&cluster.plan()), ["monitor (5s) a on n1"]);
}

#[test]
fn changed_parameters_restart_the_resource_unless_it_can_reload_them() {
    let mut cluster = Fixture::new(Native, 1);
    cluster.add("a", "").settle();
    let start = records_of_a(&mut cluster).iter_mut().find(|record| record.task == Task::Start).unwrap();
    // This is the digest that Pacemaker records for an agent without parameters.
    let digest = Digest(0xf2317cad3d54cec5d7d7aa7d0bf35cf8);
    assert_eq!(start.digest, Some(digest));
    start.restart_digest = Some(Box::new(PartialDigest { parameters: Some(vec!["port".into()]), digest }));

    cluster.edit("a").parameters = options("verbose=1");
    assert_eq!(work(&cluster.plan()), ["monitor (10s) a on n1", "reload a on n1"]);
    cluster.edit("a").parameters = options("port=80");
    assert_eq!(cluster.ops(), ["start a n1", "stop a n1"]);
}

fn machine_on(rules: PlacementRules, base: &str) -> Fixture {
    let mut cluster = Fixture::new(rules, 2);
    cluster.add("base", base).add("vm", "allow-migrate=true").colocate("vm", "base", MUST).order("base", "vm");
    cluster.settle().prefer("base", "n2", MUST);
    cluster
}

#[test]
fn a_resource_migrates_only_if_what_it_depends_on_stays_available() {
    for rules in BOTH {
        let plan = machine_on(rules, "allow-migrate=true").plan();
        let steps = [
            "migrate_from base on n2",
            "migrate_to vm on n1",
            "migrate_from vm on n2",
            "stop vm on n1",
            "stop base on n1",
        ];
        assert_sequence(&plan, &steps);
        assert_eq!(machine_on(rules, "").ops(), ["start base n2", "start vm n2", "stop base n1", "stop vm n1"]);
    }
}

#[test]
fn two_resources_that_must_be_apart_do_not_swap_by_migration() {
    let mut cluster = Fixture::new(Native, 2);
    cluster.add("a", "allow-migrate=true").add("b", "allow-migrate=true").colocate("b", "a", -MUST).settle();
    let plan = cluster.prefer("a", "n1", -MUST).plan();
    assert_sequence(&plan, &["stop a on n1", "migrate_to b on n2", "stop b on n2", "start a on n2"]);
}

#[test]
fn an_interrupted_migration_goes_on() {
    let mut cluster = Fixture::new(Native, 2);
    cluster.add("a", "allow-migrate=true").settle().prefer("a", "n1", -MUST);
    let mut departure =
        OperationRecord::new("a_migrate_to_0".into(), Task::MigrateTo, Millis::ZERO, 99, ReturnCode::OK);
    (departure.migrate_source, departure.migrate_target) = (Some("n1".into()), Some("n2".into()));
    records_of_a(&mut cluster).push(departure);
    assert_eq!(cluster.ops(), ["migrate_from a n2", "stop a n1"]);
}
