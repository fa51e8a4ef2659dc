//! One `ha add` on three hosts without a fence device.

use super::{FAULTS, Fault, WRITER, describe_outages};
use crate::nodes::{Fixture, TIMEOUT, cluster_name};
use anyhow::{Context, Result, ensure};
use std::time::Instant;
use testkit::arguments::Arguments;
use testkit::hosts::{Cluster, HostOptions, Hosts};
use testkit::process::wait_until;
use testkit::product::Product;
use testkit::work_dir::WorkDir;

const HOSTS: usize = 3;
const ADDRESS: &str = "192.168.0.100";

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let mut hosts = Hosts::new(&work_dir.dir().join("hosts"), HOSTS, &HostOptions::default())?;
    let cluster = Cluster::create_three_hosts(&mut hosts, &product, &cluster_name(), "flush")?;
    let mut fx = Fixture { hosts, cluster };
    fx.install("writer", WRITER)?;
    (1..=HOSTS).try_for_each(|host| fx.start_ha_agent(host))?;
    fx.run(1, "volume create db --size 32M")?;
    let acknowledgements = fx.file("db.acked");
    fx.run(
        1,
        &format!("ha add db --vip {ADDRESS}/24 --volume db:/mnt/db -- writer /mnt/db {}", acknowledgements.display()),
    )?;
    let (mut host, mut outages) = (fx.wait_for_new_instance("db", "")?, Vec::new());
    for fault in FAULTS.into_iter().cycle().take(a.rounds.unwrap_or(4) as usize) {
        let (lost, before) = (host, fx.acknowledged("db"));
        let started = fx.inject(fault, lost, "db")?;
        host = fx.wait_for_new_instance("db", &before).with_context(|| format!("after {fault:?} on host{lost}"))?;
        outages.push((fault, started.elapsed()));
        ensure!(has_address(&mut fx, host)?, "host{host} runs the service without its address");
        match fault {
            Fault::PowerCut => fx.restart_ha_host(lost)?,
            Fault::Partition => {
                ensure!(!has_address(&mut fx, lost)?, "host{lost} has kept the address");
                fx.hosts.reconnect(lost)?;
            }
            Fault::Freeze => fx.hosts.thaw(lost)?,
            Fault::StorageLoss => {}
        }
        fx.wait_all_running(host, HOSTS)?;
        fx.cluster.wait_healthy(&mut fx.hosts, host)?;
        host = fx.wait_for_new_instance("db", &before)?;
        fx.check_journal(host, "db")?;
    }

    let (before, started) = (fx.acknowledged("db"), Instant::now());
    fx.run(host, "ha move db")?;
    host = fx.wait_for_new_instance("db", &before)?;
    let moved = started.elapsed().as_secs_f64();
    let lines = fx.check_journal(host, "db")?;
    fx.run(host, "ha remove db")?;
    wait_until("the address to disappear", TIMEOUT, || {
        (1..=HOSTS).all(|n| has_address(&mut fx, n).is_ok_and(|has| !has))
    })?;
    fx.run(host, "ha history db")?;
    let device = fx.run(host, "map db")?;
    fx.sh(host, &format!("e2fsck -fn {}", device.trim()))?;
    fx.run(host, "unmap db")?;
    drop(fx);
    work_dir.remove()?;
    Ok(format!("outages: {}, move {moved:.2} s; {lines} acknowledged writes survived", describe_outages(&outages)))
}

fn has_address(fx: &mut Fixture, host: usize) -> Result<bool> {
    Ok(fx.sh(host, "ip -o address")?.contains(ADDRESS))
}
