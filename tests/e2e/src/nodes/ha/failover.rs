//! One `ha add` with an exclusive volume, on three hosts without a fence device.

use super::{FAULTS, Fault, RECONNECT_STORAGE, describe_outages};
use crate::nodes::{Fixture, TIMEOUT};
use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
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
    fx.run(1, "set-config volume.access=exclusive")?;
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

    // With another mount of the file system, the unmount writes nothing back.
    fx.sh(host, "mkdir /mnt/bound && mount --bind /mnt/db /mnt/bound")?;
    fx.run(host, "ha stop db-process")?;
    fx.sh(host, "echo unsynced >/mnt/db/last")?;
    fx.run(host, "ha stop db")?;
    fx.sh(host, "umount -l /mnt/bound")?;
    let before = fx.acknowledged("db");
    fx.run(host, "ha start db")?;
    host = fx.wait_for_new_instance("db", &before)?;
    fx.sh(host, "grep unsynced /mnt/db/last")?;
    if a.rounds != Some(1) {
        host = stop_while_blocked(&mut fx, host)?;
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
    if a.rounds == Some(1) {
        fx.run(host, "unmap db")?;
    } else {
        host = adopt_mount(&mut fx, host, device.trim())?;
    }
    fx.run(host, "volume delete db")?;
    drop(fx);
    work_dir.remove()?;
    Ok(format!("outages: {}, move {moved:.2} s; {lines} acknowledged writes survived", describe_outages(&outages)))
}

/// A file system that is mounted already is not fenced when it is added, but when its host is lost. Returns its next host.
fn adopt_mount(fx: &mut Fixture, host: usize, device: &str) -> Result<usize> {
    fx.sh(host, &format!("mount {device} /mnt/db"))?;
    fx.run(host, "ha add db --volume db:/mnt/db")?;
    fx.sh(host, "echo adopted >/mnt/db/last && sync /mnt/db/last")?;
    ensure!(fx.owner(host, "db")? == Some(format!("host{host}")), "the manager has replaced the mapping");
    fx.hosts.power_cut(host)?;
    let other = host % HOSTS + 1;
    let status = fx.wait_ha(other, "the file system to move", |status| {
        status["resources"][0]["state"] == "running" && status["resources"][0]["node"] != format!("host{host}")
    })?;
    let next = (1..=HOSTS).find(|n| status["resources"][0]["node"] == format!("host{n}")).context("unknown node")?;
    fx.sh(next, "grep adopted /mnt/db/last")?;
    fx.run(next, "ha remove db").map(|_| next)
}

/// A service whose writes wait for chunk servers is stopped without a fence. Returns its next host.
fn stop_while_blocked(fx: &mut Fixture, host: usize) -> Result<usize> {
    let signal = |fx: &mut Fixture, signal| {
        (1..=HOSTS)
            .try_for_each(|n| anyhow::Ok(fx.hosts.host(n).process("cs").context("no chunk server")?.signal(signal)?))
    };
    signal(fx, Signal::SIGSTOP)?;
    wait_until("the service to wait for its volume", TIMEOUT, || {
        fx.sh(host, "grep -s '(dd) D' /proc/[0-9]*/stat; true").is_ok_and(|found| !found.is_empty())
    })?;
    fx.run(host, "ha stop db")?;
    let before = fx.acknowledged("db");
    signal(fx, Signal::SIGCONT)?;
    ensure!(
        fx.nodes(host)?.iter().all(|node| node["state"] != "fenced" && node["state"] != "fencing"),
        "a node was fenced"
    );
    fx.run(host, "ha start db")?;
    fx.wait_for_new_instance("db", &before)
}

fn has_address(fx: &mut Fixture, host: usize) -> Result<bool> {
    Ok(fx.sh(host, "ip -o address")?.contains(ADDRESS))
}
