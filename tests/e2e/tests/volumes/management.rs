//! The kinds of the management API's errors.

use anyhow::{Result, ensure};
use connect::ClusterStorage;
use connect::link::{CONNECT_TIMEOUT, Link};
use manage::ErrorKind::{Busy, Exists, InUse, InvalidInput, NoQuorum, NoSpace, NotFound, Other};
use manage::config::parse_changes;
use manage::files::SnapshotName;
use manage::servers::CsId;
use manage::targets::NewLun;
use manage::volumes::{NewSize, Settings};
use manage::{Cluster, ClusterSpec, ErrorKind};
use std::process::Command;
use std::time::Duration;
use testkit::manual_cluster::ManualCluster;

/// The library reads its configuration directory from the environment, so each stage runs in a process of its own.
const STAGE: &str = "PSTORAGE_TEST_STAGE";

fn spec(name: &str) -> ClusterSpec {
    ClusterSpec { methods: vec![connect::find::DiscoveryMethod::List], ..ClusterSpec::named(name) }
}

fn cluster(name: &str) -> Cluster {
    Cluster::new(spec(name)).with_timeout(Duration::from_secs(30))
}

#[track_caller]
fn assert_fails<T>(result: manage::Result<T>, kind: ErrorKind) {
    let Err(error) = result else { panic!("expected {kind:?}, but it has succeeded") };
    assert_eq!(error.kind(), kind, "{error:#}");
}

fn with_quorum(cluster: &Cluster) -> Result<()> {
    let (volumes, targets, defaults) = (cluster.volumes(), cluster.targets(), Settings::default());
    assert_eq!(volumes.create("a", (1 << 20) - 1, &defaults)?.size, 1 << 20);
    assert_fails(volumes.create("a", 1 << 20, &defaults), Exists);
    assert_fails(volumes.create("a/b", 1 << 20, &defaults), InvalidInput);
    assert_fails(volumes.create("b", u64::MAX, &defaults), InvalidInput);
    assert_fails(volumes.resize("a", NewSize::Absolute(512), false), InvalidInput);
    assert_fails(volumes.delete("b"), NotFound);
    assert_fails(volumes.info("b"), NotFound);
    assert_fails(cluster.snapshots().delete("a@old"), NotFound);
    assert_fails(cluster.snapshots().take(&["a"]), InvalidInput);
    assert_fails(cluster.snapshots().receive("b", &[0; 100][..], &defaults, drop), InvalidInput);

    let (files, name) = (cluster.files(), SnapshotName { path: "/file", name: "one" });
    assert_fails(files.take_snapshots(&[name]), NotFound);
    assert_fails(files.snapshots("/.volumes/a"), InvalidInput);
    assert_eq!(files.create_clone("/template", None, "/file")?.size, 4);
    files.take_snapshots(&[name])?;
    assert_fails(files.take_snapshots(&[name]), Exists);
    assert_fails(files.create_clone("/file", Some("one"), "/template"), Exists);
    assert_eq!(files.delete_snapshot(name)?.name, "one");
    assert_fails(files.delete_snapshot(name), NotFound);

    let link = Link::open_gateway(&spec("manual"), CONNECT_TIMEOUT, "test")?;
    let attached = connect::Volume::open_in(ClusterStorage::new(link), "a", block::Access::ReadWrite)?;
    attached.write_at(0, vec![1; 4096])?;
    assert_fails(volumes.delete("a"), InUse);
    attached.close()?.close()?;

    targets.create("t", None)?;
    assert_fails(targets.create("t", None), Exists);
    assert_fails(targets.info("u"), NotFound);
    assert_fails(targets.remove_lun("t", 0), NotFound);
    targets.add_lun("t", &NewLun { volume: Some("a".into()), ..NewLun::default() })?;
    assert_fails(volumes.rename("a", "b"), InUse);

    assert_fails(cluster.servers().drain(&[CsId(1025)], false), NoSpace);
    assert_fails(cluster.servers().drain(&[CsId(2000)], false), NotFound);
    assert_fails(cluster.nodes().unfence("nowhere"), NotFound);
    assert_fails(cluster.ha().stop("web", None), NotFound);
    let (version, changes) = (cluster.config().get()?.version, parse_changes(&["cs.scrub.days=9".into()])?);
    cluster.config().set(&changes, Some(version))?;
    assert_fails(cluster.config().set(&changes, Some(version)), Busy);
    Ok(())
}

#[test]
fn errors_have_the_kind_of_their_cause() -> Result<()> {
    match std::env::var(STAGE).as_deref() {
        Ok("quorum") => return with_quorum(&cluster("manual")),
        Ok(_) => {
            // A caller must not conclude from either that the volume is gone.
            let delete = |name| cluster(name).with_timeout(Duration::from_secs(1)).volumes().delete("a");
            assert_fails(delete("manual"), NoQuorum);
            assert_fails(delete("unknown"), Other);
            return Ok(());
        }
        Err(_) => {}
    }
    let mut c = crate::cluster("management", 1, 1, "1:1")?;
    c.put("/template", b"data")?;
    run_stage(&c, "errors_have_the_kind_of_their_cause", "quorum")?;
    c.stop("mds1")?;
    run_stage(&c, "errors_have_the_kind_of_their_cause", "outage")
}

/// Unlike that of a gateway, the reader's session names no purpose.
#[test]
fn a_volume_is_not_in_use_by_a_local_reader_that_has_died() -> Result<()> {
    if std::env::var_os(STAGE).is_some() {
        let storage = ClusterStorage::new(Link::open(&spec("manual"), CONNECT_TIMEOUT)?);
        std::mem::forget(connect::Volume::open_in(storage, "a", block::Access::ReadOnly)?);
        assert_fails(cluster("manual").volumes().delete("a"), InUse);
        return Ok(());
    }
    let c = crate::cluster("dead-reader", 1, 1, "1:1")?;
    c.ok("volume create a --size 1M")?;
    run_stage(&c, "a_volume_is_not_in_use_by_a_local_reader_that_has_died", "reader")?;
    c.ok("volume delete a").map(drop)
}

fn run_stage(c: &ManualCluster, test: &str, stage: &str) -> Result<()> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["--exact", &format!("management::{test}")]);
    let output = command.env(STAGE, stage).env("PSTORAGE_CONFIG", c.path("etc")).output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    ensure!(text.contains("ok. 1 passed"), "stage {stage}: {text}");
    Ok(())
}
