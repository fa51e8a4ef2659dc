//! Failures of devices, mounts, keys and the cluster, in the order of calls that the kubelet really uses.

use super::*;

#[test]
fn a_pod_that_replaces_another_gets_a_working_file_system() -> Result<()> {
    with_driver("csi-replace", Keys::Scoped, Crashes::Never, |d| {
        let claim = new_claim(d, "db", 1, "xfs", SingleNodeMultiWriter)?;
        let pod = claim.start_pod("a")?;
        write_durably(&pod.join("rows"), "1")?;
        d.kill_volumes("a")?;
        let early = claim.publication("a");
        let early = NodePublishVolumeRequest { target_path: format!("{}2", early.target_path), ..early };
        d.refused("a", early, Code::FailedPrecondition, "delete that pod");
        claim.replace_pod("a")?;
        ensure!(fs::read(pod.join("rows"))? == b"1");
        write_durably(&pod.join("rows"), "2")?;
        d.cluster.sh(&format!("xfs_io -x -c shutdown {}", pod.display()))?;
        claim.await_problem("a", "stopped after an error")?;
        claim.replace_pod("a")?;
        ensure!(fs::read(pod.join("rows"))? == b"2" && claim.statistics("a")?.1.is_none());
        claim.stop_pod("a").and_then(|()| claim.delete())
    })
}

#[test]
fn a_directory_is_mounted_again_when_its_process_dies() -> Result<()> {
    with_driver("csi-remount", Keys::ScopedWithDirectories, Crashes::Never, |d| {
        let claim = new_claim(d, "shared", 1, "", MultiNodeMultiWriter)?;
        let writer = claim.start_pod("a")?.join("file");
        let target_path = format!("{}2", claim.publication("a").target_path);
        let reader = Path::new(&target_path).join("file");
        let request =
            NodePublishVolumeRequest { target_path: target_path.clone(), readonly: true, ..claim.publication("a") };
        d.ok::<_, ()>("a", request)?;
        write_durably(&writer, "old")?;
        let held = File::open(&writer)?;
        d.kill_volumes("a")?;
        let works = |path| fs::read(path).is_ok_and(|text| text == b"old");
        wait_until("the pods' paths to work again", TIMEOUT, || works(&writer) && works(&reader))?;
        write_durably(&writer, "new")?;
        ensure!(fs::read(&reader)? == b"new");
        ensure!(write_durably(&reader, "not").is_err_and(|e| e.kind() == ErrorKind::ReadOnlyFilesystem));
        drop(held);
        d.ok::<_, ()>("a", NodeUnpublishVolumeRequest { volume_id: claim.id.clone(), target_path })?;
        claim.stop_pod("a").and_then(|()| claim.delete())
    })
}

#[test]
fn a_block_volume_can_be_read_only_for_its_pod() -> Result<()> {
    with_driver("csi-protected", Keys::Scoped, Crashes::Never, |d| write_protection(d))
}

pub fn write_protection(d: &Driver) -> Result<()> {
    let claim = new_claim(d, "disk", 4, BLOCK, SingleNodeMultiWriter)?;
    let (device, writable) = (claim.start_pod("a")?, claim.publication("a"));
    let second = format!("{}2", writable.target_path);
    let read_only = NodePublishVolumeRequest { readonly: true, ..writable.clone() };
    write_durably(&device, "kept")?;
    let beside = NodePublishVolumeRequest { target_path: second, ..read_only.clone() };
    d.refused("a", beside, Code::FailedPrecondition, "writable for another");
    claim.unpublish("a")?;
    d.ok::<_, ()>("a", read_only)?;
    ensure!(write_durably(&device, "none").is_err() && head(&device)? == *b"kept");
    claim.replace_pod("a")?;
    write_durably(&device, "more")?;
    claim.stop_pod("a").and_then(|()| claim.delete())
}

