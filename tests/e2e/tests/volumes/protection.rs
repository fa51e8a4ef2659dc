//! File operations through a mount, and `fs` commands, cannot harm volumes and the cluster's records.

use crate::cluster;
use crate::snapshots::io;
use anyhow::{Result, ensure};

#[test]
fn cleaning_a_mount_leaves_volumes_and_records_alone() -> Result<()> {
    let mut c = cluster("protection", 1, 1, "1:1")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    for name in ["plain", "snapshotted"] {
        c.ok(&format!("volume create {name} --size 1M"))?;
        io(&c, name, "-c 'write -P 1 0 1M'")?;
    }
    c.sh("pstorage volume snapshot snapshotted@a; pstorage iscsi create -n t")?;
    let target = c.json("iscsi list")?;
    c.sh("pstorage set-config volume.protect=1 volume.keep_deleted=1d; pstorage volume create old --size 1M; pstorage volume delete old")?;

    // Write-back changes directories without asking the leader, and without a cache a write proxy does the writing.
    for (name, options) in [("mnt", "metadata=writeback"), ("direct", "cache=none")] {
        c.mount_with(name, &format!("-o {options}"))?;
        c.sh(&format!("cd {name}; mkdir -p dir .volumes; echo x >dir/file; echo x >file; mv file dir/moved"))?;
        for harm in [
            "rm .volumes/plain",
            "mv .volumes/plain .volumes/other",
            "mv .volumes/plain plain",
            "mv dir/file .volumes/plain",
            "mv .volumes moved",
            "ln .volumes/plain link",
            "touch .volumes/new",
            "truncate -s 4k .volumes/plain",
            "cp dir/file .volumes/plain",
            "cp dir/file .volumes/snapshotted",
            "rm -r .iscsi",
            "cp dir/file .iscsi/t",
            "setfattr -x trusted.pstorage.target .iscsi/t",
            "setfattr -n trusted.pstorage.limits -v iops=1 .volumes/plain",
            "find . -mindepth 1 -delete",
        ] {
            let result = c.sh(&format!("cd {name}; {harm}"));
            ensure!(result.as_ref().is_err_and(|e| e.to_string().contains("not permitted")), "{harm}: {result:?}");
        }
        assert_eq!(c.sh(&format!("ls -A {name}"))?, ".deleted-volumes\n.hosts\n.iscsi\n.volumes\n");
        c.process(name)?.wait_for("volume.protect=0", 0, testkit::manual_cluster::TIMEOUT)?;
    }
    for harm in ["rm /.volumes/plain", "rm -r /.iscsi", "mv /.volumes /moved", "put nbd.log /.volumes/plain"] {
        c.refused(&format!("fs {harm}"), "volume.protect=0")?;
    }
    assert_eq!(c.json("iscsi list")?, target);
    io(&c, "snapshotted", "-c 'read -P 1 0 1M'")?;
    io(&c, "plain", "-c 'read -P 1 0 1M'")?;

    // A gateway that has lost its session takes this lock again, by inode.
    let attach = |file| {
        c.sh(&format!(
            "/usr/bin/python3 -c 'import fcntl; fcntl.lockf(0, fcntl.LOCK_SH, 1, 1 << 62)' <$(ls mnt/{file})"
        ))
    };
    ensure!(attach(".deleted-volumes/*").is_err(), "a deleted volume can be attached");
    c.ok("volume undelete old")?;
    attach(".volumes/old")?;

    // The data stays accessible, and the cluster's own commands keep working.
    c.sh("dd if=/dev/zero of=mnt/.volumes/plain bs=4k count=1 conv=notrunc,fsync; cmp -i 4k mnt/.volumes/plain mnt/.volumes/snapshotted")?;
    io(&c, "plain", "-c 'read -P 0 0 4k' -c 'read -P 1 4k 1020k'")?;
    c.sh("pstorage volume rename plain other; pstorage volume resize other --size 4k --shrink; pstorage iscsi delete -t t")?;
    c.sh("pstorage set-config volume.protect=0; rm mnt/.volumes/other").map(drop)
}

#[test]
fn a_volume_cannot_be_separated_from_its_csnap_store() -> Result<()> {
    let mut c = crate::snapshots::with_agents("protection-csnap")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    c.ok("volume create v --size 1M")?;
    io(&c, "v", "-c 'write -P 1 0 1M'")?;
    c.ok("volume snapshot --engine csnap v@a")?;
    c.mount("mnt")?;
    let marks = "trusted.pstorage.snapshots";
    for harm in ["mv v ../moved".into(), format!("setfattr -x {marks} v"), format!("setfattr -n {marks} -v x v")] {
        let result = c.sh(&format!("cd mnt/.volumes; {harm}"));
        ensure!(result.as_ref().is_err_and(|e| e.to_string().contains("not supported")), "{harm}: {result:?}");
    }
    ensure!(c.ok("fs mv /.volumes/v /moved").is_err());
    // A copy can lose the marks that it got by accident, and the volume can have another name.
    c.sh(&format!("cd mnt/.volumes; cp -a v copy; setfattr -x {marks} copy; mv v w"))?;
    io(&c, "w", "-c 'write -P 2 0 1M'")?;
    io(&c, "w@a", "-c 'read -P 1 0 1M'").map(drop)
}
