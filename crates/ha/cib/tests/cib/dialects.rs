//! What the reader makes of each generation of the format.

use crate::{CONSTRAINTS, HEARTBEAT, HISTORY, edited, read};
use ha_policy::model::*;

fn order(first: &str, first_action: OrderAction, then: &str, then_action: OrderAction) -> OrderSubject {
    OrderSubject::Pair { first: first.into(), first_action, then: then.into(), then_action }
}

#[test]
fn heartbeat_options_move_to_their_current_places() {
    let configuration = read(HEARTBEAT).configuration;
    assert_eq!(configuration.properties[0].attributes.len(), 1);
    assert_eq!(first_value(&configuration.properties, "stonith-enabled"), Some("false"));
    assert_eq!(first_value(&configuration.resource_defaults, "resource-stickiness"), Some("50"));
    assert_eq!(first_value(&configuration.resource_defaults, "migration-threshold"), Some("1"));
    assert_eq!(first_value(&configuration.operation_defaults, "timeout"), Some("120s"));
    let [ip, disk] = configuration.primitives().collect::<Vec<_>>()[..] else { panic!("expected two primitives") };
    assert_eq!([&ip.agent, &disk.agent].map(Agent::to_string), ["ocf:heartbeat:IPaddr", "heartbeat:drbddisk"]);
    let meta = ["target-role", "is-managed", "requires"].map(|name| first_value(&ip.meta, name));
    assert_eq!(meta, ["Stopped", "false", "quorum"].map(Some));
    assert_eq!(ip.parameters[0].attributes.iter().map(|a| &a.name).collect::<Vec<_>>(), ["ip"]);
    assert_eq!((ip.operations[0].on_fail, ip.operations[0].enabled), (Some(OnFail::Stop), Some(true)));
    let clone = ["promotable", "promoted-max", "notify"].map(|n| first_value(configuration.resources[1].meta(), n));
    assert_eq!(clone, ["true", "1", "true"].map(Some));
}

#[test]
fn heartbeat_orders_keep_their_direction() {
    let orders = read(HEARTBEAT).configuration.orders;
    assert_eq!(orders[0].subject, order("ms", OrderAction::Promote, "ip", OrderAction::Start));
    assert_eq!((orders[0].kind, orders[0].symmetrical), (OrderKind::Mandatory, Some(false)));
    assert_eq!(orders[1].subject, order("ms", OrderAction::Start, "ip", OrderAction::Start));
    assert_eq!((orders[1].kind, orders[1].symmetrical), (OrderKind::Optional, None));
}

#[test]
fn heartbeat_state_is_read() {
    let state = read(HEARTBEAT).state;
    assert_eq!((state.has_quorum, state.dc.as_deref()), (true, Some("a")));
    let count = FailCount { resource: "ip".into(), operation: None, count: Score::new(2), last_failure: None };
    assert_eq!(state.nodes[0].fail_counts, [count]);
    let start = &state.nodes[0].resources[0].operations[0];
    assert_eq!((start.call_id, start.transition.map(|key| key.expected)), (4, Some(ReturnCode::OK)));
}

#[test]
fn pacemaker_3_names_and_membership_times_are_read() {
    let Cluster { configuration, state } = read(HISTORY);
    assert_eq!(first_value(&configuration.properties, "stonith-action"), Some("off"));
    assert_eq!(first_value(&configuration.properties, "no-quorum-policy"), Some("suicide"));
    assert_eq!(state.nodes.iter().map(NodeState::is_online).collect::<Vec<_>>(), [true, true, false]);
    let failure = &state.nodes[0].fail_counts[0];
    assert_eq!(failure.operation, Some((Task::Monitor, Millis(5000))));
    assert_eq!(failure.last_failure, Some(Timestamp(1_899_999_990)));
    let several = read(edited(HISTORY, r#"clone-node-max" value="1""#, r#"clone-node-max" value="2""#));
    assert_eq!(first_value(several.configuration.resources[2].meta(), "globally-unique"), Some("true"));
}

#[test]
fn a_fail_count_in_the_format_of_another_release_does_not_count() {
    let document = cib::read(edited(HISTORY, "3.20.0", "3.0.12").as_bytes()).unwrap();
    assert_eq!(document.cluster.state.nodes[0].fail_counts, []);
    assert!(document.findings[0].cause.contains("crm_feature_set"), "{:?}", document.findings);
}

#[test]
fn references_templates_tags_and_patterns_are_resolved() {
    let configuration = read(CONSTRAINTS).configuration;
    let expanded = configuration.expanded();
    let [p1, p2, device] = expanded.primitives().take(3).collect::<Vec<_>>()[..] else { panic!("too few primitives") };
    assert_eq!((first_value(&p1.meta, "priority"), p1.operations[0].interval), (Some("1"), Millis(10_000)));
    assert_eq!(first_value(&p2.parameters, "k"), Some("1"));
    assert_eq!(device.operations, p1.operations);
    let subjects: Vec<_> = expanded.locations.iter().map(|location| location.subject.clone()).collect();
    assert_eq!(subjects, ["p1", "p2", "p1", "p2"].map(|id| LocationSubject::Resource(id.into())));
    let Preference::Rules(rules) = &expanded.locations[1].preference else { panic!("expected rules") };
    assert_eq!(rules[0].score, Some(RuleScore::Attribute("rank-2".into())));
    let ColocationSubject::Sets(sets) = &expanded.colocations[0].subject else { panic!("expected sets") };
    assert_eq!(sets.iter().map(|set| set.resources.join(",")).collect::<Vec<_>>(), ["p1,p2", "c"]);
    let target = FencingTarget::Pattern { pattern: "^[ab]".into(), nodes: vec!["a".into(), "b".into()] };
    assert_eq!(configuration.fencing_levels[0].target, target);
}