#[test]
fn either_node_of_a_shared_block_volume_gets_a_new_device() -> Result<()> {
    with_driver("csi-shared", Keys::Scoped, Crashes::Never, |d| {
        let claim = new_claim(d, "disk", 4, BLOCK, MultiNodeMultiWriter)?;
        let [a, b] = [claim.start_pod("a")?, claim.start_pod("b")?];
        for node in ["a", "b", "a"] {
            d.kill_volumes(node)?;
            claim.replace_pod(node)?;
            write_durably(&a, "left").and_then(|()| write_durably(&b, "over"))?;
        }
        claim.stop_pod("b")?;
        write_durably(&a, "last")?;
        claim.stop_pod("a").and_then(|()| claim.delete())
    })
}

#[test]
fn a_volume_without_space_is_reported_and_not_formatted() -> Result<()> {
    with_driver("csi-space", Keys::Scoped, Crashes::Never, |d| {
        let request = creation("wide", 1, capability("", SingleNodeWriter), None);
        let parameters = [("replicas".into(), "3:2".into())].into();
        let wide = CreateVolumeRequest { parameters, ..request.clone() };
        d.refused(CONTROLLER, wide, Code::ResourceExhausted, "too few chunk servers");
        let mut claim = Claim::create(d, request)?;
        d.cluster.ok("volume set k8s-wide --replicas 3:2")?;
        claim.attach("a")?;
        d.refused("a", claim.staging("a"), Code::ResourceExhausted, "too few chunk servers");
        ensure!(d.mappings("a")?.is_empty(), "a refusal has left a device");
        let reply: ControllerGetVolumeResponse =
            d.ok(CONTROLLER, ControllerGetVolumeRequest { volume_id: claim.id.clone() })?;
        ensure!(reply.status.and_then(|status| status.volume_condition).is_some_and(|condition| condition.abnormal));
        claim.capability = capability(BLOCK, SingleNodeWriter);
        claim.start_pod("a")?;
        claim.await_problem("a", "too few chunk servers")?;
        claim.stop_pod("a").and_then(|()| claim.delete())
    })
}

#[test]
fn running_volumes_use_a_key_that_was_created_again() -> Result<()> {
    with_driver("csi-key", Keys::Scoped, Crashes::Never, |d| {
        let claim = new_claim(d, "disk", 4, BLOCK, SingleNodeWriter)?;
        let device = claim.start_pod("a")?;
        d.cluster.sh(
            "pstorage key revoke node; pstorage key create node --volumes 'k8s-*' -o new.key; mv new.key node.key",
        )?;
        let writer = std::thread::spawn(move || write_durably(&device, "text"));
        wait_until("the write", TIMEOUT, || writer.is_finished())?;
        writer.join().unwrap()?;
        claim.stop_pod("a").and_then(|()| claim.delete())
    })
}

#[test]
fn neither_a_lost_quorum_nor_the_loss_of_the_bootstrap_host_is_final() -> Result<()> {
    with_driver("csi-quorum", Keys::Scoped, Crashes::Never, |d| {
        (2..=3).try_for_each(|n| d.cluster.add_mds(n, ""))?;
        d.cluster.wait_healthy(3, 1)?;
        d.node_options += &format!(" -b {}", d.cluster.address(1));
        new_claim(d, "disk", 4, BLOCK, SingleNodeWriter)?.start_pod("a")?;
        d.cluster.kill("mds2 mds3")?;
        let claim = Claim::existing(d, "k8s-disk", capability(BLOCK, SingleNodeWriter));
        claim.await_problem("a", "no quorum")?;
        d.cluster.start("mds2").and_then(|()| d.cluster.start("mds3"))?;
        d.cluster.wait_healthy(3, 1)?;
        d.cluster.sh(&format!(
            "for dir in etc controller; do echo {} | tee -a $dir/clusters/*/bs.list; done",
            d.cluster.address(2)
        ))?;
        d.cluster.kill("mds1")?;
        let claim = Claim::existing(d, "k8s-disk", capability(BLOCK, SingleNodeWriter));
        claim.stop_pod("a")?;
        write_durably(&claim.start_pod("a")?, "text")?;
        claim.stop_pod("a").and_then(|()| claim.delete())
    })
}

