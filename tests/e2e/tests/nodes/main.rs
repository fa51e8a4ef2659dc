//! Tests agents, fencing, service groups and the lock manager with real processes.

mod disturbances;
mod fencing;
#[allow(dead_code, reason = "other tests use the rest of the fixture")]
#[path = "../fixture/mod.rs"]
mod fixture;
mod gateways;
mod groups;
mod ha;
mod ha_agents;
mod ha_volumes;
mod locks;
mod networks;
mod shares;

use anyhow::{Context, Result};
use serde_json::Value;
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::process::wait_until;

/// So long that a busy machine fails no node.
const LONG_BUDGET_MS: u32 = 120_000;

/// Starts a cluster with the nodes `a` and `b`. Commands without `--node` act for `a`.
fn cluster(test: &str, metadata_servers: usize, chunk_servers: usize, budget_ms: u32) -> Result<ManualCluster> {
    let dir = std::env::temp_dir().join(format!("pstorage-test-{test}-{}", std::process::id()));
    let mut c = ManualCluster::new(&dir, fixture::program())?;
    c.create(metadata_servers, chunk_servers, &format!("{chunk_servers}:1"))?;
    c.ok(&format!("set-config mds.failover.budget={budget_ms}"))?;
    start_agent(&mut c, "a")?;
    start_agent(&mut c, "b")?;
    Ok(c)
}

fn start_agent(c: &mut ManualCluster, node: &str) -> Result<()> {
    let address = c.address(if node == "a" { 1 } else { 2 });
    start(c, node, &format!("agent --simulated --node {node} -a {address}"), "has joined")
}

/// Starts a command, and waits until it has printed `text`.
fn start(c: &mut ManualCluster, name: &str, args: &str, text: &str) -> Result<()> {
    Ok(c.spawn_command(name, c.command(args))?.wait_for(text, 0, TIMEOUT)?)
}

/// Runs a shell script under `lock run ARGS`, and waits until it has started.
fn hold(c: &mut ManualCluster, name: &str, args: &str, script: &str) -> Result<()> {
    let mut command = c.command(&format!("lock run {args} -- sh -c"));
    command.arg(format!("echo holding; {script}"));
    Ok(c.spawn_command(name, command)?.wait_for("holding", 0, TIMEOUT)?)
}

fn wait_json(c: &ManualCluster, args: &str, is_wanted: impl Fn(&Value) -> bool) -> Result<Value> {
    let mut last = Value::Null;
    let waited = wait_until(args, TIMEOUT, || {
        last = c.json(args).unwrap_or_default();
        is_wanted(&last)
    });
    waited.with_context(|| last.to_string()).map(|_| last)
}

/// Waits until both nodes take part in HA. Their managers start only after the first configuration, and the first one waits
/// just five seconds for the other before it starts the resources alone.
fn wait_for_managers(c: &ManualCluster) -> Result<()> {
    wait_json(c, "ha status", |status| (0..2).all(|n| status["nodes"][n]["state"] == "online")).map(drop)
}

/// Waits until a process has exited, and returns its exit code and output.
fn finish(c: &mut ManualCluster, name: &str) -> Result<(Option<i32>, String)> {
    let process = c.process(name)?;
    Ok((process.wait(TIMEOUT)?.code(), process.output()?))
}

/// Whether the process whose id a script has written to `file` still runs.
fn is_running(c: &ManualCluster, file: &str) -> Result<bool> {
    let pid = std::fs::read_to_string(c.path(file))?;
    // The script has yet to write it, or was killed first.
    if pid.is_empty() {
        return Ok(false);
    }
    Ok(std::fs::read_to_string(format!("/proc/{}/stat", pid.trim())).is_ok_and(|stat| !stat.contains(") Z ")))
}
