//! Says for each host whether its data could be rebuilt on the others.

use capacity::{HostRebuild, Rebuild, host_rebuilds};
use manage::hosts::Host;
use serde_json::{Value, json};
use terminal::prometheus::{Metrics, label};
use terminal::{escape, units};
use wire::space::SpaceReport;

/// A line names at most this many hosts. `host list` has all.
const NAMED_MAX: usize = 4;

/// The hosts with disks, by name. It is empty if the leader does not report their space.
#[derive(Default)]
pub struct Rebuilds(Vec<HostRebuild>);

impl Rebuilds {
    pub fn of(report: Option<&SpaceReport>) -> Rebuilds {
        Rebuilds(report.map(host_rebuilds).unwrap_or_default())
    }

    pub fn query(cluster: &manage::Cluster) -> manage::Result<Rebuilds> {
        Ok(Rebuilds::of(cluster.volumes().space_report()?.as_ref()))
    }

    /// The chunk servers of a host may call it by another name than its agent.
    pub fn of_host(&self, host: &Host) -> Option<Rebuild> {
        let find = |name: &String| self.0.binary_search_by(|entry| entry.host.cmp(name)).ok();
        host.cs.iter().filter_map(|cs| find(&cs.host)).map(|index| self.0[index].rebuild).max()
    }

    /// The `rebuild` line of `status`. Returns `None` if there is no redundancy, which has its own warning.
    pub fn line(&self) -> Option<String> {
        let subject = |wanted: fn(Rebuild) -> bool| {
            let hosts = Vec::from_iter(self.0.iter().filter(|entry| wanted(entry.rebuild)));
            match hosts.len() {
                0 => None,
                count if count == self.0.len() => Some("any host".to_owned()),
                _ => Some(list_hosts(hosts.iter().map(|entry| entry.host.as_str()), " or ")),
            }
        };
        let mut parts = Vec::new();
        if let Some(hosts) = subject(|rebuild| rebuild.lacking() > 0) {
            let most = units::bytes(self.0.iter().map(|entry| entry.rebuild.lacking()).max().unwrap_or(0));
            parts.push(format!("the others lack up to {most} to rebuild the data of {hosts}"));
        }
        if let Some(hosts) = subject(|rebuild| rebuild == Rebuild::Fits) {
            parts.push(format!("the data of {hosts} can be rebuilt on the others"));
        }
        if let Some(hosts) = subject(|rebuild| rebuild == Rebuild::NoOtherDomain) {
            parts.push(format!("the data of {hosts} waits for its return, because no other failure domain is left"));
        }
        (!parts.is_empty()).then(|| parts.join("; "))
    }

    pub(super) fn to_json(&self) -> Value {
        let describe = |entry: &HostRebuild| {
            let mut out = to_json(entry.rebuild);
            out["host"] = json!(entry.host);
            out
        };
        self.0.iter().map(describe).collect()
    }

    pub(super) fn add_metrics(&self, m: &mut Metrics) {
        let host = |entry: &HostRebuild| label("host", &entry.host);
        let states = self.0.iter().map(|entry| (host(entry) + &label("state", state(entry.rebuild)), 1.0));
        m.gauge(
            "host_rebuild",
            "Always 1. The state says whether the host's data could be rebuilt on the others.",
            states,
        );
        let lacking = self.0.iter().map(|entry| (host(entry), entry.rebuild.lacking() as f64));
        m.gauge(
            "host_rebuild_lacking_bytes",
            "Disk space that the other hosts lack to rebuild the host's data.",
            lacking,
        );
    }
}

pub(crate) fn list_hosts<'a>(names: impl ExactSizeIterator<Item = &'a str>, separator: &str) -> String {
    let more = names.len().saturating_sub(NAMED_MAX);
    let mut shown = Vec::from_iter(names.take(NAMED_MAX).map(|name| escape::text(name).into_owned()));
    if more > 0 {
        shown.push(format!("{more} more"));
    }
    shown.join(separator)
}

fn state(rebuild: Rebuild) -> &'static str {
    match rebuild {
        Rebuild::Fits => "fits",
        Rebuild::Lacks(_) => "lacks_space",
        Rebuild::NoOtherDomain => "no_other_domain",
        Rebuild::NoOtherReplica => "no_other_replica",
    }
}

pub(crate) fn to_json(rebuild: Rebuild) -> Value {
    json!({ "state": state(rebuild), "lacking_bytes": rebuild.lacking() })
}

/// The column `REBUILD` of `host list`.
pub(crate) fn cell(rebuild: Rebuild) -> String {
    match rebuild {
        Rebuild::Fits => "yes".into(),
        Rebuild::Lacks(bytes) => format!("lacks {}", units::bytes(bytes)),
        Rebuild::NoOtherDomain => "waits for return".into(),
        Rebuild::NoOtherReplica => "no other replica".into(),
    }
}
