//! Backup schedules, with several schedulers and a directory as the target.

use crate::backups::{RESTIC, io, snapshots, start};
use crate::empty_cluster;
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::process::wait_until;

pub fn start_scheduler(c: &mut ManualCluster, node: &str) -> Result<()> {
    c.spawn_command(node, c.command(&format!("--node {node} backup scheduler"))).map(drop)
}

fn wait_for(c: &ManualCluster, schedule: &str, what: &str, is_reached: impl Fn(&Value) -> bool) -> Result<Value> {
    let mut shown = Value::Null;
    let waited = wait_until(what, TIMEOUT, || {
        shown = c.json(&format!("backup schedule show {schedule}")).unwrap_or_default();
        is_reached(&shown)
    });
    waited.with_context(|| shown.to_string())?;
    Ok(shown)
}

/// Returns the host that is backing up a volume.
pub fn wait_for_backup_of(c: &ManualCluster, schedule: &str, volume: &str) -> Result<String> {
    let is_reading = |shown: &Value| {
        let progress = &shown["last_run"]["progress"];
        progress["activity"] == format!("backing up {volume}") && progress["done"].as_u64() > Some(0)
    };
    let shown = wait_for(c, schedule, "a backup in progress", is_reading)?;
    Ok(shown["last_run"]["host"].as_str().context("no host")?.into())
}

/// Returns the volumes of all backups, sorted.
fn backed_up(c: &ManualCluster) -> Result<String> {
    c.sh("pstorage backup list --json | jq -r '.backups[] | [.volumes[].name] | join(\"+\")' | sort | xargs")
        .map(|names| names.trim().into())
}

fn warnings(status: &Value) -> String {
    status["next"].to_string()
}

