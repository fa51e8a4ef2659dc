//! The CSI driver, through its gRPC sockets, with real devices and mounts.

mod backups;
mod claim;
mod directory_snapshots;
mod driver;
mod file_systems;
mod kernel_drivers;
mod rebuilding;
mod repairs;

use anyhow::{Context, Result, ensure};
use bpfman_csi::v1::volume_capability::access_mode::Mode::{self, *};
use bpfman_csi::v1::volume_content_source::{SnapshotSource, Type, VolumeSource};
use bpfman_csi::v1::*;
use claim::{BLOCK, Claim, capability, creation};
use driver::{CONTROLLER, Crashes, Driver, Keys, NODES};
use nix::sys::signal::Signal;
use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};
use testkit::manual_cluster::TIMEOUT;
use testkit::prerequisite;
use testkit::process::wait_until;
use tonic::Code;

fn with_driver(test: &str, keys: Keys, crashes: Crashes, work: impl FnOnce(&mut Driver) -> Result<()>) -> Result<()> {
    if !prerequisite::can_mount() || !prerequisite::has_device("/dev/loop-control") {
        return Ok(());
    }
    let mut driver = Driver::start(test, keys, crashes)?;
    work(&mut driver)
        .and_then(|()| driver.check_nothing_left())
        .with_context(|| driver.cluster.sh("tail -n 15 ?.log controller.log ?/log/* || true").unwrap_or_default())
}

fn new_claim<'a>(driver: &'a Driver, name: &str, mib: i64, kind: &str, mode: Mode) -> Result<Claim<'a>> {
    Claim::create(driver, creation(name, mib, capability(kind, mode), None))
}

fn write_durably(path: &Path, data: impl AsRef<[u8]>) -> std::io::Result<()> {
    let mut file = File::options().write(true).create(true).truncate(false).open(path)?;
    file.write_all(data.as_ref()).and_then(|()| file.sync_all())
}

fn head(device: &Path) -> Result<[u8; 4]> {
    let mut bytes = [0; 4];
    File::open(device)?.read_exact_at(&mut bytes, 0)?;
    Ok(bytes)
}

fn from_snapshot(id: &str) -> Option<Type> {
    Some(Type::Snapshot(SnapshotSource { snapshot_id: id.into() }))
}

/// A file system grows, and is restored and cloned. Its snapshot outlives it, and its clones outlive the snapshot.
fn file_system_life_cycle(d: &Driver) -> Result<()> {
    let xfs = || capability("", SingleNodeWriter);
    let origin = Claim::create(d, creation("origin", 1, xfs(), None))?;
    let pod = origin.start_pod("a")?;
    write_durably(&pod.join("file"), "old")?;
    let snapshot_id = origin.snapshot("first")?;
    write_durably(&pod.join("file"), "new")?;
    origin.expand("a", 400)?;
    ensure!(matches!(origin.statistics("a")?, (301..400, None)), "{:?}", origin.statistics("a"));
    let source = Some(Type::Volume(VolumeSource { volume_id: origin.id.clone() }));
    let clone = Claim::create(d, creation("clone", 500, xfs(), source))?;
    let clone_pod = clone.start_pod("a")?;
    ensure!(clone.statistics("a")?.0 > 400, "the clone's file system has not grown");
    origin.stop_pod("a")?;
    origin.delete()?;
    let listed: ListSnapshotsResponse = d.ok(CONTROLLER, ListSnapshotsRequest::default())?;
    ensure!(listed.entries.iter().flat_map(|entry| &entry.snapshot).map(|s| &s.snapshot_id).eq([&snapshot_id]));
    ensure!(d.ok::<_, ListVolumesResponse>(CONTROLLER, ListVolumesRequest::default())?.entries.len() == 1);
    // The file is only in the snapshot's journal.
    let readers =
        Claim::create(d, creation("readers", 300, capability("", MultiNodeReaderOnly), from_snapshot(&snapshot_id)))?;
    let file = readers.start_pod("b")?.join("file");
    ensure!(fs::read(&file)? == b"old" && write_durably(&file, "none").is_err());
    readers.stop_pod("b").and_then(|()| readers.delete())?;
    let restored = Claim::create(d, creation("restored", 300, xfs(), from_snapshot(&snapshot_id)))?;
    d.ok::<_, ()>(CONTROLLER, DeleteSnapshotRequest { snapshot_id, ..Default::default() })?;
    ensure!(fs::read(restored.start_pod("a")?.join("file"))? == b"old" && fs::read(clone_pod.join("file"))? == b"new");
    [clone, restored].iter().try_for_each(|claim| claim.stop_pod("a").and_then(|()| claim.delete()))
}

