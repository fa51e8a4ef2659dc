//! The fields of Kubernetes' objects that the storage pods read.

use serde::Deserialize;
use std::collections::BTreeMap;

/// With this annotation, a node is drained even if that stops the storage.
pub const ALLOW_DRAIN: &str = "pstorage/allow-drain";
/// With this annotation, a node's pod stops its servers, so that an administrator can work on their directories.
pub const STOP_SERVERS: &str = "pstorage/stop-servers";
const ZONE: &str = "topology.kubernetes.io/zone";
/// Autoscalers set these instead of cordoning the node that they drain.
const DRAIN_TAINTS: [&str; 2] = ["ToBeDeletedByClusterAutoscaler", "karpenter.sh/disrupted"];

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

#[derive(Deserialize)]
struct Taint {
    key: String,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct NodeStatus {
    conditions: Vec<NodeCondition>,
}

#[derive(Deserialize)]
struct NodeCondition {
    r#type: String,
    status: String,
}

impl Node {
    pub fn is_cordoned(&self) -> bool {
        self.spec.unschedulable || self.spec.taints.iter().any(|taint| DRAIN_TAINTS.contains(&&*taint.key))
    }

    pub fn is_ready(&self) -> bool {
        self.status.conditions.iter().any(|condition| condition.r#type == "Ready" && condition.status == "True")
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
}

#[derive(Deserialize, Default)]
#[serde(default)]
pub struct PodStatus {
    pub phase: Phase,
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
    pub fn is_running(&self) -> bool {
        self.status.phase == Phase::Running && self.metadata.deletion_timestamp.is_none()
    }
}
