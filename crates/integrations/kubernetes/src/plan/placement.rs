//! Decides whether the DaemonSet would create a pod on a node. The chart's template `pstorage.exclusion` has the same rules.

use crate::objects::{Node, Taint};
use serde::Deserialize;
use std::collections::BTreeMap;

/// The taints of Kubernetes itself pass, or are tolerated by every DaemonSet.
const OWN_TAINTS: &str = "node.kubernetes.io/";

/// The fields of a pod's specification that select nodes.
#[derive(Deserialize, Default)]
#[serde(default, rename_all = "camelCase")]
pub struct Placement {
    node_selector: BTreeMap<String, String>,
    affinity: Affinity,
    tolerations: Vec<Toleration>,
}

#[derive(Deserialize, Default)]
#[serde(default, rename_all = "camelCase")]
struct Affinity {
    node_affinity: NodeAffinity,
}

#[derive(Deserialize, Default)]
struct NodeAffinity {
    #[serde(rename = "requiredDuringSchedulingIgnoredDuringExecution")]
    required: Option<Selector>,
}

#[derive(Deserialize, Default)]
#[serde(default, rename_all = "camelCase")]
struct Selector {
    node_selector_terms: Vec<Term>,
}

#[derive(Deserialize, Default)]
#[serde(default, rename_all = "camelCase")]
struct Term {
    match_expressions: Vec<Requirement>,
    /// The only field is `metadata.name`.
    match_fields: Vec<Requirement>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct Requirement {
    key: String,
    operator: String,
    values: Vec<String>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct Toleration {
    key: String,
    operator: String,
    value: String,
    effect: String,
}

impl Requirement {
    fn accepts(&self, value: Option<&String>) -> bool {
        let is_listed = value.is_some_and(|value| self.values.contains(value));
        let number = |text: Option<&String>| text?.parse::<i64>().ok();
        let numbers = number(value).zip(number(self.values.first()));
        match self.operator.as_str() {
            "In" => is_listed,
            "NotIn" => !is_listed,
            "Exists" => value.is_some(),
            "DoesNotExist" => value.is_none(),
            "Gt" => numbers.is_some_and(|(value, limit)| value > limit),
            "Lt" => numbers.is_some_and(|(value, limit)| value < limit),
            _ => false,
        }
    }
}

impl Term {
    /// An empty term matches no node.
    fn matches(&self, node: &Node) -> bool {
        !(self.match_expressions.is_empty() && self.match_fields.is_empty())
            && self.match_expressions.iter().all(|rule| rule.accepts(node.metadata.labels.get(&rule.key)))
            && self.match_fields.iter().all(|rule| rule.accepts(Some(&node.metadata.name)))
    }
}

impl Toleration {
    fn tolerates(&self, taint: &Taint) -> bool {
        (self.key.is_empty() || self.key == taint.key)
            && (self.effect.is_empty() || self.effect == taint.effect)
            && (self.operator == "Exists" || self.value == taint.value)
    }
}

impl Placement {
    /// Returns a taint that keeps new pods off the node.
    pub fn untolerated_taint<'a>(&self, node: &'a Node) -> Option<&'a Taint> {
        let is_binding = |taint: &&Taint| taint.effect != "PreferNoSchedule" && !taint.key.starts_with(OWN_TAINTS);
        node.taints().iter().filter(is_binding).find(|taint| !self.tolerations.iter().any(|own| own.tolerates(taint)))
    }

    /// Returns the value of the chart that keeps the pod off the node.
    pub fn exclusion(&self, node: &Node) -> Option<&'static str> {
        let required = self.affinity.node_affinity.required.as_ref();
        if self.node_selector.iter().any(|(key, value)| node.metadata.labels.get(key) != Some(value)) {
            Some("storage.nodeSelector")
        } else if required.is_some_and(|selector| !selector.node_selector_terms.iter().any(|term| term.matches(node))) {
            Some("storage.affinity")
        } else {
            self.untolerated_taint(node).map(|_| "storage.tolerations")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;

    /// The soak test runs the chart's template on the same cases.
    const CASES: &str = include_str!("../../../../../tests/kubernetes/placement.json");

    #[test]
    fn nodes_are_selected_as_kubernetes_does() {
        let file: Value = serde_json::from_str(CASES).unwrap();
        let node = Node::deserialize(&file["node"]).unwrap();
        for case in file["cases"].as_array().unwrap() {
            let exclusion = Placement::deserialize(case).unwrap().exclusion(&node);
            let expected = case["excludedBy"].as_str().map(|value| format!("storage.{value}"));
            assert_eq!(exclusion, expected.as_deref(), "{case}");
        }
    }
}
