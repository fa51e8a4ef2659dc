//! Volumes of both engines in one cluster, and `volume convert`.

use crate::snapshots::{io, with_agents};
use crate::{MIB, used};
use anyhow::Result;
use serde_json::{Value, json};
use testkit::block_client::NbdClient;
use testkit::manual_cluster::{ManualCluster, TIMEOUT, pattern};
use testkit::process::wait_until;

fn checksums(c: &ManualCluster, names: &str) -> Result<String> {
    c.sh(&format!("for name in {names}; do pstorage volume export -q $name copy.img; sha1sum copy.img; done"))
}

/// Returns what a conversion must keep of a volume's listing.
fn description(c: &ManualCluster, volume: &str) -> Result<Value> {
    let (listing, info) = (c.json(&format!("volume snapshots {volume}"))?, c.json(&format!("volume info {volume}"))?);
    let keys = ["name", "uuid", "size", "created", "priority", "schedule", "clones"];
    let snapshots = listing["snapshots"].as_array().into_iter().flatten().map(|s| json!(keys.map(|key| &s[key])));
    let settings = ["size", "access", "iops_limit", "replicas", "clone_of"].map(|key| &info[key]);
    Ok(json!([snapshots.collect::<Value>(), listing["schedules"], settings]))
}

fn volume_names(c: &ManualCluster) -> Result<Value> {
    Ok(c.json("volume list")?["volumes"].as_array().into_iter().flatten().map(|v| v["name"].clone()).collect())
}

#[test]
fn a_group_has_one_engine() -> Result<()> {
    let mut c = with_agents("engines")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    c.sh("for v in old new plain; do pstorage volume create $v --size 1M; done")?;
    c.sh("pstorage volume snapshot --engine csnap old@a; pstorage volume snapshot new@a")?;
    c.refused("volume snapshot old@b new@b", "one instant")?;
    c.refused("volume snapshot --engine native old@b", "volume convert old")?;
    io(&c, "old", "-c 'write -P 1 20k 4k'")?;
    c.ok("volume snapshot old@b plain@b")?;
    assert_eq!(c.json("volume snapshots plain")?["engine"], "csnap");
    assert_eq!(c.ok("volume diff old@a @b")?, "16384 16384\n");
    c.ok("volume clone old@a clone")?;
    c.refused("volume delete old --with-snapshots", "has clones")?;
    c.sh("pstorage volume delete clone; for v in old plain; do pstorage volume delete $v --with-snapshots; done")?;
    assert_eq!(c.json("csnap status")?["stores"], json!([]));
    Ok(())
}

#[test]
fn a_volume_is_converted_with_its_snapshots_settings_and_clones() -> Result<()> {
    let mut c = with_agents("convert")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    std::fs::write(c.path("image"), pattern(1, 4 * MIB))?;
    c.sh("pstorage volume import -q gold image --iops 90000; pstorage volume snapshot --engine csnap gold@a")?;
    c.ok("volume resize gold --size 8M")?;
    io(&c, "gold", "-c 'write -P 2 4k 4k' -c 'discard 1M 1M' -c 'write -P 2 7M 512'")?;
    c.sh("pstorage volume snapshot gold@b; pstorage volume clone gold@a web --access exclusive")?;
    io(&c, "web", "-c 'write -P 3 8k 4k' -c 'discard 3M 64k'")?;
    c.sh("pstorage volume snapshot web@a; pstorage volume clone web@a nested; pstorage volume clone gold@b alone")?;
    io(&c, "web", "-c 'write -P 4 0 4k'")?;
    c.sh("pstorage csnap priority gold a 7; pstorage csnap resize gold --size 1G --when-full drop")?;
    c.ok("volume schedule gold --every 52w --keep 3")?;
    wait_until("the schedule", TIMEOUT, || c.ok("volume snapshots gold").is_ok_and(|all| all.contains("auto-52w")))?;
    io(&c, "gold", "-c 'write -P 5 2M 64k'")?;
    c.sh("pstorage iscsi create -n t; pstorage iscsi lun-add -t t -l 0 --volume gold")?;
    let serial = || c.json("iscsi list -t t").map(|list| list.to_string());
    let devices = "gold gold@a gold@b web web@a nested alone";
    let (content, lun) = (checksums(&c, devices)?, serial()?);

    c.ok("volume convert -q alone")?;
    assert_eq!(c.json("volume info alone")?["clone_of"], Value::Null);
    let describe = || ["gold", "web", "nested"].into_iter().map(|v| description(&c, v)).collect::<Result<Value>>();
    let before = describe()?;
    let guest = NbdClient::connect(&c.path("nbd.sock"), "nested")?;
    c.refused("volume convert -q gold", "cannot convert volume `nested`")?;
    drop(guest);
    assert_eq!(c.json("volume convert -q gold")?["converted"].as_array().map(Vec::len), Some(3));

    assert_eq!((describe()?, checksums(&c, devices)?, serial()?), (before, content, lun));
    let space = c.json("volume snapshots gold")?["space"].take();
    assert_eq!((&space["size_limit"], &space["when_full"]), (&json!(1 << 30), &json!("drop")));
    assert!(used(&c, "web")? < Some(64 << 10) && used(&c, "nested")? < Some(16 << 10));
    assert_eq!(c.json("csnap status")?["stores"], json!([]));
    assert_eq!(volume_names(&c)?, json!(["alone", "gold", "nested", "web"]));
    assert!(c.ok("get-event")?.contains("native"));
    assert_eq!(c.json("volume convert -q gold")?["converted"], json!([]));
    io(&c, "web", "-c 'write -P 6 0 4k' -c 'read -P 3 8k 4k'").map(drop)
}

#[test]
fn a_conversion_that_is_killed_loses_nothing_and_is_repeated() -> Result<()> {
    let mut c = with_agents("convert-killed")?;
    std::fs::write(c.path("image"), pattern(1, 4 * MIB))?;
    c.sh(
        "pstorage volume import -q v image; pstorage volume snapshot --engine csnap v@a; pstorage volume clone v@a c",
    )?;
    let content = checksums(&c, "v v@a c")?;
    let mut delay = std::time::Duration::from_millis(50);
    while c.json("volume snapshots v")?["engine"] == "csnap" {
        let name = format!("convert-{}", delay.as_millis());
        c.spawn_command(&name, c.command("volume convert -q v"))?;
        std::thread::sleep(delay);
        _ = c.kill(&name);
        assert_eq!(checksums(&c, "v v@a c")?, content);
        delay = delay * 3 / 2;
        assert!(delay < TIMEOUT);
    }
    // These are left by a command that dies just before, and just after an exchange.
    c.sh("for v in x y; do pstorage volume create $v --size 1M; done")?;
    c.sh("pstorage volume snapshot x@a; pstorage volume snapshot --engine csnap y@a")?;
    c.sh("for v in x y; do pstorage fs mv /.volumes/$v /.volumes/.$v.converting; done")?;
    c.ok("volume convert -q v")?;
    assert_eq!((volume_names(&c)?, c.json("csnap status")?["stores"].take()), (json!(["c", "v"]), json!([])));
    assert_eq!(checksums(&c, "v v@a c")?, content);
    Ok(())
}
