//! The fields of Kubernetes' objects that the storage pods read.

use crate::plan::placement::Placement;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// With this annotation, a node is drained even if that stops the storage.
pub const ALLOW_DRAIN: &str = "pstorage/allow-drain";
/// With this annotation, a node's pod stops its servers, so that an administrator can work on their directories.
pub const STOP_SERVERS: &str = "pstorage/stop-servers";
const ZONE: &str = "topology.kubernetes.io/zone";
/// Autoscalers and providers set these instead of cordoning the node that they drain, or before they do.
const DRAIN_TAINTS: [&str; 4] = [
    "ToBeDeletedByClusterAutoscaler",
    "cloud.google.com/impending-node-termination",
    "karpenter.sh/disrupted",
    "karpenter.sh/disruption",
];
/// With another value, the key may only reserve a node group for some pods.
const EKS_DRAIN_TAINT: (&str, &str) = ("eks.amazonaws.com/nodegroup", "unschedulable");

#[derive(Deserialize, Default, Clone)]
#[serde(default, rename_all = "camelCase")]
pub struct Metadata {
    pub name: String,
    pub uid: String,
    pub resource_version: String,
    pub deletion_timestamp: Option<String>,
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,
}

impl Metadata {
    pub fn has_flag(&self, annotation: &str) -> bool {
        self.annotations.get(annotation).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }
}

#[derive(Deserialize)]
pub struct List<T> {
    pub items: Vec<T>,
}

/// A ConfigMap or a Secret, or any object of which only the metadata matters.
#[derive(Deserialize, Default)]
#[serde(default)]
pub struct Object {
    pub metadata: Metadata,
    pub data: BTreeMap<String, String>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
pub struct Node {
    pub metadata: Metadata,
    spec: NodeSpec,
    status: NodeStatus,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct NodeSpec {
    unschedulable: bool,
    taints: Vec<Taint>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
pub struct Taint {
    pub key: String,
    pub value: String,
    pub effect: String,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct NodeStatus {
    conditions: Vec<Condition>,
}

#[derive(Deserialize)]
struct Condition {
    r#type: String,
    status: String,
}

impl Condition {
    fn is_ready(&self) -> bool {
        self.r#type == "Ready" && self.status == "True"
    }
}

impl Node {
    /// Makes the taints with these keys count as a cordon.
    pub fn with_drain_taints(mut self, keys: &[String]) -> Node {
        self.spec.unschedulable |= self.spec.taints.iter().any(|taint| keys.contains(&taint.key));
        self
    }

    pub fn taints(&self) -> &[Taint] {
        &self.spec.taints
    }

    pub fn is_cordoned(&self) -> bool {
        let announces_drain =
            |Taint { key, value, .. }: &Taint| DRAIN_TAINTS.contains(&&**key) || (&**key, &**value) == EKS_DRAIN_TAINT;
        self.spec.unschedulable || self.spec.taints.iter().any(announces_drain)
    }

    pub fn is_ready(&self) -> bool {
        self.status.conditions.iter().any(Condition::is_ready)
    }

    /// Returns its zone as the room of a location.
    pub fn location(&self) -> Option<String> {
        let zone = self.metadata.labels.get(ZONE).filter(|zone| !zone.is_empty())?;
        Some(format!("{}.0.0", zone.replace('.', "_")))
    }
}

#[derive(Deserialize, Default)]
#[serde(default)]
pub struct Pod {
    pub metadata: Metadata,
    pub spec: PodSpec,
    pub status: PodStatus,
}

#[derive(Deserialize, Default)]
#[serde(default, rename_all = "camelCase")]
pub struct PodSpec {
    pub node_name: String,
    #[serde(flatten)]
    pub placement: Placement,
    containers: Vec<Container>,
    volumes: Vec<Volume>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct Container {
    name: String,
    args: Vec<String>,
    env: Vec<Variable>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct Variable {
    name: String,
    value: String,
}

#[derive(Deserialize, Default)]
#[serde(default, rename_all = "camelCase")]
struct Volume {
    name: String,
    host_path: Option<HostPath>,
}

#[derive(Deserialize)]
struct HostPath {
    path: PathBuf,
}

/// These read the values of the chart from a storage pod.
impl PodSpec {
    /// Returns the path on the node.
    pub fn data_dir(&self) -> Option<&Path> {
        Some(&self.volumes.iter().find(|volume| volume.name == "data")?.host_path.as_ref()?.path)
    }

    fn container(&self) -> Option<&Container> {
        self.containers.iter().find(|container| container.name == "storage")
    }

    pub fn cluster(&self) -> Option<&str> {
        Some(&self.container()?.env.iter().find(|variable| variable.name == "PSTORAGE_NAME")?.value)
    }

    /// Returns the rest of each argument that starts with `prefix`.
    pub fn arguments(&self, prefix: &str) -> Vec<&str> {
        let all = self.container().into_iter().flat_map(|container| &container.args);
        all.filter_map(|argument| argument.strip_prefix(prefix)).collect()
    }
}

#[derive(Deserialize, Default)]
#[serde(default)]
pub struct DaemonSet {
    pub metadata: Metadata,
    spec: DaemonSetSpec,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct DaemonSetSpec {
    template: Pod,
}

impl DaemonSet {
    pub fn template(&self) -> &PodSpec {
        &self.spec.template.spec
    }
}

#[derive(Deserialize, Default)]
#[serde(default)]
pub struct PodStatus {
    pub phase: Phase,
    conditions: Vec<Condition>,
}

#[derive(Deserialize, Default, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Running,
    Succeeded,
    Failed,
    #[default]
    #[serde(other)]
    Pending,
}

impl Pod {
    pub fn is_ready(&self) -> bool {
        self.status.conditions.iter().any(Condition::is_ready)
    }

    pub fn is_running(&self) -> bool {
        self.status.phase == Phase::Running && self.metadata.deletion_timestamp.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_taint_of_a_tool_that_drains_counts_as_a_cordon() {
        let is_cordoned = |key: &str, value: &str| {
            let node: Node =
                serde_json::from_value(json!({ "spec": { "taints": [{ "key": key, "value": value }] } })).unwrap();
            node.with_drain_taints(&["example.org/upgrade".into()]).is_cordoned()
        };
        assert!(is_cordoned("eks.amazonaws.com/nodegroup", "unschedulable"));
        assert!(!is_cordoned("eks.amazonaws.com/nodegroup", "storage"));
        assert!(is_cordoned("example.org/upgrade", ""));
        assert!(!is_cordoned("example.org/gpu", ""));
    }
}
