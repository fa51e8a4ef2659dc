//! What writes and discards over stripes cost.

use crate::snapshots::io;
use crate::{MIB, cluster};
use anyhow::Result;
use serde_json::{Value, json};
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::process::wait_until;

/// The volume `v` has two stripes of 4 MiB, each with data in its first 3 MiB.
fn encoded_volume(test: &str) -> Result<ManualCluster> {
    let mut c = cluster(test, 1, 3, "2:1")?;
    c.sh("pstorage set-attr -p / chunk-size=4M; pstorage volume create v --size 8M --encoding 2+1")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    io(&c, "v", "-c 'write -P 1 0 3M' -c 'write -P 1 4M 3M'")?;
    c.ok("encode --volume v --now --wait").map(|_| c)
}

#[test]
fn a_discard_of_holes_leaves_the_stripes_alone() -> Result<()> {
    let c = encoded_volume("encoded-holes")?;
    io(&c, "v", "-c 'discard 3M 1M' -c 'write -z 7M 1M'")?;
    assert_eq!(c.json("encode --volume v")?["replicated_chunks"], 0);
    io(&c, "v", "-c 'discard 2M 2M' -c 'read -P 1 0 2M' -c 'read -P 0 2M 2M' -c 'read -P 1 4M 3M'")?;
    assert_eq!(c.json("encode --volume v")?["replicated_chunks"], 1);
    Ok(())
}

#[test]
fn the_blocks_that_writes_hide_in_stripes_count_against_the_snapshot_limit() -> Result<()> {
    let c = encoded_volume("encoded-limit")?;
    let listing = || c.json("volume snapshots v").unwrap_or_default();
    let column =
        |key| Value::from_iter(listing()["snapshots"].as_array().into_iter().flatten().map(|s| s[key].clone()));
    c.sh("pstorage volume snapshot v@a; pstorage csnap resize v --size 2500K")?;
    io(&c, "v", "-c 'write -P 2 2M 2M'")?;
    c.ok("volume snapshot v@b")?;
    io(&c, "v", "-c 'discard 1M 1M' -c 'write -P 3 0 516k'")?;
    assert_eq!((column("used"), column("frees")), (json!([MIB, MIB + 516 * 1024 + 4096]), json!([MIB, 4096])));
    wait_until("the limit", TIMEOUT, || listing()["space"]["full"] == true)?;
    for shared in ["768k", "4M"] {
        let error = io(&c, "v", &format!("-c 'write -P 4 {shared} 4k'")).unwrap_err().to_string();
        assert!(error.contains("No space"), "{error}");
    }
    io(&c, "v", "-c 'write -P 4 0 512k' -c 'write -P 4 7M 1M'")?;
    c.ok("volume delete v@a")?;
    wait_until("the write", TIMEOUT, || io(&c, "v", "-c 'write -P 4 4M 4k'").is_ok())?;
    io(&c, "v@b", "-c 'read -P 1 0 2M' -c 'read -P 2 2M 2M' -c 'read -P 1 4M 3M'").map(drop)
}
