//! The volume commands on native snapshots, in clusters without agents.

mod retained;

use crate::snapshots::{io, names};
use crate::{MIB, cluster, empty_cluster, used};
use anyhow::Result;
use serde_json::{Value, json};
use std::time::Duration;
use testkit::block_client::{BlockClient, IscsiClient, NbdClient, Request};
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::process::wait_until;
use testkit::snapshots::Writer;

fn with_gateway(test: &str) -> Result<ManualCluster> {
    let mut c = cluster(test, 1, 1, "1:1")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock").map(|()| c)
}

fn column(c: &ManualCluster, volume: &str, key: &str) -> Result<Value> {
    let listing = c.json(&format!("volume snapshots {volume}"))?;
    Ok(listing["snapshots"].as_array().into_iter().flatten().map(|snapshot| snapshot[key].clone()).collect())
}

fn lacks_space(result: Result<String>) -> bool {
    result.is_err_and(|e| e.to_string().contains("No space"))
}

#[test]
fn snapshots_are_cloned_compared_and_rolled_back() -> Result<()> {
    let c = with_gateway("native-life")?;
    c.ok("volume create a --size 1G")?;
    io(&c, "a", "-c 'write -P 1 0 1M' -c 'write -P 1 900M 64k'")?;
    c.ok("volume snapshot a@one")?;
    c.refused("volume snapshot a@one", "exists already")?;
    c.refused("volume snapshot --engine csnap a@two", "uses native snapshots")?;
    c.ok("volume resize a --size 2G")?;
    io(&c, "a", "-c 'write -P 2 4k 4k' -c 'discard 900M 64k' -c 'write -P 2 1536M 4k'")?;
    c.ok("volume clone a@one b")?;
    io(&c, "b", "-c 'write -P 3 8k 4k' -c 'discard 128k 128k'")?;
    c.ok("volume snapshot a@two b@two")?;
    io(&c, "b", "-c 'write -P 4 0 12k'")?;
    let one = "-c 'read -P 1 0 1M' -c 'read -P 0 1M 1M' -c 'read -P 1 900M 64k'";
    let clone = "-c 'read -P 1 12k 116k' -c 'read -P 0 128k 128k' -c 'read -P 1 900M 64k'";
    io(&c, "a@one", one)?;
    io(&c, "b@two", &format!("{clone} -c 'read -P 1 0 8k' -c 'read -P 3 8k 4k'"))?;
    assert_eq!(column(&c, "a", "clones")?, json!([["b"], []]));
    assert_eq!(c.json("volume info b")?["clone_of"], "a@one");
    assert_eq!(c.json("csnap status")?["stores"], json!([]));

    let changes = format!("4096 4096\n{} 65536\n{} 4096\n", 900 * MIB, 1536 * MIB);
    for names in ["a@one a@two", "a@two @one", "a@one a"] {
        assert_eq!(c.ok(&format!("volume diff {names}"))?, changes, "{names}");
    }
    let expected = json!({ "size": 1 << 30, "changed": 12_288, "ranges": [{ "offset": 0, "length": 12_288 }] });
    assert_eq!(c.json("volume diff b@two b")?, expected);
    c.refused("volume diff a@two b@two", "same volume")?;

    c.refused("volume delete a", "it has snapshots")?;
    c.refused("volume resize a --size 1G --shrink", "it has snapshots")?;
    c.refused("volume import a nbd.log --format raw", "it has snapshots")?;
    c.refused("volume resize b --size 1M --shrink", "it is a clone")?;
    c.ok("volume rollback a@one")?;
    io(&c, "a", &format!("{one} -c 'read -P 0 1536M 4k'"))?;
    io(&c, "a@two", "-c 'read -P 2 4k 4k' -c 'read -P 0 900M 64k' -c 'read -P 2 1536M 4k'")?;
    c.ok("volume rollback b@two")?;
    io(&c, "b", &format!("{clone} -c 'read -P 1 0 8k' -c 'read -P 3 8k 4k'"))?;
    c.sh("pstorage volume clone b@two c; pstorage volume flatten -q c")?;
    c.refused("volume flatten -q c", "not a clone")?;
    c.sh("pstorage volume delete b --with-snapshots; pstorage volume delete a --with-snapshots")?;
    io(&c, "c", clone).map(drop)
}

