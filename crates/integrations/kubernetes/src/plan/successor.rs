//! Decides what a storage pod that is being deleted can expect: whether a successor will serve its data, and which other nodes
//! stop before it.
//!
//! Helm refuses most harmful values. It cannot when the chart is rendered without the cluster, and it never sees a changed label.

use crate::objects::{Node, Pod, PodSpec};
use std::path::{Path, PathBuf};

/// Says why no pod from `template` would serve the data of the pod `own`, and what to do. `disks` are the named disks in use.
pub fn defect(own: &PodSpec, template: &PodSpec, node: &Node, disks: &[PathBuf]) -> Option<String> {
    let name = &node.metadata.name;
    let restore = |value: &str, old: &str| format!("`{value}` cannot change. Set it back to `{old}`");
    // A drained node is expected to go, and its guard has decided when.
    if let Some(value) = template.placement.exclusion(node).filter(|_| !node.is_cordoned()) {
        return Some(format!(
            "`{value}` no longer admits this node, which stores data. Undo the change of the values, the label or the taint, or \
             move the data away with `pstorage host remove {name}`"
        ));
    } else if own.cluster() != template.cluster() {
        return Some(restore("cluster", own.cluster()?));
    } else if own.data_dir() != template.data_dir() {
        return Some(restore("storage.dataDir", &own.data_dir()?.to_string_lossy()));
    } else if own.arguments("--port=") != template.arguments("--port=") {
        return Some(restore("storage.port", own.arguments("--port=").first()?));
    }
    let of_node = template.arguments(&format!("--node-disk={name}="));
    let named = if of_node.is_empty() { template.arguments("--disk=") } else { of_node };
    let dropped = disks.iter().find(|disk| !named.iter().any(|path| Path::new(path) == *disk))?;
    Some(format!(
        "the values no longer name the disk `{}`, which is in use. Put it back, or first run `pstorage disk remove`",
        dropped.display()
    ))
}

/// Whether the pod of `other` is being replaced before that of the node `own`.
///
/// A DaemonSet deletes one pod at a time, but several are terminating once a wrong selector has been corrected. They go in the
/// order of their nodes' names.
pub fn goes_first(other: &Node, own: &str, pods: &[Pod], template: &PodSpec) -> bool {
    let name = other.metadata.name.as_str();
    let is_admitted = template.placement.exclusion(other).is_none();
    match pods.iter().find(|pod| pod.spec.node_name == name) {
        _ if name == own || !is_admitted || !other.is_ready() => false,
        Some(pod) if pod.metadata.deletion_timestamp.is_some() => name < own,
        Some(pod) => !pod.is_ready(),
        None => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn spec(change: impl Fn(&mut Value)) -> PodSpec {
        let mut spec = json!({
            "containers": [{
                "name": "storage",
                "args": ["--port=2510", "--disk=/mnt/a", "--disk=/mnt/b"],
                "env": [{ "name": "PSTORAGE_NAME", "value": "one" }],
            }],
            "volumes": [{ "name": "keys", "secret": {} }, { "name": "data", "hostPath": { "path": "/var/lib/one" } }],
        });
        change(&mut spec);
        serde_json::from_value(spec).unwrap()
    }

    fn node(name: &str, is_cordoned: bool) -> Node {
        let status = json!({ "conditions": [{ "type": "Ready", "status": "True" }] });
        let node = json!({ "metadata": { "name": name }, "spec": { "unschedulable": is_cordoned }, "status": status });
        serde_json::from_value(node).unwrap()
    }

    #[test]
    fn a_pod_notices_each_change_that_would_strand_its_data() {
        let after = |pointer: &str, value: Value| {
            let template = spec(|spec| *spec.pointer_mut(pointer).unwrap() = value.clone());
            defect(&spec(|_| ()), &template, &node("a", false), &["/mnt/a".into()])
        };
        for (pointer, value, expected) in [
            ("/containers/0/env/0/value", "two", "`cluster` cannot change. Set it back to `one`"),
            ("/volumes/1/hostPath/path", "/srv", "`storage.dataDir` cannot change. Set it back to `/var/lib/one`"),
            ("/containers/0/args/0", "--port=2610", "`storage.port` cannot change. Set it back to `2510`"),
            ("/containers/0/args/1", "--disk=/mnt/c", "the disk `/mnt/a`"),
            ("/containers/0/args/2", "--node-disk=a=/mnt/b", "the disk `/mnt/a`"),
        ] {
            assert!(after(pointer, value.into()).unwrap().contains(expected), "{value}");
        }
        assert_eq!(after("/volumes/1/hostPath/path", "/var/lib/one/".into()), None);
        for harmless in ["--keep-free=5", "--node-disk=a=/mnt/a", "--node-disk=b=/mnt/c"] {
            assert_eq!(after("/containers/0/args/2", harmless.into()), None, "{harmless}");
        }
    }

    #[test]
    fn only_a_drained_node_may_be_excluded() {
        let template = spec(|spec| spec["nodeSelector"] = json!({ "storage": "yes" }));
        let of = |node| defect(&spec(|_| ()), &template, &node, &[]);
        assert!(of(node("a", false)).unwrap().contains("`storage.nodeSelector` no longer admits"));
        assert_eq!(of(node("a", true)), None);
    }

    /// Each character is the pod of a node: `t` is terminating, `s` is starting, `r` is ready, and `-` is missing.
    fn stopping_now(states: &str) -> String {
        let names = ["a", "b", "c"];
        let pod = |(name, state): (&str, char)| {
            let ready = json!([{ "type": "Ready", "status": if state == 's' { "False" } else { "True" } }]);
            let metadata = json!({ "deletionTimestamp": (state == 't').then_some("now") });
            let pod = json!({ "metadata": metadata, "spec": { "nodeName": name }, "status": { "conditions": ready } });
            serde_json::from_value::<Pod>(pod).unwrap()
        };
        let all = names.into_iter().zip(states.chars());
        let pods = Vec::from_iter(all.clone().filter(|(_, state)| *state != '-').map(pod));
        let waits = |own| names.iter().any(|other| goes_first(&node(other, false), own, &pods, &spec(|_| ())));
        all.filter(|(name, state)| *state == 't' && !waits(name)).map(|(name, _)| name).collect()
    }

    #[test]
    fn pods_that_are_deleted_together_stop_one_at_a_time() {
        let steps = ["ttt", "-tt", "stt", "rtt", "rst", "rrt"].map(stopping_now);
        assert_eq!(steps, ["a", "", "", "b", "", "c"]);
    }
}