#[test]
#[ignore = "takes long; run by `cargo xtask soak csi`"]
fn a_claim_can_be_restored_from_its_own_snapshot_for_ever() -> Result<()> {
    with_driver("csi-chain", Keys::Scoped, Crashes::Never, |d| {
        let mut claim = new_claim(d, "0", 4, BLOCK, SingleNodeWriter)?;
        write_durably(&claim.start_pod("a")?, "kept")?;
        claim.stop_pod("a")?;
        // A chain of clones ends at 64.
        for generation in 1..=70 {
            let snapshot_id = claim.snapshot(&format!("s{generation}"))?;
            let request = creation(&generation.to_string(), 4, claim.capability.clone(), from_snapshot(&snapshot_id));
            std::mem::replace(&mut claim, Claim::create(d, request)?).delete()?;
            d.ok::<_, ()>(CONTROLLER, DeleteSnapshotRequest { snapshot_id, ..Default::default() })?;
        }
        ensure!(head(&claim.start_pod("a")?)? == *b"kept");
        claim.stop_pod("a").and_then(|()| claim.delete())
    })
}

#[test]
fn a_class_gets_its_encoding_if_the_failure_domains_hold_it() -> Result<()> {
    with_driver("csi-encoding", Keys::Scoped, Crashes::Never, |d| {
        let request = |more: &[(&str, &str)]| {
            let all = [("encoding", "2+1"), ("encodeAfter", "2h")].into_iter().chain(more.iter().copied());
            let parameters = all.map(|(name, value)| (name.into(), value.into())).collect();
            CreateVolumeRequest { parameters, ..creation("cold", 16, capability("", SingleNodeWriter), None) }
        };
        d.refused(CONTROLLER, request(&[]), Code::InvalidArgument, "needs 3 failure domains, but the cluster has 1");
        d.cluster.add_cs(2).and_then(|()| d.cluster.add_cs(3))?;
        d.cluster.wait_healthy(1, 3)?;
        d.refused(CONTROLLER, request(&[("replicas", "3")]), Code::InvalidArgument, "allowLessRedundancy");
        let claim = Claim::create(d, request(&[("replicas", "3"), ("allowLessRedundancy", "true")]))?;
        let info = d.cluster.json(&format!("volume info {}", claim.id))?;
        ensure!(info["encoding"] == "2+1" && info["encode_after"] == 7200, "{info}");
        claim.delete()
    })
}

#[test]
fn a_class_with_an_encryption_key_gives_encrypted_claims() -> Result<()> {
    with_driver("csi-encrypted", Keys::Scoped, Crashes::Never, |d| {
        let parameters = [("encryptionKey".into(), "tenant".into())].into();
        let request =
            CreateVolumeRequest { parameters, ..creation("secret", 16, capability("", SingleNodeWriter), None) };
        d.refused(CONTROLLER, request.clone(), Code::InvalidArgument, "has no encryption key `tenant`");
        let keys = format!("{CONTROLLER}/encryption-keys");
        d.cluster.sh(&format!("umask 077; mkdir -p {keys}; openssl rand -hex 32 >{keys}/tenant"))?;
        let claim = Claim::create(d, request)?;
        ensure!(d.cluster.json(&format!("volume info {}", claim.id))?["encryption_key"] == "tenant");
        claim.attach("a")?;
        d.cluster.sh(&format!("cp -a {keys} a/"))?;
        write_durably(&claim.start_pod("a")?.join("rows"), "1")?;
        claim.stop_pod("a")?;
        ensure!(fs::read(claim.start_pod("a")?.join("rows"))? == b"1");
        claim.stop_pod("a").and_then(|()| claim.delete())
    })
}
