//! What years of use do to a claim's file system: damage, deleted files, snapshots, other pods and a full cluster.

use super::*;
use testkit::process::Process;

fn device_name(d: &Driver, pod: &Path) -> Result<String> {
    Ok(d.cluster.sh(&format!("basename $(findmnt -no SOURCE {})", pod.display()))?.trim().into())
}

#[test]
fn a_damaged_file_system_is_checked_and_never_formatted() -> Result<()> {
    with_driver("csi-damage", Keys::ForDirectories, Crashes::Never, |d| {
        let claim = new_claim(d, "db", 32, "ext4", SingleNodeWriter)?;
        let pod = claim.start_pod("a")?;
        write_durably(&pod.join("rows"), "1")?;
        d.cluster.sh(&format!("mount -o remount,abort {} || true", claim.staging("a").staging_target_path))?;
        claim.await_problem("a", "stopped after an error")?;
        claim.replace_pod("a")?;
        write_durably(&pod.join("rows"), "2")?;

        fs::write(format!("/sys/fs/ext4/{}/trigger_fs_error", device_name(d, &pod)?), "test")?;
        claim.await_problem("a", "has recorded errors")?;
        claim.replace_pod("a")?;
        ensure!(fs::read(pod.join("rows"))? == b"2" && claim.statistics("a")?.1.is_none());
        claim.stop_pod("a")?;

        // The second volume has no record of its file system, as if an earlier release had created it.
        let unrecorded = new_claim(d, "old", 32, "ext4", SingleNodeWriter)?;
        for (claim, refusal) in [(claim, "lost the start"), (unrecorded, "unknown format")] {
            let raw = Claim::existing(d, &claim.id, capability(BLOCK, SingleNodeWriter));
            write_durably(&raw.start_pod("a")?, [[0; 4096], [1; 4096]].concat())?;
            raw.unpublish("a")?;
            d.refused("a", claim.staging("a"), Code::FailedPrecondition, refusal);
            claim.stop_pod("a")?;
            // A new clone has no data of its own.
            let source = Some(Type::Volume(VolumeSource { volume_id: claim.id.clone() }));
            let clone = Claim::create(d, creation("clone", 32, claim.capability.clone(), source))?;
            clone.attach("a")?;
            d.refused("a", clone.staging("a"), Code::FailedPrecondition, "not formatted");
            clone.stop_pod("a").and_then(|()| clone.delete()).and_then(|()| claim.delete())?;
        }
        Ok(())
    })
}

#[test]
fn a_claim_is_frozen_for_snapshots_returns_space_and_leaves_its_node() -> Result<()> {
    with_driver("csi-upkeep", Keys::ForDirectories, Crashes::Never, |d| {
        let claim = new_claim(d, "app", 64, "ext4", SingleNodeWriter)?;
        let (pod, staging) = (claim.start_pod("a")?, claim.staging("a").staging_target_path);
        for point in [Path::new(&staging), &pod] {
            d.cluster.sh(&format!("grep -F 'TARGET={} ' /run/mount/utab | grep _netdev", point.display()))?;
        }
        let used =
            || anyhow::Ok(d.cluster.json("volume info k8s-app")?["used"].as_u64().context("no used bytes")? >> 20);
        write_durably(&pod.join("large"), vec![1; 24 << 20])?;
        let before = used()?;
        d.cluster.sh(&format!("rm {0}/large; sync -f {0}", pod.display()))?;
        wait_until("the space to return", TIMEOUT, || used().is_ok_and(|now| now + 20 < before))?;

        fs::write(pod.join("unsynced"), "text")?;
        let source = Some(Type::Volume(VolumeSource { volume_id: claim.id.clone() }));
        let clone = Claim::create(d, creation("clone", 64, claim.capability.clone(), source))?;
        ensure!(fs::read(clone.start_pod("b")?.join("unsynced"))? == b"text");
        clone.stop_pod("b").and_then(|()| clone.delete())?;

        // This is what a freezer leaves if it is killed.
        write_durably(&pod.join("unsynced"), "more")?;
        d.cluster.sh(&format!("fsfreeze --freeze {staging}; cd a/csi/*/; touch k8s-app.frozen"))?;
        write_durably(&pod.join("unsynced"), "last")?;

        d.cluster.sh(&format!("fsfreeze --freeze {staging}"))?;
        claim.stop_pod("a")?;

        // A pod with a host path has copies of the mounts. The second one also has a file open.
        for (round, script) in ["".into(), format!("exec 3<{staging}/unsynced;")].into_iter().enumerate() {
            let pod = claim.start_pod("a")?;
            fs::write(pod.join("round"), round.to_string())?;
            let command = d.cluster.shell(&format!("exec unshare -m sh -c '{script} echo started; exec sleep 600'"));
            let mut other = Process::start("other", command, &d.cluster.path(&format!("other{round}.log")))?;
            other.wait_for("started", 0, TIMEOUT)?;
            claim.stop_pod("a")?;
            ensure!(fs::read_to_string(claim.start_pod("b")?.join("round"))? == round.to_string());
            claim.stop_pod("b")?;
        }
        claim.delete()
    })
}

#[test]
#[ignore = "takes long; run by `cargo xtask soak csi`"]
fn a_pod_and_its_claim_can_be_deleted_from_a_full_cluster() -> Result<()> {
    for (kind, is_waiting) in [("xfs", false), ("ext4", true), (BLOCK, true)] {
        let Some(d) = Driver::with_small_disk(&format!("csi-full-{kind}"), 500)? else { return Ok(()) };
        let claim = new_claim(&d, "hog", 2048, kind, SingleNodeWriter)?;
        let pod = claim.start_pod("a")?;
        let file = if kind == BLOCK { pod.clone() } else { pod.join("data") };
        write_durably(&file, "kept")?;
        let sync = if is_waiting { ",fsync" } else { "" };
        let fill = format!("exec dd if=/dev/urandom of={} bs=1M seek=1 count=600 conv=notrunc{sync}", file.display());
        let mut writer = Process::start("pod", d.cluster.shell(&fill), &d.cluster.path("pod.log"))?;
        claim.await_problem("a", "is full")?;
        // The kubelet waits for the pod's processes.
        std::thread::sleep(Duration::from_secs(5));
        _ = writer.signal(Signal::SIGKILL);
        wait_until("the pod to exit", TIMEOUT, || writer.try_wait().is_ok_and(|status| status.is_some()))?;
        claim.stop_pod("a")?;
        // The claim keeps what was synced.
        let read = match kind {
            "ext4" => "/sbin/e2fsck -p -E journal_only after.raw; /sbin/debugfs -c -R 'cat /data' after.raw",
            _ => "cat after.raw",
        };
        d.cluster.sh(&format!(
            "pstorage volume export -q k8s-hog after.raw --format raw; {read} | grep -qa kept; rm after.raw"
        ))?;
        claim.delete()?;
        let next = new_claim(&d, "next", 300, "xfs", SingleNodeWriter)?;
        wait_until("free space", TIMEOUT, || next.start_pod("a").is_ok())?;
        next.stop_pod("a").and_then(|()| next.delete())?;
        d.check_nothing_left()?;
    }
    Ok(())
}
