//! Backups that are read back, and backups that restic has changed.

use crate::backup_schedules::start_scheduler;
use crate::backups::{RESTIC, io, start};
use anyhow::{Result, ensure};
use testkit::manual_cluster::TIMEOUT;
use testkit::process::wait_until;

#[test]
fn a_schedule_proves_its_backups_readable_and_finds_decay() -> Result<()> {
    let mut c = start("proofs", 1, "1:1")?;
    start_scheduler(&mut c, "h1")?;
    c.sh("head -c 4M /dev/urandom | pstorage volume import v -
         pstorage backup schedule set s v --every 365d --read-back 100%")?;
    wait_until("the proof", TIMEOUT, || {
        c.json("backup schedule show s").is_ok_and(|shown| shown["proved"].is_string())
    })?;
    let first = c.json("backup list --by-volume")?["volumes"][0].clone();
    ensure!(first["newest"] == first["newest_proved"] && first["newest"]["proved"].is_string(), "{first}");

    io(&c, "v", &["write -P 1 0 1k"])?;
    c.ok("backup create v")?;
    let second = c.json("backup list --by-volume")?["volumes"][0].clone();
    ensure!(second["newest"]["proved"].is_null() && second["newest_proved"] == first["newest"], "{second}");
    ensure!(
        c.json("backup verify --read-back 0")?["read"].as_u64().is_some_and(|read| (1 << 20..2 << 20).contains(&read))
    );
    ensure!(
        c.json("backup list")?["backups"].as_array().is_some_and(|all| all.iter().all(|b| b["proved"].is_string()))
    );

    // Only a download finds this. A new schedule starts with a check.
    c.sh("pstorage backup schedule remove s
         dd if=/dev/zero of=$(find nas/data -type f -size +3M) bs=1k seek=3000 count=1 conv=notrunc status=none
         pstorage backup verify
         pstorage backup schedule set t v --every 365d --read-back 100%")?;
    wait_until("the warning", TIMEOUT, || {
        c.ok("backup schedule show t").is_ok_and(|shown| shown.contains("[backup-damaged]"))
    })?;

    // The schedule repairs the damage by itself, so the loss of a proof shows reliably only without it.
    c.kill("h1")?;
    c.sh("for pack in $(find nas/data -type f -size +500k); do truncate -s 100k $pack; done
          ! pstorage backup verify --read-back 100")?;
    ensure!(c.ok("backup list")?.contains("v (cannot be restored)"));
    ensure!(c.json("backup list --by-volume")?["volumes"][0]["newest_proved"].is_null());
    Ok(())
}

#[test]
fn a_backup_whose_tags_restic_has_removed_is_restored_by_its_id() -> Result<()> {
    let c = start("untagged", 1, "1:1")?;
    c.sh(&format!(
        "head -c 2M /dev/urandom >v.img; pstorage volume import v v.img; pstorage backup create v
         pstorage fs mkdir /d; pstorage fs put v.img /d/f; pstorage backup create /d
         {RESTIC} -r nas tag --set other
         id_of() {{ {RESTIC} -r nas snapshots --json --path $1 | jq -r '.[0].short_id'; }}
         {{ pstorage backup restore v --to-file restored.img 2>&1 || :; }} | grep \"only --backup selects them.*$(id_of /v)\"
         pstorage backup restore v --backup $(id_of /v) --to-file restored.img 2>&1 | grep 'warning: restic has removed the tags'
         cmp v.img restored.img
         pstorage backup restore /d --backup $(id_of /d) --as /e; pstorage fs get /e/f f; cmp v.img f
         pstorage backup delete $(id_of /v) --yes; test $(ls nas/snapshots | wc -l) = 1"
    ))
    .map(drop)
}
