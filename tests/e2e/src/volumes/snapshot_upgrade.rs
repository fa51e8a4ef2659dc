//! Upgrades a cluster with csnap snapshots and clones under load, and converts them to native ones.

use super::{retained_upgrade, run_parts};
use anyhow::{Context, Result, ensure};
use std::collections::BTreeMap;
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::block_client::{BlockClient, NbdClient, Request};
use testkit::manual_cluster::{ManualCluster, TIMEOUT, pattern};
use testkit::released::{self, FOURTH_RELEASE, THIRD_RELEASE};
use testkit::snapshots::{NODES, Writer, start_agents};

/// A commit from before native snapshots.
const CSNAP_ONLY: &str = "0c78f791";
const MIB: usize = 1 << 20;
const DEVICES: [&str; 7] = ["gold", "gold@one", "gold@two", "web", "web@one", "db", "nested"];

pub fn run(a: &Arguments) -> Result<String> {
    run_parts(
        a,
        &[
            ("convert", upgrade_and_convert),
            ("retained", |c| retained_upgrade::run(c, THIRD_RELEASE)),
            ("retained-0.4", |c| retained_upgrade::run(c, FOURTH_RELEASE)),
        ],
    )
}

fn write(c: &ManualCluster, volume: &str, offset: usize, data: &[u8]) -> Result<()> {
    let mut client = NbdClient::connect(&c.path("old.sock"), volume)?;
    client.run(Request::Write { offset: offset as u64, data, fua: true }).map(drop)
}

fn populate(c: &ManualCluster) -> Result<()> {
    std::fs::write(c.path("image"), pattern(1, 24 * MIB))?;
    c.sh("pstorage volume import -q gold image --format raw; pstorage volume snapshot gold@one")?;
    c.ok("volume resize gold --size 32M")?;
    write(c, "gold", 23 * MIB, &pattern(2, 2 * MIB))?;
    c.sh("pstorage volume snapshot gold@two; pstorage volume clone gold@one web; pstorage volume clone gold@two db")?;
    write(c, "gold", 512, &pattern(3, MIB))?;
    write(c, "web", 4096, &pattern(4, 4096))?;
    c.sh("pstorage volume snapshot web@one; pstorage volume clone web@one nested")?;
    write(c, "web", 8 * MIB, &vec![0; MIB])?;
    write(c, "nested", 5 * MIB, &pattern(5, 1024))
}

fn checksums(c: &ManualCluster) -> Result<BTreeMap<&'static str, String>> {
    let checksum = |name| c.sh(&format!("pstorage volume export -q {name} copy.img; sha1sum copy.img"));
    DEVICES.into_iter().map(|name| Ok((name, checksum(name)?))).collect()
}

/// The old release would serve cipher text, and write plain text.
fn check_encrypted_is_refused(c: &mut ManualCluster) -> Result<()> {
    c.sh("pstorage volume import -q secret image --format raw --encrypt; pstorage volume snapshot --engine csnap secret@one")?;
    for export in ["secret", "secret@one"] {
        ensure!(NbdClient::connect(&c.path("old.sock"), export).is_err(), "the old gateway has opened `{export}`");
    }
    let new = c.program().to_owned();
    c.use_program(&released::binary(CSNAP_ONLY)?);
    for command in [
        "volume export -q secret copy.img",
        "volume import -q secret image --format raw",
        "volume clone secret@one exposed",
        "volume send -q secret@one",
        "fs get /.volumes/secret secret.img",
    ] {
        ensure!(c.ok(command).is_err(), "the old release has run `{command}`");
    }
    c.use_program(&new);
    c.sh(
        "pstorage volume export -q secret copy.img; cmp image copy.img; pstorage volume delete secret --with-snapshots",
    )
    .map(drop)
}

fn upgrade_and_convert(c: &mut ManualCluster) -> Result<String> {
    let new = c.program().to_owned();
    c.use_program(&released::binary(CSNAP_ONLY)?);
    c.create(3, 3, "3:2")?;
    start_agents(c, 60_000)?;
    c.start_gateway("old", "--node old nbd --socket old.sock")?;
    populate(c)?;
    let before = checksums(c)?;
    c.sh("pstorage volume create busy --size 8M; pstorage volume create plain --size 1M")?;
    let (writer, mut taken) = (Writer::start(&c.path("old.sock"), "busy", 8 * MIB, Duration::from_millis(5))?, vec![]);
    let mut take = |c: &ManualCluster, step: &str| {
        writer.wait_for_progress().with_context(|| format!("after the step {step}"))?;
        let name = format!("busy@{step}");
        taken.push((writer.around(|| c.ok(&format!("volume snapshot {name}")).map(drop))?, name));
        anyhow::Ok(())
    };
    take(c, "old")?;

    c.use_program(&new);
    for server in ["cs2", "mds1", "mds3", "cs1", "mds2", "cs3"] {
        c.stop(server)?;
        c.start(server)?;
        c.wait_healthy(3, 3).with_context(|| format!("after restarting {server}"))?;
        take(c, server)?;
    }
    for (index, node) in NODES.iter().enumerate() {
        c.stop(node)?;
        let command = c.command(&format!("agent --simulated --node {node} -a {}", c.address(index + 1)));
        c.spawn_command(node, command)?.wait_for("has joined", 0, TIMEOUT)?;
        take(c, node)?;
    }
    c.refused("volume convert gold", "upgrade finalize")?;
    c.refused("volume snapshot --engine native plain@early", "upgrade finalize")?;
    c.sh("umask 077; mkdir etc/encryption-keys; openssl rand -hex 32 >etc/encryption-keys/default")?;
    c.refused("volume create secret --size 1M --encrypt", "upgrade finalize")?;
    c.ok("upgrade finalize")?;
    check_encrypted_is_refused(c)?;
    take(c, "finalized")?;
    ensure!(checksums(c)? == before, "the volumes have changed in the upgrade");

    // The old gateway could not write a volume with native snapshots.
    let mut guest = NbdClient::connect(&c.path("old.sock"), "plain")?;
    guest.run(Request::Write { offset: 0, data: &[1; 512], fua: false })?;
    c.refused("volume snapshot --engine native plain@one", "without native snapshots")?;
    c.ok("volume snapshot plain@one")?;
    guest.run(Request::Write { offset: 0, data: &[2; 512], fua: false })?;
    ensure!(c.json("volume snapshots plain")?["engine"] == "csnap");
    drop(guest);

    c.ok("volume convert -q gold")?;
    ensure!(checksums(c)? == before, "the volumes have changed in the conversion");
    ensure!(c.json("volume info nested")?["clone_of"] == "web@one", "the clones no longer share their base");
    let (writes, content) = writer.finish()?;
    taken.push((content, "busy".into()));
    c.stop("old")?;
    c.start_gateway("new", "--node new nbd --socket new.sock")?;
    taken.iter_mut().try_for_each(|(expected, name)| expected.verify(&c.path("new.sock"), name))?;
    c.sh("pstorage volume convert -q busy; pstorage volume convert -q plain")?;
    ensure!(c.json("csnap status")?["stores"] == serde_json::json!([]), "stores remain");
    NODES.iter().try_for_each(|node| c.stop(node))?;
    taken.iter_mut().try_for_each(|(expected, name)| expected.verify(&c.path("new.sock"), name))?;
    ensure!(checksums(c)? == before, "the volumes have changed without the agents");
    Ok(format!("{} volumes and snapshots read the same throughout, under {writes} writes", DEVICES.len() + taken.len()))
}
