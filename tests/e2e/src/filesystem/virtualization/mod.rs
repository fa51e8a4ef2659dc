//! What the storage is for: virtual machines, containers and block devices on a mount, moved between hosts without a copy.
//!
//! Three hosts have the servers, two more only mount: what these receive shows whether anything was copied.

mod block_device;
mod container;
mod qmp;
mod vm;

use anyhow::{Context, Result};
use std::path::PathBuf;
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::hosts::{Cluster, Hosts, Make};
use testkit::product::Product;
use testkit::work_dir::Stage;

/// For one step; emulated processors are slow.
const PATIENCE: Duration = Duration::from_secs(240);
/// Where guests begin, and where they move.
const FROM: usize = 4;
const TO: usize = 5;

type Part = fn(&mut Ground) -> Result<String>;
const PARTS: [(&str, Part); 4] = [
    ("raw", |g| vm::run(g, "raw")),
    ("qcow2", |g| vm::run(g, "qcow2")),
    ("container", container::run),
    ("device", block_device::run),
];

/// The cluster, mounted on both hosts.
struct Ground {
    hosts: Hosts,
    cluster: Cluster,
    /// For what is not in the cluster.
    dir: PathBuf,
}

impl Ground {
    /// Runs a script on a host, in the mount; what it said. It ends at the first command that fails.
    fn sh(&mut self, host: usize, script: &str) -> Result<String> {
        let script = format!("cd {}\n{script}", self.cluster.point().display());
        Ok(self.hosts.host(host).must(&["sh", "-ec", &script], PATIENCE)?.out.trim().into())
    }
    /// Bytes that the second host has received from the network.
    fn received(&mut self) -> Result<u64> {
        let table = self.sh(TO, "cat /proc/net/dev")?;
        let bytes = table.split_once("eth0:").and_then(|(_, row)| row.split_whitespace().next()?.parse().ok());
        bytes.with_context(|| format!("no eth0 in {table}"))
    }
}

/// Plays it.
pub fn run(a: &Arguments) -> Result<String> {
    a.parts(&PARTS.map(|p| p.0))?;
    let stage = Stage::set(a)?;
    let product = Product::copied(stage.dir())?;
    let mut hosts = Hosts::new(&stage.dir().join("hosts"), TO, &Make::default())?;
    let cluster = Cluster::of_three(&mut hosts, &product, "guests", "flush")?;
    for host in [FROM, TO] {
        cluster.mount(&mut hosts, host, &a.options)?;
    }
    let mut ground = Ground { hosts, cluster, dir: stage.dir().into() };
    let mut outcomes = vec![];
    for (name, part) in PARTS.into_iter().filter(|p| a.wants(p.0)) {
        outcomes.push((name, part(&mut ground)));
    }
    drop(ground);
    stage.conclude(&outcomes)
}
