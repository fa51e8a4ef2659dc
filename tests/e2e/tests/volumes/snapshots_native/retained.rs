//! Deleted templates that remain for their clones, and the redundancy that clones require of their bases.

use crate::snapshots::io;
use crate::{MIB, cluster};
use anyhow::{Result, ensure};
use serde_json::{Value, json};
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::process::wait_until;

/// Starts with the volume `gold`, whose first 2 MiB have data, and its clone `vm`.
fn with_clone(test: &str, servers: usize, replicas: &str) -> Result<ManualCluster> {
    let mut c = cluster(test, 1, servers, replicas)?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    c.sh("pstorage set-attr -p / chunk-size=8M; pstorage volume create gold --size 32M")?;
    io(&c, "gold", "-c 'write -P 1 0 2M'")?;
    c.sh("pstorage volume snapshot gold@a; pstorage volume clone gold@a vm").map(|_| c)
}

fn await_retained(c: &ManualCluster, what: &str, is_wanted: impl Fn(&Value) -> bool) -> Result<Value> {
    let first = || c.json("volume retained").map(|all| all["retained"][0].clone());
    wait_until(what, TIMEOUT, || first().is_ok_and(|file| is_wanted(&file)))?;
    first()
}

fn total(status: &Value, key: &str) -> u64 {
    status["report"]["cs"].as_array().into_iter().flatten().filter_map(|server| server[key].as_u64()).sum()
}

fn await_replicas(c: &ManualCluster, count: u64) -> Result<()> {
    let has_all = |status: &Value| total(status, "copies") == count && status["healthy"] == true;
    c.wait_status(&format!("{count} replicas"), has_all).map(drop)
}

#[test]
fn a_clone_survives_any_server_whether_its_bases_are_deleted_or_not() -> Result<()> {
    let mut c = with_clone("retained-replicas", 3, "1:1")?;
    io(&c, "vm", "-c 'write -P 2 1M 1M'")?;
    c.sh(
        "pstorage volume snapshot vm@b; pstorage volume clone vm@b leaf; pstorage volume delete gold --with-snapshots",
    )?;
    c.ok("volume set leaf --replicas 3:2")?;
    await_replicas(&c, 9)?;
    let vm = c.json("volume info vm")?;
    assert_eq!([&vm["replicas"], &vm["replicas_for_clones"]], [1, 3]);
    let gold = await_retained(&c, "the replicas", |file| file["replicas"] == 3)?;
    assert_eq!((&gold["name"], &gold["clones"]), (&json!("gold"), &json!(["leaf", "vm"])));
    for server in ["cs1", "cs2", "cs3"] {
        c.kill(server)?;
        c.sh("pstorage volume export -q leaf leaf.img; test $(tr -d '\\0' <leaf.img | wc -c) = 2097152; rm leaf.img")?;
        c.start(server)?;
        await_replicas(&c, 9)?;
    }
    c.ok("volume delete leaf")?;
    await_replicas(&c, 2)
}

#[test]
fn a_deleted_volume_is_listed_and_keeps_only_what_its_clones_need() -> Result<()> {
    let c = with_clone("retained-space", 1, "1:1")?;
    io(&c, "gold", "-c 'write -P 2 1M 23M'")?;
    c.sh("pstorage volume snapshot gold@b; pstorage volume clone gold@b test")?;
    io(&c, "gold", "-c 'write -P 3 4M 28M'")?;
    c.sh("pstorage volume delete gold --with-snapshots")?;
    c.wait_status("the later writes to be freed", |status| total(status, "allocated") < 30 * MIB as u64)?;
    io(&c, "test", "-c 'read -P 1 0 1M' -c 'read -P 2 1M 23M' -c 'read -P 0 24M 8M'")?;

    c.ok("volume delete test")?;
    c.wait_status("the second snapshot to be freed", |status| total(status, "allocated") < 5 * MIB as u64)?;
    io(&c, "vm", "-c 'read -P 1 0 2M' -c 'read -P 0 2M 30M'")?;
    let gold = await_retained(&c, "the measurement", |file| file["pruning"] == false)?;
    assert_eq!([&gold["used"], &gold["snapshots"], &gold["clones"]], [&json!(2 * MIB), &json!(["a"]), &json!(["vm"])]);
    assert_eq!(c.json("volume list")?["retained"], json!([gold]));
    assert_eq!(c.json("status")?["retained"]["used"], 2 * MIB);
    for (command, text) in [("volume retained", "gold"), ("volume list", "2.0 MiB for clones"), ("status", "retained:")]
    {
        ensure!(c.ok(command)?.contains(text), "`{command}` does not show `{text}`");
    }
    c.ok("scrub /")?;
    c.ok("volume flatten -q vm")?;
    await_retained(&c, "the last clone to go", Value::is_null).map(drop)
}

#[test]
fn retained_data_follows_its_clones_and_is_guarded_like_them() -> Result<()> {
    let c = with_clone("retained-attributes", 3, "2:1")?;
    c.sh("pstorage volume clone gold@a other; pstorage volume delete gold --with-snapshots")?;
    let attributes = || await_retained(&c, "the listing", |_| true).map(|file| json!([file["tier"], file["encoding"]]));
    c.ok("volume set vm --tier 1")?;
    assert_eq!(attributes()?, json!([0, null]));
    c.ok("volume set other --tier 1")?;
    assert_eq!(attributes()?, json!([1, null]));
    c.ok("set-attr -p -R / tier=0 encoding=2+1")?;
    assert_eq!(attributes()?, json!([0, "2+1"]));

    // The clones have too little data to be encoded.
    assert_eq!(c.json("encode --volume vm --now --wait")?["encoded_chunks"], 1);
    c.refused(&format!("maintenance {} {}", c.id("cs1")?, c.id("cs2")?), "(deleted gold)")?;
    c.ok("volume set vm --encoding none --replicas 3:2")?;
    await_retained(&c, "the decoding", |file| file["encoding"].is_null() && file["replicas"] == 3)?;
    await_replicas(&c, 3 + 3 + 2)?;
    io(&c, "other", "-c 'read -P 1 0 2M'").map(drop)
}

#[test]
fn status_warns_of_a_template_whose_encoding_survives_less_than_its_clones() -> Result<()> {
    let c = with_clone("retained-warning", 3, "3:2")?;
    let has_warning = |status: &Value| status["warnings"].to_string().contains("base-less-redundant");
    c.ok("volume set gold --encoding 2+1 --yes")?;
    c.wait_status("the warning", has_warning)?;
    c.ok("volume set vm --encoding 2+1 --yes")?;
    c.wait_status("the warning to end", |status| !has_warning(status)).map(drop)
}

#[test]
fn a_deleted_template_with_one_replica_is_no_risk_for_new_data() -> Result<()> {
    let c = with_clone("retained-risk", 3, "3:2")?;
    c.ok("volume create single --size 8M --replicas 1:1")?;
    io(&c, "single", "-c 'write -P 1 0 1M'")?;
    c.sh("pstorage volume snapshot single@a; pstorage volume clone single@a other --replicas 3:2")?;
    let has_risk = |status: &Value| status["warnings"].to_string().contains("written from now on");
    c.wait_status("the risk", has_risk)?;
    c.ok("volume delete single --with-snapshots")?;
    c.wait_status("the risk to end", |status| !has_risk(status)).map(drop)
}
