//! A scrub that succeeds has verified everything that reading its target needs.

use super::{corrupt, server_of, with_stripe};
use crate::snapshots::{io, with_agents};
use crate::{MIB, cluster};
use anyhow::{Result, ensure};
use serde_json::Value;
use testkit::manual_cluster::ManualCluster;

const EVERYTHING: &str = "--now --wait";

/// Returns the exit code and the result.
fn scrub(c: &ManualCluster, target: &str) -> Result<(Option<i32>, Value)> {
    let output = c.run(&format!("scrub --json {target}"))?;
    Ok((output.status.code(), serde_json::from_str(&output.stdout)?))
}

fn ensure_loss(c: &ManualCluster, target: &str) -> Result<()> {
    let (code, result) = scrub(c, target)?;
    ensure!(code == Some(3) && result["totals"]["lost"].as_u64() > Some(0), "{target}: {code:?}, {result}");
    Ok(())
}

fn ensure_success(c: &ManualCluster, target: &str) -> Result<Value> {
    let (code, result) = scrub(c, target)?;
    ensure!(code == Some(0), "{target}: {code:?}, {result}");
    Ok(result)
}

fn corrupt_running(c: &mut ManualCluster, server: &str, block: &[u8], servers: usize) -> Result<()> {
    c.stop(server)?;
    corrupt(c, server, block)?;
    c.start(server)?;
    let is_running = |cs: &&Value| cs["alive"] == true && cs["state"] == "active";
    let running = |status: &Value| status["report"]["cs"].as_array().map(|all| all.iter().filter(is_running).count());
    c.wait_status("the server", |status| running(status) == Some(servers)).map(drop)
}

/// Imports random data into `v`, and returns it.
fn import(c: &ManualCluster) -> Result<Vec<u8>> {
    c.sh("head -c 1M /dev/urandom >image; pstorage volume import -q v image --format raw")?;
    Ok(std::fs::read(c.path("image"))?)
}

#[test]
fn a_scrub_waits_until_it_is_known_whether_a_stripe_can_be_repaired() -> Result<()> {
    let (mut c, content) = with_stripe("scrub-stripe", 3)?;
    let [first, second] = [server_of(&c, 0)?, server_of(&c, 1)?];
    corrupt_running(&mut c, &first, &content[..4096], 3)?;
    assert_eq!(ensure_success(&c, EVERYTHING)?["totals"]["repaired"], 1);

    // These blocks have the same position in the two data shards.
    c.stop(&second)?;
    corrupt(&c, &second, &content[MIB / 2 + 8192..][..4096])?;
    corrupt_running(&mut c, &first, &content[8192..][..4096], 2)?;
    c.start(&second)?;
    c.wait_status("the servers", |s| {
        s["report"]["cs"].as_array().is_some_and(|all| all.iter().all(|cs| cs["alive"] == true))
    })?;
    ensure_loss(&c, EVERYTHING)?;
    ensure_loss(&c, "/.volumes/v")
}

#[test]
fn a_scrub_covers_the_old_content_of_snapshots_and_the_deleted_bases_of_clones() -> Result<()> {
    let mut c = cluster("scrub-bases", 1, 1, "1:1")?;
    let content = import(&c)?;
    c.sh("pstorage volume snapshot v@s; pstorage volume clone v@s child; pstorage volume create other --size 1M")?;
    c.sh("pstorage volume snapshot child@s; pstorage volume clone child@s grandchild")?;
    c.sh("pstorage volume clone child@s flat; pstorage volume snapshot flat@s")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    for volume in ["v", "flat"] {
        io(&c, volume, "-c 'write -P 7 64k 4k'")?;
    }
    c.stop("nbd")?;
    c.ok("volume flatten flat")?;
    assert_eq!(ensure_success(&c, "/.volumes/grandchild")?["totals"]["dependencies"], 2);

    corrupt_running(&mut c, "cs1", &content[64 << 10..][..4096], 1)?;
    ensure_loss(&c, EVERYTHING)?;
    ensure_loss(&c, "/.volumes/v")?;
    c.sh("pstorage volume delete v --with-snapshots; pstorage volume delete child --with-snapshots")?;
    ensure_loss(&c, "/.volumes/grandchild")?;
    ensure_loss(&c, "/.volumes/flat")?;
    ensure_success(&c, "/.volumes/other").map(drop)
}

#[test]
fn a_scrub_covers_the_csnap_store_of_a_volume_and_the_origin_of_a_clone() -> Result<()> {
    let mut c = with_agents("scrub-csnap")?;
    let content = import(&c)?;
    c.sh("pstorage volume snapshot --engine csnap v@s; pstorage volume clone v@s clone")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    io(&c, "v", "-c 'write -P 7 64k 4k'")?;
    c.stop("nbd")?;
    // The server of the store writes it now and then, so its replicas may not be comparable. Only the findings count here.
    corrupt_running(&mut c, "cs1", &content[64 << 10..][..4096], 1)?;
    ensure_loss(&c, "/.volumes/v")?;
    corrupt_running(&mut c, "cs1", &content[512 << 10..][..4096], 1)?;
    assert_eq!(scrub(&c, "/.volumes/clone")?.1["totals"]["lost"], 2);
    Ok(())
}

#[test]
fn a_scrub_fails_while_a_server_is_down_or_a_chunk_is_lost() -> Result<()> {
    let mut c = cluster("scrub-down", 1, 2, "2:1")?;
    import(&c)?;
    c.kill("cs2")?;
    let is_down = |cs: &Value| cs["alive"] == false;
    c.wait_status("the failure", |s| s["report"]["cs"].as_array().is_some_and(|all| all.iter().any(is_down)))?;
    let (code, result) = scrub(&c, EVERYTHING)?;
    ensure!(code == Some(3) && result["missing"][0]["cs"] == c.id("cs2")?, "{code:?}, {result}");

    c.kill("cs1")?;
    c.ok(&format!("rm-cs --force {} {}", c.id("cs1")?, c.id("cs2")?))?;
    c.wait_status("the loss", |status| status["metadata"]["lost_chunks"] == 1)?;
    let (code, result) = scrub(&c, "/.volumes/v")?;
    ensure!(code == Some(3) && result["totals"]["unreadable_chunks"] == 1, "{code:?}, {result}");
    Ok(())
}

#[test]
fn a_scrub_after_a_restore_does_not_count_those_of_the_lost_history() -> Result<()> {
    let mut c = cluster("scrub-restore", 1, 1, "1:1")?;
    let content = import(&c)?;
    c.sh("pstorage metadata backup backup; pstorage scrub --now --wait")?;
    c.kill("mds1")?;
    c.sh("rm -r mds1; pstorage metadata restore backup -r mds1")?;
    c.start("mds1")?;
    c.wait_status("the restore to finish", |status| status["metadata"]["restore"]["is_finished"] == true)?;
    corrupt_running(&mut c, "cs1", &content[..4096], 1)?;
    ensure_loss(&c, EVERYTHING)
}
