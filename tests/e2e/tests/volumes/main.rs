//! Tests volumes and their gateways on real clusters, with real clients.

mod commands;
#[allow(dead_code, reason = "other tests use the rest of the fixture")]
#[path = "../fixture/mod.rs"]
mod fixture;
mod iscsi;
mod nbd;

use anyhow::{Result, ensure};
use std::process::Command;
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::product;

const MIB: usize = 1 << 20;

fn empty_cluster(test: &str) -> Result<ManualCluster> {
    let dir = std::env::temp_dir().join(format!("pstorage-test-{test}-{}", std::process::id()));
    ManualCluster::new(&dir, fixture::program())
}

fn cluster(test: &str, metadata_servers: usize, chunk_servers: usize, replicas: &str) -> Result<ManualCluster> {
    let mut c = empty_cluster(test)?;
    c.create(metadata_servers, chunk_servers, replicas)?;
    Ok(c)
}

/// Starts a gateway under `name`, and waits until it is ready.
fn start_gateway(c: &mut ManualCluster, name: &str, args: &str) -> Result<()> {
    Ok(c.spawn_command(name, c.command(args))?.wait_for("Serving", 0, TIMEOUT)?)
}

/// Builds a shell command that runs in the cluster's directory, with `pstorage` as a function.
fn shell(c: &ManualCluster, script: &str) -> Command {
    let (pstorage, mut shell) = (c.command("--version"), Command::new("sh"));
    let script = format!("pstorage() {{ \"$0\" -c manual \"$@\"; }}; {script}");
    shell.args(["-ec", &script]).arg(pstorage.get_program()).current_dir(c.path(""));
    shell.envs(pstorage.get_envs().filter_map(|(name, value)| Some((name, value?))));
    shell
}

/// Runs a script that must succeed, and returns its standard output.
fn sh(c: &ManualCluster, script: &str) -> Result<String> {
    let output = product::run(shell(c, script), script, &c.path(""), TIMEOUT)?;
    ensure!(output.status.success(), "`{script}` failed with {}: {}{}", output.status, output.stdout, output.stderr);
    Ok(output.stdout)
}

fn used(c: &ManualCluster, volume: &str) -> Result<Option<u64>> {
    Ok(c.json(&format!("volume info {volume}"))?["used"].as_u64())
}
