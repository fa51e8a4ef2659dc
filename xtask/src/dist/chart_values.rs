//! Checks that the manual says what a change of each value of the charts does, and that the soak test makes the changes.

use super::charts::CHARTS;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

const PAGE: &str = "docs/reference/chart-values.md";
const REFUSED: &str = "Refused";
const STORAGE_PODS: &str = "Storage pods are replaced one at a time";

fn text_of(file: &str) -> String {
    std::fs::read_to_string(crate::root().join(file)).unwrap()
}

fn add_values(schema: &Value, path: &str, values: &mut BTreeSet<String>) {
    match schema["properties"].as_object().filter(|_| schema["additionalProperties"] == false) {
        Some(all) => all.iter().for_each(|(name, inner)| add_values(inner, &format!("{path}.{name}"), values)),
        None => _ = values.insert(path[1..].into()),
    }
}

/// Returns each value in the first column of the page's tables, with the heading of its section.
fn decisions() -> BTreeMap<String, String> {
    let (page, mut all) = (text_of(PAGE), BTreeMap::new());
    for section in page.split("\n## ").skip(1) {
        let cells = section.lines().filter_map(|line| line.strip_prefix('|')?.split('|').next());
        for value in cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)) {
            let heading = section.lines().next().unwrap();
            assert_eq!(all.insert(value.into(), heading.into()), None, "{PAGE} has `{value}` twice");
        }
    }
    all
}

#[test]
fn a_change_of_every_value_has_been_decided() {
    let mut values = BTreeSet::new();
    for chart in CHARTS {
        let schema = serde_json::from_str(&text_of(&format!("package/helm/{chart}/values.schema.json"))).unwrap();
        add_values(&schema, "", &mut values);
    }
    let decided = BTreeSet::from_iter(decisions().into_keys());
    let differing = Vec::from_iter(values.symmetric_difference(&decided));
    assert!(differing.is_empty(), "{PAGE} must list exactly the values of the schemas, but differs in {differing:?}");
}

#[test]
fn every_value_of_the_storage_pods_is_changed_in_the_soak() {
    let (script, all) = (text_of("tests/kubernetes/soak/values.sh"), decisions());
    for heading in [REFUSED, STORAGE_PODS] {
        let values = Vec::from_iter(all.iter().filter(|(_, own)| *own == heading).map(|(value, _)| value));
        assert!(!values.is_empty(), "{PAGE} has no section `{heading}`");
        for value in values {
            assert!(script.contains(&format!("{value}=")), "the soak test does not change `{value}`");
        }
    }
}
