//! Encoded data that is corrupt beyond repair, lost, discarded or deleted.

mod scrub;

use crate::snapshots::io;
use crate::{MIB, cluster};
use anyhow::{Context, Result, ensure};
use std::os::unix::fs::FileExt;
use std::time::Duration;
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::process::wait_until;
use testkit::snapshots::Writer;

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
pub fn corrupt(c: &ManualCluster, server: &str, block: &[u8]) -> Result<()> {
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
    wait_until("the event", TIMEOUT, || c.ok("get-event").is_ok_and(|all| all.contains("LOST: 1 block of stripe")))?;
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

/// Gives up all servers but the one with this data shard of `v`. Returns the command that has given them up.
fn give_up_all_but(c: &mut ManualCluster, shard: usize) -> Result<String> {
    let [data, parity] = [server_of(c, 1 - shard)?, server_of(c, 2)?];
    c.kill(&format!("{data} {parity}"))?;
    let command = format!("rm-cs --force {} {}", c.id(&data)?, c.id(&parity)?);
    c.ok(&command)?;
    wait_until("the loss", TIMEOUT, || {
        c.run("metadata lost").is_ok_and(|all| all.stdout.contains("no usable replica"))
    })?;
    Ok(command)
}

/// Like [`give_up_all_but`], and accepts the loss.
fn keep_only(c: &mut ManualCluster, shard: usize, options: &str) -> Result<()> {
    give_up_all_but(c, shard)?;
    c.refused("metadata accept-loss /.volumes/v", "--zeros")?;
    c.ok(&format!("metadata accept-loss {options} /.volumes/v"))?;
    ensure!(c.run("metadata report")?.stdout.contains("/.volumes/v"), "the volume is not reported");
    Ok(())
}

fn ensure_content(c: &ManualCluster, volume: &str, expected: &[u8]) -> Result<()> {
    c.sh(&format!("rm -f copy; pstorage volume export -q {volume} copy"))?;
    let found = std::fs::read(c.path("copy"))?;
    let first = found.iter().zip(expected).position(|(found, expected)| found != expected);
    ensure!(found == expected, "{volume} has other content from byte {first:?} on");
    Ok(())
}

#[test]
fn accepting_a_loss_keeps_the_remaining_data_shard_and_later_writes() -> Result<()> {
    let mut c = cluster("encoded-salvage", 1, 3, "3:1")?;
    c.sh("head -c 1M /dev/urandom >image; pstorage volume import -q v image --format raw --encoding 2+1 --yes")?;
    c.sh("pstorage volume snapshot v@before; pstorage encode --volume v --now --wait")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    io(&c, "v", "-c 'write -P 7 4k 4k' -c 'write -P 7 600k 4k'")?;
    let (mut expected, survivor) = (std::fs::read(c.path("image"))?, server_of(&c, 1)?);
    c.stop(&survivor)?;
    corrupt(&c, &survivor, &expected[700 << 10..704 << 10])?;
    c.start(&survivor)?;
    keep_only(&mut c, 1, "--zeros")?;

    [0..512 << 10, 700 << 10..704 << 10].into_iter().for_each(|lost| expected[lost].fill(0));
    ensure_content(&c, "v@before", &expected)?;
    ensure!(
        c.json("volume snapshots v")?.to_string().contains(r#""damaged":true"#),
        "the snapshot is not marked as damaged"
    );
    io(&c, "v", "-c 'read -P 7 4k 4k' -c 'write -P 7 8k 4k'")?;
    [4 << 10..12 << 10, 600 << 10..604 << 10].into_iter().for_each(|written| expected[written].fill(7));
    ensure_content(&c, "v", &expected)
}

#[test]
fn a_clone_keeps_its_remaining_data_when_its_bitmap_is_lost() -> Result<()> {
    let mut c = cluster("encoded-clone-salvage", 1, 3, "3:1")?;
    c.sh("head -c 1M /dev/urandom >image; pstorage volume import -q base image --format raw")?;
    c.sh(
        "pstorage volume snapshot base@s; pstorage volume clone base@s v; pstorage volume set v --encoding 2+1 --yes",
    )?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    io(&c, "v", "-c 'write -P 7 256k 516k'")?;
    c.ok("volume snapshot v@s")?;
    io(&c, "v", "-c 'write -P 8 252k 8k'")?;
    c.ok("encode --volume v --now --wait")?;
    // The second shard has the blocks from 400 to 800 KiB, and the bitmap.
    keep_only(&mut c, 0, "--zeros")?;

    let mut expected = std::fs::read(c.path("image"))?;
    expected[256 << 10..400 << 10].fill(7);
    expected[400 << 10..772 << 10].fill(0);
    ensure_content(&c, "v@s", &expected)?;
    expected[252 << 10..260 << 10].fill(8);
    ensure_content(&c, "v", &expected)
}

#[test]
fn a_loss_is_accepted_while_a_guest_writes_the_chunk() -> Result<()> {
    let mut c = cluster("encoded-busy-salvage", 1, 3, "3:1")?;
    c.sh("truncate -s 1M image; head -c 15M /dev/urandom >>image")?;
    c.sh(
        "pstorage volume import -q v image --format raw --encoding 2+1 --yes; pstorage encode --volume v --now --wait",
    )?;
    give_up_all_but(&mut c, 0)?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    // The writer reads the first MiB, and a block of a lost stripe can be read once it has been written.
    io(&c, "v", "-c 'write -P 0 0 1M'")?;
    let writer = Writer::start(&c.path("nbd.sock"), "v", MIB, Duration::ZERO)?;
    writer.wait_for_progress()?;
    c.ok("metadata accept-loss --zeros /.volumes/v")?;
    writer.wait_for_progress()?;
    writer.finish()?.1.verify(&c.path("nbd.sock"), "v")?;

    c.ok("volume export -q v copy")?;
    let mut expected = std::fs::read(c.path("image"))?;
    // The data shards take turns after each MiB.
    expected.chunks_mut(MIB).skip(1).step_by(2).for_each(|lost| lost.fill(0));
    ensure!(std::fs::read(c.path("copy"))?[MIB..] == expected[MIB..], "the volume has other content");
    Ok(())
}

#[test]
fn a_loss_is_reported_with_its_clones_and_again_after_a_restore() -> Result<()> {
    let mut c = cluster("encoded-salvage-report", 1, 3, "3:1")?;
    c.sh("head -c 1M /dev/urandom >image; pstorage volume import -q v image --format raw --encoding 2+1 --yes")?;
    c.sh("pstorage volume snapshot v@s; pstorage volume clone v@s child; pstorage volume create other --size 1M")?;
    c.sh("pstorage volume snapshot child@s; pstorage volume clone child@s grandchild")?;
    c.sh("pstorage encode --volume v --now --wait; pstorage metadata backup backup")?;
    let give_up = give_up_all_but(&mut c, 0)?;
    let lost = c.run("metadata lost")?.stdout;
    ensure!(lost.contains("may be affected too: child, grandchild."), "{lost}");
    c.ok("metadata accept-loss --zeros /.volumes/v")?;

    c.kill("mds1")?;
    c.sh("rm -r mds1; pstorage metadata restore backup -r mds1")?;
    c.start("mds1")?;
    c.ok(&give_up)?;
    c.wait_status("the restore to finish", |status| status["metadata"]["restore"]["is_finished"] == true)?;
    c.refused("volume export -q v@s copy", "accept-loss")?;
    c.sh("pstorage metadata accept-loss --zeros /.volumes/v; pstorage volume recover --all")?;
    let report = c.json("metadata report")?;
    ensure!(report["files"][0]["path"] == "/.volumes/v" && report["files"][0]["problem"] == "salvaged", "{report}");
    assert_eq!(report["clones"], serde_json::json!(["child", "grandchild"]));
    let mut expected = std::fs::read(c.path("image"))?;
    expected[MIB / 2..].fill(0);
    ensure_content(&c, "grandchild", &expected)
}

#[test]
fn the_loss_of_a_deleted_base_is_accepted_by_its_inode_number() -> Result<()> {
    let mut c = cluster("deleted-base", 1, 1, "1:1")?;
    c.put("/base", &vec![7; MIB])?;
    c.sh("pstorage fs clone /base /clone; pstorage fs rm /base")?;
    c.kill("cs1")?;
    c.ok(&format!("rm-cs --force {}", c.id("cs1")?))?;
    let lost = || c.run("metadata lost").map_or_else(|e| e.to_string(), |output| output.stdout);
    let are_both_lost = || lost().lines().filter(|line| line.starts_with("lost ")).count() == 2;
    wait_until("the loss", TIMEOUT, are_both_lost).with_context(lost)?;
    ensure!(lost().contains("may be affected too: /clone."), "{}", lost());
    c.sh(r#"pstorage metadata accept-loss --zeros "$(pstorage metadata lost | grep -o 'inode [0-9]*')""#)?;
    ensure!(!lost().contains("inode") && lost().contains("/clone"), "{}", lost());
    Ok(())
}

#[test]
fn the_remaining_shards_can_be_dropped() -> Result<()> {
    let (mut c, _) = with_stripe("encoded-drop", 3)?;
    keep_only(&mut c, 1, "--zeros --drop-shards")?;
    ensure_content(&c, "v", &vec![0; MIB])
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
