//! Claims that name a backup schedule, and claims that are restored from backups.

use super::*;
use crate::backup_schedules::wait_for_backup_of;
use crate::backups::snapshots;

pub const ADD_TARGET: &str = "mkdir nas; echo password | pstorage backup target add nas nas -P";
/// Gives the controller a copy of the target's file, as the chart does.
pub const MOUNT_SECRET: &str = "cp -r etc/backup-targets controller";

/// Returns the handle of the volume's newest backup.
fn handle(d: &Driver, volume: &str) -> Result<String> {
    let all = d.cluster.json(&format!("backup list {volume}"))?;
    let newest = all["backups"].as_array().and_then(|all| all.last()?["id"].as_str()).context("no backup")?;
    Ok(format!("backup:nas/{volume}/{}", &newest[..8]))
}

pub fn with_parameter(request: CreateVolumeRequest, name: &str, value: &str) -> CreateVolumeRequest {
    CreateVolumeRequest { parameters: [(name.into(), value.into())].into(), ..request }
}

pub fn listing(id: &str) -> ListSnapshotsRequest {
    ListSnapshotsRequest { snapshot_id: id.into(), ..Default::default() }
}

#[test]
fn a_scheduled_backup_outlives_its_claim_and_becomes_a_new_one() -> Result<()> {
    with_driver("csi-backups", Keys::Scoped, Crashes::AfterEachStep, |d| {
        d.cluster.sh(&format!("{ADD_TARGET}; pstorage backup schedule set nightly --every 365d"))?;
        let xfs = |name, mib, source| creation(name, mib, capability("xfs", SingleNodeWriter), source);
        let origin = Claim::create(d, with_parameter(xfs("origin", 300, None), "backupSchedule", "nightly"))?;
        write_durably(&origin.start_pod("a")?.join("file"), "text")?;
        origin.stop_pod("a")?;
        d.cluster.spawn_command("scheduler", d.cluster.command("backup scheduler"))?;
        d.cluster.ok("backup schedule run nightly")?;
        d.cluster.stop("scheduler")?;
        ensure!(d.ok::<_, ListSnapshotsResponse>(CONTROLLER, listing(""))?.entries.is_empty());
        d.cluster.ok("volume snapshot k8s-origin@kept")?;
        Claim::existing(d, "k8s-origin", capability("xfs", SingleNodeWriter)).delete()?;
        d.cluster.sh("pstorage volume info k8s-origin.deleted; pstorage volume create own.deleted --size 1M")?;
        assert_eq!(
            d.cluster.json("backup schedule set nightly * --every 365d")?["volumes"].to_string(),
            r#"["own.deleted"]"#
        );
        d.cluster
            .sh("pstorage volume delete own.deleted --purge; pstorage backup schedule set nightly --every 365d")?;
        d.ok::<_, ()>(
            CONTROLLER,
            DeleteSnapshotRequest { snapshot_id: "k8s-origin@kept".into(), ..Default::default() },
        )?;

        let id = handle(d, "k8s-origin")?;
        d.refused(CONTROLLER, listing(&id), Code::FailedPrecondition, "backupTargetsSecret");
        d.cluster.sh(MOUNT_SECRET)?;
        let found = d.call::<_, ListSnapshotsResponse>(CONTROLLER, listing(&id))?.entries.pop();
        let found = found.and_then(|entry| entry.snapshot).context("the backup is not listed")?;
        ensure!(found.ready_to_use && found.size_bytes == 300 << 20 && found.snapshot_id == id, "{found:?}");
        d.ok::<_, ()>(CONTROLLER, DeleteSnapshotRequest { snapshot_id: id.clone(), ..Default::default() })?;

        let request = with_parameter(xfs("restored", 400, from_snapshot(&id)), "iops", "9000");
        let restored = Claim::create(d, request.clone())?;
        d.refused(CONTROLLER, with_parameter(request, "iops", "1"), Code::AlreadyExists, "other parameters");
        ensure!(fs::read(restored.start_pod("a")?.join("file"))? == b"text");
        ensure!(matches!(restored.statistics("a")?, (301..400, None)), "{:?}", restored.statistics("a"));
        for (schedule, is_named) in [(None, false), (Some("nightly"), true), (Some("none"), false)] {
            let mutable_parameters = schedule.iter().map(|name| ("backupSchedule".into(), name.to_string())).collect();
            let volume_id = restored.id.clone();
            d.ok::<_, ()>(
                CONTROLLER,
                ControllerModifyVolumeRequest { volume_id, mutable_parameters, ..Default::default() },
            )?;
            let shown = d.cluster.ok("volume info k8s-restored")?.replace(',', "");
            ensure!(shown.contains("9000") && shown.contains("nightly") == is_named, "{shown}");
        }
        restored.stop_pod("a").and_then(|()| restored.delete())?;
        ensure!(handle(d, "k8s-origin")? == id);
        Ok(())
    })
}

