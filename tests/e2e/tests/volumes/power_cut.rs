//! All servers lose power, and one of them does not return.

use crate::cluster;
use crate::snapshots::io;
use anyhow::{Result, ensure};
use serde_json::Value;

fn warning<'a>(status: &'a Value, code: &str) -> Option<&'a str> {
    status["warnings"].as_array()?.iter().find(|warning| warning["code"] == code)?["message"].as_str()
}

#[test]
fn only_a_volume_that_was_being_written_waits_and_one_command_lets_it_continue() -> Result<()> {
    let mut c = cluster("power-cut", 1, 3, "3:2")?;
    c.sh("pstorage set-attr -p / chunk-size=1M; for v in idle busy; do pstorage volume create $v --size 64M; done")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    // These are more chunks than takeovers run at a time.
    ["busy", "idle"].into_iter().try_for_each(|name| io(&c, name, "-c 'write -P 1 0 64M' -c flush").map(drop))?;
    // A restart makes all writes durable.
    for name in ["cs1", "cs2", "cs3"] {
        c.stop(name)?;
        c.start(name)?;
        c.wait_healthy(1, 3)?;
    }
    // The guest goes on writing until the power fails.
    let guest =
        "qemu-img bench -w -f raw -c 100000000 -d 1 -s 4k -S 64M --pattern 2 'nbd+unix:///busy?socket=nbd.sock'";
    c.spawn_command("guest", c.shell(&format!("exec {guest}")))?;
    testkit::process::wait_until("the guest's writes", testkit::manual_cluster::TIMEOUT, || {
        io(&c, "busy", "-c 'read -P 2 0 4k'").is_ok()
    })?;
    // If the first write has left out a server that had just restarted, its chunk would not wait for that server.
    c.wait_status("all replicas", |s| s["safe"].as_str().is_some_and(|safe| safe.contains("have all their replicas")))?;
    c.cut_power();

    ["mds1", "cs1", "cs2"].into_iter().try_for_each(|name| c.start(name))?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    io(&c, "idle", "-c 'read -P 1 0 64M' -c 'write -P 3 0 1M' -c flush")?;
    let status = c.wait_status("the warning", |status| status["power_loss"][0]["chunks"] == 64)?;
    let advice = warning(&status, "power-loss").unwrap_or_default();
    ensure!(advice.contains("I/O to volume busy waits") && advice.contains("metadata continue`"), "{advice}");
    ensure!(warning(&status, "offline-chunks").is_none(), "{}", status["warnings"]);
    ensure!(c.json("metadata continue --dry-run")?["continued"] == false);

    ensure!(c.ok("metadata continue")?.contains("volume busy"));
    io(&c, "busy", "-c 'read -P 1 32M 32M' -c 'write -P 4 0 1M' -c flush")?;
    c.wait_status("the warning to end", |status| warning(status, "power-loss").is_none())?;
    c.start("cs3")?;
    c.wait_healthy(1, 3)?;
    c.kill("cs1")?;
    io(&c, "busy", "-c 'read -P 4 0 1M' -c 'read -P 1 32M 32M'")?;
    io(&c, "idle", "-c 'read -P 3 0 1M' -c 'read -P 1 1M 63M'").map(drop)
}
