//! Runs virtual machines, containers and block devices on a mount and moves them between hosts without copying their
//! data.
//!
//! Three hosts run the servers and two more only mount the cluster, so the traffic that the destination receives shows
//! whether data was copied.

mod block_device;
mod container;
mod overlay;
mod vm;

use anyhow::{Context, Result};
use std::path::PathBuf;
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::hosts::{Cluster, HostOptions, Hosts};
use testkit::product::Product;
use testkit::work_dir::WorkDir;

/// Timeout for one step. It is generous because CPU emulation is slow.
const TIMEOUT: Duration = Duration::from_secs(240);
/// The source and destination hosts.
const FROM: usize = 4;
const TO: usize = 5;

type Part = fn(&mut Fixture) -> Result<String>;
const PARTS: [(&str, Part); 5] = [
    ("raw", |g| vm::run(g, "raw")),
    ("qcow2", |g| vm::run(g, "qcow2")),
    ("container", container::run),
    ("overlay", overlay::run),
    ("device", block_device::run),
];

/// The cluster, mounted on the source and destination hosts.
struct Fixture {
    hosts: Hosts,
    cluster: Cluster,
    /// Directory for local files.
    dir: PathBuf,
}

impl Fixture {
    /// Runs a script with `sh -e` in the mount on a host and returns its output.
    fn sh(&mut self, host: usize, script: &str) -> Result<String> {
        let script = format!("cd {}\n{script}", self.cluster.point().display());
        Ok(self.hosts.host(host).run_ok(&["sh", "-ec", &script], TIMEOUT)?.stdout.trim().into())
    }
    /// Returns the bytes that the destination host has received from the network.
    fn received(&mut self) -> Result<u64> {
        let table = self.sh(TO, "cat /proc/net/dev")?;
        let bytes = table.split_once("eth0:").and_then(|(_, row)| row.split_whitespace().next()?.parse().ok());
        bytes.with_context(|| format!("no eth0 in {table}"))
    }
}

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&PARTS.map(|p| p.0))?;
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let mut hosts = Hosts::new(&work_dir.dir().join("hosts"), TO, &HostOptions::default())?;
    let cluster = Cluster::create_three_hosts(&mut hosts, &product, "guests", "flush")?;
    for host in [FROM, TO] {
        cluster.mount(&mut hosts, host, &a.options)?;
    }
    let mut fixture = Fixture { hosts, cluster, dir: work_dir.dir().into() };
    let mut outcomes = vec![];
    for (name, part) in PARTS.into_iter().filter(|p| a.is_selected(p.0)) {
        outcomes.push((name, part(&mut fixture)));
    }
    drop(fixture);
    work_dir.finish(&outcomes)
}
