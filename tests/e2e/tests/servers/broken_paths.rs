//! Tests a client whose network to the chunk servers is broken, while it still reaches the metadata server.

use crate::fixture::{self, Fixture, TIMEOUT};
use anyhow::{Context, Result, ensure};
use std::fs;
use testkit::hosts::{Cluster, HostOptions, Hosts, address};
use testkit::prerequisite::has_root;
use testkit::process::wait_until;
use testkit::product::Product;

const SERVERS: usize = 3;
const CLIENT: usize = 4;

/// Makes the client's host drop its packets to the chunk servers on these hosts, and to no others.
fn cut_off(hosts: &mut Hosts, from: &[usize]) -> Result<()> {
    let mut script =
        "add table ip cut; flush table ip cut; add chain ip cut out { type filter hook output priority 0; }".to_owned();
    for host in from {
        script += &format!("; add rule ip cut out ip daddr {} tcp dport 2700-2999 drop", address(*host));
    }
    hosts.host(CLIENT).run_ok(&["nft", &script], TIMEOUT).map(drop)
}

/// Reads the leader's own log, because the event about a drop follows seconds later.
fn expect_no_drop(hosts: &mut Hosts) -> Result<()> {
    let log = hosts.host(1).process("mds").context("it was started")?.output()?;
    ensure!(log.contains("leading in term") && !log.contains("dropping the replica"), "{log}");
    Ok(())
}

#[test]
fn a_client_that_is_cut_off_gets_no_replica_dropped() -> Result<()> {
    if !has_root() {
        return Ok(());
    }
    let fx = Fixture::new("broken-paths");
    let product = Product::install_from(fixture::program(), &fx.path(""))?;
    let hosts = &mut Hosts::new(&fx.path("hosts"), CLIENT, &HostOptions::default())?;
    let cluster = Cluster::create_with_servers(hosts, &product, "paths", "3:2", SERVERS)?;
    let events = |hosts: &mut Hosts| cluster.run_ok(hosts, 1, &["get-event"], TIMEOUT).map(|output| output.stdout);
    let (source, content) = (fx.path("source").display().to_string(), "0123456789abcde\n".repeat(1 << 18));
    fs::write(&source, &content)?;

    for (file, unreachable) in [("/one", &[2][..]), ("/two", &[1, 2])] {
        cut_off(hosts, unreachable)?;
        cluster.run_ok(hosts, CLIENT, &["fs", "put", "-q", &source, file], TIMEOUT)?;
        ensure!(cluster.run_ok(hosts, CLIENT, &["fs", "cat", file], TIMEOUT)?.stdout == content, "{file} differs");
        expect_no_drop(hosts)?;
    }

    cut_off(hosts, &[1, 2, 3])?;
    let put = cluster.command(hosts.host(CLIENT), &["fs", "put", "-q", &source, "/all"])?;
    hosts.host(CLIENT).spawn("put", put)?;
    let names_last_server = |line: &str| line.contains("cannot reach") && line.contains(&format!("{}:", address(3)));
    wait_until("an event", TIMEOUT, || events(hosts).is_ok_and(|text| text.lines().any(names_last_server)))?;
    cut_off(hosts, &[])?;
    ensure!(hosts.host(CLIENT).process("put").context("it was started")?.wait(TIMEOUT)?.success());
    ensure!(cluster.run_ok(hosts, 1, &["fs", "cat", "/all"], TIMEOUT)?.stdout == content, "/all differs");
    expect_no_drop(hosts)
}