/// A rollback that visits the whole size exceeds the time limit of a command.
#[test]
fn a_rollback_skips_what_was_never_written() -> Result<()> {
    let c = with_gateway("native-sparse")?;
    c.ok("volume create a --size 1K")?;
    io(&c, "a", "-c 'write -P 1 0 1k'")?;
    c.sh("pstorage volume snapshot a@tiny; pstorage volume resize a --size 1024T")?;
    io(&c, "a", "-c 'write -P 2 512 1k' -c 'write -P 2 700T 4k'")?;
    c.ok("volume snapshot a@huge")?;
    io(&c, "a", "-c 'write -P 3 700T 8k' -c 'write -P 3 1023T 4k'")?;
    c.ok("volume rollback a@tiny")?;
    io(&c, "a", "-c 'read -P 1 0 1k' -c 'read -P 0 1k 1k' -c 'read -P 0 700T 8k' -c 'read -P 0 1023T 4k'")?;
    c.ok("volume rollback a@huge")?;
    io(&c, "a", "-c 'read -P 1 0 512' -c 'read -P 2 512 1k' -c 'read -P 2 700T 4k' -c 'read -P 0 1023T 4k'").map(drop)
}

#[test]
fn a_template_is_renamed_and_deleted_while_its_clone_is_written_and_flattened() -> Result<()> {
    let c = with_gateway("native-template")?;
    c.ok("volume create gold --size 12M")?;
    // The writer expects zeros, and these count as data.
    io(&c, "gold", "-c 'write -P 0 0 4M' -c 'write -P 1 4M 8M'")?;
    c.sh("pstorage volume snapshot gold@a; pstorage volume clone gold@a guest")?;
    let writer = Writer::start(&c.path("nbd.sock"), "guest", 4 * MIB, Duration::from_millis(1))?;
    c.ok("volume rename gold old")?;
    assert_eq!(c.json("volume info guest")?["clone_of"], "old@a");

    let reader = NbdClient::connect(&c.path("nbd.sock"), "old@a")?;
    assert_eq!(column(&c, "old", "in_use")?, json!([true]));
    c.refused("volume delete old@a", "is open")?;
    c.refused("volume delete old --with-snapshots", "in use by")?;
    drop(reader);
    c.ok("volume delete old@a")?;
    let listing = c.json("volume snapshots old")?;
    assert_eq!((&listing["snapshots"], &listing["retained"][0]["clones"]), (&json!([]), &json!(["guest"])));
    assert_eq!(c.json("volume info guest")?["clone_of"], "old@a (deleted)");
    io(&c, "old", "-c 'write -P 2 4M 1M'")?;
    c.ok("volume delete old")?;
    io(&c, "guest", "-c 'read -P 1 4M 8M'")?;

    c.ok("volume flatten -q guest")?;
    writer.wait_for_progress()?;
    writer.finish()?.1.verify(&c.path("nbd.sock"), "guest")?;
    assert_eq!(c.json("volume info guest")?["clone_of"], Value::Null);
    io(&c, "guest", "-c 'read -P 1 4M 8M'")?;
    let allocated = |status: &Value| status["report"]["cs"][0]["allocated"].as_u64().unwrap_or(u64::MAX);
    c.wait_status("the space of the template", |status| allocated(status) < 16 << 20).map(drop)
}

#[test]
fn a_schedule_replaces_its_snapshots() -> Result<()> {
    let c = cluster("native-schedule", 1, 1, "1:1")?;
    c.sh("pstorage volume create v --size 1M; pstorage volume schedule v --every 52w --keep 2")?;
    c.ok("volume schedule v --every 1s --keep 1")?;
    let has_replaced_one =
        |events: String| events.lines().any(|event| event.contains("v@auto-1s-") && event.contains("deleted"));
    wait_until("the schedule", TIMEOUT, || c.ok("get-event").is_ok_and(has_replaced_one))?;
    assert_eq!(column(&c, "v", "schedule")?, json!(["52w", "1s"]));
    c.refused("volume schedule v --every 1h --remove", "has no schedule")?;
    c.refused("volume delete v", "end its schedules")?;
    c.ok("volume delete v --with-snapshots")?;
    assert_eq!(c.json("volume list")?["volumes"], json!([]));
    Ok(())
}

