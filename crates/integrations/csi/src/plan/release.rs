//! Decides which pods and volumes of a failed node Kubernetes should let go of.

use super::{names, pod_volumes};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

pub fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// When each kubelet was last seen to renew its lease. The times are the observer's, so the nodes' clocks do not matter.
#[derive(Default)]
pub struct Heartbeats(BTreeMap<String, (Value, Instant)>);

fn holders(leases: &[Value]) -> BTreeSet<&str> {
    leases.iter().filter_map(|lease| lease["metadata"]["name"].as_str()).collect()
}

/// Returns the driver's VolumeAttachments whose nodes have probably been deleted, because a lease is deleted with its node.
pub fn attachments_without_lease<'a>(driver: &str, all: &'a [Value], leases: &[Value]) -> Vec<&'a Value> {
    let holders = holders(leases);
    let is_own = |one: &&Value| one["spec"]["attacher"] == driver && one["metadata"]["deletionTimestamp"].is_null();
    let lacks_lease = |one: &&Value| one["spec"]["nodeName"].as_str().is_some_and(|node| !holders.contains(node));
    all.iter().filter(is_own).filter(lacks_lease).collect()
}

impl Heartbeats {
    /// Whether a node's lease has disappeared since the last call of [`Self::observe`].
    pub fn has_lost_node(&self, leases: &[Value]) -> bool {
        let holders = holders(leases);
        self.0.keys().any(|node| !holders.contains(node.as_str()))
    }

    /// Returns the nodes whose leases have not changed for `limit`.
    pub fn observe(&mut self, leases: &[Value], now: Instant, limit: Duration) -> Vec<String> {
        let mut before = std::mem::take(&mut self.0);
        for lease in leases {
            let (node, renewed) = (lease["metadata"]["name"].as_str().unwrap_or_default(), &lease["spec"]["renewTime"]);
            let unchanged = before.remove(node).filter(|(known, _)| known == renewed);
            self.0.insert(node.into(), unchanged.unwrap_or((renewed.clone(), now)));
        }
        self.0.iter().filter(|(_, (_, since))| now - *since >= limit).map(|(node, _)| node.clone()).collect()
    }
}

/// Returns the node's conditions with `Ready` set to `Unknown`, unless it is already. Kubernetes does the same after 50 s, and
/// the kubelet undoes it when it returns.
pub fn conditions_of_unreachable(driver: &str, node: &Value) -> Option<Vec<Value>> {
    let mut conditions = items(&node["status"]["conditions"]).to_vec();
    let ready =
        conditions.iter_mut().find(|condition| condition["type"] == "Ready" && condition["status"] != "Unknown")?;
    ready["status"] = "Unknown".into();
    ready["reason"] = "NodeStatusUnknown".into();
    ready["message"] = format!("{driver}: the node has lost contact with both Kubernetes and the storage.").into();
    Some(conditions)
}

/// Whether the scheduler avoids the node. Until then, it could put a deleted pod's successor there again.
pub fn is_tainted(node: &Value) -> bool {
    items(&node["spec"]["taints"]).iter().any(|taint| taint["key"] == "node.kubernetes.io/unreachable")
}

/// The name of a volume in a node's `status.volumesInUse`.
fn unique_name(driver: &str, id: &str) -> String {
    format!("kubernetes.io/csi/{driver}^{id}")
}

/// Returns the ids of the driver's volumes that are attached to a node, or that it has reported as mounted.
pub fn volumes_of<'a>(driver: &str, node: &'a Value) -> BTreeSet<&'a str> {
    let attached = items(&node["status"]["volumesAttached"]).iter().map(|volume| &volume["name"]);
    let (all, start) = (attached.chain(items(&node["status"]["volumesInUse"])), unique_name(driver, ""));
    all.filter_map(|name| name.as_str()?.strip_prefix(&start)).collect()
}

/// Returns the specifications of the driver's volumes that are bound to claims.
pub fn bound_volumes<'a>(driver: &str, persistent_volumes: &'a [Value]) -> impl Iterator<Item = &'a Value> {
    let bound = persistent_volumes.iter().filter(|volume| volume["status"]["phase"] == "Bound");
    bound.map(|volume| &volume["spec"]).filter(move |spec| spec["csi"]["driver"] == driver)
}

/// What a pod does with one of its persistent volumes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Use<'a> {
    /// It may write the driver's volume with this id.
    Volume(&'a str),
    /// It cannot write, so nothing has to be fenced.
    Reading,
    Directory,
    /// It may write a host path, or a volume of another driver.
    Foreign,
}

/// The specification of the volume that each claim is bound to, by namespace and name. It has only this driver's volumes.
pub struct Claims<'a>(BTreeMap<(&'a str, &'a str), &'a Value>);

impl<'a> Claims<'a> {
    pub fn new(driver: &str, persistent_volumes: &'a [Value]) -> Claims<'a> {
        let entry = |spec: &'a Value| {
            Some(((spec["claimRef"]["namespace"].as_str()?, spec["claimRef"]["name"].as_str()?), spec))
        };
        Claims(bound_volumes(driver, persistent_volumes).filter_map(entry).collect())
    }