#[test]
fn a_schedule_covers_new_volumes_and_deletes_only_its_own_backups() -> Result<()> {
    let mut c = start("schedule-retention", 1, "1:1")?;
    c.spawn_command("agent", c.command("--node h1 agent --simulated"))?;
    c.sh("for name in vm-1 vm-tmp db; do head -c 2M /dev/urandom | pstorage volume import $name -; done
         pstorage backup create vm-1
         pstorage backup schedule set s 'vm-*' --exclude '*-tmp' --every 365d --keep 2")?;
    wait_for(&c, "s", "the first run", |shown| shown["state"] == "ok")?;
    assert_eq!(backed_up(&c)?, "vm-1 vm-1");

    for _ in 0..3 {
        c.ok("backup schedule run s")?;
    }
    let totals = &c.json("backup schedule run s")?["last_run"]["totals"];
    ensure!(totals["read"] == 0 && totals["expired"] == 1 && totals["requests"].as_u64() < Some(10), "{totals}");
    assert_eq!(backed_up(&c)?, "vm-1 vm-1 vm-1");

    c.refused("volume set db --backup-schedule typo", "does not exist")?;
    c.sh("pstorage volume create vm-2 --size 1M; pstorage volume set db --backup-schedule s")?;
    assert_eq!(c.json("volume info db")?["backup_schedule"], "s");
    io(&c, "vm-1", &["write -P 1 0 4k"])?;
    c.ok("backup schedule run s")?;
    assert_eq!(backed_up(&c)?, "db vm-1 vm-1 vm-1 vm-2");
    c.sh("pstorage backup restore vm-1 --to-file a.img; pstorage volume export vm-1 b.img; cmp a.img b.img")?;
    assert_eq!(snapshots(&c, "vm-1")?.len(), 1);

    c.sh("pstorage backup schedule set pair db vm-2 --together --metadata --every 365d
         pstorage backup schedule run pair
         pstorage backup restore --metadata --to-file saved; pstorage metadata verify saved
         test $(stat -c %a saved) = 600")?;
    ensure!(backed_up(&c)?.contains("db+vm-2"));
    c.refused("backup target remove nas", "remove the schedule first")?;
    let events = c.ok("event list")?;
    ensure!(events.contains("backup schedule s was added") && !events.contains("pstorage-backup."), "{events}");

    c.sh("pstorage volume delete vm-1; pstorage backup schedule remove s; pstorage backup schedule remove pair")?;
    ensure!(backed_up(&c)?.matches("vm-1").count() >= 3);
    c.stop("agent")?;
    c.sh(&format!("{RESTIC} --no-lock -r nas check --read-data")).map(drop)
}

#[test]
fn another_host_continues_after_a_crash_and_commands_take_precedence() -> Result<()> {
    let mut c = start("schedule-crash", 1, "1:1")?;
    ["h1", "h2"].into_iter().try_for_each(|node| start_scheduler(&mut c, node))?;
    // At this rate, no backup of a large volume ends by itself.
    c.sh("head -c 4K /dev/urandom | pstorage volume import a -
         for name in b c d; do head -c 32M /dev/urandom | pstorage volume import $name -; done
         pstorage backup schedule set s '*' --every 365d --rate 128K")?;
    let first = wait_for_backup_of(&c, "s", "b")?;
    c.kill(&first)?;
    wait_for(&c, "s", "another host", |shown| shown["last_run"]["host"].as_str().is_some_and(|host| host != first))?;

    wait_for_backup_of(&c, "s", "b")?;
    ensure!(c.ok("status")?.contains("backing up b"));
    c.ok("volume delete b --purge")?;
    wait_for_backup_of(&c, "s", "c")?;
    c.ok("volume resize c --size 4K --shrink")?;
    wait_for_backup_of(&c, "s", "d")?;
    c.ok("backup schedule set s * --every 365d")?;
    let shown = wait_for(&c, "s", "a complete run", |shown| shown["state"] == "ok")?;
    ensure!(shown["failed_count"] == 0, "{shown}");
    assert_eq!(snapshots(&c, "d")?.len(), 1);
    c.sh("for name in a c d; do
             pstorage backup restore $name --to-file $name.1; pstorage volume export $name $name.2; cmp $name.1 $name.2
         done
         head -c 1M /dev/urandom | pstorage volume import d - --yes")
        .map(drop)
}

#[test]
fn a_failing_schedule_is_reported_with_its_cause() -> Result<()> {
    let mut c = start("schedule-overdue", 1, "1:1")?;
    start_scheduler(&mut c, "h1")?;
    c.sh("pstorage volume create v --size 1M; pstorage backup schedule set s v --every 2s --keep 1")?;
    wait_for(&c, "s", "the first run", |shown| shown["last_complete"].is_string())?;
    c.sh("mv nas away")?;
    c.refused("backup schedule run s", "nas")?;
    // While a retry is running, the warning has the cause but no host.
    let is_reported = |text: String| text.contains("[backup-overdue]") && text.contains("has failed on h1");
    let status = c.wait_status("an overdue backup that names the host", |status| is_reported(warnings(status)))?;
    ensure!(status["healthy"] == false, "{}", warnings(&status));

    let address = format!("{}:8421", c.address(1));
    c.spawn_command("web", c.command(&format!("web --listen {address}")))?;
    let overdue = r#"pstorage_backup_overdue{cluster="manual",schedule="s",target="nas"} 1"#;
    let scrape = format!("curl -s --noproxy '*' http://{address}/metrics");
    wait_until("the metric", TIMEOUT, || c.sh(&scrape).is_ok_and(|text| text.contains(overdue)))?;
    let web = testkit::http::Client::new(address.parse()?);
    let summary = || crate::health_and_load::summaries(&web).map(|mut all| all["v"].take());
    let late = summary()?;
    ensure!(late["backup_overdue"] == true && late["last_backup"].is_u64() && late["snapshots"] == 0, "{late}");

    c.sh("mv away nas")?;
    c.wait_status("the schedule to recover", |status| status["healthy"] == true)?;
    let recent = summary()?;
    ensure!(
        recent["backup_overdue"] == false && recent["last_backup"].as_u64() > late["last_backup"].as_u64(),
        "{recent}"
    );
    let events = c.ok("event list --kind backup --kind backup-failed")?;
    ensure!(events.matches("has failed").count() == 1 && events.contains("works again"), "{events}");
    c.ok("backup schedule pause s")?;
    ensure!(warnings(&c.json("status")?).contains("[backup-paused]"));
    c.refused("backup schedule run s", "resume")
}

#[test]
fn a_volume_whose_data_is_unavailable_holds_up_neither_a_pause_nor_its_deletion() -> Result<()> {
    let mut c = start("schedule-unavailable", 1, "1:1")?;
    start_scheduler(&mut c, "h1")?;
    c.sh("head -c 32M /dev/urandom | pstorage volume import v -; pstorage backup schedule set s v --every 365d --rate 1M")?;
    wait_for_backup_of(&c, "s", "v")?;
    c.kill("cs1")?;
    let is_waiting = |shown: &Value| shown["last_run"]["progress"]["stalled"].as_u64() > Some(1);
    wait_for(&c, "s", "the backup to wait", is_waiting)?;
    c.ok("backup schedule pause s")?;
    wait_for(&c, "s", "the run to stop", |shown| shown["running"] == false)?;
    c.ok("volume delete v").map(drop)
}

#[test]
fn a_schedule_notices_a_replaced_repository_damage_and_a_renamed_volume() -> Result<()> {
    let mut c = start("schedule-surprises", 1, "1:1")?;
    start_scheduler(&mut c, "h1")?;
    c.sh("head -c 2M /dev/urandom >image; pstorage backup schedule set s v --every 365d --keep 1
         for round in 1 2; do pstorage volume import v image --yes; pstorage backup schedule run s; done")?;
    assert_eq!(backed_up(&c)?, "v");
    ensure!(c.ok("backup schedule show s")?.lines().count() > 5);

    wait_for(&c, "s", "the end of the maintenance", |shown| shown["running"] == false)?;
    c.sh("rm -r nas; mkdir nas; echo other | pstorage backup target add nas nas -P")?;
    wait_for(&c, "s", "a new backup", |shown| shown["state"] == "ok")?;
    assert_eq!((backed_up(&c)?, snapshots(&c, "v")?.len()), ("v".into(), 1));

    // The volume no longer has the data of this backup, so nothing can repair it.
    c.sh("pstorage backup create v; head -c 2M /dev/urandom | pstorage volume import v - --yes
         find nas/data -type f -size +1024k -delete")?;
    c.refused("backup verify", "is damaged")?;
    c.wait_status("the damage", |status| warnings(status).contains("[backup-damaged]"))?;

    c.sh("pstorage volume rename v w; pstorage backup schedule run s")?;
    ensure!(warnings(&c.json("status")?).contains("has found no volume for `v`"));
    c.sh("pstorage backup schedule remove s; pstorage backup target remove nas --yes")?;
    ensure!(snapshots(&c, "w")?.is_empty());
    Ok(())
}

#[test]
fn only_hosts_with_a_server_key_get_the_secrets_of_a_target() -> Result<()> {
    let mut c = empty_cluster("schedule-secrets")?;
    c.sh(&format!("echo password | pstorage make-mds -a {} -r mds1 -I -P --replicas 1:1", c.address(1)))?;
    c.start("mds1")?;
    c.add_cs(1)?;
    c.sh("mkdir nas; echo hunter2 | pstorage backup target add nas nas -P; pstorage backup schedule set s v --every 1h
         for host in server guest; do mkdir -p $host/clusters/manual; cp etc/clusters/manual/bs.list $host/clusters/manual; done
         echo password | PSTORAGE_CONFIG=server pstorage auth login -P --host server
         echo password | PSTORAGE_CONFIG=guest pstorage auth login -P --host guest --client-only
         PSTORAGE_CONFIG=server pstorage backup list
         PSTORAGE_CONFIG=guest pstorage backup schedule list | grep nas
         if PSTORAGE_CONFIG=guest pstorage backup list; then exit 1; fi
         if PSTORAGE_CONFIG=guest pstorage backup schedule remove s; then exit 1; fi
         pstorage report create -o report.tgz
         if { zcat report.tgz; pstorage status --json; pstorage event list; cat *.log; } | grep -a hunter2; then exit 1; fi")?;
    // The host that has added the target does not need the cluster.
    c.kill("mds1")?;
    c.ok("backup list").map(drop)
}

#[test]
fn a_snapshot_schedule_keeps_by_age() -> Result<()> {
    let c = crate::cluster("schedule-snapshots", 1, 1, "1:1")?;
    c.sh("pstorage volume create v --size 1M; pstorage volume schedule v --every 1s --keep 2,1y")?;
    assert_eq!(c.json("volume snapshots v")?["schedules"][0]["retention"], "2,1y");
    let first = snapshots(&c, "v")?.remove(0);
    wait_until("the first snapshot to expire", TIMEOUT, || snapshots(&c, "v").is_ok_and(|all| !all.contains(&first)))?;
    assert_eq!(snapshots(&c, "v")?.len(), 2);
    c.ok("volume schedule v --every 1s --keep 3")?;
    ensure!(c.ok("volume snapshots v")?.contains("keeping 3."));
    c.refused("volume schedule v --every 1s --keep 2000d", "at most 1024")
}
