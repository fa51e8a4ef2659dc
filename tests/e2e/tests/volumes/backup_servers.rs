//! Backs up a busy volume and a directory to real S3 servers, destroys its cluster, and restores every backup elsewhere.

use crate::backups::snapshots;
use crate::{cluster, empty_cluster};
use anyhow::{Context, Result, ensure};
use std::collections::BTreeSet;
use std::path::Path;
use testkit::s3_server::{S3Server, program};

const BACKUPS: usize = 10;

#[test]
#[ignore = "needs MinIO; run `cargo xtask soak backup-restore`"]
fn backups_in_minio_outlive_their_cluster() -> Result<()> {
    outlive_cluster("minio", S3Server::minio)
}

#[test]
#[ignore = "needs SeaweedFS; run `cargo xtask soak backup-restore`"]
fn backups_in_seaweedfs_outlive_their_cluster() -> Result<()> {
    outlive_cluster("seaweedfs", S3Server::seaweedfs)
}

fn outlive_cluster(name: &str, start: fn(&Path) -> Result<S3Server>) -> Result<()> {
    let mut new = empty_cluster(&format!("{name}-new"))?;
    let server = start(&new.path("s3"))?;
    let add_target =
        format!("{}; echo hunter2 | pstorage backup target add s3 $RESTIC_REPOSITORY -P", server.environment());

    let mut old = cluster(&format!("{name}-old"), 1, 3, "3:2")?;
    old.sh(&add_target)?;
    old.sh("head -c 64M /dev/urandom | pstorage volume import base -; pstorage volume snapshot base@a
         pstorage volume clone base@a v; pstorage volume resize v --size 256M")?;
    old.start_gateway("nbd", "nbd --socket nbd.sock")?;
    let load = "exec fio --name=load --thread --ioengine=nbd --uri='nbd+unix:///v?socket=nbd.sock' --rw=randwrite --bs=4k \
                --iodepth=8 --rate_iops=50 --refill_buffers --time_based --runtime=1h";
    old.spawn_command("fio", old.shell(load))?;
    old.spawn_command("scheduler", old.command("backup scheduler"))?;
    old.ok("backup schedule set s v --every 365d")?;
    let mut expected = Vec::new();
    for round in 0..BACKUPS {
        old.ok(if round % 2 == 0 { "backup schedule run s" } else { "backup create v" })?;
        // The snapshot that stays for the next backup has the content of this one.
        let base = snapshots(&old, "v")?.pop().context("no snapshot remains")?;
        let id = old.sh("pstorage backup list --json | jq -j '.backups[-1].id'")?;
        expected.push((id, old.sh(&format!("pstorage volume export {base} - | sha256sum"))?));
    }
    ensure!(old.process("fio")?.try_wait()?.is_none(), "the load has ended: {}", old.process("fio")?.output()?);
    ensure!(BTreeSet::from_iter(expected.iter().map(|(_, hash)| hash)).len() == BACKUPS, "the volume was idle");
    old.sh(
        "mkdir -p tree/sub; head -c 40M /dev/urandom >tree/large; for n in $(seq 200); do seq $n >tree/sub/$n; done
         pstorage fs put -q -r tree /tree; pstorage backup create /tree
         echo new >tree/new; pstorage fs put -q tree/new /tree/new; pstorage backup create /tree",
    )?;
    let hash_tree = |directory: &str| format!("cd {directory}; find . -type f -exec sha256sum {{}} + | sort");
    let tree = old.sh(&hash_tree("tree"))?;
    drop(old);

    new.create(1, 3, "3:2")?;
    new.sh(&add_target)?;
    for (id, hash) in &expected {
        let restored = new.sh(&format!(
            "pstorage backup restore v --backup {id} >&2; pstorage volume export v - | sha256sum; pstorage volume delete v >&2"
        ))?;
        assert_eq!(&restored, hash);
    }
    new.sh("pstorage backup restore /tree; pstorage fs get -q -r /tree tree")?;
    assert_eq!(new.sh(&hash_tree("tree"))?, tree);
    let restic =
        format!("{}; RESTIC_PASSWORD=hunter2 {} --no-cache -q", server.environment(), program("restic")?.display());
    new.sh(&format!("{restic} check --read-data"))?;
    new.sh(&format!("{restic} restore latest --path /tree --target out"))?;
    assert_eq!(new.sh(&hash_tree("out/tree"))?, tree);
    let (id, hash) = &expected[BACKUPS / 2];
    assert_eq!(&new.sh(&format!("{restic} dump {id} /v/disk.img | sha256sum"))?, hash);
    Ok(())
}
