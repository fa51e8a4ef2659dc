//! Makes Kubernetes move the pods of a node that has failed.
//!
//! It only edits Kubernetes objects. Kubernetes then unpublishes the volumes, which fences the node, before it publishes them
//! elsewhere. A wrong verdict therefore restarts a pod, and cannot give a volume two writers. Several controllers can run this
//! at once, because each change names the version of the object that it is meant for.

mod deleted_nodes;

use crate::operations::repeat;
use crate::plan::attachment::place_of;
use crate::plan::driver::DriverName;
use crate::plan::names::{Prefix, Storage};
use crate::plan::release::{self, Claims, Heartbeats, Obstacle, items};
use anyhow::Result;
use hyper::Method;
use kube_api::Api;
use kube_api::Events;
use manage::Cluster;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// How often the pods are examined of an unreachable node from which no volume can be taken.
const EXPLAIN_INTERVAL: Duration = Duration::from_secs(60);

pub struct Failover {
    pub api: Api,
    pub cluster: Cluster,
    pub driver: DriverName,
    pub prefix: Prefix,
    /// How long a kubelet must have been silent.
    pub delay: Duration,
}

impl Failover {
    pub fn run(&self) -> ! {
        let (mut heartbeats, mut events, mut examined) =
            (Heartbeats::default(), Events::new(self.driver.as_str()), BTreeMap::new());
        // A node may have been deleted before this process started.
        let mut has_deleted_node = true;
        repeat("failover", || match self.api.get("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases") {
            Ok(leases) => {
                let leases = items(&leases["items"]);
                has_deleted_node |= heartbeats.has_lost_node(leases);
                let detached = if has_deleted_node { self.detach_from_deleted_nodes(leases) } else { Ok(false) };
                has_deleted_node = !matches!(detached, Ok(false));
                let silent = heartbeats.observe(leases, Instant::now(), self.delay);
                examined.retain(|node, time: &mut Instant| silent.contains(node) && time.elapsed() < EXPLAIN_INTERVAL);
                let failures = silent.iter().filter_map(|node| self.release(node, &mut events, &mut examined).err());
                failures.chain(detached.err()).map(|e| format!("{e:#}")).collect()
            }
            Err(e) => {
                // The kubelets may have been unable to reach the API server too.
                heartbeats = Heartbeats::default();
                has_deleted_node = true;
                vec![format!("{e:#}")]
            }
        })
    }

    /// Returns the volumes that the node owns, and whose writers the storage does not hear from either.
    fn silent_volumes(&self, node: &Value, name: &str) -> Result<BTreeSet<String>> {
        let (owner, mut silent) = (self.prefix.node_id(name)?, BTreeSet::new());
        for id in release::volumes_of(self.driver.as_str(), node) {
            if let Some(Storage::Volume(id)) = self.prefix.storage(id)
                && let Some(volume) = self.cluster.volumes().state(id)?
                && place_of(&volume.attachment, &owner).is_some()
                && !volume.has_responding_writer
            {
                silent.insert(volume.name);
            }
        }
        Ok(silent)
    }

    /// Returns false if the node has changed since it was read.
    fn change_status(&self, node: &Value, name: &str, status: Value) -> Result<bool> {
        let patch = json!({ "metadata": { "resourceVersion": node["metadata"]["resourceVersion"] }, "status": status });
        self.api.change(Method::PATCH, &format!("/api/v1/nodes/{name}/status"), &patch)
    }

    /// Takes the next steps for a node whose kubelet is silent. `examined` has the nodes whose pods were examined recently.
    fn release(&self, name: &str, events: &mut Events, examined: &mut BTreeMap<String, Instant>) -> Result<()> {
        let node = &self.api.get(&format!("/api/v1/nodes/{name}"))?;
        let (driver, silent) = (self.driver.as_str(), self.silent_volumes(node, name)?);
        if silent.is_empty() && examined.contains_key(name) {
            return Ok(());
        } else if let Some(conditions) = release::conditions_of_unreachable(driver, node).filter(|_| !silent.is_empty())
        {
            if self.change_status(node, name, json!({ "conditions": conditions }))? {
                tracing::warn!(
                    "node {name} has lost contact with Kubernetes and the storage, and is marked as unreachable"
                );
            }
            return Ok(());
        } else if !release::is_tainted(node) {
            return Ok(());
        }
        examined.insert(name.into(), Instant::now());
        let pods = self.api.get(&format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{name}"))?;
        let volumes = self.api.get("/api/v1/persistentvolumes?resourceVersion=0")?;
        let release = release::decide(
            driver,
            node,
            items(&pods["items"]),
            &Claims::new(driver, items(&volumes["items"])),
            &silent,
        );
        for metadata in release.pods.iter().map(|pod| &pod["metadata"]) {
            let [namespace, pod] = ["namespace", "name"].map(|key| metadata[key].as_str().unwrap_or_default());
            let options = json!({ "gracePeriodSeconds": 0, "preconditions": { "uid": metadata["uid"] } });
            if self.api.change(Method::DELETE, &format!("/api/v1/namespaces/{namespace}/pods/{pod}"), &options)? {
                tracing::warn!("deleted pod {namespace}/{pod}, because its node {name} has failed");
            }
        }
        // Kubernetes would otherwise wait six minutes for the kubelet to unmount them.
        if let Some(in_use) = release.in_use
            && self.change_status(node, name, json!({ "volumesInUse": in_use }))?
        {
            tracing::warn!("released volumes of the failed node {name}");
        }
        let explain = |(pod, obstacle): &(&Value, Obstacle)| {
            events.warn(&self.api, ("Pod", &pod["metadata"]), "FailoverBlocked", &obstacle.explain(name))
        };
        release.kept.iter().try_for_each(explain)
    }
}
