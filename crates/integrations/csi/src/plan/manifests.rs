//! Turns the recorded claims back into Kubernetes objects.

use manage::volumes::Claim;
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// No claim has this id, so Kubernetes marks the PersistentVolume as released, and binds it to none.
const DELETED_CLAIM: &str = "00000000-0000-0000-0000-000000000000";

#[derive(Clone)]
pub struct Recorded {
    pub id: String,
    pub size: u64,
    pub claim: Claim,
}

pub struct Manifests<'a> {
    pub driver: &'a str,
    /// For a record that does not have its class yet.
    pub default_class: &'a str,
    pub has_claims: bool,
}

impl Manifests<'_> {
    /// If several records name one claim, that claim has been deleted and created again, so the latest record counts.
    pub fn objects(&self, mut all: Vec<Recorded>) -> Vec<Value> {
        all.sort_by_key(|Recorded { claim, .. }| {
            (claim.namespace.clone(), claim.name.clone(), Reverse(claim.recorded))
        });
        let (mut bound, mut objects) = (BTreeSet::new(), Vec::new());
        for volume @ Recorded { claim, .. } in &all {
            let is_bound = !claim.is_released && bound.insert((&claim.namespace, &claim.name));
            objects.push(self.persistent_volume(volume, is_bound));
            objects.extend((is_bound && self.has_claims).then(|| self.claim(volume)));
        }
        objects
    }

    /// The fields in which a claim must match its volume.
    fn common_spec(&self, claim: &Claim) -> Value {
        let mut spec = json!({
            "accessModes": claim.access_modes,
            "volumeMode": if claim.is_block { "Block" } else { "Filesystem" },
            "storageClassName": claim.storage_class.as_deref().unwrap_or(self.default_class),
        });
        if let Some(class) = &claim.attributes_class {
            spec["volumeAttributesClassName"] = json!(class);
        }
        spec
    }

    fn persistent_volume(&self, Recorded { id, size, claim }: &Recorded, is_bound: bool) -> Value {
        let mut spec = self.common_spec(claim);
        spec["capacity"] = storage(*size);
        spec["claimRef"] = json!({ "namespace": claim.namespace, "name": claim.name });
        spec["csi"] = json!({ "driver": self.driver, "volumeHandle": id });
        // Applying the output must never delete a volume.
        let policy = claim.reclaim_policy.as_deref().filter(|_| is_bound);
        spec["persistentVolumeReclaimPolicy"] = policy.unwrap_or("Retain").into();
        if !is_bound {
            spec["claimRef"]["uid"] = DELETED_CLAIM.into();
        }
        if let Some(kind) = &claim.file_system {
            spec["csi"]["fsType"] = json!(kind);
        }
        if !claim.mount_options.is_empty() {
            spec["mountOptions"] = json!(claim.mount_options);
        }
        // The provisioner deletes only volumes with this annotation.
        let annotations = json!({ "pv.kubernetes.io/provisioned-by": self.driver });
        let metadata = json!({ "name": claim.persistent_volume, "annotations": annotations });
        json!({ "apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": spec })
    }

    fn claim(&self, Recorded { size, claim, .. }: &Recorded) -> Value {
        let mut spec = self.common_spec(claim);
        spec["resources"] = json!({ "requests": storage(*size) });
        spec["volumeName"] = json!(claim.persistent_volume);
        let metadata = json!({ "namespace": claim.namespace, "name": claim.name });
        json!({ "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec })
    }
}

fn storage(size: u64) -> Value {
    let units = [(40, "Ti"), (30, "Gi"), (20, "Mi"), (10, "Ki")];
    let (shift, unit) = units.into_iter().find(|(shift, _)| size.trailing_zeros() >= *shift).unwrap_or((0, ""));
    json!({ "storage": format!("{}{unit}", size >> shift) })
}

/// Values are written as JSON, which is valid in YAML. The keys are this module's own, and need no quotes.
pub fn to_yaml(object: &Value, indent: usize) -> String {
    let line = |(key, value): (&String, &Value)| match value {
        Value::Object(_) => format!("{:indent$}{key}:\n{}", "", to_yaml(value, indent + 2)),
        _ => format!("{:indent$}{key}: {value}\n", ""),
    };
    object.as_object().into_iter().flatten().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::claims::from_persistent_volumes;

    const MANIFESTS: Manifests = Manifests { driver: "d", default_class: "default", has_claims: true };
    /// The stored format.
    const RECORD: &str = r#"{"namespace":"n","name":"c","persistent_volume":"p","access_modes":["ReadWriteOncePod"],
        "is_block":false,"file_system":"ext4","mount_options":["noatime"],"storage_class":"","attributes_class":"gold",
        "reclaim_policy":"Delete","is_released":false,"recorded":0}"#;

    fn volume(id: &str, recorded: u64, is_released: bool) -> Recorded {
        let claim = Claim { recorded, is_released, ..serde_json::from_str(RECORD).unwrap() };
        Recorded { id: id.into(), size: 1536 << 20, claim }
    }

    #[test]
    fn a_printed_volume_is_recorded_as_before() {
        let objects = MANIFESTS.objects(vec![volume("a", 0, false)]);
        assert_eq!(json!(from_persistent_volumes("d", &objects)["a"]), RECORD.parse::<Value>().unwrap());
        assert_eq!(to_yaml(&objects[1]["spec"]["resources"], 0), "requests:\n  storage: \"1536Mi\"\n");
    }

    #[test]
    fn a_claim_gets_its_latest_volume_and_the_others_are_retained() {
        let objects =
            MANIFESTS.objects(vec![volume("old", 1, false), volume("new", 2, false), volume("released", 3, true)]);
        let field = |path| Value::from_iter(objects.iter().map(|object| json!(object["spec"].pointer(path))));
        assert_eq!(field("/csi/volumeHandle"), json!(["released", "new", null, "old"]));
        assert_eq!(field("/persistentVolumeReclaimPolicy"), json!(["Retain", "Delete", null, "Retain"]));
        assert_eq!(field("/claimRef/uid"), json!([DELETED_CLAIM, null, null, DELETED_CLAIM]));
    }
}
