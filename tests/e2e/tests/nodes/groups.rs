//! `group join`, `watch`, `members` and `resolve`.

use crate::{LONG_BUDGET_MS, cluster, finish, start, wait_json};
use anyhow::{Result, ensure};
use serde_json::Value;
use std::net::TcpListener;
use testkit::manual_cluster::{ManualCluster, TIMEOUT};

/// Returns the names and numbers of the group events that a process has printed.
fn events(c: &mut ManualCluster, name: &str) -> Result<Vec<String>> {
    let output = c.process(name)?.output()?;
    let events = output.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    Ok(events
        .filter(|e| e["change"].is_u64())
        .map(|e| format!("{} {}", e["event"], e["change"]).replace('"', ""))
        .collect())
}

#[test]
fn members_pass_barriers_together_and_a_standby_takes_over() -> Result<()> {
    let mut c = cluster("groups", 1, 1, LONG_BUDGET_MS)?;
    start(&mut c, "watcher", "group watch csnap/1 --json", "watching")?;
    // The hook holds up a stop for as long as the file `hold` exists.
    let mut first = c.command("group join csnap/1 --one-per-node --elect --json -- sh -c");
    first.arg("while [ $0 = stop ] && [ -e hold ]; do sleep 0.05; done");
    c.spawn_command("first", first)?.wait_for("\"finish\"", 0, TIMEOUT)?;
    c.refused("group join csnap/1 --one-per-node --elect", "one member per node")?;
    c.refused("group join csnap/1 --node b", "other options (one-per-node, elect)")?;
    c.refused("group resolve b:csnap/1", "no member on that node")?;

    let port = c.json("group members csnap/1")?["port"].as_u64().unwrap_or_default() as u16;
    let other = TcpListener::bind((c.address(2), port))?;
    c.refused(
        "group join csnap/1 --node b --one-per-node --elect",
        &format!("taken by process {}", std::process::id()),
    )?;
    drop(other);
    wait_json(&c, "group members csnap/1", |group| group["members"][1].is_null())?;

    std::fs::write(c.path("hold"), "")?;
    start(&mut c, "second", "group join csnap/1 --node b --one-per-node --elect --json", "joining")?;
    let group = c.json("group members csnap/1")?;
    ensure!(group["state"] == "stopping" && group["members"][0]["state"] == "awaited", "{group}");
    ensure!(events(&mut c, "second")?.is_empty(), "it started before the first member had stopped");
    std::fs::remove_file(c.path("hold"))?;
    c.process("second")?.wait_for("\"finish\"", 0, TIMEOUT)?;
    ensure!(c.ok("group resolve b:csnap/1")? == format!("{}:{port}\n", c.address(2)));
    std::net::TcpStream::connect((c.address(2), port))?;

    c.kill("first")?;
    let after = wait_json(&c, "group members csnap/1", |g| g["active"]["node"] == "b" && g["state"] == "running")?;
    ensure!(after["epoch"].as_u64() > group["epoch"].as_u64());
    c.process("second")?.wait_for("\"finish\"", 1, TIMEOUT)?;
    c.process("second")?.signal(nix::sys::signal::Signal::SIGTERM)?;
    ensure!(finish(&mut c, "second")?.0 == Some(0));
    c.process("watcher")?.wait_for("\"finish\"", 3, TIMEOUT)?;
    let all: Vec<String> =
        (1..=4).flat_map(|n| ["stop", "start", "finish"].map(|step| format!("{step} {n}"))).collect();
    ensure!(
        events(&mut c, "watcher")? == all && events(&mut c, "second")? == all[4..9],
        "{:?}",
        events(&mut c, "second")
    );
    Ok(())
}
