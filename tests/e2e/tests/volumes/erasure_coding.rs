//! The commands that set, force and show erasure coding, and those that must not take a stripe for a hole.

use crate::{MIB, cluster, used};
use anyhow::{Result, ensure};
use serde_json::{Value, json};
use testkit::manual_cluster::{ManualCluster, pattern};

#[track_caller]
fn assert_shows(c: &ManualCluster, command: &str, text: &str) {
    let output = c.run(command).unwrap();
    assert!(output.stdout.contains(text), "`{command}`: {}{}", output.stdout, output.stderr);
}

fn chunks(report: Value) -> [Value; 2] {
    ["encoded_chunks", "replicated_chunks"].map(|key| report[key].clone())
}

fn check_refusals(c: &ManualCluster) -> Result<()> {
    let before = c.json("get-attr -p /d")?;
    for (attributes, text) in [
        ("encoding=4+2 replicas=2", "4+2 needs 6 failure domains, but the cluster has 4"),
        ("encoding=2+2 failure-domain=rack", "2+2 needs 4 failure domains, but the cluster has 1"),
        ("encoding=3+1", "survives 1 failure, but 3 replicas survive 2"),
        ("encoding=2+2 chunk-size=1G", "allows at most 512.0 MiB"),
        ("encoding=4", "expected none, or DATA+PARITY"),
        ("encode-after=1h", "needs an encoding"),
    ] {
        c.refused(&format!("set-attr -p /d {attributes}"), text)?;
    }
    c.ok("set-attr -p /d/e/f replicas=4")?;
    c.refused("set-attr -p -R /d encoding=2+2", "cannot encode `/d/e/f` without a confirmation")?;
    c.ok("set-attr -p /d/e/f replicas=3")?;
    assert_eq!(c.json("get-attr -p /d")?, before);
    c.refused("volume create v --size 1M --encoding 4+2", "needs 6 failure domains")?;
    c.refused("encode --volume v", "does not exist")
}

#[test]
fn files_and_volumes_are_encoded_shown_and_decoded() -> Result<()> {
    let (mut c, data) = (cluster("erasure-coding", 1, 4, "3:2")?, pattern(1, 2 * MIB));
    c.sh("pstorage set-attr -p / chunk-size=1M; pstorage fs mkdir /d; pstorage fs mkdir /d/e")?;
    c.put("/d/e/f", &data)?;
    check_refusals(&c)?;
    assert_eq!(c.json("status")?["erasure_coding"], Value::Null);

    c.sh("pstorage set-attr -p -R /d encoding=2+2; pstorage set-attr -p -R /d encode-after=12h")?;
    assert_shows(&c, "get-attr -p /d/e/f", "encoding=2+2\n  encode-after=12h");
    assert_eq!(chunks(c.json("encode /d")?), [0, 2]);
    assert_eq!(chunks(c.json("encode /d --now --wait")?), [2, 0]);
    assert_shows(&c, "fs info /d/e/f", "chunk 1: stripe");
    ensure!(c.ok("scrub /d")?.contains("2 chunks, 8 replicas"));
    assert_shows(&c, "status", "2 total, 2 healthy; the weakest survives 2 more failures");

    std::fs::write(c.path("image"), &data)?;
    c.ok("volume import v image --format raw --encoding 3+1 --yes")?;
    c.ok("volume snapshot v@one")?;
    assert_eq!(chunks(c.json("encode --volume v --now --wait")?), [2, 0]);
    assert_eq!((used(&c, "v")?, &c.json("volume info v")?["encoding"]), (Some(data.len() as u64), &json!("3+1")));
    c.sh("pstorage volume send v@one | pstorage volume receive w; pstorage volume export w copy; cmp image copy")?;
    c.ok("volume clone v@one clone")?;
    ensure!(c.run("encode --volume clone --now --wait")?.stderr.contains("follows the encoding of its base"));
    c.ok("volume delete clone --purge")?;
    let ids = [1, 2].map(|n| c.id(&format!("cs{n}")).unwrap());
    c.refused(&format!("rm-cs {}", ids[0]), "stripes need up to 4 failure domains")?;
    c.refused(&format!("maintenance {} {}", ids[0], ids[1]), "chunks of `/.volumes/v` unreadable")?;
    assert_shows(&c, "jobs pause encode", "encode: paused");
    ensure!(c.json("jobs resume")?["erasure_coding"]["paused"] == false);

    c.sh("pstorage volume set v --encoding none; pstorage encode --volume v --now --wait")?;
    assert_eq!(chunks(c.json("encode --volume v")?), [0, 2]);
    c.kill("cs1")?;
    let status = c.wait_status("a missing shard", |status| status["erasure_coding"]["survives"] == 1)?;
    ensure!(status["healthy"] == false && status["erasure_coding"]["stripes"]["healthy"] == 0, "{status}");
    c.verify("/d/e/f", &data)
}
