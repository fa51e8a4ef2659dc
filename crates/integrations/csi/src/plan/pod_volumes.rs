//! Decides whether a pod that runs twice could corrupt one of its volumes. After a failover, the old pod may still be running.

use super::release::items;
use serde_json::Value;

/// What a pod can change through a type of volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Writes {
    /// The content is generated, or belongs to this one pod.
    NothingShared,
    /// The source has no flag of its own, so only the containers' mounts can forbid writes.
    UnlessMountedReadOnly,
    /// The source's `readOnly` overrides the containers' mounts.
    UnlessReadOnly,
}

/// The fields of `VolumeSource` in Kubernetes 1.34. A later type counts as [`Writes::UnlessMountedReadOnly`].
const TYPES: [(Writes, &[&str]); 3] = [
    (Writes::NothingShared, &["configMap", "downwardAPI", "emptyDir", "gitRepo", "image", "projected", "secret"]),
    (Writes::UnlessMountedReadOnly, &["ephemeral", "flocker", "hostPath", "photonPersistentDisk", "vsphereVolume"]),
    (
        Writes::UnlessReadOnly,
        &[
            "awsElasticBlockStore",
            "azureDisk",
            "azureFile",
            "cephfs",
            "cinder",
            // An inline volume can lead to shared storage, as with SMB.
            "csi",
            "fc",
            "flexVolume",
            "gcePersistentDisk",
            "glusterfs",
            "iscsi",
            "nfs",
            "persistentVolumeClaim",
            "portworxVolume",
            "quobyte",
            "rbd",
            "scaleIO",
            "storageos",
        ],
    ),
];

/// Whether the pod can change data in `volume` that its successor would use too.
pub fn may_write(pod: &Value, volume: &Value) -> bool {
    let source = |(writes, types): &(Writes, &[&str])| Some((*writes, types.iter().find_map(|name| volume.get(name))?));
    match TYPES.iter().find_map(source) {
        Some((Writes::NothingShared, _)) => false,
        Some((Writes::UnlessReadOnly, source)) if source["readOnly"] == true => false,
        _ => has_writable_mount(pod, &volume["name"]),
    }
}

/// A raw device cannot be given to a container as read-only.
fn has_writable_mount(pod: &Value, name: &Value) -> bool {
    let lists = ["initContainers", "containers", "ephemeralContainers"];
    let containers = lists.iter().flat_map(|list| items(&pod["spec"][list]));
    let mut mounts = containers.flat_map(|one| items(&one["volumeMounts"]).iter().chain(items(&one["volumeDevices"])));
    mounts.any(|mount| mount["name"] == *name && mount["readOnly"] != true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn writes(kind: &str, source: Value, spec: Value) -> bool {
        may_write(&json!({ "spec": spec }), &json!({ "name": "v", kind: source }))
    }

    fn mounted(is_read_only: bool) -> Value {
        json!([{ "volumeMounts": [{ "name": "other" }, { "name": "v", "readOnly": is_read_only }] }])
    }

    #[test]
    fn no_type_of_volume_is_written_through_a_read_only_mount() {
        for kind in TYPES.iter().flat_map(|(_, types)| *types).chain(&["laterType"]) {
            assert!(!writes(kind, json!({}), json!({ "containers": mounted(true) })), "{kind}");
            assert!(!writes(kind, json!({}), json!({ "containers": [{}] })), "{kind} is not mounted");
        }
    }

    #[test]
    fn a_writable_mount_counts_unless_the_source_forbids_writes() {
        let spec = || json!({ "containers": mounted(false) });
        for kind in ["hostPath", "nfs", "csi", "persistentVolumeClaim", "ephemeral", "laterType"] {
            assert!(writes(kind, json!({}), spec()), "{kind}");
        }
        for kind in ["nfs", "csi", "persistentVolumeClaim"] {
            assert!(!writes(kind, json!({ "readOnly": true }), spec()), "{kind}");
        }
        for kind in ["emptyDir", "gitRepo", "secret"] {
            assert!(!writes(kind, json!({}), spec()), "{kind}");
        }
    }

    #[test]
    fn any_container_can_be_the_writer() {
        for list in ["initContainers", "ephemeralContainers"] {
            assert!(writes("hostPath", json!({}), json!({ "containers": mounted(true), list: mounted(false) })));
        }
        let device = json!({ "containers": [{ "volumeDevices": [{ "name": "v" }] }] });
        assert!(writes("persistentVolumeClaim", json!({}), device));
    }
}
