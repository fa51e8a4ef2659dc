//! The number of servers of a csnap store, in a cluster with more nodes than it needs.

use crate::cluster;
use anyhow::{Context, Result};
use std::time::Duration;
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::process::wait_until;
use testkit::snapshots::{ActiveServer, start_agents};

/// Waits until the group has three members for longer than the agents need to react, and returns their nodes.
fn three_servers(c: &ManualCluster, group: &str, without: &str) -> Result<Vec<String>> {
    let read = || {
        let all = c.json(&format!("group members {group}")).unwrap_or_default();
        Vec::from_iter(
            all["members"].as_array().into_iter().flatten().filter_map(|m| Some(m["node"].as_str()?.to_owned())),
        )
    };
    let mut nodes = Vec::new();
    wait_until("three servers", TIMEOUT, || {
        nodes = read();
        nodes.len() == 3 && !nodes.iter().any(|node| node == without) && {
            std::thread::sleep(Duration::from_secs(2));
            read() == nodes
        }
    })?;
    Ok(nodes)
}

#[test]
fn a_store_has_two_standbys_and_another_node_replaces_one_that_goes() -> Result<()> {
    let mut c = cluster("snapshot-standbys", 1, 1, "1:1")?;
    start_agents(&mut c, 120_000)?;
    for (node, index) in [("d", 4), ("e", 5)] {
        let command = c.command(&format!("agent --simulated --node {node} -a {}", c.address(index)));
        c.spawn_command(node, command)?.wait_for("has joined", 0, TIMEOUT)?;
    }
    c.sh("pstorage volume create disk --size 4M; pstorage volume snapshot --engine csnap disk@one")?;
    let status = c.json("csnap status disk")?;
    let group = format!("csnap/{}", status["stores"][0]["id"].as_str().context("no store")?);
    let first = three_servers(&c, &group, "")?;
    let active = ActiveServer::find(&c, "disk", 0, 3)?;
    let threads = c.sh(&format!("cat /proc/{}/task/*/comm", active.pid))?;
    assert!(threads.lines().any(|name| name == "memory"), "no thread returns freed memory: {threads}");

    c.stop(&active.node)?;
    let second = three_servers(&c, &group, &active.node)?;
    assert_eq!(second.iter().filter(|node| first.contains(node)).count(), 2, "{first:?} became {second:?}");
    ActiveServer::find(&c, "disk", active.epoch, 3)?;
    c.ok("volume snapshot disk@two").map(drop)
}
