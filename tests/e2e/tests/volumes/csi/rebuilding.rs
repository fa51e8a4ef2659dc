//! What the driver needs after Kubernetes has been rebuilt: the records of the claims, and the servers' new addresses.

use super::claim::{BLOCK, Claim, capability, creation};
use super::driver::{Crashes, Driver, Keys};
use super::{from_snapshot, with_driver};
use anyhow::Result;
use bpfman_csi::v1::volume_capability::access_mode::Mode::*;
use bpfman_csi::v1::*;
use serde_json::{Value, json};
use std::fs;
use testkit::manual_cluster::TIMEOUT;
use testkit::process::wait_until;

/// Adds what the provisioner passes with `--extra-create-metadata`.
fn create<'a>(d: &'a Driver, claim: &str, mut request: CreateVolumeRequest) -> Result<Claim<'a>> {
    let metadata = [("pvc/namespace", "shop"), ("pvc/name", claim), ("pv/name", &request.name)];
    request.parameters.extend(metadata.map(|(key, value)| (format!("csi.storage.k8s.io/{key}"), value.into())));
    Claim::create(d, request)
}

#[test]
fn recorded_claims_are_listed_and_printed() -> Result<()> {
    with_driver("csi-records", Keys::ScopedWithDirectories, Crashes::Never, |d| {
        let json = |command| anyhow::Ok(d.cluster.ok(command)?.parse::<Value>()?);
        assert_eq!(json("csi print-volumes --json")?["items"], json!([]));
        let db = create(d, "db", creation("pvc-1", 16, capability("ext4", SingleNodeSingleWriter), None))?;
        let media = create(d, "media", creation("pvc-2", 8, capability("", MultiNodeMultiWriter), None))?;
        let snapshot_id = db.snapshot("s")?;
        let restore = |name| creation(name, 32, capability(BLOCK, SingleNodeMultiWriter), from_snapshot(&snapshot_id));
        let (raw, unrecorded) = (create(d, "raw", restore("pvc-3"))?, Claim::create(d, restore("pvc-4"))?);
        media.expand("a", 1024)?;

        for command in ["volume list", "volume info k8s-pvc-1"] {
            assert_eq!(d.cluster.ok(command)?.matches("shop/db").count(), 1, "{command}");
        }
        assert_eq!(json("volume list --json")?["volumes"][0]["claim"]["namespace"], "shop");
        assert_eq!(json("volume info k8s-pvc-3 --json")?["claim"]["name"], "raw");

        let printed = json("csi print-volumes --json --driver-name two.csi.pstorage")?;
        let field =
            |path| Value::from_iter(printed["items"].as_array().unwrap().iter().map(|v| json!(v.pointer(path))));
        assert_eq!(field("/metadata/name"), json!(["pvc-1", "pvc-2", "pvc-3"]));
        assert_eq!(field("/spec/claimRef/name"), json!(["db", "media", "raw"]));
        assert_eq!(field("/spec/csi/volumeHandle"), json!([db.id, media.id, raw.id]));
        assert_eq!(field("/spec/csi/fsType"), json!(["ext4", null, null]));
        assert_eq!(field("/spec/capacity/storage"), json!(["16Mi", "1Gi", "32Mi"]));
        assert_eq!(field("/spec/accessModes/0"), json!(["ReadWriteOncePod", "ReadWriteMany", "ReadWriteOnce"]));
        assert_eq!(field("/spec/volumeMode"), json!(["Filesystem", "Filesystem", "Block"]));
        assert_eq!(field("/spec/csi/driver")[0], "two.csi.pstorage");

        // The volume remains for its snapshot, but must not come back.
        db.delete()?;
        let yaml = d.cluster.sh("pstorage csi print-volumes --claims 2>&1")?;
        assert_eq!(yaml.matches("\nkind: \"PersistentVolumeClaim\"\n").count(), 2, "{yaml}");
        assert!(yaml.contains("`k8s-pvc-4` is left out") && !yaml.contains("pvc-1"), "{yaml}");
        d.ok::<_, ()>(super::CONTROLLER, DeleteSnapshotRequest { snapshot_id, ..Default::default() })?;
        [media, raw, unrecorded].iter().try_for_each(Claim::delete)
    })
}

#[test]
fn the_claims_of_a_lost_cluster_come_back_with_its_definitions() -> Result<()> {
    with_driver("csi-lost", Keys::ScopedWithDirectories, Crashes::Never, |d| {
        let db = create(d, "db", creation("pvc-1", 16, capability(BLOCK, SingleNodeWriter), None))?;
        let media = create(d, "media", creation("pvc-2", 8, capability("", MultiNodeMultiWriter), None))?;
        d.cluster.sh("mkdir nas; echo hunter2 | pstorage backup target add nas nas -P
            for what in k8s-pvc-1 /kubernetes/k8s-pvc-2 --metadata; do pstorage backup create $what; done")?;
        let new = crate::restore_several::successor("csi-lost-new", &d.cluster)?;
        new.ok("backup restore --all --definitions")?;
        let printed = new.json("csi print-volumes --claims")?;
        assert_eq!(printed["items"].as_array().map(Vec::len), Some(4), "{printed}");
        assert_eq!(printed, d.cluster.json("csi print-volumes --claims")?);
        [db, media].iter().try_for_each(Claim::delete)
    })
}

#[test]
fn a_running_plugin_follows_the_stored_servers() -> Result<()> {
    with_driver("csi-moved", Keys::Scoped, Crashes::Never, |d| {
        d.node_options += " --state . --topology --driver-name two.csi.pstorage";
        let store = |address: String| {
            fs::write(d.cluster.path("servers.json"), json!({ "bootstrap": [], "addresses": [address] }).to_string())
        };
        store(format!("{}:9", d.cluster.address(1)))?;
        fs::create_dir_all(d.cluster.path("a"))?;
        fs::write(d.cluster.path("a/location"), "north.0.0")?;
        let info: NodeGetInfoResponse = d.ok("a", NodeGetInfoRequest {})?;
        let segments = info.accessible_topology.unwrap().segments;
        assert_eq!(json!(segments), json!({ "two.csi.pstorage/available": "true", "two.csi.pstorage/zone": "north" }));
        store(d.cluster.address(1).to_string())?;
        let claim = create(d, "db", creation("pvc-1", 32, capability("ext4", SingleNodeWriter), None))?;
        let starts = || fs::read_to_string(d.cluster.path("a.log")).unwrap().matches("Serving").count();
        wait_until("the plug-in to restart", TIMEOUT, || starts() == 2)?;
        let report = d.cluster.ok(&format!("csi helper write-and-read {}", claim.start_pod("a")?.display()))?;
        assert!(report.contains("4 MiB"), "{report}");
        claim.stop_pod("a")?;
        claim.delete()
    })
}
