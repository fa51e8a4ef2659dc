//! Story: hosts are lost. Of three chunk servers two die one after the other: what is there can be read, writes wait, `status`
//! says what is missing, and they go on when one returns. Then there are six on three hosts, and a host dies with its disks: all
//! files can be read and written all the time, and all copies are there again when an empty host has taken its place. Before
//! that single members are late, replaced and carried away.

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

/// Hosts with servers are 1 to 3. This one works with files …
const USER: usize = 4;
/// … and this one looks at them without knowing anything yet.
const OTHER: usize = 5;
const SERVERS: usize = 3;
const PATIENCE: Duration = Duration::from_secs(300);

/// What both parts play on.
struct Ground {
    hosts: Hosts,
    cluster: Cluster,
    point: PathBuf,
    scratch: PathBuf,
    arguments: Arguments,
}

/// Runs it; the line to print. `--size` is the MiB of the large file.
pub fn run(a: &Arguments) -> Result<String> {
    a.parts(&["tail", "frozen", "moved", "two", "host"])?;
    tools::package("fio", "fio")?;
    let stage = Stage::set(a)?;
    let product = Product::copied(stage.dir())?;
    let mut hosts = Hosts::new(&stage.dir().join("hosts"), OTHER, &Make::default())?;
    let cluster = Cluster::on_some(&mut hosts, &product, "mycl", "3:2", SERVERS)?;
    let point = cluster.mount(&mut hosts, USER, "")?;
    let mut g = Ground { hosts, cluster, point, scratch: stage.dir().into(), arguments: a.clone() };
    let mut said = vec![];
    if a.wants("frozen") {
        said.push(g.frozen_replacement()?);
    }
    if a.wants("moved") {
        said.push(g.moved()?);
    }
    if a.wants("two") {
        said.push(g.two()?);
    }
    if a.wants("tail") {
        said.push(g.late_tail()?);
    }
    if a.wants("host") {
        g.cluster.double(&mut g.hosts)?;
        said.push(g.host()?);
    }
    let Ground { mut hosts, cluster, .. } = g;
    cluster.unmount(&mut hosts, USER)?;
    drop(hosts);
    stage.clear()?;
    Ok(said.join("; "))
}
