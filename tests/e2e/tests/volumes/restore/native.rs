//! Native snapshots and clones across a restore of the metadata.

use super::{io, restore, wait_healthy};
use crate::cluster;
use anyhow::{Result, ensure};
use serde_json::Value;
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::process::wait_until;

fn with_volume(test: &str) -> Result<ManualCluster> {
    let mut c = cluster(test, 1, 1, "1:1")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    c.ok("volume create v --size 4M")?;
    io(&c, "v", &["write -P 1 0 4M"]).map(|_| c)
}

#[test]
fn snapshots_and_clones_from_before_the_backup_read_the_same_and_new_ones_are_right() -> Result<()> {
    let mut c = with_volume("restore-native")?;
    c.sh("pstorage volume snapshot v@a; for v in written idle; do pstorage volume clone v@a $v; done")?;
    c.ok("metadata backup backup")?;
    io(&c, "v", &["write -P 2 0 1M"])?;
    io(&c, "written", &["write -P 5 1M 4k"])?;
    c.sh("pstorage volume snapshot v@lost written@lost")?;
    io(&c, "v", &["write -P 3 512k 1M"])?;
    restore(&mut c)?;

    ensure!(io(&c, "v@lost", &["read 0 4k"]).is_err());
    let current = ["read -P 2 0 512k", "read -P 3 512k 1M", "read -P 1 1536k 2560k"];
    let written = ["read -P 1 0 1M", "read -P 5 1M 4k", "read -P 1 1028k 3068k"];
    io(&c, "v", &current)?;
    io(&c, "written", &written)?;
    c.ok("volume snapshot v@new written@new")?;
    ["v", "written"].into_iter().try_for_each(|volume| io(&c, volume, &["write -P 4 0 4M"]).map(drop))?;
    io(&c, "v@new", &current)?;
    io(&c, "written@new", &written)?;
    ["v@a", "idle"].into_iter().try_for_each(|name| io(&c, name, &["read -P 1 0 4M"]).map(drop))?;
    assert_eq!(c.ok("volume diff v@a @new")?, "0 1572864\n");
    c.ok("volume rollback v@a")?;
    io(&c, "v", &["read -P 1 0 4M"])?;
    wait_healthy(&c).map(drop)
}

#[test]
fn a_snapshot_that_was_deleted_after_the_backup_fails_instead_of_changing() -> Result<()> {
    let mut c = with_volume("restore-native-deleted")?;
    c.sh("pstorage volume snapshot v@gone; pstorage volume clone v@gone c")?;
    io(&c, "v", &["write -P 2 0 2M"])?;
    c.sh("pstorage volume snapshot v@kept; pstorage metadata backup backup")?;
    c.sh("pstorage volume flatten -q c; pstorage volume delete v@gone")?;
    let is_trimmed = || c.json("volume snapshots v").is_ok_and(|all| all["space"]["reclaiming"] == 0);
    wait_until("the space of the snapshot", TIMEOUT, is_trimmed)?;
    io(&c, "v", &["write -P 3 0 4M"])?;
    restore(&mut c)?;

    c.refused("volume export -q v@gone gone.img", "deleted")?;
    c.refused("volume rollback v@gone", "deleted")?;
    io(&c, "v", &["read -P 3 0 4M"])?;
    io(&c, "v@kept", &["read -P 2 0 2M", "read -P 1 2M 2M"])?;
    io(&c, "c", &["read -P 1 0 4M"])?;
    c.sh("pstorage volume delete v@gone; pstorage volume snapshot v@gone")?;
    io(&c, "v", &["write -P 4 0 4M"])?;
    io(&c, "v@gone", &["read -P 3 0 4M"]).map(drop)
}

#[test]
fn a_clone_is_separated_only_from_a_base_that_it_cannot_read_and_only_with_consent() -> Result<()> {
    let mut c = with_volume("restore-native-bases")?;
    c.ok("volume resize v --size 70M")?;
    io(&c, "v", &["write -P 1 64M 1M"])?;
    c.sh("for s in kept gone; do pstorage volume snapshot v@$s; pstorage volume clone v@$s $s; done")?;
    c.sh("pstorage metadata backup backup; for v in kept gone; do pstorage volume flatten -q $v; done")?;
    c.ok("volume delete v@gone")?;
    let is_trimmed = || c.json("volume snapshots v").is_ok_and(|all| all["space"]["reclaiming"] == 0);
    wait_until("the space of the snapshot", TIMEOUT, is_trimmed)?;
    restore(&mut c)?;

    // The record of the interface has no entry in `actions` or `failed`.
    let recovered: Value = serde_json::from_str(&c.ok("volume recover kept --flattened --json")?)?;
    let action = &recovered["actions"][0];
    ensure!(action["volume"] == "kept" && action["action"].is_string(), "{recovered}");
    io(&c, "kept", &["read -P 1 0 4M", "read -P 1 64M 1M"])?;
    c.refused("volume recover --all", "volume recover gone --accept-loss")?;
    let refused = c.json("volume recover --all")?;
    let failure = &refused["failed"][0];
    ensure!(failure["volume"] == "gone" && failure["error"].is_string(), "{refused}");
    c.refused("volume recover gone --flattened", "cannot read its base")?;
    c.ok("volume recover gone --accept-loss --yes")?;
    io(&c, "gone", &["read -P 1 0 4M", "read -P 0 64M 1M"]).map(drop)
}

#[test]
fn a_deleted_template_keeps_only_what_its_clones_need() -> Result<()> {
    let c = with_volume("native-template-space")?;
    c.sh("pstorage volume snapshot v@a; pstorage volume clone v@a c; pstorage volume resize v --size 40M")?;
    io(&c, "v", &["write -P 2 2M 30M"])?;
    let is_below = |mib: u64| {
        c.json("status")
            .is_ok_and(|status| status["report"]["cs"][0]["allocated"].as_u64().is_some_and(|n| n < mib << 20))
    };
    wait_until("the server to report the writes", TIMEOUT, || !is_below(30))?;
    c.ok("volume delete v --with-snapshots")?;
    wait_until("the space of the template", TIMEOUT, || is_below(8))?;
    io(&c, "c", &["read -P 1 0 4M"]).map(drop)
}
