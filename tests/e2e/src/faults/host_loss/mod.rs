//! Loss of servers and hosts.
//!
//! * Single replicas return with an unacknowledged write, are replaced, or move to another host.
//! * Two of three chunk servers die in turn. Data must stay readable, `status` must name the missing servers, and
//!   writes must block until one returns.
//! * With six chunk servers on three hosts, one host is lost with its disks. All files must stay readable and writable,
//!   and be fully replicated after an empty host replaces it.

mod host;
mod replicas;
mod two_servers;

use anyhow::Result;
use std::path::PathBuf;
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::hosts::{Cluster, Hosts, Make};
use testkit::product::Product;
use testkit::tools;
use testkit::work_dir::Stage;

/// The main client host. Hosts 1 to 3 run the servers.
const USER: usize = 4;
/// A second client host, which starts with empty caches.
const OTHER: usize = 5;
const SERVERS: usize = 3;
const PATIENCE: Duration = Duration::from_secs(300);

/// The cluster shared by all parts of the test.
struct Ground {
    hosts: Hosts,
    cluster: Cluster,
    point: PathBuf,
    scratch: PathBuf,
    arguments: Arguments,
}

/// Runs the test and returns its result line. `--size` is the size of the large file in MiB.
pub fn run(a: &Arguments) -> Result<String> {
    a.parts(&["stale-tail", "replacement", "moved-disk", "two-servers", "host"])?;
    tools::package("fio", "fio")?;
    let work_dir = Stage::set(a)?;
    let product = Product::copied(work_dir.dir())?;
    let mut hosts = Hosts::new(&work_dir.dir().join("hosts"), OTHER, &Make::default())?;
    let cluster = Cluster::on_some(&mut hosts, &product, "mycl", "3:2", SERVERS)?;
    let mount_point = cluster.mount(&mut hosts, USER, "")?;
    let mut fx = Ground { hosts, cluster, point: mount_point, scratch: work_dir.dir().into(), arguments: a.clone() };
    let mut results = vec![];
    if a.wants("replacement") {
        results.push(fx.frozen_replacement()?);
    }
    if a.wants("moved-disk") {
        results.push(fx.moved()?);
    }
    if a.wants("two-servers") {
        results.push(fx.two()?);
    }
    if a.wants("stale-tail") {
        results.push(fx.late_tail()?);
    }
    if a.wants("host") {
        fx.cluster.double(&mut fx.hosts)?;
        results.push(fx.host()?);
    }
    let Ground { mut hosts, cluster, .. } = fx;
    cluster.unmount(&mut hosts, USER)?;
    drop(hosts);
    work_dir.clear()?;
    Ok(results.join("; "))
}
