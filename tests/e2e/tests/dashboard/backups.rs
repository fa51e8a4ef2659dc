//! The actions on backups and mirrors.

use crate::can_run;
use crate::cluster::{self, check};
use anyhow::Result;
use testkit::s3_server::{ACCESS_KEY, S3Server, SECRET_KEY};

const IMPORT: &str = "head -c 1M /dev/urandom >data; pstorage volume import db data --format raw";

#[test]
fn a_volume_is_backed_up_and_restored() -> Result<()> {
    if !can_run() {
        return Ok(());
    }
    let mut c = cluster::small("backups")?;
    let mut b = cluster::browse(&c)?;
    c.spawn_command("scheduler", c.command("backup scheduler"))?;
    let location = c.sh(&format!("{IMPORT} >&2; mkdir nas; printf %s $PWD/nas"))?;
    let target = |again| [("name", "nas"), ("location", &*location), ("password", "secret"), ("again", again)];
    b.click("Backups")?;
    b.refused("Add target", &target("secert"), "differ")?;
    b.act("Add target", &target("secret"), "a new repository")?;
    b.act("Replace credentials: nas", &[("password", "secret")], "its existing repository")?;
    b.go("volumes/db")?;
    b.act("Back up: db", &[], "Backup to nas is complete")?;
    b.wait("[...document.querySelectorAll('dl div')].some(e => /Last backup\\s+(just now|.* ago)/.test(e.innerText))")?;
    let id = c.sh("pstorage backup list --json | jq -j '.backups[0].id[:8]'")?;
    b.act(&format!("Restore: backup {id}"), &[], "is complete")?;
    c.sh("pstorage volume export db-restored - | cmp - data")?;

    b.go("backups")?;
    b.act("Add schedule", &[("name", "daily"), ("patterns", "db-* web"), ("at", "02:30")], "selects 1 volume")?;
    b.refused("Add schedule", &[("name", "daily")], "is taken")?;
    b.act("Change: daily", &[("keep", "3d"), ("confirmation", "daily")], "Saved")?;
    b.act("Pause: daily", &[], "Paused")?;
    check(&c, "backup schedule list", r#".schedules[0] | .offset == 9000 and .keep == "3d" and .paused"#)?;
    b.act("Resume: daily", &[], "Resumed")?;
    b.go("volumes/db")?;
    b.act("Schedule backups: db", &[("schedule", "daily")], "Changed")?;
    b.go("backups")?;
    b.act("Run now: daily", &[], "is complete")?;
    check(&c, "backup list", r#"any(.backups[]; .schedule == "daily" and .volumes[0].name == "db")"#)?;
    b.refused("Change: daily", &[("patterns", "web")], "ends its backups of")?;
    b.destroy("Remove: daily", "no further backups", "daily", "Removed")?;
    b.click("Browse and restore: nas")?;
    b.act("Restore several", &[("names", "db"), ("suffix", "again")], "Restore from nas is complete")?;
    c.sh("pstorage volume export db-again - | cmp - data")?;
    b.destroy(&format!("Delete: backup {id}"), "The backup of db", &id, "Deleted")?;
    check(&c, "backup list", r#"all(.backups[]; .schedule == "daily")"#)?;
    c.sh("pstorage volume schedule db --every 365d --keep 3; pstorage backup create --metadata
        pstorage volume rename db living; pstorage volume rename db-again db")?;
    b.act("Restore definitions", &[], "Restore of definitions from nas is complete")?;
    check(&c, "volume snapshots db", ".schedules[0].keep == 3")?;
    b.go("backups")?;
    b.act("Prune: nas", &[], "It has freed")?;
    b.act("Verify: nas", &[("all", "")], "can be restored")?;
    b.destroy("Remove: nas", "your own copy of the password", "nas", "Removed")?;
    check(&c, "backup target list", ".targets == []")
}

#[test]
#[ignore = "needs an S3 server"]
fn a_bucket_is_added_and_its_outage_spares_the_rest_of_the_page() -> Result<()> {
    let c = cluster::small("bucket")?;
    let (mut b, server) = (cluster::browse(&c)?, S3Server::minio(&c.path("s3"))?);
    let location = c.sh(&format!("{IMPORT} >&2; {}; printf %s $RESTIC_REPOSITORY", server.environment()))?;
    b.go("backups")?;
    let access = [("name", "s3"), ("location", &*location), ("key", ACCESS_KEY), ("secret", SECRET_KEY)];
    b.act("Add target", &[&access[..], &[("password", "secret"), ("again", "secret")]].concat(), "a new repository")?;
    b.go("volumes/db")?;
    b.act("Back up: db", &[], "is complete")?;
    check(&c, "backup list", ".backups | length == 1")?;
    drop(server);
    for name in ["a", "b", "c", "d", "e", "f", "g", "h"] {
        b.act("Snapshot: db", &[("name", name)], "Took snapshot")?;
    }
    b.wait_for_text(".tree", &["1 to 8 of"])?;
    b.wait_for_text(".alert", &["127.0.0.1"])
}

#[test]
fn two_clusters_are_paired_and_fail_over() -> Result<()> {
    if !can_run() {
        return Ok(());
    }
    let (mut east, mut west) = (cluster::small("east")?, cluster::small("west")?);
    [&mut east, &mut west].into_iter().try_for_each(cluster::start_mirror_service)?;
    let (mut e, mut w) = (cluster::browse(&east)?, cluster::browse(&west)?);
    east.sh(IMPORT)?;
    [&mut e, &mut w].into_iter().try_for_each(|b| b.go("mirrors"))?;
    w.click("Invite")?;
    w.submit(&[("name", "east"), ("volumes", "db*")])?;
    let token = w.copyable("Token")?;
    w.click("Close")?;
    e.act("Add peer", &[("name", "west"), ("token", &token)], "Paired")?;
    w.go("mirrors")?;
    w.act("Set quota: peer east", &[("quota", "1G")], "Changed")?;
    check(&west, "mirror peer list", ".peers[0].quota == 1073741824")?;
    e.act("Add mirror", &[("name", "m"), ("volumes", "db"), ("rate", "20M")], "Added")?;
    e.act("Change: mirror m", &[("interval", "1h"), ("rate", " ")], "Changed")?;
    e.act("Pause: mirror m", &[], "Paused")?;
    check(&east, "mirror status", r#".mirrors[0] | .paused and .every == "1h" and .rate == null"#)?;
    e.act("Resume: mirror m", &[], "Resumed")?;
    e.act("Send now: mirror m", &[], "is complete")?;
    w.go("mirrors")?;
    w.wait_for_text("tr", &["receives from east", "OK"])?;
    w.act("Test: mirror m", &[], "db-test")?;
    west.sh(&format!("pstorage volume export db-test - | cmp - {:?}", east.path("data")))?;
    w.destroy("Promote: mirror m", "written in east since", "m", "is complete")?;
    e.destroy("Fail back: mirror m", "unsent-", "m", "db@unsent-")?;
    w.act("Switch over: mirror m", &[], "is complete")?;
    check(&east, "mirror status", r#".mirrors[0].role == "primary""#)?;
    e.destroy("Remove: mirror m", "no further changes", "m", "Removed")?;
    e.destroy("Remove: peer west", "All mirrors", "west", "Removed")?;
    check(&east, "mirror status", ".mirrors == []")?;
    check(&east, "mirror peer list", ".peers == []")
}
