//! Snapshots, clones and backups of ReadWriteMany claims.

use super::backups::{ADD_TARGET, MOUNT_SECRET, listing, with_parameter};
use super::*;

fn shared(name: &str, mib: i64, source: Option<Type>) -> CreateVolumeRequest {
    creation(name, mib, capability("", MultiNodeMultiWriter), source)
}

fn from_claim(id: &str) -> Option<Type> {
    Some(Type::Volume(VolumeSource { volume_id: id.into() }))
}

/// Checks a claim's content and size, writes to it, and deletes it.
fn use_up(claim: &Claim, text: &str, mib: i64) -> Result<()> {
    let pod = claim.start_pod("b")?;
    ensure!(fs::read_to_string(pod.join("sub/file"))? == text.repeat(5000) && claim.statistics("b")? == (mib, None));
    write_durably(&pod.join("sub/file"), "own")?;
    claim.stop_pod("b").and_then(|()| claim.delete())
}

/// A snapshot outlives its claim, and the claims that are made from it outlive the snapshot.
pub fn life_cycle(d: &Driver) -> Result<()> {
    let (origin, other) = (Claim::create(d, shared("origin", 2, None))?, Claim::create(d, shared("other", 1, None))?);
    let pod = origin.start_pod("a")?;
    fs::create_dir(pod.join("sub"))?;
    write_durably(&pod.join("sub/file"), "old".repeat(5000))?;
    let snapshot_id = origin.snapshot("first")?;
    write_durably(&pod.join("sub/file"), "new".repeat(5000))?;
    let clone = Claim::create(d, shared("clone", 3, from_claim(&origin.id)))?;
    d.refused(CONTROLLER, shared("clone", 3, from_snapshot(&snapshot_id)), Code::AlreadyExists, "another source");
    d.refused(CONTROLLER, shared("x", 3, from_snapshot("/k8s-origin@none")), Code::NotFound, "does not exist");
    d.refused(CONTROLLER, shared("x", 3, from_claim("k8s-disk")), Code::InvalidArgument, "from a volume");
    let disk = creation("x", 3, capability(BLOCK, SingleNodeWriter), from_snapshot(&snapshot_id));
    d.refused(CONTROLLER, disk, Code::InvalidArgument, "from a ReadWriteMany directory");

    let group = |ids: [&str; 2]| CreateVolumeGroupSnapshotRequest {
        name: "both".into(),
        source_volume_ids: ids.map(String::from).into(),
        ..Default::default()
    };
    d.refused(CONTROLLER, group([&origin.id, "k8s-disk"]), Code::InvalidArgument, "both volumes and");
    let taken: CreateVolumeGroupSnapshotResponse = d.ok(CONTROLLER, group([&origin.id, &other.id]))?;
    let VolumeGroupSnapshot { group_snapshot_id, snapshots, .. } = taken.group_snapshot.context("no group")?;
    origin.stop_pod("a").and_then(|()| origin.delete()).and_then(|()| other.delete())?;
    let snapshot_ids = snapshots.into_iter().map(|snapshot| snapshot.snapshot_id).collect();
    d.ok::<_, ()>(
        CONTROLLER,
        DeleteVolumeGroupSnapshotRequest { group_snapshot_id, snapshot_ids, ..Default::default() },
    )?;

    let listed: ListSnapshotsResponse = d.ok(CONTROLLER, listing(""))?;
    let listed = listed.entries.iter().flat_map(|entry| &entry.snapshot);
    ensure!(listed.map(|s| (&s.snapshot_id, &s.source_volume_id)).eq([(&snapshot_id, &origin.id)]));
    ensure!(d.ok::<_, ListVolumesResponse>(CONTROLLER, ListVolumesRequest::default())?.entries.len() == 1);
    ensure!(!d.cluster.ok("fs ls /kubernetes/k8s-origin.deleted")?.contains("sub"), "the deleted claim has its files");
    // Backup programs read a snapshot through such a claim.
    let single = creation("single", 2, capability("", SingleNodeWriter), from_snapshot(&snapshot_id));
    use_up(&Claim::create(d, single)?, "old", 2)?;
    let restored = Claim::create(d, shared("restored", 2, from_snapshot(&snapshot_id)))?;
    d.ok::<_, ()>(CONTROLLER, DeleteSnapshotRequest { snapshot_id, ..Default::default() })?;
    use_up(&restored, "old", 2).and_then(|()| use_up(&clone, "new", 3))
}

