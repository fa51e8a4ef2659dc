//! Reads the state of the cluster as an operator does.

use super::layout::{HOSTS, ISCSI_HOSTS, METADATA_HOSTS, STORAGE_HOSTS, disk_count};
use super::site::Site;
use super::workload::Workload;
use anyhow::{Result, ensure};
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

/// Tells the monitor what `status` says.
pub struct StatusPoller(pub Arc<Site>);

impl Workload for StatusPoller {
    const PAUSE: Duration = Duration::from_secs(5);

    fn step(&mut self) -> Result<()> {
        self.0.monitor.record_status(is_healthy(&self.0));
        Ok(())
    }

    fn finish(self) -> Result<()> {
        Ok(())
    }
}

pub fn is_healthy(site: &Site) -> bool {
    site.json(site.pick(HOSTS), "status").is_ok_and(|status| status["healthy"] == true)
}

pub fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns the sum of one of the chunk servers' figures, such as `/allocated`.
pub fn total(status: &Value, pointer: &str) -> u64 {
    items(&status["report"]["cs"]).filter_map(|server| server.pointer(pointer)?.as_u64()).sum()
}

/// Fails unless all servers run, and all data has its full redundancy.
pub fn ensure_redundant(site: &Site) -> Result<Value> {
    let status = site.json(site.pick(HOSTS), "status")?;
    let (report, stripes) = (&status["report"], &status["erasure_coding"]["stripes"]);
    let voters = items(&report["mds"]).filter(|server| server["voter"] == true && server["alive"] == true).count();
    let active = items(&report["cs"]).filter(|server| server["state"] == "active").count();
    let is_complete = voters == METADATA_HOSTS.len()
        && active == HOSTS.map(disk_count).sum::<usize>()
        && total(&status, "/unclean") == 0;
    let are_stripes_whole = ["standby", "degraded", "urgent"].iter().all(|key| stripes[key].as_u64().unwrap_or(0) == 0);
    ensure!(
        status["healthy"] == true && is_complete && are_stripes_whole,
        "{voters} voters, {active} active chunk servers, stripes {stripes}, advice {}",
        status["next"]
    );
    Ok(status)
}

/// Fails unless the cluster tolerates the next fault.
pub fn ensure_recovered(site: &Site) -> Result<()> {
    ensure_redundant(site)?;
    let status = site.run(site.pick(HOSTS), "exec pstorage status")?.stdout;
    ensure!(status.matches("is up; its loss is survived").count() == 2, "`status` shows {status}");
    let ha = site.json(site.pick(HOSTS), "ha status")?;
    let online = items(&ha["nodes"]).filter(|node| node["state"] == "online").count();
    let are_running = items(&ha["resources"]).all(|own| own["state"] == "running" && own["settled"] == true);
    ensure!(online == STORAGE_HOSTS.count() && are_running, "`ha status` shows {ha}");
    let targets = site.sh(site.pick(HOSTS), "pstorage iscsi list")?;
    let has_gateway = |host| site.processes(host).is_ok_and(|all| all.iter().any(|process| process.kind == "iscsi"));
    ensure!(!targets.contains("DOWN") && ISCSI_HOSTS.into_iter().all(has_gateway), "`iscsi list` shows {targets}");
    Ok(())
}
