//! Tests that every protocol rule has a scenario that needs it.
#![cfg(feature = "cluster")]

use sim::catalog::Script;
use sim::cluster::scenarios::{MUTANT_SCENARIOS, all};
use sim::cluster::{Switches, attachment, snapshots, writeback};

/// Whether the scenario's own checks fail without the rule. A violated invariant does not count, because it may merely restate the rule.
fn needs_rule(script: Script, rule: &str) -> bool {
    let (result, violations) = marks::record_violations(|| script(Some(rule)));
    if let Some(first) = violations.first() {
        println!("without {rule}: {first}");
    }
    result.is_err()
}

#[test]
#[cfg(debug_assertions)]
fn the_invariants_of_each_component_stop_a_mutant() {
    let expected = [
        ("ack_by_all", "replica/src/sequencer"),
        ("silent_not_replaced", "replica/src/takeover"),
        ("epochs", "replica/src/state"),
        ("sessions_blocked", "chunk/src/replicas"),
        ("older_grants_ignored", "client/src/lease"),
        ("reads_wait_for_writes", "client/src/fetch"),
        ("pages_waited_for", "meta/src/leases"),
        ("sessions_notified_before_grants", "meta/src/dispatcher"),
    ];
    for (rule, component) in expected {
        let names = sim::catalog::scenarios_for_mutant("cluster", rule);
        let scripts = all().into_iter().filter(|(name, ..)| names.contains(name));
        let reasons =
            Vec::from_iter(scripts.filter_map(|(.., script)| sim::panics::catch(|| script(Some(rule))).err()));
        let is_expected = |reason: &String| reason.contains(marks::VIOLATED) && reason.contains(component);
        assert!(reasons.iter().any(is_expected), "no invariant in {component} stops the mutant {rule}: {reasons:?}");
    }
}

/// A scenario that passes with its rule disabled may no longer exercise the case it describes.
#[test]
fn each_rule_has_a_scenario_that_fails_without_it() {
    let all = all();
    let passes = |(mutant, name): &&(&str, &str)| {
        let script = all.iter().find(|s| s.0 == *name).unwrap_or_else(|| panic!("unknown scenario {name}")).2;
        !needs_rule(script, mutant)
    };
    let undetected: Vec<_> = MUTANT_SCENARIOS.iter().filter(passes).collect();
    assert!(undetected.is_empty(), "these scenarios pass without their rules: {undetected:?}");
    let others = [&attachment::RULES[..], &snapshots::RULES, &snapshots::encoding::RULES, &writeback::RULES].concat();
    for rule in Switches::names().into_iter().filter(|rule| !others.contains(rule)) {
        assert!(MUTANT_SCENARIOS.iter().any(|f| f.0 == rule), "no scenario is listed for the rule {rule}");
    }
}

#[test]
fn each_of_the_nineteen_cases_has_a_scenario() {
    for case in 1..=19 {
        let name = format!("case-{case:02}-");
        assert!(all().iter().any(|s| s.0.starts_with(&name)), "no scenario name starts with {name}");
    }
    let names: std::collections::BTreeSet<&str> = all().iter().map(|s| s.0).collect();
    assert_eq!(names.len(), all().len(), "duplicate scenario name");
}

#[test]
fn a_writeback_scenario_fails_without_each_rule() {
    for rule in writeback::RULES {
        assert!(
            writeback::scenarios::all().iter().any(|(_, _, script)| needs_rule(*script, rule)),
            "no scenario needs {rule}"
        );
    }
}

#[test]
fn writeback_scenarios_pass_with_all_rules() {
    for (name, what, script) in writeback::scenarios::all() {
        assert_eq!(script(None), Ok(()), "{name}: {what}");
    }
}

#[test]
fn snapshot_scenarios_pass_with_all_rules_and_need_each() {
    use snapshots::scenarios::{MUTANT_SCENARIOS, all};
    for (name, what, script) in all() {
        assert_eq!(script(None), Ok(()), "{name}: {what}");
    }
    for (rule, name) in MUTANT_SCENARIOS {
        assert!(all().iter().any(|s| s.0 == name && needs_rule(s.2, rule)), "{name} passes without {rule}");
    }
    assert!(snapshots::RULES.iter().all(|rule| MUTANT_SCENARIOS.iter().any(|f| f.0 == *rule)));
}

#[test]
fn encoding_scenarios_pass_with_all_rules_and_need_each() {
    use snapshots::encoding::RULES;
    use snapshots::encoding::scenarios::{MUTANT_SCENARIOS, all};
    for (name, what, script) in all() {
        assert_eq!(script(None), Ok(()), "{name}: {what}");
    }
    for (rule, name) in MUTANT_SCENARIOS {
        assert!(all().iter().any(|s| s.0 == name && needs_rule(s.2, rule)), "{name} passes without {rule}");
    }
    assert!(RULES.iter().all(|rule| MUTANT_SCENARIOS.iter().any(|f| f.0 == *rule)));
}
