//! What happens to a cluster in its first year. Each event starts and ends with a healthy cluster.

use super::cluster::{Cluster, MOUNT_POINT};
use super::hosts::address;
use super::{log, poll};
use anyhow::{Context, Result, ensure};
use std::time::{Duration, Instant};

/// How long a late host stays off, or a cluster stays full, before anything is done about it.
const DELAY: Duration = Duration::from_secs(90);
/// The commands whose condition holds once a new host stands in for a lost one.
const REPLACEMENT: [&str; 2] = ["token create", "host remove"];

/// Runs `planned`, during which the guest may only be migrated.
fn keeping_the_guest(cluster: &mut Cluster, planned: impl FnOnce(&mut Cluster) -> Result<()>) -> Result<()> {
    let before = cluster.guest()?.boots;
    planned(cluster)?;
    let restarts = cluster.guest()?.boots - before;
    if restarts > 0 {
        cluster.operator.complain(format!("the guest was restarted {restarts} times instead of being migrated"));
    }
    Ok(())
}

/// Upgrades one host at a time, with the command that the package prints.
pub fn upgrade(cluster: &mut Cluster) -> Result<()> {
    let newest_level = u64::from(wire::hello::FEATURE_LEVEL);
    let has_new_level = cluster.feature_level()? < newest_level;
    keeping_the_guest(cluster, |cluster| {
        for host in cluster.running() {
            let output = cluster.install(host)?;
            let restart = output.lines().find(|line| line.starts_with("  pstorage "));
            cluster.hosts[host].run_ok(restart.with_context(|| format!("the package names no command: {output}"))?)?;
            log(&format!("{} is upgraded", cluster.hosts[host].name));
            cluster.operate(&[], |status| status.is_healthy)?;
        }
        cluster.recover(&["upgrade finalize"])
    })?;
    let is_finalized = cluster.operator.history.iter().any(|command| command.ends_with("upgrade finalize"));
    ensure!(is_finalized || !has_new_level, "`status` has not asked to finalize the upgrade");
    ensure!(cluster.feature_level()? == newest_level, "the cluster is not at the newest feature level");
    Ok(())
}

/// Reboots each host. The guest's host gets no more than `reboot`, and the others are put into maintenance first.
pub fn rolling_reboots(cluster: &mut Cluster) -> Result<()> {
    keeping_the_guest(cluster, |cluster| {
        let unprepared = cluster.host_of("vm1")?;
        for index in cluster.running() {
            let host = &mut cluster.hosts[index];
            poll("permission to stop", || host.run_ok(&format!("pstorage host ok-to-stop {}", host.name)))?;
            if index != unprepared {
                host.run_ok(&format!("pstorage maintenance {}", host.name))?;
            }
            log(&format!("{} reboots", host.name));
            host.shut_down()?;
            host.power_on()?;
            cluster.recover(&[])?;
        }
        Ok(())
    })
}

/// Cuts the power of all hosts, and returns the one that stays off, which had the resource.
fn power_cut(cluster: &mut Cluster, resource: &str) -> Result<usize> {
    let (missing, all) = (cluster.host_of(resource)?, cluster.running());
    cluster.cut_power(&all)?;
    log(&format!("the power is back, but {} stays off", cluster.hosts[missing].name));
    all.into_iter().filter(|host| *host != missing).try_for_each(|host| cluster.hosts[host].power_on())?;
    Ok(missing)
}

/// Lets the operator work for a while, without any conditional command.
fn wait(cluster: &mut Cluster) -> Result<()> {
    let start = Instant::now();
    cluster.operator.work(&mut cluster.hosts, &[], |_| Ok(start.elapsed() > DELAY))
}

pub fn late_host(cluster: &mut Cluster) -> Result<()> {
    let late = power_cut(cluster, "db")?;
    wait(cluster)?;
    log(&format!("{} boots", cluster.hosts[late].name));
    cluster.hosts[late].power_on()?;
    cluster.recover(&[])
}

/// The database and the guest must run on two hosts, because a new one takes days to arrive.
pub fn dead_host(cluster: &mut Cluster) -> Result<()> {
    power_cut(cluster, "db")?;
    cluster.operate(&["metadata continue"], |_| true)?;
    log("the database and the guest run on two hosts; a new host arrives");
    cluster.add_host()?;
    cluster.recover(&REPLACEMENT)
}

pub fn failed_disk(cluster: &mut Cluster) -> Result<()> {
    let host = cluster.host_of("db")?;
    cluster.hosts[host].break_disk();
    cluster.operate(&[], |status| !status.is_healthy)?;
    cluster.recover(&["disk replace"])
}

pub fn full_cluster(cluster: &mut Cluster) -> Result<()> {
    let host = &cluster.hosts[cluster.running()[0]];
    let append = format!("dd if=/dev/urandom of={MOUNT_POINT}/backup bs=1M count=16 oflag=append conv=notrunc,fsync");
    let output = loop {
        let output = host.run(&append)?;
        if !output.status.success() {
            break output;
        }
    };
    ensure!(output.stderr.contains("No space left"), "`dd` has failed with {}: {}", output.status, output.stderr);
    log("the cluster is full");
    wait(cluster)?;
    cluster.recover(&["disk add"])?;
    // The later events would only spend their time on copying this file.
    cluster.hosts[cluster.running()[0]].run_ok(&format!("rm {MOUNT_POINT}/backup")).map(drop)
}

/// A host is shut down, and boots with another name and address.
pub fn changed_host(cluster: &mut Cluster) -> Result<()> {
    let index = cluster.host_of("vm1")?;
    let host = &mut cluster.hosts[index];
    host.shut_down()?;
    (host.host_name, host.address) = ("renamed".into(), address(50));
    log(&format!("{} boots as {} at {}", host.name, host.host_name, host.address));
    cluster.publish_names()?;
    cluster.hosts[index].power_on()?;
    cluster.recover(&["token create"])
}

/// The guest's host dies while the others keep running.
pub fn replaced_host(cluster: &mut Cluster) -> Result<()> {
    let dead = cluster.host_of("vm1")?;
    cluster.cut_power(&[dead])?;
    log(&format!("{} has died", cluster.hosts[dead].name));
    cluster.operate(&[], |status| !status.is_healthy)?;
    cluster.add_host()?;
    cluster.recover(&REPLACEMENT)
}