    /// Returns the name and the use of each of a pod's volumes that belongs to the driver, or that it may write.
    fn of(&self, pod: &Value) -> Vec<(String, Use<'a>)> {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let (namespace, pod_name) = (text(&pod["metadata"]["namespace"]), text(&pod["metadata"]["name"]));
        let find = |volume: &Value| {
            let claim = match volume.get("ephemeral") {
                Some(_) => format!("{pod_name}-{}", text(&volume["name"])),
                None => text(&volume["persistentVolumeClaim"]["claimName"]),
            };
            let may_write = pod_volumes::may_write(pod, volume);
            let Some(spec) = self.0.get(&(namespace.as_str(), claim.as_str())).copied() else {
                return may_write.then_some(Use::Foreign);
            };
            Some(match spec["csi"]["volumeHandle"].as_str().unwrap_or_default() {
                // The kubelet passes the first mode to the driver.
                _ if spec["accessModes"][0] == "ReadOnlyMany" => Use::Reading,
                id if !names::is_directory(id) => Use::Volume(id),
                _ if may_write => Use::Directory,
                _ => Use::Reading,
            })
        };
        let volumes = items(&pod["spec"]["volumes"]).iter();
        volumes.filter_map(|volume| Some((text(&volume["name"]), find(volume)?))).collect()
    }
}

/// Why a pod with the driver's claims stays on a node that has failed. The names are those of the pod's volumes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Obstacle {
    NoController,
    Foreign(String),
    Directory(String),
    StillWritten(String),
    OnlyReaders,
}

impl Obstacle {
    pub fn explain(&self, node: &str) -> String {
        let why = match self {
            Obstacle::NoController => "nothing would create it again on another node".into(),
            Obstacle::Foreign(name) => format!("its volume {name} is not of this driver, and cannot be fenced"),
            Obstacle::Directory(name) => format!("its volume {name} is a shared directory, which cannot be fenced"),
            Obstacle::StillWritten(name) => {
                format!("the storage has not lost contact with the writer of its volume {name}")
            }
            Obstacle::OnlyReaders => {
                "it only reads its claims, so the storage cannot tell whether it still runs".into()
            }
        };
        format!(
            "The pod stays on the unreachable node {node}, because {why}. If the node is switched off, run: kubectl taint node \
             {node} node.kubernetes.io/out-of-service=nodeshutdown:NoExecute"
        )
    }
}

#[derive(PartialEq, Eq, Debug)]
pub struct Release<'a> {
    /// The pods to delete without waiting for their kubelet.
    pub pods: Vec<&'a Value>,
    pub kept: Vec<(&'a Value, Obstacle)>,
    /// The new `status.volumesInUse`, if it changes.
    pub in_use: Option<Vec<&'a Value>>,
}

/// Whether something creates the pod again on another node.
fn is_replaced(pod: &Value) -> bool {
    let owners = items(&pod["metadata"]["ownerReferences"]);
    owners.iter().any(|owner| owner["controller"] == true && owner["kind"] != "DaemonSet" && owner["kind"] != "Node")
}

fn obstacle(pod: &Value, uses: &[(String, Use)], silent: &BTreeSet<String>) -> Option<Obstacle> {
    let of_volume = |(name, used): &(String, Use)| match used {
        Use::Volume(id) if !silent.contains(*id) => Some(Obstacle::StillWritten(name.clone())),
        Use::Volume(_) | Use::Reading => None,
        Use::Directory => Some(Obstacle::Directory(name.clone())),
        Use::Foreign => Some(Obstacle::Foreign(name.clone())),
    };
    // Another pod's silent volume shows that the storage has lost the node too.
    let without_evidence = silent.is_empty().then_some(Obstacle::OnlyReaders);
    (!is_replaced(pod)).then_some(Obstacle::NoController).or(uses.iter().find_map(of_volume)).or(without_evidence)
}

