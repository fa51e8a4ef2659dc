//! Tests cache coherence between hosts. A change must be visible on all hosts as soon as its system call returns, and
//! concurrent creates and appends must be neither lost nor duplicated.
//!
//! Each part runs and is reported separately, even if an earlier part failed.

pub mod cells;
pub mod directory;
mod files;
mod git;
pub mod handover;
pub mod locks;
mod manual;
mod mmap;
pub mod own_writes;
pub mod records;
mod split_file;
mod sqlite;
mod tally;
mod visibility;

use anyhow::{Context, Result, bail};
use std::path::PathBuf;
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::hosts::{Cluster, HostOptions, Hosts, Shell};
use testkit::product::Product;
use testkit::work_dir::WorkDir;

const HOSTS: usize = 3;
/// Default number of rounds. Parts that have no rounds scale their length in proportion.
const ROUNDS: u64 = 1000;
/// Timeout for a single command.
const TIMEOUT: Duration = Duration::from_secs(60);

type Part = fn(&mut Fixture, &Arguments) -> Result<String>;
const PARTS: [(&str, Part); 17] = [
    ("manual", manual::run),
    ("grow", visibility::grow),
    ("replace", visibility::replace),
    ("recreate", visibility::recreate),
    ("direct", visibility::direct),
    ("mmap", mmap::run),
    ("own-writes", own_writes::run),
    ("cells", cells::run),
    ("handover", handover::run),
    ("directory", directory::run),
    ("records", records::test_short_records),
    ("borders", records::test_long_records),
    ("waiters", locks::test_waiters),
    ("locks", locks::run),
    ("split-file", split_file::run),
    ("git", git::run),
    ("sqlite", sqlite::run),
];

/// Hosts with the cluster mounted, and a shell on each.
struct Fixture {
    /// Declared before `hosts` so that the shells are dropped first.
    shells: Vec<Shell>,
    hosts: Hosts,
    mount_point: PathBuf,
    product: Product,
}

impl Fixture {
    /// Waits for a background process on a host to exit successfully and returns its output.
    fn wait_for_exit(&mut self, host: usize, name: &str, timeout: Duration) -> Result<String> {
        let p = self.hosts.host(host).process(name).with_context(|| format!("{name} was not started on host{host}"))?;
        let status = p.wait(timeout)?;
        let output = p.output()?;
        if !status.success() {
            bail!("{name} on host{host} exited with {status}: {}", output.lines().last().unwrap_or_default());
        }
        Ok(output)
    }
}

/// Runs the test and returns its result line. `--rounds` sets the number of rounds and scales record counts and
/// durations with it. `--options` sets the mount options.
pub fn run(a: &Arguments) -> Result<String> {
    let names: Vec<&str> = PARTS.iter().map(|p| p.0).collect();
    a.validate_parts(&names)?;
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let mut hosts = Hosts::new(&work_dir.dir().join("hosts"), HOSTS, &HostOptions::default())?;
    let cluster = Cluster::create_three_hosts(&mut hosts, &product, "mycl", "flush")?;
    (1..=HOSTS).try_for_each(|n| cluster.mount(&mut hosts, n, &a.options).map(drop))?;
    let shells = (1..=HOSTS).map(|n| hosts.host(n).shell()).collect::<Result<_>>()?;
    let mut fixture = Fixture { shells, hosts, mount_point: cluster.point(), product };
    let (mut passed, mut failed) = (Vec::new(), Vec::new());
    for (name, part) in PARTS.iter().filter(|p| a.is_selected(p.0)) {
        match part(&mut fixture, a) {
            Ok(line) => {
                println!("ok      {name}: {line}");
                passed.push(format!("{name}: {line}"));
            }
            Err(e) => {
                println!("failed  {name}: {e:#}");
                failed.push(*name);
            }
        }
    }
    let Fixture { shells, mut hosts, .. } = fixture;
    drop(shells);
    for n in 1..=HOSTS {
        cluster.unmount(&mut hosts, n)?;
    }
    cluster.stop(&mut hosts)?;
    if !failed.is_empty() {
        bail!("failed: {}; passed: {}", failed.join(", "), passed.join("; "));
    }
    drop(hosts);
    work_dir.remove()?;
    Ok(format!("{HOSTS} hosts: {}", passed.join("; ")))
}
