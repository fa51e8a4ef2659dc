//! Which writers of an exclusive volume the HA manager fences. `ha-failover` and `ha-vm` cover the loss of hosts.

use crate::*;
use anyhow::ensure;
use testkit::prerequisite::{has_device, has_root};
use testkit::qemu_io::QemuIo;

/// Starts a cluster with one node and the exclusive volume `v`, if this machine can map it.
fn start_node(test: &str) -> Result<Option<ManualCluster>> {
    if !(has_root() && has_device("/dev/fuse") && has_device("/dev/loop-control")) {
        return Ok(None);
    }
    let mut c = cluster(test, 1, 1, LONG_BUDGET_MS)?;
    c.stop("b")?;
    c.ok("volume create v --size 32M --access exclusive")?;
    Ok(Some(c))
}

fn start_writer(c: &mut ManualCluster, owner: &str) -> Result<QemuIo> {
    c.start_gateway("gateway", &format!("nbd --socket nbd.sock --owner {owner}"))?;
    QemuIo::open(&c.path("nbd.sock"), "v")
}

fn add(c: &ManualCluster) -> Result<()> {
    c.ok(&format!("ha add web --volume v:{} --no-wait", c.path("mnt").display())).map(drop)
}

fn wait_for_failure(c: &ManualCluster, text: &str) -> Result<()> {
    Ok(wait_until(text, TIMEOUT, || c.ok("ha history").is_ok_and(|history| history.contains(text))).map(drop)?)
}

/// Waits for the service to run, and removes it and its volume.
fn finish_service(c: &ManualCluster) -> Result<()> {
    wait_json(c, "ha status", |status| status["resources"][0]["state"] == "running")?;
    let owner = c.json("volume info v")?["owner"].clone();
    c.ok("ha remove web")?;
    ensure!(owner == "ha:web-volume@a", "{owner}");
    c.ok("volume delete v").map(drop)
}

#[test]
fn a_start_fences_the_resources_writer_on_another_node() -> Result<()> {
    let Some(mut c) = start_node("ha-owner-former")? else { return Ok(()) };
    let mut former = start_writer(&mut c, "ha:web-volume@b")?;
    add(&c)?;
    wait_json(&c, "ha status", |status| status["resources"][0]["state"] == "running")?;
    ensure!(former.run("write 0 4k").is_err());
    drop(former);
    c.stop("gateway")?;
    finish_service(&c)
}

#[test]
fn another_writer_is_fenced_only_once_it_does_not_respond() -> Result<()> {
    let Some(mut c) = start_node("ha-owner-foreign")? else { return Ok(()) };
    // Not even the node's own name makes it the manager's.
    let mut other = start_writer(&mut c, "a")?;
    add(&c)?;
    wait_for_failure(&c, "volume `v` is owned by a since")?;
    other.run("flush")?;
    other.run("read 0 4k")?;
    ensure!(c.ok("volume info v")?.contains(&format!("process {}", other.pid())));
    c.kill("gateway")?;
    finish_service(&c)
}

#[test]
fn a_reservation_for_another_owner_is_respected() -> Result<()> {
    let Some(c) = start_node("ha-owner-reserved")? else { return Ok(()) };
    c.ok("volume attach v --to elsewhere")?;
    add(&c)?;
    wait_for_failure(&c, "volume `v` is owned by elsewhere since")?;
    c.ok("volume detach v")?;
    finish_service(&c)
}
