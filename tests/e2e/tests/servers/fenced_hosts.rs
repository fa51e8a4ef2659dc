//! Tests what the fence of a dead host may delay: neither unrelated HA resources, nor the host's replacement.

use crate::fixture::{Fixture, program};
use crate::hosts::{print_diagnosis, token_in};
use anyhow::{Context, Result};
use testkit::hosts::Operator;
use testkit::prerequisite::has_root;

/// Builds a cluster of three hosts, and passes `steps` the command by which a host joins.
fn on_three_hosts(name: &str, steps: impl FnOnce(&mut Operator, &str) -> Result<()>) -> Result<()> {
    if !has_root() {
        return Ok(());
    }
    let files = Fixture::new(name);
    let mut o = Operator::with_system_directories(program(), &files.path(""), 3)?;
    let join = format!("pstorage join {} --yes", token_in(&o.run_ok(1, "pstorage init mycl --disk /srv/a")?)?);
    for host in [2, 3] {
        o.run_ok(host, &format!("{join} --disk /srv/a"))?;
    }
    o.retry(1, "pstorage status | grep 'nothing to do'")?;
    steps(&mut o, &join).inspect_err(|_| print_diagnosis(&mut o))
}

fn start_service_on(o: &mut Operator, host: usize) -> Result<()> {
    o.run_ok(host, &format!("pstorage ha add web -- sleep infinity; pstorage ha move web host{host}"))?;
    o.retry(host, &format!("pstorage ha status | grep 'web  *running  *host{host}'")).map(drop)
}

fn await_failover(o: &mut Operator, from: usize) -> Result<()> {
    o.retry(from % 3 + 1, &format!("pstorage ha status | grep 'web  *running  *host[^{from}]'")).map(drop)
}

#[test]
fn a_file_with_one_replica_delays_only_its_own_users() -> Result<()> {
    on_three_hosts("scratch", |o, _| {
        let leader = o.run_ok(1, "pstorage status --json | jq -r '.report.mds[] | select(.leader) | .addr'")?;
        let (address, _) = leader.split_once(':').context("no leader")?;
        let lost: usize = address.rsplit('.').next().context("no address")?.parse()?;
        let other = lost % 3 + 1;
        o.run_ok(other, "pstorage fs mkdir /scratch; pstorage attr set -p /scratch replicas=1")?;
        o.run_ok(other, "head -c 1M /dev/urandom >data")?;
        let put = "pstorage fs rm /scratch/file || :; pstorage fs put data /scratch/file";
        o.retry(other, &format!("{put}; pstorage fs info /scratch/file | grep 'at {address}:'"))?;
        start_service_on(o, lost)?;

        o.hosts.power_cut(lost)?;
        await_failover(o, lost)?;
        o.retry(other, &format!("pstorage node list | grep 'host{lost} .*fencing'"))?;
        o.retry(other, "pstorage get-event | grep 'are released; chunks whose servers are all unreachable'")?;

        o.boot(lost)?;
        o.retry(other, &format!("pstorage node list | grep 'host{lost} .*online'"))?;
        o.retry(other, "pstorage fs cat /scratch/file | cmp - data").map(drop)
    })
}

/// The host dies with a service, loses its key, and joins again after `restart`.
fn join_after_fence(name: &str, restart: fn(&mut Operator, usize) -> Result<()>) -> Result<()> {
    on_three_hosts(name, |o, join| {
        start_service_on(o, 3)?;
        o.hosts.power_cut(3)?;
        await_failover(o, 3)?;
        o.retry(1, "pstorage key revoke host3")?;
        restart(o, 3)?;
        o.run_ok(3, &format!("{join} --disk /srv/b"))?;
        o.retry(1, "pstorage ha move web host3; pstorage ha status | grep 'web  *running  *host3'").map(drop)
    })
}

#[test]
fn a_fenced_host_joins_again_after_a_reinstallation() -> Result<()> {
    join_after_fence("reinstalled", Operator::reinstall)
}

#[test]
fn a_fenced_host_joins_again_with_its_old_configuration() -> Result<()> {
    join_after_fence("revoked", Operator::boot)
}

#[test]
fn a_fenced_client_joins_again_unless_an_operator_has_fenced_it() -> Result<()> {
    if !has_root() {
        return Ok(());
    }
    let files = Fixture::new("client");
    let mut o = Operator::with_system_directories(program(), &files.path(""), 2)?;
    o.run_ok(1, "pstorage init mycl --disk /srv/a")?;
    let join = format!("pstorage join {}", token_in(&o.run_ok(1, "pstorage token create --role client")?)?);
    o.run_ok(2, &format!("{join}; pstorage lock run job -- sleep infinity >lock.log 2>&1 &"))?;
    o.retry(1, "pstorage lock dump default | grep host2")?;
    o.hosts.power_cut(2)?;
    o.retry(1, "pstorage node list | grep 'host2 .*fenced'; pstorage key revoke host2")?;
    o.reinstall(2)?;
    o.run_ok(2, &join)?;

    o.hosts.power_cut(2)?;
    o.run_ok(1, "pstorage node fence host2 --powered-off; pstorage key revoke host2")?;
    o.reinstall(2)?;
    o.expect_output(2, &join, 1, "pstorage node unfence host2")?;
    o.run_ok(1, "pstorage node unfence host2")?;
    o.run_ok(2, &join).map(drop)
}
