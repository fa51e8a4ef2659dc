//! Backups that save what they can, and restores after interruptions, damage and the loss of the cluster.

use crate::backups::{RESTIC, start};
use crate::{MIB, cluster, directory_backups};
use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::prerequisite::can_mount;
use testkit::process::wait_until;

/// Returns the JSON of a command that must exit with 1 and mention `text`.
fn partial_result(c: &ManualCluster, command: &str, text: &str) -> Result<Value> {
    let output = c.run(&format!("{command} --json"))?;
    ensure!(output.status.code() == Some(1) && output.stderr.contains(text), "{command}: {}", output.stderr);
    Ok(serde_json::from_str(&output.stdout)?)
}

/// Starts a slow restore, and waits until the output of `written` has at least two MiB of other bytes than zeros.
fn start_restore(c: &mut ManualCluster, arguments: &str, written: &str) -> Result<()> {
    c.spawn_command("restore", c.command(&format!("backup restore {arguments} --rate 512K")))?;
    let has_data = format!(r"test $({written} | tr -d '\0' | wc -c) -ge 2000000");
    wait_until("a part of the restore", TIMEOUT, || c.sh(&has_data).is_ok())?;
    Ok(())
}

/// Replaces the data in the target's largest pack with zeros. Its ends stay, because one has the description of the image.
fn destroy_largest_pack(c: &ManualCluster) -> Result<()> {
    c.sh("pack=$(ls -S nas/data/*/* | head -n 1); chmod u+w $pack
          dd if=/dev/zero of=$pack bs=4k seek=1 count=$(($(stat -c %s $pack) / 4096 - 4)) conv=notrunc")
        .map(drop)
}

fn lost_bytes(result: &Value) -> Result<u64> {
    Ok(result["lost"]
        .as_array()
        .with_context(|| format!("no ranges: {result}"))?
        .iter()
        .filter_map(|range| range["length"].as_u64())
        .sum())
}

#[test]
fn a_file_that_cannot_be_stored_makes_the_backup_incomplete_until_it_is_excluded() -> Result<()> {
    if !can_mount() {
        return Ok(());
    }
    let mut c = directory_backups::start("backup-incomplete")?;
    c.sh("mkdir -p mnt/my,home/ann/.cache; cd mnt/my,home; echo work >thesis; echo junk >ann/.cache/1")?;
    c.ok("backup schedule set s /my,home --every 365d --keep 1")?;
    c.spawn_command("scheduler", c.command("backup scheduler"))?;
    c.sh("pstorage backup schedule run s; truncate -s 40T mnt/my,home/ann/disk.img")?;
    for _ in 0..2 {
        c.refused("backup schedule run s", "lacks `/my,home/ann/disk.img`")?;
    }
    let marks = "pstorage backup list --json | jq -c '[.backups[].directories[].incomplete]'";
    assert_eq!(c.sh(marks)?, "[false,true]\n");
    // The repetition of the failed run makes no backup, and does not hide the failure.
    wait_until("the next attempt", TIMEOUT, || {
        c.json("backup schedule show s")
            .is_ok_and(|shown| shown["last_run"]["ended"].is_string() && shown["last_run"]["totals"]["created"] == 0)
    })?;
    ensure!(c.run("status")?.stdout.contains("lacks `/my,home/ann/disk.img`"));
    // restic does not wait for the lock of a scheduler that is pruning.
    c.stop("scheduler")?;

    let created = partial_result(&c, "backup create /my,home", "is incomplete")?;
    assert_eq!(
        (&created["skipped"][0]["path"], &created["skipped_count"]),
        (&json!("/my,home/ann/disk.img"), &json!(1))
    );
    c.sh("pstorage backup restore /my,home --as /copy 2>&1 | grep 'files may be missing'; grep work mnt/copy/thesis")?;

    c.refused("backup create /my,home --exclude /other/disk.img", "excludes nothing")?;
    let exclusions = "--exclude /**/*.img --exclude /my,home/*/.cache";
    let expected = "/my,home\n/my,home/ann\n/my,home/thesis\n";
    c.ok(&format!("backup create /my,home {exclusions}"))?;
    assert_eq!(c.sh(&format!("{RESTIC} -r nas ls latest | grep ^/"))?, expected);
    c.ok(&format!("backup schedule set s /my,home --every 365d --keep 1 {exclusions}"))?;
    c.spawn_command("scheduler", c.command("backup scheduler"))?;
    c.ok("backup schedule run s")?;
    c.stop("scheduler")?;
    assert_eq!(c.sh(&format!("{RESTIC} -r nas ls latest | grep ^/"))?, expected);
    Ok(())
}

#[test]
fn a_file_with_lost_data_is_skipped() -> Result<()> {
    let mut c = cluster("backup-lost-file", 1, 1, "1:1")?;
    c.sh("mkdir nas; echo hunter2 | pstorage backup target add nas nas -P; pstorage fs mkdir /staff")?;
    c.put("/staff/in-inode", b"text")?;
    c.put("/staff/lost", &vec![7; 3 * MIB])?;
    c.kill("cs1")?;
    c.ok(&format!("rm-cs --force {}", c.id("cs1")?))?;
    wait_until("the loss", TIMEOUT, || c.run("metadata lost").is_ok_and(|shown| shown.stdout.contains("/staff/lost")))?;
    assert_eq!(partial_result(&c, "backup create /staff", "`/staff/lost` is not backed up")?["skipped_count"], 1);
    assert_eq!(c.sh(&format!("{RESTIC} -r nas dump --tag incomplete latest /staff/in-inode"))?, "text");
    Ok(())
}

#[test]
fn a_killed_restore_of_a_volume_continues_with_what_is_missing() -> Result<()> {
    let mut c = start("restore-resume", 1, "1:1")?;
    c.sh(
        "head -c 24M /dev/urandom >image; pstorage volume import v image --access exclusive; pstorage backup create v",
    )?;
    let written = "{ rm -f part; pstorage fs get /.volumes/.copy.restore/data part >&2; cat part; }";
    let await_warning = |c: &ManualCluster| {
        wait_until("the warning", TIMEOUT, || {
            c.run("status").is_ok_and(|shown| shown.stdout.contains("copy --discard"))
        })
    };
    start_restore(&mut c, "v --as copy", written)?;
    ensure!(!c.ok("volume list")?.contains("copy") && !c.run("status")?.stdout.contains("--discard"));
    c.refused("backup restore copy --discard", "is running")?;
    c.process("restore")?.signal(Signal::SIGINT)?;
    ensure!(!c.process("restore")?.wait(TIMEOUT)?.success());
    c.refused("backup restore copy --discard", "no interrupted restore")?;

    start_restore(&mut c, "v --as copy", written)?;
    c.process("restore")?.signal(Signal::SIGTERM)?;
    ensure!(!c.process("restore")?.wait(TIMEOUT)?.success());
    await_warning(&c)?;
    c.sh("pstorage backup restore v --as copy --iops 9000 2>&1 | grep 'starts over'
          pstorage volume export copy - | cmp - image; pstorage volume delete copy --purge")?;

    start_restore(&mut c, "v --as copy", written)?;
    c.kill("restore")?;
    await_warning(&c)?;
    c.sh("pstorage backup restore copy --discard; ! pstorage fs ls /.volumes | grep restore")?;

    start_restore(&mut c, "v --as copy", written)?;
    c.kill("restore")?;
    c.sh(
        "pstorage backup restore v --as copy 2>log || { cat log >&2; false; }; grep Continuing log; ! pstorage fs ls /.volumes | grep restore
          qemu-img compare -f raw -F raw image 'nbd+unix:///copy?socket=nbd.sock'; pstorage volume delete copy --purge",
    )?;

    // Whatever this restore has to download is lost.
    start_restore(&mut c, "v --as copy", written)?;
    c.kill("restore")?;
    destroy_largest_pack(&c)?;
    let resumed = lost_bytes(&partial_result(&c, "backup restore v --as copy --salvage", "is damaged")?)?;
    let fresh = lost_bytes(&partial_result(&c, "backup restore v --to-file fresh --salvage", "is damaged")?)?;
    ensure!(resumed + MIB as u64 <= fresh, "{resumed} {fresh}");
    assert_eq!(c.json("volume info copy")?["damaged"], true);
    Ok(())
}

#[test]
fn a_killed_restore_of_an_encrypted_image_continues_with_what_is_missing() -> Result<()> {
    let mut c = start("restore-resume-file", 1, "1:1")?;
    c.sh("mkdir etc/encryption-keys; (umask 077; head -c 32 /dev/urandom | base64 >etc/encryption-keys/default)
          head -c 12M /dev/urandom >image; truncate -s 14M image
          pstorage volume import v image --encrypt; pstorage backup create v")?;
    start_restore(&mut c, "v --to-file copy", "cat pstorage-restore-*")?;
    c.refused("backup restore v --to-file copy", "another restore")?;
    c.kill("restore")?;
    c.sh("pstorage backup restore v --to-file copy; cmp copy image; rm copy; ! ls pstorage-restore-*")?;

    start_restore(&mut c, "v --to-file copy", "cat pstorage-restore-*")?;
    c.kill("restore")?;
    destroy_largest_pack(&c)?;
    let lost = lost_bytes(&partial_result(&c, "backup restore v --to-file copy --salvage", "is damaged")?)?;
    ensure!(lost <= 11 * MIB as u64, "{lost}");
    c.refused("backup restore v --to-file other", "With --salvage")?;
    c.sh("! ls pstorage-restore-*").map(drop)
}

#[test]
fn a_restore_of_a_directory_continues_after_a_kill_and_past_damage() -> Result<()> {
    if !can_mount() {
        return Ok(());
    }
    let mut c = directory_backups::start("restore-resume-directory")?;
    c.sh(directory_backups::POPULATE)?;
    // The order of the blobs in a pack varies. After this backup, the large file gets a pack to itself.
    c.ok("backup create /srv/data")?;
    c.sh("mkdir mnt/srv/data/sub/deep/last; head -c 12M /dev/urandom >mnt/srv/data/sub/deep/last/large
          pstorage backup create /srv/data")?;
    let original = directory_backups::describe(&c, "mnt/srv/data")?;
    let large = "mnt/.pstorage-restore-*/copy/sub/deep/last/large";
    start_restore(&mut c, "/srv/data --as /copy", &format!("cat {large}"))?;
    c.kill("restore")?;
    let inode = c.sh(&format!("stat -c %i {large}"))?;
    wait_until("the next restore", TIMEOUT, || c.ok("backup restore /srv/data --as /copy").is_ok())?;
    assert_eq!(directory_backups::describe(&c, "mnt/copy")?, original);
    assert_eq!(c.sh("stat -c %i mnt/copy/sub/deep/last/large")?, inode);

    c.sh("pack=$(ls -S nas/data/*/* | head -n 1); chmod u+w $pack
          echo damage | dd of=$pack bs=1M seek=10 conv=notrunc")?;
    let result = partial_result(&c, "backup restore /srv/data --as /salvaged --salvage", "large` is incomplete")?;
    assert_eq!(result["damaged_files"], 1);
    c.sh("cmp mnt/salvaged/small mnt/copy/small; pstorage metadata report | grep '/salvaged/.*large'").map(drop)
}

#[test]
fn every_host_keeps_the_latest_credentials_for_the_loss_of_the_cluster() -> Result<()> {
    let mut c = cluster("backup-target-copies", 1, 1, "1:1")?;
    c.sh("cp -a etc other; mkdir nas old; head -c 1M /dev/urandom >image; pstorage volume import v image")?;
    let mut scheduler = c.command("backup scheduler");
    scheduler.env("PSTORAGE_CONFIG", c.path("other"));
    c.spawn_command("scheduler", scheduler)?;
    let await_copy = |c: &ManualCluster, test: &str| wait_until("the copy", TIMEOUT, || c.sh(test).is_ok());
    c.sh(r"printf 'hunter2\ncomment\n' | pstorage backup target add nas nas -P 2>&1 | grep 'only the first line'
           echo former | pstorage backup target add old old -P")?;
    await_copy(&c, "grep former other/backup-targets/.cluster.*")?;
    c.sh(&format!(
        "pstorage backup target remove old; pstorage backup create v
         echo rotated >password; {RESTIC} -r nas key passwd --new-password-file password
         pstorage backup target add nas nas -P <password"
    ))?;
    await_copy(&c, "grep rotated other/backup-targets/.cluster.* && ! grep former other/backup-targets/.cluster.*")?;
    c.kill("scheduler mds1 cs1")?;
    c.sh("test $(stat -c %a other/backup-targets/.cluster.*) = 600
          PSTORAGE_CONFIG=$PWD/other pstorage backup restore v --to-file copy; cmp copy image")
        .map(drop)
}

#[test]
fn a_target_in_a_mount_of_its_own_cluster_causes_a_warning() -> Result<()> {
    if !can_mount() {
        return Ok(());
    }
    let c = directory_backups::start("backup-target-inside")?;
    c.sh("mkdir mnt/in; echo secret | pstorage backup target add in mnt/in -P 2>&1 | grep 'lost with that cluster'")
        .map(drop)
}
