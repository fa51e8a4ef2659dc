//! The safeguards that keep the last good backup, and the choice of the backup that a restore reads.

use crate::backup_schedules::start_scheduler;
use crate::backups::{io, start};
use crate::cluster;
use anyhow::{Result, ensure};
use serde_json::json;
use testkit::manual_cluster::ManualCluster;

/// `arguments` are those of `backup list`.
fn ids(c: &ManualCluster, arguments: &str) -> Result<Vec<String>> {
    Ok(c.sh(&format!("pstorage backup list --ids {arguments}"))?.lines().map(String::from).collect())
}

/// Runs a command on a terminal, and answers its question with no. Returns what it has printed.
fn decline(c: &ManualCluster, arguments: &str) -> Result<String> {
    let printed = c.sh(&format!("echo n | script -qc \"$0 -c manual {arguments}\" /dev/null || :"))?;
    ensure!(printed.contains("[y/N]") && printed.contains("nothing was changed"), "{printed}");
    Ok(printed)
}

#[test]
fn a_changed_schedule_shows_what_it_deletes_and_spares_what_it_no_longer_selects() -> Result<()> {
    let mut c = start("policy-change", 1, "1:1")?;
    start_scheduler(&mut c, "h1")?;
    c.sh("for name in db scratch; do pstorage volume create $name --size 1M; done
         pstorage backup schedule set s db 'typo-*' --every 365d --keep 30 2>&1 | grep '`typo-\\*` selects nothing'
         for run in 1 2 3; do pstorage backup schedule run s; done")?;
    let history = ids(&c, "db")?;

    let preview = c.json("backup schedule set s db --every 365d --keep 1 --dry-run")?;
    ensure!(preview["expiring"].as_array().map(Vec::len) == Some(history.len() - 1), "{preview}");
    ensure!(decline(&c, "backup schedule set s db --every 365d --keep 1")?.contains("deletes"));
    assert_eq!(c.json("backup schedule show s")?["keep"], "30");

    c.sh("pstorage backup schedule add s scratch --every 365d --keep 1 2>&1 | grep 'ends its backups of `db`'
         for run in 1 2; do pstorage backup schedule run s; done")?;
    assert_eq!((ids(&c, "db")?, ids(&c, "scratch")?.len()), (history, 1));

    // A schedule continues the backups of a removed one with its name.
    c.ok("backup schedule remove s")?;
    ensure!(decline(&c, "backup schedule set s db --every 365d --keep 1")?.contains("deletes"));
    c.sh("mv nas away; pstorage backup schedule set s db --every 365d --keep 1 2>&1 | grep 'cannot tell which'")
        .map(drop)
}

#[test]
fn young_backups_stay_whatever_the_policy_is() -> Result<()> {
    let mut c = start("policy-age", 1, "1:1")?;
    start_scheduler(&mut c, "h1")?;
    c.ok("volume create v --size 1M")?;
    assert_eq!(c.json("backup schedule set s v --every 365d --keep 2Years")?["keep_within"], "1d");
    assert_eq!(c.json("backup schedule set s v --every 365d --keep 1")?["keep_within"], "1d");
    c.sh("for run in 1 2; do pstorage backup schedule run s; done")?;
    let all = ids(&c, "v")?;
    ensure!(all.len() >= 2);
    c.ok("backup prune --keep 1 --keep-within 1h")?;
    assert_eq!(ids(&c, "v")?, all);
    c.sh("pstorage backup schedule set s v --every 365d --keep 1 --keep-within 0; pstorage backup schedule run s")?;
    assert_eq!(ids(&c, "v")?.len(), 1);
    Ok(())
}

#[test]
fn backups_with_false_dates_do_not_make_a_prune_delete_the_good_ones() -> Result<()> {
    let c = start("policy-dates", 1, "1:1")?;
    let back_up_at = |time: &str| {
        format!(
            "for days in 3 2; do
                 FAKETIME_DONT_FAKE_MONOTONIC=1 faketime \"$(date -u -d \"$days days ago\" +%F) {time} UTC\" \"$0\" -c manual \
                     backup create v --json | jq -r .backup.id >$days.id
             done"
        )
    };
    c.ok("volume create v --size 1M")?;
    c.sh(&back_up_at("02:00"))?;
    c.sh("for days in 3 2; do touch -d \"$days days ago\" nas/snapshots/$(cat $days.id); done")?;
    let good = ids(&c, "v")?;
    c.sh(&back_up_at("23:00"))?;
    c.ok("backup prune --keep 14d,12mo")?;
    let left = ids(&c, "v")?;
    ensure!(good.len() == 2 && good.iter().all(|id| left.contains(id)), "{good:?} {left:?}");
    Ok(())
}

#[test]
fn a_backup_that_has_failed_its_verification_displaces_no_good_one() -> Result<()> {
    let mut c = start("policy-unrestorable", 1, "1:1")?;
    start_scheduler(&mut c, "h1")?;
    c.sh("pstorage volume create v --size 1M; pstorage backup schedule set s v --every 365d; pstorage backup schedule run s
         find nas/data -type f >packs")?;
    let good = ids(&c, "v")?.pop();
    io(&c, "v", &["write -P 1 0 1M"])?;
    c.sh("pstorage backup schedule run s; pstorage backup schedule pause s; find nas/data -type f | grep -vFf packs | xargs rm")?;
    c.refused("backup verify", "damage")?;
    let prune = c.json("backup prune --keep 1 --dry-run")?.to_string();
    let change = c.json("backup schedule set s v --every 365d --keep 1 --dry-run")?.to_string();
    ensure!(good.is_some_and(|id| !prune.contains(&id) && !change.contains(&id)), "{prune} {change}");
    Ok(())
}

#[test]
fn a_restore_of_the_metadata_holds_the_schedules_and_the_last_consistent_backup_stays() -> Result<()> {
    let mut c = start("policy-hold", 1, "1:1")?;
    start_scheduler(&mut c, "h1")?;
    c.sh("pstorage set-attr -p / chunk-size=4M; pstorage volume create v --size 16M")?;
    io(&c, "v", &["write -P 1 0 1M"])?;
    c.sh("pstorage backup schedule set s v --every 365d --keep 1; pstorage backup schedule run s
         pstorage metadata backup saved")?;
    let good = ids(&c, "v")?;
    io(&c, "v", &["write -P 2 0 1M", "write -P 2 8M 1M"])?;
    c.kill("mds1 nbd")?;
    c.sh("rm -r mds1; pstorage metadata restore saved -r mds1 2>&1 | grep 'are held'")?;
    c.start("mds1")?;
    c.wait_status("the restore to finish", |s| s["metadata"]["restore"]["is_finished"] == true)?;
    c.ok("volume recover --all")?;

    let shown = c.json("backup schedule show s")?;
    assert_eq!([&shown["state"], &shown["problems"][0]["code"]], ["held", "backup-paused"]);
    c.refused("backup schedule run s", "since the metadata was restored")?;
    c.ok("backup schedule set s v --every 365d --keep 1")?;
    assert_eq!(c.json("backup schedule show s")?["held"], true);

    c.sh("pstorage backup schedule resume s; for run in 1 2; do pstorage backup schedule run s; done
         pstorage backup prune --keep 1")?;
    let left = ids(&c, "v")?;
    ensure!(left.len() == 2 && left[..1] == good, "{good:?} {left:?}");
    c.sh(&format!("pstorage backup restore v --as copy 2>&1 | grep -- '--backup {:.8}'", good[0])).map(drop)
}

#[test]
fn clusters_and_volumes_of_one_name_are_told_apart() -> Result<()> {
    let (own, drill) = (start("policy-own", 1, "1:1")?, cluster("policy-drill", 1, 1, "1:1")?);
    drill.sh(&format!("echo hunter2 | pstorage backup target add nas {} -P", own.path("nas").display()))?;
    for (c, size) in [(&own, "1M"), (&drill, "2M")] {
        c.sh(&format!(
            "pstorage volume create db --size {size}; pstorage backup create db; pstorage backup create --metadata"
        ))?;
    }
    own.refused("backup restore db --as copy", "this cluster")?;
    own.refused("backup restore db --as copy --from-cluster manual", "several clusters")?;
    own.refused("backup restore --metadata --to-file saved", "--from-cluster")?;
    let restored_mib = |options: &str| {
        own.sh("rm -f db.img")?;
        let size = own.json(&format!("backup restore db --to-file db.img {options}"))?["size"].as_u64();
        anyhow::Ok(size.unwrap_or_default() >> 20)
    };
    let first = own.json("backup list db --from-cluster self")?["backups"][0].take();
    let [cluster_id, volume_id] =
        [&first["cluster_id"], &first["volumes"][0]["volume_id"]].map(|id| &id.as_str().unwrap_or_default()[..8]);
    ensure!(own.ok("backup list")?.contains(&format!("manual (id {cluster_id})")));
    assert_eq!([restored_mib(&format!("--from-cluster {cluster_id}"))?, restored_mib("--backup latest")?], [1, 2]);

    own.sh(&format!(
        "pstorage volume delete db --purge; pstorage volume create db --size 3M; pstorage backup create db
         pstorage backup restore db --from-cluster self --as copy 2>&1 | grep -- '--volume-id {volume_id}'"
    ))?;
    assert_eq!(restored_mib(&format!("--volume-id {volume_id}"))?, 1);
    assert_eq!(json!(ids(&own, &format!("--volume-id {volume_id}"))?), json!([first["id"]]));
    Ok(())
}

#[test]
fn an_empty_mount_point_gets_a_new_repository_only_after_a_warning() -> Result<()> {
    let c = start("policy-unmounted", 1, "1:1")?;
    c.sh("mv nas real; mkdir nas")?;
    c.refused("backup list", "mount its file system")?;
    decline(&c, "backup target add nas nas")?;
    c.sh("test ! -e nas/config
         echo hunter2 | pstorage backup target add nas nas -P 2>&1 | grep 'none of the earlier backups'
         rm -r nas; mv real nas")?;
    c.refused("backup list", "which file system is mounted")?;
    c.sh("echo hunter2 | pstorage backup target add nas nas -P 2>&1 | grep 'holds another repository'; pstorage backup list")
        .map(drop)
}

#[test]
fn a_parent_is_restored_from_the_backups_of_its_subdirectories() -> Result<()> {
    let mut c = start("policy-parent", 1, "1:1")?;
    start_scheduler(&mut c, "h1")?;
    c.sh("mkdir -p staff/ann staff/bob; for file in ann/file bob/file notes; do echo $file >staff/$file; done
         pstorage fs put -r staff /staff
         pstorage backup schedule set s '/staff/*' --every 365d 2>&1 | grep 'files directly in `/staff/` are not backed up'
         pstorage backup schedule run s")?;
    assert_eq!(c.json("backup restore /staff --as /restored")?["directories"][1]["path"], "/restored/bob");
    c.verify("/restored/ann/file", b"ann/file\n")?;
    c.ok("fs rm -r /restored/bob")?;
    c.refused("backup restore /staff --as /restored", "1 of the 2 directories")?;
    c.verify("/restored/bob/file", b"bob/file\n")
}

#[test]
fn a_backup_whose_restore_has_failed_displaces_no_good_one() -> Result<()> {
    let mut c = start("policy-failed-restore", 1, "1:1")?;
    start_scheduler(&mut c, "h1")?;
    c.sh("head -c 1M /dev/urandom | pstorage volume import db -
         pstorage backup schedule set s db --every 365d --keep 2; pstorage backup schedule run s")?;
    let newest = "pstorage backup list --ids | tail -n 1";
    let good = c.sh(newest)?;
    c.sh("find nas/data -type f >old; head -c 1M /dev/urandom >noise")?;
    io(&c, "db", &["write -s noise 0 1M"])?;
    c.sh("pstorage backup schedule run s; pack=$(find nas/data -type f -size +500k | grep -vFf old); chmod u+w $pack
         dd if=/dev/zero of=$pack bs=4k seek=50 count=1 conv=notrunc status=none")?;
    c.refused("backup restore db --as copy", "damaged")?;
    io(&c, "db", &["write -P 0 0 1M"])?;
    c.ok("backup schedule run s")?;
    ensure!(c.ok("backup list --ids")?.contains(&good));
    Ok(())
}