/// A block volume migrates to another node, grows, and is part of a group snapshot.
fn block_life_cycle(d: &Driver) -> Result<()> {
    let (disk, other) =
        (new_claim(d, "disk", 4, BLOCK, MultiNodeMultiWriter)?, new_claim(d, "other", 4, BLOCK, SingleNodeWriter)?);
    write_durably(&disk.start_pod("a")?, "from")?;
    let target = disk.start_pod("b")?;
    ensure!(head(&target)? == *b"from");
    d.refused(CONTROLLER, disk.attachment("c"), Code::FailedPrecondition, "third node");
    write_durably(&target, "onto")?;
    disk.stop_pod("a")?;
    disk.expand("b", 8)?;
    ensure!(disk.statistics("b")? == (8, None));
    let request = CreateVolumeGroupSnapshotRequest {
        name: "both".into(),
        source_volume_ids: vec![disk.id.clone(), other.id.clone()],
        ..Default::default()
    };
    let group =
        d.ok::<_, CreateVolumeGroupSnapshotResponse>(CONTROLLER, request)?.group_snapshot.context("no group")?;
    let snapshot_ids = Vec::from_iter(group.snapshots.iter().map(|snapshot| snapshot.snapshot_id.clone()));
    write_durably(&target, "last")?;
    disk.stop_pod("b")?;
    disk.delete().and(other.delete())?;
    let reader = Claim::create(
        d,
        creation("reader", 8, capability(BLOCK, MultiNodeReaderOnly), from_snapshot(&snapshot_ids[0])),
    )?;
    let device = reader.start_pod("a")?;
    ensure!(head(&device)? == *b"onto" && write_durably(&device, "none").is_err());
    reader.stop_pod("a")?;
    let request = DeleteVolumeGroupSnapshotRequest {
        group_snapshot_id: group.group_snapshot_id,
        snapshot_ids,
        ..Default::default()
    };
    let partial =
        DeleteVolumeGroupSnapshotRequest { snapshot_ids: request.snapshot_ids[1..].into(), ..request.clone() };
    d.refused(CONTROLLER, partial, Code::InvalidArgument, "not those of");
    d.ok::<_, ()>(CONTROLLER, request)?;
    reader.delete()
}

/// Two nodes share a directory, whose quota holds and grows.
fn directory_life_cycle(d: &Driver) -> Result<()> {
    // The class has an option for its volumes.
    let mount = volume_capability::MountVolume { mount_flags: vec!["discard".into()], ..Default::default() };
    let access_type = Some(volume_capability::AccessType::Mount(mount));
    let shared = Claim::create(
        d,
        creation("shared", 1, VolumeCapability { access_type, ..capability("", MultiNodeMultiWriter) }, None),
    )?;
    let (a, b) = (shared.start_pod("a")?, shared.start_pod("b")?);
    write_durably(&a.join("file"), "text")?;
    ensure!(fs::read(b.join("file"))? == b"text" && shared.statistics("b")? == (1, None));
    let fill = || write_durably(&a.join("large"), vec![1; 2 << 20]);
    ensure!(fill().is_err_and(|e| e.kind() == ErrorKind::QuotaExceeded), "the quota does not hold");
    shared.expand("a", 8)?;
    wait_until("the larger quota", TIMEOUT, || fill().is_ok())?;
    // A new pod does not get a dead mount.
    d.kill_volumes("b")?;
    shared.replace_pod("b")?;
    ensure!(fs::read(b.join("file"))? == b"text");
    NODES.into_iter().try_for_each(|node| shared.stop_pod(node))?;
    shared.delete()
}

