//! Upgrades a cluster of release 0.3 or later under load. Its mount and its gateway keep running beside the new features.

use super::content::{Content, Release, verify_files};
use super::stored::start_clients;
use super::{finish_load, restart, start_load};
use anyhow::{Context, Result, ensure};
use std::path::Path;
use std::time::Duration;
use testkit::manual_cluster::{ManualCluster, pattern};
use testkit::snapshots::Writer;

/// The cluster's program is that of `release`.
pub fn run(mut c: ManualCluster, release: Release, new: &Path) -> Result<String> {
    let old = c.program().to_owned();
    c.create(3, 3, "3:2")?;
    start_clients(&mut c, "old")?;
    let mut content = Content::create(&mut c, release, "old", "old.sock")?;
    c.sh("pstorage volume create busy --size 8M; mkdir old/load")?;
    let writer = Writer::start(&c.path("old.sock"), "busy", 8 << 20, Duration::from_millis(5))?;
    start_load(&mut c, "old-load", "old/load")?;
    c.use_program(new);
    start_clients(&mut c, "new")?;
    start_load(&mut c, "new-load", "new/load")?;

    // Two servers are rolled back once. Each snapshot is taken by the release of the last restart.
    let forward = |servers: &'static [&'static str]| servers.iter().map(|server| (*server, new));
    let steps = forward(&["cs2", "mds1", "mds3", "cs1", "mds2", "cs3"]).chain([("mds1", &*old), ("cs1", &*old)]);
    let mut snapshots = Vec::new();
    let mut take_snapshot = |c: &ManualCluster| {
        writer.wait_for_progress()?;
        let name = format!("busy@{}", snapshots.len());
        snapshots.push((writer.around(|| c.ok(&format!("volume snapshot {name}")).map(drop))?, name));
        anyhow::Ok(())
    };
    for (seed, (server, program)) in (10u8..).zip(steps.chain(forward(&["mds1", "cs1"]))) {
        restart(&mut c, server, program, (3, 3))?;
        take_snapshot(&c)?;
        content.overwrite(&c, ["old.sock", "new.sock"][usize::from(seed % 2)], "clone", &pattern(seed, 70_144))?;
    }
    verify_everywhere(&c, &content).context("before the feature level is raised")?;
    if release == Release::Third {
        c.refused("fs snapshot /tree@early", "upgrade finalize")?;
    }
    c.ok("upgrade finalize")?;
    use_new_features(&c)?;
    for server in ["mds1", "mds2", "mds3", "cs2"] {
        restart(&mut c, server, new, (3, 3))?;
        take_snapshot(&c)?;
    }

    finish_load(&mut c, ["old-load", "new-load"])?;
    let (writes, last) = writer.finish()?;
    snapshots.push((last, "busy".into()));
    for socket in ["old.sock", "new.sock"] {
        snapshots.iter_mut().try_for_each(|(expected, name)| expected.verify(&c.path(socket), name))?;
    }
    verify_everywhere(&c, &content).context("at the end")?;
    content.verify_records(&mut c)?;
    Ok(format!("14 restarts and the step under fio and {writes} writes to a volume, with clients of both releases"))
}

fn verify_everywhere(c: &ManualCluster, content: &Content) -> Result<()> {
    content.verify(c, "old", "old.sock").and_then(|()| content.verify(c, "new", "new.sock"))
}

/// A mount of release 0.3 knows neither snapshots of directories nor quotas per user, but must be subject to both.
fn use_new_features(c: &ManualCluster) -> Result<()> {
    c.sh("cp -a tree old/changed; sync -f old; pstorage fs snapshot /changed@before; pstorage fs snapshot /load@busy
          echo overwritten | dd of=old/changed/9000000 conv=notrunc,fsync status=none; echo more >>old/changed/1
          rm -r old/changed/deep; mv old/changed/2048 old/changed/70000; chmod 0 old/changed/2049; sync -f old")?;
    verify_files(c, "new/changed/.snapshots/before").context("the old mount has changed a snapshot")?;

    c.sh("mkdir -m 777 old/team; sync -f old; pstorage attr set --user 1234 -p /team quota-files=3")?;
    let create = "cd old/team; for n in $(seq 20); do setpriv --reuid 1234 touch $n 2>&1 && sync . || true; done";
    let (errors, files) = (c.sh(create)?, std::fs::read_dir(c.path("new/team"))?.count());
    ensure!(files == 3 && errors.contains("quota"), "a quota of 3 files has admitted {files}: {errors}");
    Ok(())
}