#[test]
fn snapshots_and_clones_survive_a_crash_after_each_step() -> Result<()> {
    with_driver("csi-directory-snapshots", Keys::ScopedWithDirectories, Crashes::AfterEachStep, |d| life_cycle(d))
}

#[test]
fn an_unfinished_clone_is_not_mounted_expanded_or_copied() -> Result<()> {
    with_driver("csi-directory-unfinished", Keys::ScopedWithDirectories, Crashes::Never, |d| {
        let origin = Claim::create(d, shared("origin", 1, None))?;
        let clone = Claim::create(d, shared("clone", 2, from_claim(&origin.id)))?;
        // This is the state of a clone in a metadata backup that was taken during the copy.
        d.cluster.ok("attr set -p /kubernetes/k8s-clone quota-bytes=none")?;
        let second = Claim::create(d, shared("second", 3, from_claim(&clone.id))).map(drop);
        for result in [second, clone.snapshot("early").map(drop), clone.expand("a", 3)] {
            let error = format!("{:#}", result.err().context("the clone was expanded or copied")?);
            ensure!(error.contains("may be incomplete"), "{error}");
        }
        let error = format!("{:#}", clone.start_pod("a").err().context("the clone was mounted")?);
        ensure!(error.contains("may be incomplete"), "{error}");
        d.cluster.sh(error.rsplit('`').nth(1).context("no remedy")?)?;
        clone.start_pod("a")?;
        ensure!(clone.statistics("a")? == (2, None));

        d.cluster.ok("attr set -p /kubernetes/k8s-clone replicas=3:2")?;
        clone.await_problem("a", "too few chunk servers")?;
        clone.stop_pod("a").and_then(|()| clone.delete()).and_then(|()| origin.delete())
    })
}

#[test]
fn a_scheduled_backup_of_a_directory_becomes_a_new_claim() -> Result<()> {
    with_driver("csi-directory-backups", Keys::ScopedWithDirectories, Crashes::Never, |d| {
        d.cluster.sh(&format!("{ADD_TARGET}; {MOUNT_SECRET}; pstorage backup schedule set nightly --every 365d"))?;
        let id = Claim::create(d, with_parameter(shared("origin", 1, None), "backupSchedule", "nightly"))?.id;
        d.cluster.sh(
            "mkdir sub; printf 'old%.0s' $(seq 5000) >sub/file; pstorage fs put -r sub /kubernetes/k8s-origin/sub",
        )?;
        d.cluster.spawn_command("scheduler", d.cluster.command("backup scheduler"))?;
        d.cluster.ok("backup schedule run nightly")?;
        d.cluster.stop("scheduler")?;
        d.cluster.ok("fs snapshot /kubernetes/k8s-origin@kept")?;
        Claim::existing(d, &id, capability("", MultiNodeMultiWriter)).delete()?;

        let backup = d.cluster.json("backup list /kubernetes/k8s-origin")?["backups"][0]["id"].take();
        let handle = format!("backup:nas/k8s-origin/{}", backup.as_str().context("no backup")?);
        let found = d.call::<_, ListSnapshotsResponse>(CONTROLLER, listing(&handle))?.entries.pop();
        let found = found.and_then(|entry| entry.snapshot).context("the backup is not listed")?;
        ensure!(found.size_bytes == 15_000 && found.source_volume_id == id, "{found:?}");
        let restored = Claim::create(d, shared("restored", 2, from_snapshot(&handle)))?;
        ensure!(d.cluster.json("backup schedule show nightly")?["directories"] == serde_json::json!([]));
        d.ok::<_, ()>(CONTROLLER, DeleteSnapshotRequest { snapshot_id: format!("{id}@kept"), ..Default::default() })?;
        use_up(&restored, "old", 2)?;

        let missing = handle.replace("origin", "other");
        d.refused(CONTROLLER, shared("x", 1, from_snapshot(&missing)), Code::NotFound, "has no backup");
        d.cluster.sh("rm nas/data/*/*")?;
        d.refused(CONTROLLER, shared("x", 1, from_snapshot(&handle)), Code::Internal, "damaged");
        Ok(())
    })
}
