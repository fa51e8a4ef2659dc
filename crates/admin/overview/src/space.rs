//! Presents the cluster's space in `status`, `stat`, the dashboard and the metrics. All figures come from the crate `capacity`.

pub(crate) mod rebuilds;
#[cfg(test)]
mod tests;
mod warnings;

pub use capacity::Rebuild;
pub use rebuilds::Rebuilds;
pub(crate) use warnings::{awaited_hosts, describe_fewer_replicas, evaluate, low_space};

use capacity::{Capacity, Estimate};
use serde_json::{Value, json};
use session::monitor::Snapshot;
use terminal::prometheus::{Metrics, label};
use terminal::units;
use wire::jobs::Job;
use wire::space::{SpaceReport, WaitingWork};

/// Returns the space for files with the layout of the root directory.
pub fn capacity(snapshot: &Snapshot) -> Capacity {
    match &snapshot.space {
        Some(report) => Capacity::of(report, &report.layout),
        None => Capacity::from_totals(snapshot.health.allocatable_total, snapshot.health.allocatable_free),
    }
}

fn guest_reserve(report: &SpaceReport) -> u64 {
    Capacity::guest_reserve(report, &report.layout)
}

/// Returns the background work that waits for space.
pub(crate) fn waiting(snapshot: &Snapshot) -> impl Iterator<Item = &WaitingWork> {
    snapshot.space.iter().flat_map(|report| &report.waiting).filter(|work| work.replicas > 0)
}

/// The `space` line of `status`. Returns `None` if the total is unknown.
pub fn usage_line(snapshot: &Snapshot) -> Option<String> {
    let space = Some(capacity(snapshot)).filter(|space| space.total > 0)?;
    let [used, total, free] = [space.used, space.total, space.free].map(units::bytes);
    let mut line = format!("{used} of {total} used ({} %), {free} free", space.percent_used());
    if space.has_fewer_replicas {
        line += " with fewer replicas";
    }
    if let Some(report) = &snapshot.space {
        let percent = u128::from(report.provisioned) * 100 / u128::from(space.total);
        line += &format!("; {} provisioned ({percent} %)", units::bytes(report.provisioned));
        line += &format!("; guest reserve {}", units::bytes(guest_reserve(report)));
    }
    Some(line)
}

/// The value of `space` in `status --json`. What the leader does not report is null.
pub(crate) fn to_json(snapshot: &Snapshot) -> Value {
    let space = capacity(snapshot);
    let report = snapshot.space.as_ref();
    let rebuilds = Rebuilds::of(report);
    let work = |work: &WaitingWork| json!({ "job": work.job.name(), "replicas": work.replicas, "lacking_bytes": work.bytes, "chunk_servers": work.servers });
    let full_servers = crate::servers::full_servers(&snapshot.report, &snapshot.health);
    json!({
        "total": space.total, "used": space.used, "free": space.free, "percent_used": space.percent_used(),
        "has_fewer_replicas": space.has_fewer_replicas,
        "free_for_background": report.map(|_| space.free_for_background),
        "guest_reserve": report.map(guest_reserve),
        "provisioned": report.map(|report| report.provisioned),
        "strict_domains": report.map(|report| report.has_strict_domains),
        "lacking_on_return": report.map(|report| Estimate::for_return(report).lacking()),
        "waiting": waiting(snapshot).map(work).collect::<Value>(),
        "rebuild": rebuilds.to_json(), "rebuild_summary": rebuilds.line(),
        "full_servers": full_servers.map(|server| server.id.0).collect::<Value>(),
    })
}

pub(crate) fn add_metrics(m: &mut Metrics, snapshot: &Snapshot) {
    let space = capacity(snapshot);
    m.single_gauge("allocatable_free_bytes", "Free space available for file data.", space.free as f64);
    m.single_gauge("allocatable_total_bytes", "Total space available for file data.", space.total as f64);
    m.single_gauge("allocatable_used_bytes", "Space that file data uses.", space.used as f64);
    let Some(report) = &snapshot.space else { return };
    m.single_gauge("provisioned_bytes", "Size of all files and volumes, including holes.", report.provisioned as f64);
    let help = "File data that fits into the space that background work leaves to guests.";
    m.single_gauge("guest_reserve_bytes", help, guest_reserve(report) as f64);
    let help = "Free space for file data that background work may use.";
    m.single_gauge("background_free_bytes", help, space.free_for_background as f64);
    let help = "Disk space that the servers which are down lack for their share of the data.";
    m.single_gauge("return_lacking_bytes", help, Estimate::for_return(report).lacking() as f64);
    let lacking = |job: Job| waiting(snapshot).find(|work| work.job == job).map_or(0.0, |work| work.bytes as f64);
    let each = Job::ALL.map(|job| (label("task", job.name()), lacking(job)));
    m.gauge("job_lacking_bytes", "Disk space for which the background job waits.", each);
    Rebuilds::of(Some(report)).add_metrics(m);
}