#[test]
fn volumes_survive_a_crash_after_each_step() -> Result<()> {
    with_driver("csi-steps", Keys::Scoped, Crashes::AfterEachStep, |d| {
        file_system_life_cycle(d).and_then(|()| block_life_cycle(d))?;
        ensure!(d.restarts.load(Ordering::Relaxed) >= 60, "only {:?} crashes", d.restarts);
        Ok(())
    })
}

#[test]
fn directories_survive_a_crash_after_each_step() -> Result<()> {
    with_driver("csi-directories", Keys::ScopedWithDirectories, Crashes::AfterEachStep, |d| directory_life_cycle(d))
}

#[test]
fn a_frozen_node_is_fenced_and_writes_nothing_when_it_thaws() -> Result<()> {
    with_driver("csi-fence", Keys::Scoped, Crashes::Never, |d| frozen_node(d))
}

fn frozen_node(d: &Driver) -> Result<()> {
    let claim = new_claim(d, "db", 32, "ext4", SingleNodeWriter)?;
    let old = claim.start_pod("a")?.join("rows");
    d.kill("a");
    write_durably(&old, "committed")?;
    d.refused(CONTROLLER, claim.attachment("b"), Code::FailedPrecondition, "published to k8s/a");
    d.refused("b", claim.staging("b"), Code::FailedPrecondition, "not published");
    let stale = File::options().write(true).open(&old)?;
    d.signal_volumes("a", Signal::SIGSTOP)?;
    let late = std::thread::spawn(move || stale.write_all_at(b"too late!", 0).and_then(|()| stale.sync_all()));
    claim.detach("a")?;
    ensure!(fs::read(claim.start_pod("b")?.join("rows"))? == b"committed");
    d.signal_volumes("a", Signal::SIGCONT)?;
    ensure!(late.join().unwrap().is_err(), "the fenced node's write has succeeded");
    ensure!(claim.statistics("a")?.1.is_some_and(|problem| problem.contains("fenced")));
    // A late call for the old node leaves the new one alone.
    claim.detach("a")?;
    ensure!(claim.statistics("b")?.1.is_none());
    claim.stop_pod("b")?;
    // The pod returns before the kubelet has unstaged the dead device.
    claim.attach("a").and_then(|()| claim.replace_pod("a"))?;
    ensure!(fs::read(&old)? == b"committed");
    write_durably(&old, "back")?;
    claim.stop_pod("a").and_then(|()| claim.delete())
}