#[test]
fn space_is_shown_and_limited_through_the_csnap_commands() -> Result<()> {
    let mut c = with_gateway("native-limit")?;
    c.ok("volume create v --size 16M")?;
    io(&c, "v", "-c 'write -P 1 0 16M'")?;
    c.ok("volume snapshot v@a")?;
    io(&c, "v", "-c 'write -P 2 0 2M'")?;
    c.ok("csnap create v b")?;
    io(&c, "v", "-c 'write -P 3 1M 3M'")?;
    assert_eq!(column(&c, "v", "used")?, json!([2 * MIB, 3 * MIB]));
    assert_eq!(column(&c, "v", "frees")?, json!([2 * MIB, MIB]));
    // The output of csnap is frozen, so it lacks the fields of the REST API.
    let frozen = ".snapshots | map(del(.created_rfc3339, .sequence, .volume))";
    assert_eq!(
        c.sh("pstorage csnap list v --json | jq -S .snapshots")?,
        c.sh(&format!("pstorage volume snapshots v --json | jq -S '{frozen}'"))?
    );
    for command in ["status v", "check v", "rmsnapstore v --yes", "mksnapstore --origin v --store ./nbd.log"] {
        c.refused(&format!("csnap {command}"), "uses native snapshots")?;
    }

    c.refused("csnap resize v --size 1M", "choose a higher limit")?;
    assert_eq!(c.json("csnap resize v --size 6M")?["size_limit"], 6 * MIB);
    c.ok("volume snapshot v@c")?;
    c.refused("volume rollback v@a", "above its limit")?;
    io(&c, "v", "-c 'write -P 4 0 2M'")?;
    wait_until("the limit", TIMEOUT, || c.json("volume snapshots v").is_ok_and(|all| all["space"]["full"] == true))?;
    assert!(lacks_space(io(&c, "v", "-c 'write -P 4 8M 4k'")));
    c.sh("pstorage csnap priority v a 10; pstorage csnap resize v --when-full drop")?;
    wait_until("the drop", TIMEOUT, || names(&c, "v").is_ok_and(|names| names == ["a", "c"]))?;
    wait_until("the write", TIMEOUT, || io(&c, "v", "-c 'write -P 4 0 4k'").is_ok())?;
    io(&c, "v@a", "-c 'read -P 1 0 16M'")?;
    c.ok("csnap delete v c")?;
    assert_eq!(used(&c, "v")?, Some(16 << 20));

    c.kill("cs1")?;
    assert_eq!(column(&c, "v", "frees")?, json!([null]));
    assert!(c.ok("volume snapshots v")?.contains("unknown"));
    Ok(())
}

#[test]
fn a_full_cluster_keeps_its_snapshots_and_recovers_when_one_is_deleted() -> Result<()> {
    let mut c = empty_cluster("native-full")?;
    c.limit_disk("cs1", 256)?;
    c.create(1, 1, "1:1")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    c.ok("volume create v --size 48M")?;
    let mut last = 0;
    let error = loop {
        match io(&c, "v", &format!("-c 'write -P {} 0 48M'", last + 1)) {
            Ok(_) => last += 1,
            failed => break failed,
        }
        c.ok(&format!("volume snapshot v@s{last}"))?;
    };
    assert!(last >= 2 && lacks_space(error));
    (1..=last).try_for_each(|n| io(&c, &format!("v@s{n}"), &format!("-c 'read -P {n} 0 48M'")).map(drop))?;
    (1..last).try_for_each(|n| c.ok(&format!("volume delete v@s{n}")).map(drop))?;
    wait_until("free space", TIMEOUT, || io(&c, "v", "-c 'write -P 99 0 48M'").is_ok())?;
    io(&c, &format!("v@s{last}"), &format!("-c 'read -P {last} 0 48M'")).map(drop)
}

#[test]
fn a_snapshot_is_a_read_only_lun() -> Result<()> {
    let mut c = with_gateway("native-lun")?;
    c.ok("volume create v --size 1M")?;
    io(&c, "v", "-c 'write -P 1 0 1M'")?;
    c.sh(
        "pstorage volume snapshot v@a; pstorage iscsi create -n old; pstorage iscsi lun-add -t old -l 0 --volume v@a",
    )?;
    io(&c, "v", "-c 'write -P 2 0 1M'")?;
    c.refused("volume delete v@a", "LUN 0")?;
    c.refused("volume delete v --with-snapshots", "LUN 0")?;
    c.start_gateway("iscsi", &format!("iscsi serve -t old --portal {}", c.address(1)))?;
    let mut lun = IscsiClient::connect((c.address(1), 3260).into(), "iqn.2014-06.com.pstorage:old", 0)?;
    assert_eq!(lun.run(Request::Read { offset: 0, length: 512 })?, [1; 512]);
    assert!(lun.run(Request::Write { offset: 0, data: &[3; 512], fua: false }).is_err());
    Ok(())
}
