//! Encoded data that is corrupt beyond repair, discarded or deleted.

use crate::snapshots::io;
use crate::{MIB, cluster};
use anyhow::{Context, Result, ensure};
use std::os::unix::fs::FileExt;
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::process::wait_until;

/// Returns a cluster with a volume `v` of one 2+1 stripe, and the volume's content.
fn with_stripe(test: &str, servers: usize) -> Result<(ManualCluster, Vec<u8>)> {
    let c = cluster(test, 1, servers, "2:1")?;
    c.sh("head -c 1M /dev/urandom >image; pstorage volume import -q v image --format raw --encoding 2+1")?;
    c.ok("encode --volume v --now --wait")?;
    let content = std::fs::read(c.path("image"))?;
    Ok((c, content))
}

fn server_of(c: &ManualCluster, shard: usize) -> Result<String> {
    let id = c.json("fs info /.volumes/v")?["stripes"][0]["shards"][shard]["cs"].as_u64();
    (1..=4).map(|n| format!("cs{n}")).find(|name| c.id(name).ok() == id).context("the shard has no server")
}

/// Changes every copy of a block that a stopped server has.
fn corrupt(c: &ManualCluster, server: &str, block: &[u8]) -> Result<()> {
    let mut copies = 0;
    for path in c.sh(&format!("find {server} -type f"))?.lines().map(|path| c.path(path)) {
        let (stored, file) = (std::fs::read(&path)?, std::fs::File::options().write(true).open(&path)?);
        for (nth, _) in stored.chunks(block.len()).enumerate().filter(|(_, stored)| *stored == block) {
            file.write_all_at(b"corrupt", (nth * block.len()) as u64)?;
            copies += 1;
        }
    }
    ensure!(copies > 0, "{server} does not have the block");
    Ok(())
}

#[test]
fn a_block_that_cannot_be_decoded_fails_alone_and_does_not_stop_the_rebuild() -> Result<()> {
    let (mut c, content) = with_stripe("encoded-lost-block", 4)?;
    let [first, second] = [server_of(&c, 0)?, server_of(&c, 1)?];
    c.stop(&first)?;
    corrupt(&c, &first, &content[8192..12288])?;
    c.start(&first)?;
    c.kill(&second)?;
    c.ok(&format!("rm-cs --force {}", c.id(&second)?))?;
    wait_until("the rebuild", TIMEOUT, || server_of(&c, 1).is_ok_and(|server| server != second))?;
    wait_until("the event", TIMEOUT, || c.ok("get-event").is_ok_and(|all| all.contains("LOST: 1 blocks of stripe")))?;
    c.wait_status("a warning", |status| status["safe"].as_str().is_some_and(|safe| !safe.starts_with("yes")))?;

    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    let error = io(&c, "v", "-c 'read 8k 4k'").err().context("a corrupt block was read")?;
    ensure!(error.to_string().contains("Input/output error"), "{error}");
    // Both data shards lack that position.
    io(&c, "v", "-c 'write -P 0 8k 4k' -c 'write -P 0 520k 4k'")?;
    let mut expected = content;
    [8 << 10, 520 << 10].into_iter().for_each(|at| expected[at..at + 4096].fill(0));
    c.sh("pstorage encode --volume v --now --wait; pstorage volume export -q v copy")?;
    ensure!(std::fs::read(c.path("copy"))? == expected, "the volume has other content");
    c.wait_status("safe data", |status| status["safe"].as_str().is_some_and(|safe| safe.starts_with("yes"))).map(drop)
}

#[test]
fn a_discard_frees_shards_and_the_trash_has_only_what_was_deleted() -> Result<()> {
    let (mut c, content) = with_stripe("encoded-trash", 3)?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    io(&c, "v", "-c 'discard 768k 256k'")?;
    assert_eq!(c.json("encode --volume v --now --wait")?["content_bytes"], 3 * MIB / 4);
    c.stop("nbd")?;
    c.ok("volume delete v")?;
    let has_trash = |server: &serde_json::Value| server["trash"].as_u64() > Some(0);
    c.wait_status("the trash", |s| s["report"]["cs"].as_array().is_some_and(|all| all.iter().all(has_trash)))?;
    for server in ["cs1", "cs2", "cs3"] {
        c.stop(server)?;
        c.ok(&format!("trash -r {server} --to rescued"))?;
    }
    let files = c.sh("ls rescued/*")?;
    ensure!(files.lines().count() == 1 && files.trim().ends_with(".index-0"), "{files}");
    ensure!(std::fs::read(c.path(files.trim()))? == content[..3 * MIB / 4], "the rescued chunk has other content");
    Ok(())
}
