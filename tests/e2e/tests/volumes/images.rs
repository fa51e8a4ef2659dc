//! `volume import` and `volume export` with imperfect input, and when they are interrupted.

use crate::{MIB, cluster, empty_cluster};
use anyhow::Result;
use serde_json::{Value, json};
use std::io::Write;
use std::process::Stdio;
use testkit::manual_cluster::{ManualCluster, pattern};

fn names(c: &ManualCluster) -> Result<Value> {
    Ok(c.json("volume list")?["volumes"].as_array().into_iter().flatten().map(|v| v["name"].clone()).collect())
}

#[test]
fn a_failed_import_leaves_the_old_content_and_no_new_volume() -> Result<()> {
    let mut c = empty_cluster("import-failures")?;
    c.limit_disk("cs1", 200)?;
    c.create(1, 1, "1:1")?;
    std::fs::write(c.path("old.img"), pattern(1, 2 * MIB))?;
    c.sh("pstorage volume import v old.img; qemu-img create -f qcow2 -u -b gone.qcow2 -F qcow2 overlay.qcow2 4M")?;
    let assert_unchanged = |c: &ManualCluster| {
        assert_eq!(names(c)?, json!(["v"]));
        c.sh("pstorage volume export v - | cmp - old.img").map(drop)
    };
    c.refused("volume import v overlay.qcow2 --format qcow2", "gone.qcow2")?;
    assert_unchanged(&c)?;

    for (name, signal) in [("v", "INT"), ("v", "KILL"), ("new", "INT"), ("new", "KILL")] {
        let mut import = c.command(&format!("volume import {name} -")).stdin(Stdio::piped()).spawn()?;
        // More than a pipe holds, so the copy has begun when this returns.
        let written = import.stdin.as_mut().map(|pipe| pipe.write_all(&pattern(2, 6 * MIB)));
        let pipe = import.stdin.take();
        c.sh(&format!("kill -{signal} {}", import.id()))?;
        assert!(!import.wait()?.success() && written.is_some_and(|result| result.is_ok()));
        drop(pipe);
        assert_unchanged(&c)?;
    }

    let full = c.sh("head -c 300M /dev/urandom | pstorage volume import v - --replicas 1:1 --iops 7");
    assert!(full.as_ref().is_err_and(|e| e.to_string().contains("the volume is unchanged")), "{full:?}");
    assert_eq!(c.json("volume info v")?["iops_limit"], Value::Null);
    assert_unchanged(&c)
}

#[test]
fn an_import_keeps_the_identity_and_the_settings_of_a_volume() -> Result<()> {
    let mut c = cluster("import-identity", 1, 1, "1:1")?;
    std::fs::write(c.path("disk.img"), pattern(1, MIB))?;
    c.sh("pstorage volume create v --size 2M --iops 900 --durability sync --failure-domain disk
        pstorage iscsi create -n t; pstorage iscsi lun-add -t t -l 0 --volume v")?;
    let mut seen = Vec::new();
    for _ in 0..3 {
        c.start_gateway("gateway", &format!("iscsi serve -t t --portal {}", c.address(1)))?;
        let serial = c.sh(&format!("iscsi-inq -e 1 -c 128 iscsi://{}/iqn.2014-06.com.pstorage:t/0", c.address(1)))?;
        if seen.is_empty() {
            c.refused("volume import v disk.img", "it is attached")?;
        }
        c.stop("gateway")?;
        let settings = c.json("volume info v")?;
        let settings = ["size", "iops_limit"].map(|key| settings[key].clone());
        seen.push((serial, settings, c.json("get-attr -p /.volumes/v")?, c.json("iscsi list")?));
        c.ok("volume import v disk.img")?;
    }
    assert!(seen.iter().all(|later| *later == seen[0]), "{seen:#?}");
    assert_eq!(names(&c)?, json!(["v"]));
    c.sh("truncate -s 2M disk.img; pstorage volume export v - | cmp - disk.img").map(drop)
}

#[test]
fn exports_have_the_exact_size_and_their_own_name() -> Result<()> {
    let c = cluster("export-sizes", 1, 1, "1:1")?;
    std::fs::write(c.path("odd.img"), pattern(1, MIB + 700))?;
    assert_eq!(c.json("volume import v odd.img")?["size"], MIB + 1024);
    c.sh(&format!("truncate -s {} odd.img; mkdir out", MIB + 1024))?;
    for (extension, format) in
        ["raw", "qcow2", "qed", "vmdk", "vdi", "vhdx"].map(|f| (f, f)).into_iter().chain([("vhd", "vpc")])
    {
        let path = format!("out/disk.{extension}");
        c.sh(&format!("pstorage volume export v {path}; qemu-img compare -f raw -F {format} odd.img {path}"))?;
        let info: Value = serde_json::from_str(&c.sh(&format!("qemu-img info --output=json -f {format} {path}"))?)?;
        assert_eq!(info["virtual-size"], MIB + 1024, "{format}");
        assert_eq!(c.json(&format!("volume import {format} {path}"))?["size"], MIB + 1024, "{format}");
    }
    c.sh("grep -aq ' SPARSE \"disk.vmdk\"' out/disk.vmdk; ! grep -r pstorage-export out")?;
    assert_eq!(std::fs::read_dir(c.path("out"))?.count(), 7);
    Ok(())
}