#[test]
fn wrong_requests_get_their_status_and_change_nothing() -> Result<()> {
    with_driver("csi-refusals", Keys::Scoped, Crashes::Never, |d| {
        let request = creation("disk", 32, capability(BLOCK, SingleNodeWriter), None);
        let with = |name: &str, value: &str| CreateVolumeRequest {
            parameters: [(name.into(), value.into())].into(),
            ..request.clone()
        };
        d.refused(CONTROLLER, with("replica", "3"), Code::InvalidArgument, "expected replicas, tier");
        let disk = Claim::create(
            d,
            CreateVolumeRequest { mutable_parameters: with("replicas", "1").parameters, ..with("iops", "9000") },
        )?;
        ensure!(d.cluster.ok("volume info k8s-disk")?.replace(',', "").contains("9000"));
        d.refused(CONTROLLER, with("iops", "1"), Code::AlreadyExists, "other parameters");
        d.refused(
            CONTROLLER,
            creation("rwx", 1, capability("", MultiNodeMultiWriter), None),
            Code::InvalidArgument,
            "disabled",
        );
        let snapshot_id = disk.snapshot("s")?;
        d.refused(
            CONTROLLER,
            creation("x", 1, capability(BLOCK, SingleNodeWriter), from_snapshot("k8s-disk@t")),
            Code::NotFound,
            "",
        );
        d.ok::<_, ()>(CONTROLLER, DeleteSnapshotRequest { snapshot_id, ..Default::default() })?;
        ensure!(d.ok::<_, GetCapacityResponse>(CONTROLLER, GetCapacityRequest::default())?.available_capacity > 0);
        d.cluster.ok("volume create vm1 --size 1M")?;
        d.ok::<_, ()>(CONTROLLER, DeleteVolumeRequest { volume_id: "vm1".into(), ..Default::default() })?;
        d.cluster.ok("volume info vm1")?;

        let mut files = disk.clone();
        files.capability = capability("ext4", SingleNodeSingleWriter);
        for (fill, refusal) in
            [("mkswap ", "holds swap"), ("echo unknown | dd bs=4k conv=sync,fsync of=", "unknown format")]
        {
            let device = disk.start_pod("a")?;
            d.refused(CONTROLLER, disk.deletion(), Code::FailedPrecondition, "published");
            d.refused("a", disk.unstaging("a"), Code::FailedPrecondition, "still mounted");
            d.cluster.sh(&format!("{fill}{}", device.display()))?;
            disk.unpublish("a")?;
            d.refused("a", files.staging("a"), Code::FailedPrecondition, refusal);
            ensure!(d.mappings("a")?.is_empty(), "a refusal has left a device");
        }
        write_durably(&disk.start_pod("a")?, [0; 4096])?;
        disk.unpublish("a")?;
        let elsewhere =
            NodePublishVolumeRequest { staging_target_path: "/nonexistent".into(), ..files.publication("a") };
        d.refused("a", elsewhere, Code::FailedPrecondition, "not staged");
        d.ok::<_, ()>("a", files.staging("a"))?;
        let read_only = NodePublishVolumeRequest { readonly: true, ..files.publication("a") };
        d.ok::<_, ()>("a", read_only.clone())?;
        ensure!(
            File::create(Path::new(&read_only.target_path).join("f"))
                .is_err_and(|e| e.kind() == ErrorKind::ReadOnlyFilesystem)
        );
        d.refused("a", files.publication("a"), Code::AlreadyExists, "other options");
        let second = NodePublishVolumeRequest { target_path: format!("{}2", read_only.target_path), ..read_only };
        d.refused("a", second, Code::FailedPrecondition, "allows one pod");
        // A loop device does not survive its process.
        d.signal_volumes("a", Signal::SIGKILL)?;
        wait_until("the device to be lost", TIMEOUT, || {
            files.statistics("a").is_ok_and(|(_, problem)| problem.is_some())
        })?;
        let metrics = testkit::http::Client::new((d.cluster.address(1), 2530).into()).get("/metrics")?.body;
        ensure!(metrics.contains(r#"method="CreateVolume",code="AlreadyExists"} 1"#), "{metrics}");
        ensure!(metrics.contains("pstorage_csi_key_expiry_timestamp_seconds{"), "{metrics}");
        files.stop_pod("a").and_then(|()| files.delete())
    })
}

#[test]
#[ignore = "takes long; run by `cargo xtask soak csi`"]
fn everything_survives_kills_during_the_steps() -> Result<()> {
    with_driver("csi-kills", Keys::ForDirectories, Crashes::DuringSteps, |d| {
        for _ in 0..3 {
            file_system_life_cycle(d).and_then(|()| block_life_cycle(d)).and_then(|()| directory_life_cycle(d))?;
            directory_snapshots::life_cycle(d)?;
            let claim = new_claim(d, "ext4", 256, "ext4", SingleNodeWriter)?;
            claim.start_pod("a").and_then(|_| claim.stop_pod("a")).and_then(|()| claim.delete())?;
            d.check_nothing_left()?;
        }
        println!("the plug-ins were killed {:?} times", d.restarts);
        Ok(())
    })
}

#[test]
#[ignore = "takes long; run by `cargo xtask soak csi`"]
fn an_outage_of_the_cluster_only_pauses_io() -> Result<()> {
    with_driver("csi-outage", Keys::Scoped, Crashes::Never, |d| {
        let kinds = ["ext4", "xfs"];
        let claim = |d, kind| new_claim(d, kind, 32, kind, SingleNodeWriter);
        let pods = kinds.map(|kind| claim(&*d, kind).and_then(|claim| claim.start_pod("a")).unwrap());
        d.cluster.kill("mds1 cs1")?;
        let writers = pods.map(|pod| std::thread::spawn(move || write_durably(&pod.join("file"), "text")));
        // Longer than a session lasts.
        std::thread::sleep(Duration::from_secs(75));
        ensure!(writers.iter().all(|writer| !writer.is_finished()), "a write has ended during the outage");
        d.cluster.start("mds1").and_then(|()| d.cluster.start("cs1"))?;
        writers.into_iter().try_for_each(|writer| writer.join().unwrap())?;
        kinds.into_iter().try_for_each(|kind| {
            let claim = new_claim(d, kind, 32, kind, SingleNodeWriter)?;
            ensure!(claim.statistics("a")?.1.is_none());
            claim.stop_pod("a").and_then(|()| claim.delete())
        })
    })
}

#[test]
#[ignore = "takes long; run by `cargo xtask soak csi`"]
fn two_hundred_claims_come_and_go_ten_at_a_time() -> Result<()> {
    const CLAIMS: u32 = 200;
    with_driver("csi-claims", Keys::Scoped, Crashes::Never, |d| {
        let (d, next, started) = (&*d, AtomicU32::new(0), Instant::now());
        let work = || {
            let mut times = Vec::new();
            while let number @ ..CLAIMS = next.fetch_add(1, Ordering::Relaxed) {
                let started = Instant::now();
                let claim = new_claim(d, &format!("pvc-{number}"), 1024, "", SingleNodeWriter)?;
                write_durably(&claim.start_pod("a")?.join("file"), "text")?;
                claim.stop_pod("a").and_then(|()| claim.delete())?;
                times.push(started.elapsed().as_secs_f64());
            }
            anyhow::Ok(times)
        };
        let results =
            std::thread::scope(|scope| [(); 10].map(|()| scope.spawn(work)).map(|thread| thread.join().unwrap()));
        let times = results.into_iter().collect::<Result<Vec<_>>>()?.concat();
        let total = started.elapsed();
        let median = testkit::statistics::median(times.iter().copied());
        let most = testkit::statistics::percentile(times, 100);
        println!(
            "{CLAIMS} claims in {total:.1?}, or {:.0?} each; from creation to deletion: median {median:.2} s, at most {most:.2} s",
            total / CLAIMS
        );
        Ok(())
    })
}

#[test]
#[ignore = "needs the programs of Kubernetes; run by `cargo xtask soak csi`"]
fn the_controller_renews_keys_posts_events_and_moves_pods_through_a_real_api_server() -> Result<()> {
    let Some(d) = Driver::with_small_disk("csi-kubernetes", 500)? else { return Ok(()) };
    new_claim(&d, "shared", 4, BLOCK, SingleNodeWriter)?;
    new_claim(&d, "data", 4, BLOCK, SingleNodeWriter)?.attach("a")?;
    fs::write(d.cluster.path("test.sh"), include_str!("csi/kubernetes.sh"))?;
    let (root, address) = (testkit::tools::workspace().display(), d.cluster.address(1));
    let script = d.cluster.shell(&format!(
        "export PSTORAGE_NAME={} PATH=$(dirname \"$0\"):{root}/target/kubernetes/bin:$PATH
        exec unshare -m sh -e test.sh {root}/package/helm/pstorage-csi {address}",
        testkit::manual_cluster::NAME
    ));
    let output = testkit::product::run(script, "the script", &d.cluster.path(""), Duration::from_secs(900))?;
    ensure!(output.status.success(), "{}{}", output.stdout, output.stderr);
    Ok(())
}
