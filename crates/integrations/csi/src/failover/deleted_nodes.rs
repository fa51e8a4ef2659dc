//! Detaches the volumes of nodes that have been deleted.
//!
//! If a node is deleted before its kubelet has reported an unmount, Kubernetes waits six minutes for that report. That is common at the
//! end of a drain. Within a minute, Kubernetes notices that a VolumeAttachment is gone, and then attaches its volume elsewhere.

use super::Failover;
use crate::plan::names::Storage;
use crate::plan::release::{attachments_without_lease, items};
use anyhow::Result;
use hyper::Method;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

const ATTACHMENTS: &str = "/apis/storage.k8s.io/v1/volumeattachments";

fn has_claim(pod: &Value) -> bool {
    let is_claim = |volume: &Value| volume.get("persistentVolumeClaim").or(volume.get("ephemeral")).is_some();
    items(&pod["spec"]["volumes"]).iter().any(is_claim)
}

impl Failover {
    /// Returns whether any of them remains. Deleting a VolumeAttachment fences its node, as every unpublish does.
    pub(super) fn detach_from_deleted_nodes(&self, leases: &[Value]) -> Result<bool> {
        let (all, mut has_remaining) = (self.api.get(&format!("{ATTACHMENTS}?resourceVersion=0"))?, false);
        for attachment in attachments_without_lease(self.driver.as_str(), items(&all["items"]), leases) {
            let (metadata, spec) = (&attachment["metadata"], &attachment["spec"]);
            let [name, node, volume] = [&metadata["name"], &spec["nodeName"], &spec["source"]["persistentVolumeName"]]
                .map(|text| text.as_str().unwrap_or_default());
            if self.api.find::<IgnoredAny>(&format!("/api/v1/nodes/{node}"))?.is_some() {
                continue;
            }
            let volume = self.api.find::<Value>(&format!("/api/v1/persistentvolumes/{volume}"))?.unwrap_or_default();
            // A directory can be attached to several nodes, so no pod waits for it.
            let id = volume["spec"]["csi"]["volumeHandle"].as_str().unwrap_or_default();
            let Some(Storage::Volume(id)) = self.prefix.storage(id) else { continue };
            // Kubernetes would attach the volume again until it has removed the node's pods. The machine may still be running them.
            let pods = self.api.get(&format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{node}"))?;
            if items(&pods["items"]).iter().any(has_claim)
                || self.cluster.volumes().state(id)?.is_some_and(|volume| volume.has_responding_writer)
            {
                has_remaining = true;
                continue;
            }
            let options = json!({ "preconditions": { "uid": metadata["uid"] } });
            if self.api.change(Method::DELETE, &format!("{ATTACHMENTS}/{name}"), &options)? {
                tracing::warn!("detaching volume {id} from node {node}, which has been deleted");
            }
        }
        Ok(has_remaining)
    }
}