#[test]
fn a_restore_with_a_scoped_key_stops_at_the_reserve_for_guests() -> Result<()> {
    with_driver("csi-reserve", Keys::Scoped, Crashes::Never, |d| {
        d.cluster.sh(&format!(
            "{ADD_TARGET} --local; {MOUNT_SECRET}
            head -c 2M /dev/urandom >image; pstorage volume import old image; pstorage backup create old
            pstorage config set mds.alloc.fill_margin=50 mds.alloc.guest_reserve=50"
        ))?;
        // The margin of a server changes with its next report.
        let has_margin = |server: &serde_json::Value| {
            server["free"].as_u64().zip(server["capacity"].as_u64()).is_some_and(|(free, all)| free <= all / 2 + 1)
        };
        d.cluster.wait_status("the new margin", |status| {
            status["report"]["cs"].as_array().is_some_and(|servers| servers.iter().all(has_margin))
        })?;
        let request = creation("new", 2, capability(BLOCK, SingleNodeWriter), from_snapshot(&handle(d, "old")?));
        d.refused(CONTROLLER, request.clone(), Code::ResourceExhausted, "reserved for guests");
        d.cluster.ok("config set mds.alloc.guest_reserve=5")?;
        let claim = Claim::create(d, request)?;
        d.cluster.sh("pstorage volume export k8s-new - | cmp - image")?;
        claim.delete()
    })
}