/// `silent` has the volumes that the unreachable node owns, and whose writers have lost contact with the storage too.
///
/// A pod is deleted only if all that it writes is silent, because nothing else would be fenced.
pub fn decide<'a>(
    driver: &str,
    node: &'a Value,
    pods: &'a [Value],
    claims: &Claims,
    silent: &BTreeSet<String>,
) -> Release<'a> {
    let (mut deleted, mut kept, mut needed) = (Vec::new(), Vec::new(), Vec::new());
    for pod in pods.iter().filter(|pod| !matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed"))) {
        let uses = claims.of(pod);
        match obstacle(pod, &uses, silent) {
            _ if uses.iter().all(|(_, used)| *used == Use::Foreign) => {}
            None => deleted.push(pod),
            Some(obstacle) => {
                kept.push((pod, obstacle));
                needed.extend(uses.into_iter().map(|(_, used)| used));
            }
        }
    }
    let released =
        Vec::from_iter(silent.iter().filter(|id| !needed.contains(&Use::Volume(id))).map(|id| unique_name(driver, id)));
    let before = items(&node["status"]["volumesInUse"]);
    let after = Vec::from_iter(before.iter().filter(|name| !released.iter().any(|gone| *name == gone)));
    Release { pods: deleted, kept, in_use: (after.len() < before.len()).then_some(after) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const DRIVER: &str = "two.csi.pstorage";

    fn pod(owner: &str, claims: &str) -> Value {
        let volumes =
            claims.split(' ').map(|claim| json!({ "name": claim, "persistentVolumeClaim": { "claimName": claim } }));
        let zone = json!({ "name": "zone", "hostPath": { "path": "/etc/localtime" } });
        let mounts = claims.split(' ').map(|claim| json!({ "name": claim }));
        let mounts = Vec::from_iter(mounts.chain([json!({ "name": "zone", "readOnly": true })]));
        json!({
            "metadata": { "namespace": "n", "ownerReferences": [{ "kind": owner, "controller": !owner.is_empty() }] },
            "spec": {
                "volumes": Vec::from_iter(volumes.chain([json!({ "projected": {} }), zone])),
                "containers": [{ "volumeMounts": mounts }],
            },
        })
    }

    #[test]
    fn the_attachments_of_a_deleted_node_are_found() {
        let leases = ["a", "b"].map(|name| json!({ "metadata": { "name": name } }));
        let mut heartbeats = Heartbeats::default();
        heartbeats.observe(&leases, Instant::now(), Duration::ZERO);
        assert!(!heartbeats.has_lost_node(&leases) && heartbeats.has_lost_node(&leases[..1]));
        let all = [("own", "a", None), ("other", "b", None), ("own", "b", Some("now")), ("own", "b", None)];
        let all = all.map(|(driver, node, deleted)| {
            json!({ "metadata": { "deletionTimestamp": deleted }, "spec": { "attacher": driver, "nodeName": node } })
        });
        assert_eq!(attachments_without_lease("own", &all, &leases[..1]), [&all[3]]);
    }

    #[test]
    fn only_pods_whose_writes_are_all_fenced_are_released() {
        let volumes = ["a", "b", "c", "d", "live", "models", "/shared"].map(|id| {
            let modes = [if id == "models" { "ReadOnlyMany" } else { "ReadWriteOnce" }];
            let csi = json!({ "driver": DRIVER, "volumeHandle": id });
            json!({ "spec": { "csi": csi, "accessModes": modes, "claimRef": { "namespace": "n", "name": id } }, "status": { "phase": "Bound" } })
        });
        let in_use = ["a", "b", "c", "d", "live", "unused"].map(|id| unique_name(DRIVER, id));
        let node = json!({ "status": { "volumesInUse": in_use } });
        let pods = [
            pod("StatefulSet", "a models"),
            pod("ReplicaSet", "b foreign"),
            pod("", "c"),
            pod("DaemonSet", "d"),
            pod("StatefulSet", "live"),
            pod("StatefulSet", "/shared"),
            pod("StatefulSet", "foreign"),
            pod("StatefulSet", "models"),
        ];
        let silent = ["a", "b", "c", "d", "unused"].map(String::from).into();
        let release = decide(DRIVER, &node, &pods, &Claims::new(DRIVER, &volumes), &silent);
        assert_eq!(release.pods, [&pods[0], &pods[7]]);
        let (foreign, directory) = (Obstacle::Foreign("foreign".into()), Obstacle::Directory("/shared".into()));
        assert_eq!(
            Vec::from_iter(release.kept.into_iter().map(|(_, obstacle)| obstacle)),
            [foreign, Obstacle::NoController, Obstacle::NoController, Obstacle::StillWritten("live".into()), directory]
        );
        assert_eq!(json!(release.in_use), json!(in_use[1..5]));
        let undecided = decide(DRIVER, &node, &pods, &Claims::new(DRIVER, &volumes), &BTreeSet::new());
        assert_eq!((undecided.pods, undecided.in_use), (vec![], None));
        assert_eq!(undecided.kept.last(), Some(&(&pods[7], Obstacle::OnlyReaders)));
        assert_eq!(volumes_of(DRIVER, &node).len(), 6);
        let other = decide("csi.pstorage", &node, &pods, &Claims::new("csi.pstorage", &volumes), &silent);
        assert_eq!(other, Release { pods: vec![], kept: vec![], in_use: None });
    }

    #[test]
    fn only_a_lease_that_was_seen_unchanged_counts() {
        let (mut heartbeats, start) = (Heartbeats::default(), Instant::now());
        let mut observe = |seconds, renewed: [u32; 2]| {
            let leases =
                [0, 1].map(|n| json!({ "metadata": { "name": n.to_string() }, "spec": { "renewTime": renewed[n] } }));
            heartbeats.observe(&leases, start + Duration::from_secs(seconds), Duration::from_secs(25))
        };
        assert_eq!([observe(100, [1, 1]), observe(124, [1, 2])].concat(), [""; 0]);
        assert_eq!(observe(125, [1, 2]), ["0"]);
        assert_eq!(observe(149, [3, 2]), ["1"]);
    }
}
