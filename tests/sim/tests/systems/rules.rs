//! Tests that every protocol rule has a scenario that needs it.
#![cfg(feature = "cluster")]

use sim::cluster::scenarios::{MUTANT_SCENARIOS, all};
use sim::cluster::{Switches, attachment, snapshots, writeback};

/// A scenario that passes with its rule disabled may no longer exercise the case it describes.
#[test]
fn each_rule_has_a_scenario_that_fails_without_it() {
    let all = all();
    let passes = |(mutant, name): &&(&str, &str)| {
        let script = all.iter().find(|s| s.0 == *name).unwrap_or_else(|| panic!("unknown scenario {name}")).2;
        script(Some(mutant)).is_ok()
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
            writeback::scenarios::all().iter().any(|(_, _, script)| script(Some(rule)).is_err()),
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
        assert!(all().iter().any(|s| s.0 == name && s.2(Some(rule)).is_err()), "{name} passes without {rule}");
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
        assert!(all().iter().any(|s| s.0 == name && s.2(Some(rule)).is_err()), "{name} passes without {rule}");
    }
    assert!(RULES.iter().all(|rule| MUTANT_SCENARIOS.iter().any(|f| f.0 == *rule)));
}
