//! Upgrades a cluster of release 0.3 or later under load. Its deleted templates end up pruned, and its clones read the same.

use anyhow::{Context, Result, ensure};
use std::time::Duration;
use testkit::block_client::{BlockClient, NbdClient, Request};
use testkit::manual_cluster::{ManualCluster, TIMEOUT, pattern};
use testkit::native_snapshots::dirty_ranges;
use testkit::process::wait_until;
use testkit::released;
use testkit::snapshots::Writer;

const MIB: usize = 1 << 20;
const TEMPLATE_BYTES: usize = 12 * MIB;
const TEMPLATES: [&str; 2] = ["plain", "encoded"];

fn write(c: &ManualCluster, volume: &str, offset: usize, data: &[u8]) -> Result<()> {
    let mut client = NbdClient::connect(&c.path("old.sock"), volume)?;
    client.run(Request::Write { offset: offset as u64, data, fua: true }).map(drop)
}

/// Leaves a clone of a deleted template that has as much data again as the clone needs. Returns the clone's content.
fn create_clone(c: &ManualCluster, template: &str) -> Result<Vec<u8>> {
    let (mut content, clone) = (pattern(1, TEMPLATE_BYTES), format!("{template}-clone"));
    c.ok(&format!("volume create {template} --size {TEMPLATE_BYTES}"))?;
    write(c, template, 0, &content)?;
    c.sh(&format!("pstorage volume snapshot {template}@gold; pstorage volume clone {template}@gold {clone}"))?;
    write(c, template, 0, &pattern(2, TEMPLATE_BYTES))?;
    if template == "encoded" {
        c.sh("pstorage volume set encoded --encoding 2+1 --yes; pstorage encode --volume encoded --now --wait")?;
    }
    content[MIB..][..MIB].copy_from_slice(&pattern(3, MIB));
    write(c, &clone, MIB, &content[MIB..][..MIB])?;
    c.ok(&format!("volume delete {template} --with-snapshots")).map(|_| content)
}

fn verify(c: &ManualCluster, socket: &str, expected: &[Vec<u8>]) -> Result<()> {
    for (template, content) in TEMPLATES.iter().zip(expected) {
        let mut client = NbdClient::connect(&c.path(socket), &format!("{template}-clone"))?;
        let read = client.run(Request::Read { offset: 0, length: TEMPLATE_BYTES as u32 })?;
        ensure!(read == *content, "the clone of `{template}` has changed, as read through {socket}");
    }
    Ok(())
}

pub fn run(c: &mut ManualCluster, release: &str) -> Result<String> {
    let new = c.program().to_owned();
    c.use_program(&released::binary(release)?);
    c.create(3, 3, "3:2")?;
    c.start_gateway("old", "nbd --socket old.sock")?;
    let expected = TEMPLATES.iter().map(|template| create_clone(c, template)).collect::<Result<Vec<_>>>()?;
    c.ok("volume create busy --size 8M")?;
    let (writer, mut taken) = (Writer::start(&c.path("old.sock"), "busy", 8 * MIB, Duration::from_millis(5))?, vec![]);
    let mut check = |c: &ManualCluster, step: &str| {
        writer.wait_for_progress()?;
        let name = format!("busy@{step}");
        taken.push((writer.around(|| c.ok(&format!("volume snapshot {name}")).map(drop))?, name));
        ["old.sock", "nbd.sock"].into_iter().try_for_each(|socket| verify(c, socket, &expected))
    };

    c.use_program(&new);
    c.start_gateway("new", "nbd --socket nbd.sock")?;
    check(c, "first")?;
    check(c, "second")?;
    ensure!(!dirty_ranges(c, "busy@second", "first")?.is_empty(), "a new gateway lists no changes under an old leader");
    for server in ["cs2", "mds1", "mds3", "cs1", "mds2", "cs3"] {
        c.stop(server)?;
        c.start(server)?;
        c.wait_healthy(3, 3).and_then(|_| check(c, server)).with_context(|| format!("after restarting {server}"))?;
    }
    c.ok("upgrade finalize")?;
    let is_pruned = |file: &serde_json::Value| file["used"].as_u64().is_some_and(|used| used < 13 * MIB as u64);
    let are_pruned = |all: &Vec<_>| all.len() == TEMPLATES.len() && all.iter().all(is_pruned);
    let is_done = || c.json("volume retained").is_ok_and(|all| all["retained"].as_array().is_some_and(are_pruned));
    wait_until("the pruning", TIMEOUT, is_done).with_context(|| format!("{:?}", c.ok("volume retained --json")))?;
    check(c, "pruned")?;
    let (writes, content) = writer.finish()?;
    taken.push((content, "busy".into()));
    taken.iter_mut().try_for_each(|(expected, name)| expected.verify(&c.path("nbd.sock"), name))?;
    c.wait_healthy(3, 3)?;
    Ok(format!("the clones and {} snapshots read the same throughout, under {writes} writes", taken.len() - 1))
}
