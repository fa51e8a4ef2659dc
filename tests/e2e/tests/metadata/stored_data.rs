//! Opens the directories that release 0.1.0 wrote. `cargo xtask e2e upgrade --only archives` writes the archives.

use crate::{cluster, warning};
use anyhow::{Result, ensure};
use std::fs;
use std::path::Path;
use testkit::manual_cluster::{ManualCluster, pattern};
use testkit::tools::run_in;

fn unpack(test: &str, archive: &str) -> Result<ManualCluster> {
    let c = cluster(test)?;
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/metadata/level-1/{archive}.tar.gz"));
    run_in(&c.path(""), "tar", ["-xzf".as_ref(), archive.as_os_str(), "--no-same-owner".as_ref()])?;
    let written_at = fs::read_to_string(c.path("address"))?;
    for file in ["mds1/mds.json", "cs1/cs.json"] {
        fs::write(
            c.path(file),
            fs::read_to_string(c.path(file))?.replace(&format!("{written_at}:"), &format!("{}:", c.address(1))),
        )?;
    }
    Ok(c)
}

fn open_and_finalize(archive: &str) -> Result<()> {
    let mut c = unpack(archive, archive)?;
    for round in 0..2 {
        ["mds1", "cs1"].into_iter().try_for_each(|name| c.start(name))?;
        let status = c.wait_healthy(1, 1)?;
        c.verify("/dir/small", &pattern(1, 100))?;
        c.verify("/dir/large", &pattern(2, 200_000))?;
        ensure!(c.ok("get-event")?.contains("setting cs.trash.hours was changed to 5"));
        if round == 0 {
            ensure!(
                status["metadata"]["feature_level"] == 1 && warning(&status, "upgrade-pending").is_some(),
                "{status}"
            );
            c.refused("metadata accept-loss --all", "pstorage upgrade finalize")?;
            c.refused("web certificate", "pstorage upgrade finalize")?;
            ensure!(c.json("upgrade status")?["can_finalize"] == true);
            c.stop("cs1")?;
            c.wait_status("the server to be down", |s| warning(s, "cs-unreachable").is_some())?;
            c.refused("upgrade finalize", "is not responding")?;
            c.start("cs1")?;
            c.wait_healthy(1, 1)?;
            c.ok("upgrade finalize")?;
            c.put("/new", &pattern(3, 200_000))?;
            // The backup makes the next round start from a snapshot.
            c.ok("metadata backup backup")?;
        }
        ensure!(c.json("upgrade status")?["feature_level"] == wire::hello::FEATURE_LEVEL);
        c.verify("/new", &pattern(3, 200_000))?;
        c.kill("mds1 cs1")?;
    }
    Ok(())
}

#[test]
fn a_cluster_that_was_stopped_opens() -> Result<()> {
    open_and_finalize("stopped")
}

#[test]
fn a_cluster_that_was_killed_opens() -> Result<()> {
    open_and_finalize("killed")
}

#[test]
fn the_cluster_stores_a_backup_target_only_after_the_upgrade() -> Result<()> {
    let mut c = unpack("backup-upgrade", "stopped")?;
    ["mds1", "cs1"].into_iter().try_for_each(|name| c.start(name))?;
    c.wait_healthy(1, 1)?;
    c.spawn_command("scheduler", c.command("backup scheduler"))?;
    let added = c.sh("mkdir nas; echo secret | pstorage backup target add nas nas -P 2>&1")?;
    ensure!(added.contains("is added only to this host") && added.contains("upgrade finalize"), "{added}");
    c.refused("backup schedule set s v --every 365d", "upgrade finalize")?;
    let refusal = c.sh("pstorage fs mkdir -p /a/b; ! pstorage backup create /a/b 2>&1")?;
    ensure!(refusal.contains("upgrade finalize") && !refusal.contains("snapshot"), "{refusal}");
    c.refused("mirror peer token other --volumes v", "upgrade finalize")?;

    c.ok("upgrade finalize")?;
    c.sh("head -c 2M /dev/urandom >image; pstorage volume import v image --replicas 1:1
         pstorage backup schedule set s v --every 365d; pstorage backup schedule run s
         pstorage backup restore v --to-file restored; cmp image restored")
        .map(drop)
}
