//! What the loss of a host, and its return, mean for the space.

use crate::estimate::{Estimate, layouts_by_tier};
use crate::topology::{DISK, Topology, domains, is_running, sum};
use std::collections::BTreeMap;
use wire::jobs::Job;
use wire::space::{ServerSpace, ServerState, SpaceReport};

/// Whether the replicas of a host could be rebuilt on the other hosts, from the best case to the worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Rebuild {
    Fits,
    /// Every other failure domain has a replica already, so the chunks wait for the host's return.
    NoOtherDomain,
    /// The other hosts lack this many raw bytes.
    Lacks(u64),
    /// The layout has one replica, or the cluster one host, so there is nothing to rebuild from.
    NoOtherReplica,
}

impl Rebuild {
    /// Returns the raw bytes that the other hosts lack, or 0 if space is not the obstacle.
    pub fn lacking(self) -> u64 {
        if let Rebuild::Lacks(bytes) = self { bytes } else { 0 }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HostRebuild {
    pub host: String,
    pub rebuild: Rebuild,
}

/// Judges each host with a server in service, in the order of their names, under the layout of the root directory.
pub fn host_rebuilds(report: &SpaceReport) -> Vec<HostRebuild> {
    let mut hosts: BTreeMap<&str, Rebuild> = BTreeMap::new();
    // The replicas that have left their chunks already are on no server, and need their space first.
    let waiting = sum(report.waiting.iter().filter(|work| work.job == Job::Replicate).map(|work| work.bytes));
    for layout in layouts_by_tier(report, |_| true) {
        let topology = Topology::new(report, &layout);
        let before = topology.full_plan();
        let mut names = Vec::from_iter(topology.members.iter().map(|member| &*topology.server(member).host));
        names.sort_unstable();
        names.dedup();
        for host in &names {
            let after = topology.plan(|server| server.host != *host);
            let rebuild = match (&before, &after) {
                _ if layout.norm < 2 || names.len() < 2 => Rebuild::NoOtherReplica,
                (Some(before), Some(after)) if after.replicas >= before.replicas => {
                    let estimate = Estimate::for_loss(&topology, Some(before), Some(after), |s| s.host == *host);
                    match estimate.lacking().max(waiting) {
                        0 => Rebuild::Fits,
                        bytes => Rebuild::Lacks(bytes),
                    }
                }
                _ => Rebuild::NoOtherDomain,
            };
            let worst = hosts.entry(host).or_insert(rebuild);
            *worst = rebuild.max(*worst);
        }
    }
    hosts.into_iter().map(|(host, rebuild)| HostRebuild { host: host.into(), rebuild }).collect()
}

impl Estimate {
    /// For giving the unreachable servers their share of the present data when they return, under the layout of the root directory.
    /// Both figures include what those servers hold already.
    pub fn for_return(report: &SpaceReport) -> Estimate {
        let topology = Topology::new(report, &report.layout);
        let (Some(full), Some(present)) = (topology.full_plan(), topology.plan(is_running)) else {
            return Estimate::default();
        };
        let data = present.supply(|index| topology.held(&report.servers[index])).data();
        // The other servers are taken to be unlimited, because their lack of space is not a matter of the return. So is a
        // server whose capacity is unknown.
        let lacking = |space: &dyn Fn(&ServerSpace) -> u64| {
            let supply = full.supply(|index| match &report.servers[index] {
                server if server.state == ServerState::Unreachable && server.capacity > 0 => space(server),
                _ => data.saturating_mul(full.replicas as u64),
            });
            supply.lacking(data)
        };
        let limit =
            |server: &ServerSpace| server.usable().saturating_sub(server.guest_reserve).max(topology.held(server));
        let needed = lacking(&|_| 0);
        Estimate { needed, available: needed - lacking(&limit) }
    }
}

/// Whether the cluster may acknowledge a write with fewer failure domains than the root directory's minimum, and the setting
/// [`STRICT_DOMAINS`](wire::settings::STRICT_DOMAINS) would prevent that.
pub fn needs_strict_domains(report: &SpaceReport) -> bool {
    let min = usize::from(report.layout.min);
    if report.has_strict_domains || min < 2 {
        return false;
    }
    let topology = Topology::new(report, &report.layout);
    let count = |kind| domains(&topology.members, kind).count();
    (DISK..=topology.kind())
        .rev()
        .map(count)
        .find(|count| *count >= min)
        .is_some_and(|count| count < topology.members.len())
}
