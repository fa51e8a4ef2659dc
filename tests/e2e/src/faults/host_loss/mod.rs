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
use testkit::hosts::{Cluster, HostOptions, Hosts};
use testkit::product::Product;
use testkit::tools;
use testkit::work_dir::WorkDir;

/// The main client host. Hosts 1 to 3 run the servers.
const CLIENT_HOST: usize = 4;
/// A second client host, which starts with empty caches.
const OTHER_HOST: usize = 5;
const SERVERS: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(300);

/// The cluster shared by all parts of the test.
struct Fixture {
    hosts: Hosts,
    cluster: Cluster,
    mount_point: PathBuf,
    scratch: PathBuf,
    arguments: Arguments,
}

/// Runs the test and returns its result line. `--size` is the size of the large file in MiB.
pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&["stale-tail", "replacement", "moved-disk", "two-servers", "host"])?;
    tools::require_program("fio", "fio")?;
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let mut hosts = Hosts::new(&work_dir.dir().join("hosts"), OTHER_HOST, &HostOptions::default())?;
    let cluster = Cluster::create_with_servers(&mut hosts, &product, "mycl", "3:2", SERVERS)?;
    let mount_point = cluster.mount(&mut hosts, CLIENT_HOST, "")?;
    let mut fx = Fixture { hosts, cluster, mount_point, scratch: work_dir.dir().into(), arguments: a.clone() };
    let mut results = vec![];
    if a.is_selected("replacement") {
        results.push(fx.test_replacement()?);
    }
    if a.is_selected("moved-disk") {
        results.push(fx.test_moved_disk()?);
    }
    if a.is_selected("two-servers") {
        results.push(fx.test_two_servers_lost()?);
    }
    if a.is_selected("stale-tail") {
        results.push(fx.test_stale_tail()?);
    }
    if a.is_selected("host") {
        fx.cluster.expand(&mut fx.hosts)?;
        results.push(fx.test_host_loss()?);
    }
    let Fixture { mut hosts, cluster, .. } = fx;
    cluster.unmount(&mut hosts, CLIENT_HOST)?;
    drop(hosts);
    work_dir.remove()?;
    Ok(results.join("; "))
}
