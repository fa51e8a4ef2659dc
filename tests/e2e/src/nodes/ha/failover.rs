//! One `ha add` on three hosts without a fence device.

use super::{FAULTS, Fault, RECONNECT_STORAGE, describe_outages};
use crate::nodes::{Fixture, TIMEOUT};
use anyhow::{Context, Result, ensure};
use std::time::Instant;
use testkit::arguments::Arguments;
use testkit::process::wait_until;
use testkit::work_dir::WorkDir;

const HOSTS: usize = 3;
const ADDRESS: &str = "192.168.0.100";

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    let work_dir = WorkDir::create(a)?;
    let mut fx = Fixture::with_three_nodes(work_dir.dir())?;
    let (mut host, mut outages) = (fx.add_writer(ADDRESS)?, Vec::new());
    for fault in FAULTS.into_iter().cycle().take(a.rounds.map_or(FAULTS.len(), |rounds| rounds as usize)) {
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
            Fault::StorageCut => _ = fx.sh(lost, RECONNECT_STORAGE)?,
            Fault::AgentKill => fx.restart_ha_agent(lost)?,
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
