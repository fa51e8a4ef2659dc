//! Decides what a volume or directory records about its claim.

use super::capability::{Capability, Form};
use super::release::items;
use manage::volumes::Claim;
use serde_json::Value;
use std::collections::{BTreeMap, HashMap};

/// Returns `None` unless the provisioner runs with `--extra-create-metadata`. A request names neither the class nor the reclaim policy.
pub fn from_request(parameters: &HashMap<String, String>, capabilities: &[Capability]) -> Option<Claim> {
    let (get, first) = (|key| parameters.get(&format!("csi.storage.k8s.io/{key}")).cloned(), capabilities.first()?);
    Some(Claim {
        namespace: get("pvc/namespace")?,
        name: get("pvc/name")?,
        persistent_volume: get("pv/name")?,
        access_modes: capabilities.iter().map(|capability| capability.kubernetes_mode().into()).collect(),
        is_block: first.form == Form::Block,
        file_system: if let Form::Local(kind) = first.form { Some(kind.name().into()) } else { None },
        mount_options: first.mount_options.clone(),
        ..Claim::default()
    })
}

fn from_persistent_volume(volume: &Value) -> Claim {
    let (spec, text) = (&volume["spec"], |value: &Value| value.as_str().map(String::from));
    let texts = |key: &str| items(&spec[key]).iter().filter_map(text).collect();
    Claim {
        namespace: text(&spec["claimRef"]["namespace"]).unwrap_or_default(),
        name: text(&spec["claimRef"]["name"]).unwrap_or_default(),
        persistent_volume: text(&volume["metadata"]["name"]).unwrap_or_default(),
        access_modes: texts("accessModes"),
        is_block: spec["volumeMode"] == "Block",
        file_system: text(&spec["csi"]["fsType"]),
        mount_options: texts("mountOptions"),
        storage_class: Some(text(&spec["storageClassName"]).unwrap_or_default()),
        attributes_class: text(&spec["volumeAttributesClassName"]),
        reclaim_policy: text(&spec["persistentVolumeReclaimPolicy"]),
        is_released: spec["claimRef"].is_null()
            || matches!(volume["status"]["phase"].as_str(), Some("Released" | "Failed")),
        recorded: 0,
    }
}

/// Returns the claims by volume id. Of several PersistentVolumes with one id, the oldest that has a claim counts.
pub fn from_persistent_volumes<'a>(driver: &str, all: &'a [Value]) -> BTreeMap<&'a str, Claim> {
    let own = all.iter().filter(|volume| volume["spec"]["csi"]["driver"] == driver);
    let mut own = Vec::from_iter(own.map(|volume| (volume, from_persistent_volume(volume))));
    own.sort_by_key(|&(volume, ref claim)| (claim.is_released, volume["metadata"]["creationTimestamp"].as_str()));
    let mut claims = BTreeMap::new();
    for (volume, claim) in own {
        claims.entry(volume["spec"]["csi"]["volumeHandle"].as_str().unwrap_or_default()).or_insert(claim);
    }
    claims
}

/// Returns the name of a PersistentVolume that waits for a claim of this name. One that has had its claim has that claim's id.
pub fn reserved_volume<'a>(driver: &str, all: &'a [Value], claim: &Claim) -> Option<&'a str> {
    let is_reserved = |volume: &&Value| {
        let (spec, reference) = (&volume["spec"], &volume["spec"]["claimRef"]);
        let has_name = reference["namespace"] == claim.namespace && reference["name"] == claim.name;
        spec["csi"]["driver"] == driver && has_name && reference["uid"].is_null()
    };
    all.iter().find(is_reserved)?["metadata"]["name"].as_str()
}

/// Returns the record to write, if it differs from the old one. A PersistentVolume without a claim keeps the name of its last.
pub fn update(old: Option<Claim>, seen: &Claim) -> Option<Claim> {
    let Claim { namespace, name, .. } = if seen.name.is_empty() { old.clone()? } else { seen.clone() };
    let new = Claim { namespace, name, recorded: old.as_ref().map_or(0, |old| old.recorded), ..seen.clone() };
    Some(new).filter(|new| old.as_ref() != Some(new))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_bound_volume_of_this_driver_counts() {
        let all = [("other", "Bound", "x"), ("own", "Released", "y"), ("own", "Bound", "z")].map(|(driver, phase, name)| {
            let spec = json!({ "csi": { "driver": driver, "volumeHandle": "v" }, "claimRef": { "namespace": "n", "name": name } });
            json!({ "spec": spec, "status": { "phase": phase } })
        });
        assert_eq!(from_persistent_volumes("own", &all)["v"].to_string(), "n/z");
        assert_eq!(from_persistent_volumes("own", &all[..2])["v"].to_string(), "n/y (released)");
    }

    #[test]
    fn a_volume_is_reserved_until_it_has_been_bound() {
        let claim = Claim { namespace: "n".into(), name: "a".into(), ..Claim::default() };
        let find = |driver: &str, reference: Value| {
            let spec = json!({ "csi": { "driver": driver }, "claimRef": reference });
            reserved_volume("own", &[json!({ "metadata": { "name": "p" }, "spec": spec })], &claim).map(String::from)
        };
        assert_eq!(find("own", json!({ "namespace": "n", "name": "a" })), Some("p".into()));
        assert_eq!(find("other", json!({ "namespace": "n", "name": "a" })), None);
        assert_eq!(find("own", json!({ "namespace": "m", "name": "a" })), None);
        assert_eq!(find("own", json!({ "namespace": "n", "name": "a", "uid": "1" })), None);
    }

    #[test]
    fn only_a_change_is_written() {
        let seen = Claim { namespace: "n".into(), name: "a".into(), ..Claim::default() };
        let (old, unbound) = (Claim { recorded: 7, ..seen.clone() }, from_persistent_volume(&json!({})));
        assert_eq!(update(None, &seen), Some(seen.clone()));
        assert_eq!([update(Some(old.clone()), &seen), update(None, &unbound)], [None, None]);
        assert_eq!(update(Some(old), &unbound).unwrap().to_string(), "n/a (released)");
    }
}