#[test]
fn restores_outlast_their_calls_wait_for_their_turn_and_survive_a_restart() -> Result<()> {
    with_driver("csi-restores", Keys::Scoped, Crashes::Never, |d| {
        // The second backup has its settings in another pack than its data.
        d.cluster.sh(&format!(
            "{ADD_TARGET} --local; {MOUNT_SECRET}
            head -c 2M /dev/urandom >image; pstorage volume import old image; pstorage backup create old
            pstorage volume set old --iops 7000; pstorage backup create old"
        ))?;
        let (d, id) = (&*d, handle(d, "old")?);
        let block = || capability(BLOCK, SingleNodeWriter);
        let request = |name: &str| creation(name, 2, block(), from_snapshot(&id));
        let await_activity = |name: &str, text: &str| {
            wait_until(text, TIMEOUT, || {
                let status = d.failure(CONTROLLER, request(name));
                assert_eq!(status.code(), Code::Aborted, "{status}");
                status.message().contains(text)
            })
        };

        // Opening a pipe waits for a writer, which holds up the restores for as long as the test needs.
        d.cluster
            .sh("pack=$(find nas/data -type f -size +500k); echo $pack >pack.name; mv $pack pack; mkfifo $pack")?;
        await_activity("a", "of 2")?;
        d.kill(CONTROLLER);
        ensure!(!d.cluster.ok("volume list")?.contains("k8s-a"), "an incomplete volume is visible");
        d.cluster.sh("mv pack $(cat pack.name); mkfifo pipe; ln -f pipe controller/backup-targets/nas")?;
        let started = std::thread::scope(|scope| {
            ["a", "b"].map(|name| scope.spawn(move || await_activity(name, "opening"))).map(|t| t.join().unwrap())
        });
        started.into_iter().try_for_each(|result| result.map(drop))?;
        await_activity("c", "2 other restores are running")?;
        d.refused(CONTROLLER, with_parameter(request("c"), "iops", "1"), Code::AlreadyExists, "being restored");
        Claim::existing(d, "k8s-c", block()).delete()?;
        d.cluster.sh(
            "cp etc/backup-targets/nas file; mv file controller/backup-targets/nas; cat etc/backup-targets/nas >pipe",
        )?;
        for name in ["k8s-a", "k8s-b"] {
            wait_until("the restore", TIMEOUT, || d.cluster.ok(&format!("volume info {name}")).is_ok())?;
            d.cluster.sh(&format!("pstorage volume export {name} - | cmp - image"))?;
            ensure!(!d.cluster.ok(&format!("volume info {name}"))?.replace(',', "").contains("7000"));
        }
        ["a", "b"].into_iter().try_for_each(|name| Claim::create(d, request(name))?.delete())?;

        let limited = Some(CapacityRange { required_bytes: 0, limit_bytes: 1 << 20 });
        d.refused(
            CONTROLLER,
            CreateVolumeRequest { capacity_range: limited, ..request("x") },
            Code::OutOfRange,
            "limit",
        );
        d.refused(
            CONTROLLER,
            with_parameter(request("x"), "encryptionKey", "k"),
            Code::InvalidArgument,
            "not encrypted",
        );
        d.refused(CONTROLLER, with_parameter(request("x"), "replicas", "3:3"), Code::ResourceExhausted, "too few");
        d.refused(CONTROLLER, listing("backup:nas/old"), Code::InvalidArgument, "TARGET/VOLUME/ID");
        let missing = id.replace("/old/", "/other/");
        d.refused(CONTROLLER, creation("x", 2, block(), from_snapshot(&missing)), Code::NotFound, "has no volume");
        ensure!(d.call::<_, ListSnapshotsResponse>(CONTROLLER, listing(&missing))?.entries.is_empty());
        d.cluster.sh("rm $(cat pack.name)")?;
        d.refused(CONTROLLER, request("x"), Code::Internal, "was not created");

        d.cluster
            .sh("rm controller.key; pstorage key create watching --volumes 'k8s-*' --allow manage,snapshot,monitor
            mv watching.key controller.key")?;
        d.kill(CONTROLLER);
        let unknown = with_parameter(creation("x", 1, block(), None), "backupSchedule", "hourly");
        d.refused(CONTROLLER, unknown, Code::InvalidArgument, "schedule `hourly` does not exist");
        Ok(())
    })
}

#[test]
fn a_snapshot_of_a_claim_leaves_its_scheduled_backup_running() -> Result<()> {
    with_driver("csi-backup-freeze", Keys::Scoped, Crashes::Never, |d| {
        let device = new_claim(d, "busy", 32, BLOCK, SingleNodeWriter)?.start_pod("a")?;
        // At this rate, the backup does not end by itself.
        d.cluster.sh(&format!(
            "{ADD_TARGET}; dd if=/dev/urandom of={device:?} bs=1M count=32 conv=fsync
             pstorage backup schedule set slow '*' --every 365d --rate 128K"
        ))?;
        d.cluster.spawn_command("scheduler", d.cluster.command("backup scheduler"))?;
        wait_for_backup_of(&d.cluster, "slow", "k8s-busy")?;
        let (claim, own) = (new_claim(d, "busy", 32, BLOCK, SingleNodeWriter)?, snapshots(&d.cluster, "k8s-busy")?);
        // Without an answer, the request for a freeze stands for seconds.
        d.kill("a");
        let snapshot_id = claim.snapshot("during")?;
        d.ok::<_, ()>(CONTROLLER, DeleteSnapshotRequest { snapshot_id, ..Default::default() })?;
        ensure!(own.len() == 1 && snapshots(&d.cluster, "k8s-busy")? == own, "the backup was stopped");
        claim.stop_pod("a").and_then(|()| claim.delete())
    })
}
