//! The definitions of a lost cluster come back from its metadata, stopped.

use crate::backups;
use crate::restore_several::successor;
use anyhow::{Result, ensure};
use serde_json::Value;
use testkit::manual_cluster::ManualCluster;

/// Defines something of each kind for the volume `db` and the directory `/team`.
pub const DEFINE: &str = "pstorage backup schedule set nightly 'db*' --every 365d --keep 7d
    pstorage volume set db --backup-schedule nightly; pstorage volume snapshot-limit db --size 1G
    pstorage volume schedule db --every 365d --keep 3
    pstorage attr set -p /team quota-bytes=1G; pstorage attr set -p --user 20001 /team quota-files=50
    pstorage fs schedule /team --every 365d --keep 14d
    pstorage iscsi create -n san; pstorage iscsi lun-add -t san -l 3 --volume db
    pstorage iscsi acl-add -t san -i iqn.2026-01.org.example:esx1
    pstorage share add nfs /team --name team --address 127.0.0.50 --allow 127.0.0.1 --no-wait
    echo '<domain type=\"qemu\"><name>vm1</name><memory>65536</memory><devices><disk type=\"network\" device=\"disk\">
        <source protocol=\"nbd\" name=\"vm1\"><host transport=\"unix\" socket=\"/run/nbd.sock\"/></source>
        <target dev=\"vda\"/></disk></devices></domain>' | pstorage ha add-vm - --no-wait";

/// Returns what the commands show of the definitions, except for their state.
pub fn describe(c: &ManualCluster) -> Result<String> {
    c.sh("pstorage backup schedule list --json | jq -c '.schedules[] | [.name, .every, .keep, .patterns]'
        pstorage volume info db --json | jq -e .backup_schedule
        pstorage volume snapshots db --json | jq -ec '[.schedules[0].keep, .size_limit]'
        pstorage attr get -p /team --json | jq -e '.[\"quota-bytes\"]'
        pstorage attr get -p --user 20001 /team --json | jq -e '.[\"quota-files\"]'
        pstorage fs snapshots /team --json | jq -e '.schedules[0].keep'
        pstorage iscsi list --json | jq -c '.targets[] | [.iqn, .acl, (.luns[] | .number, .volume, .t10_dev_id)]'
        pstorage share list --json | jq -c '.shares[] | [.name, .path, .address]'
        pstorage ha export | grep 'name=\"xml\"' | md5sum")
}

fn states(printed: &Value) -> Vec<&str> {
    let all = printed["definitions"].as_array().into_iter().flatten();
    all.map(|definition| definition["state"].as_str().unwrap_or_default()).collect()
}

#[test]
fn each_kind_comes_back_stopped_and_nothing_is_overwritten() -> Result<()> {
    let old = backups::start("definitions-old", 1, "1:1")?;
    old.sh("for name in db vm1; do pstorage volume create $name --size 4M; done; pstorage fs mkdir /team")?;
    old.sh(DEFINE)?;
    old.sh("pstorage backup create db vm1; pstorage backup create /team")?;
    let new = successor("definitions-new", &old)?;
    new.refused("backup restore --all --definitions", "has no metadata")?;
    old.ok("backup create --metadata")?;
    assert_eq!(states(&new.json("backup restore --all --definitions --dry-run")?), ["planned"; 11]);

    // The target and the share lack their data.
    let early = new.run("backup restore --definitions")?;
    ensure!(
        early.stderr.contains("needs the volume `db`") && early.stderr.contains("`/team` does not exist"),
        "{}",
        early.stderr
    );
    ensure!(early.stderr.contains("HA resource `vm1` needs the volume `vm1`"), "{}", early.stderr);
    ensure!(early.stdout.matches("skipped").count() == 6, "{}", early.stdout);
    new.ok("backup restore --all --definitions")?;
    assert_eq!(describe(&new)?, describe(&old)?);
    new.sh(
        "pstorage backup schedule list | grep paused; test $(pstorage ha export | grep -c 'target-role.*Stopped') = 2",
    )?;

    new.ok("attr set -p /team quota-bytes=2G")?;
    old.ok("metadata backup saved")?;
    let again = new.json(&format!("backup restore --definitions={}", old.path("saved").display()))?;
    assert_eq!(states(&again), ["exists"; 11]);
    assert_eq!(new.json("attr get -p /team")?["quota-bytes"], 2u64 << 30);
    Ok(())
}

#[test]
fn what_is_never_restored_is_listed_until_it_exists() -> Result<()> {
    let old = backups::start("definitions-manual-old", 1, "1:1")?;
    let define = "pstorage config set cs.scrub.days=7; pstorage mirror peer token west --volumes 'v*'
        pstorage web token create ci; echo correct-horse-battery | pstorage web user add ann --role viewer
        pstorage notify add chat --webhook http://127.0.0.1:1/";
    old.sh(define)?;
    old.sh(
        "pstorage fs mkdir /.private; pstorage attr set -p /.private quota-bytes=1G; pstorage backup create --metadata",
    )?;
    let new = successor("definitions-manual-new", &old)?;
    new.ok("fs mkdir /.private")?;
    new.sh("pstorage web token create other; echo correct-horse-battery | pstorage web user add bob --role viewer
        pstorage notify add other --webhook http://127.0.0.1:1/")?;
    let restore =
        "pstorage backup restore --definitions --json | jq -r '.definitions[] | [.kind, .name, .state] | join(\" \")'";
    let expected = "setting /.private: quota restored\ncluster-setting cs.scrub.days=7 manual\nmirror-peer west manual\n\
        notification-channels * manual\nweb-users * manual\nweb-tokens * manual\n";
    assert_eq!(new.sh(restore)?, expected);
    new.sh(define)?;
    assert_eq!(new.sh(restore)?, "setting /.private: quota exists\n");
    Ok(())
}
