//! A cluster's first year, on three hosts that boot systemd and have the Debian package, with PostgreSQL and a libvirt guest under HA.
//!
//! After each of the [`events`], the [`operator`] runs only what `status` prints. That must lead to a healthy cluster, with every
//! committed row and a running guest. `--only` selects events; without `upgrade`, the hosts start with the current package.

mod cluster;
mod database;
mod events;
mod guest;
mod hosts;
mod operator;

use super::debian_package::build_package;
use anyhow::{Context, Result, ensure};
use cluster::Cluster;
use std::sync::LazyLock;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::product::Product;
use testkit::released::{self, PREVIOUS_RELEASE};
use testkit::tools;
use testkit::work_dir::WorkDir;

const EVENTS: [(&str, fn(&mut Cluster) -> Result<()>); 8] = [
    ("upgrade", events::upgrade),
    ("rolling-reboots", events::rolling_reboots),
    ("late-host", events::late_host),
    ("failed-disk", events::failed_disk),
    ("full-cluster", events::full_cluster),
    ("changed-host", events::changed_host),
    ("dead-host", events::dead_host),
    ("replaced-host", events::replaced_host),
];

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&EVENTS.map(|(name, _)| name))?;
    tools::require_program("systemd-nspawn", "systemd-container")?;
    tools::require_program("as", "binutils")?;
    let system = tools::debian_rootfs_with("hosts", include_str!("system.sh"))?;
    let work_dir = WorkDir::create(a)?;
    let dir = work_dir.dir();
    let product = a.program.as_ref().map_or_else(|| Product::install(dir), |file| Product::install_from(file, dir))?;
    let current = dir.join("pstorage.deb");
    std::fs::copy(build_package(&product, dir)?, &current)?;
    let first = if a.is_selected("upgrade") { released::package(PREVIOUS_RELEASE)? } else { current.clone() };

    hosts::isolate()?;
    log("setting up the cluster");
    let mut cluster = Cluster::create(&system, &first, dir, a.seed).context("the setup has failed")?;
    cluster.package = current;
    let mut results = Vec::new();
    for (name, event) in EVENTS.into_iter().filter(|(name, _)| a.is_selected(name)) {
        log(&format!("== {name}"));
        let (start, known) = (Instant::now(), cluster.operator.history.len());
        event(&mut cluster).with_context(|| format!("{name} has failed after [{}]", results.join(", ")))?;
        let commands = cluster.operator.history.len() - known;
        results.push(format!("{name} with {commands} commands in {} s", start.elapsed().as_secs()));
    }
    cluster.scrub()?;
    ensure!(cluster.operator.complaints.is_empty(), "{}", cluster.operator.complaints.join("; "));
    let (rows, writes) = (cluster.rows(), cluster.guest()?.writes);
    drop(cluster);
    work_dir.remove()?;
    Ok(format!("{}; all {rows} committed rows and {writes} guest writes survived", results.join(", ")))
}

fn log(text: &str) {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    eprintln!("{:4} s  {text}", START.elapsed().as_secs());
}

/// Repeats `attempt` until it succeeds.
fn poll<T>(what: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let start = Instant::now();
    loop {
        match attempt() {
            Err(_) if start.elapsed() < hosts::TIMEOUT => std::thread::sleep(Duration::from_secs(1)),
            result => return result.with_context(|| format!("timed out waiting for {what}")),
        }
    }
}
