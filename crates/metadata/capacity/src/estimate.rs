//! Estimates whether an operation fits below the guest reserve, where background work stops.

use crate::figures::Capacity;
use crate::plan::Plan;
use crate::topology::{Topology, is_running, sum};
use std::cmp::Reverse;
use types::{CsId, Layout};
use wire::space::{ServerSpace, ServerState, SpaceReport};

/// The space that an operation needs, in raw bytes: each replica counts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Estimate {
    pub needed: u64,
    /// The free space that the operation can use. Space in a domain that can take no further replica does not count.
    pub available: u64,
}

impl Estimate {
    pub fn fits(&self) -> bool {
        self.needed <= self.available
    }

    /// Returns the raw bytes that have to be added, in the domains that lack them.
    pub fn lacking(&self) -> u64 {
        self.needed.saturating_sub(self.available)
    }

    /// For writing `bytes` of new data to the servers that run now. The data gets fewer replicas if full servers force that.
    pub fn for_new_data(report: &SpaceReport, layout: &Layout, bytes: u64) -> Estimate {
        let has_fewer_replicas = Capacity::of(report, layout).has_fewer_replicas;
        let takes_data = |server: &ServerSpace| if has_fewer_replicas { server.free() > 0 } else { is_running(server) };
        match Topology::new(report, layout).plan(takes_data) {
            Some(plan) => Estimate::of(&plan, bytes, |_| 0, |index| report.servers[index].free_for_background()),
            None => Estimate { needed: bytes.saturating_mul(layout.norm.into()), available: 0 },
        }
    }

    /// For giving `bytes` of stored data another layout. Servers that are away are expected back. Encoding is not considered.
    ///
    /// The report may describe a future state, such as one with sites.
    pub fn for_layout_change(report: &SpaceReport, old: &Layout, new: &Layout, bytes: u64) -> Estimate {
        let topology = Topology::new(report, new);
        let Some(plan) = topology.full_plan() else {
            return Estimate { needed: bytes.saturating_mul(new.norm.saturating_sub(old.norm).into()), available: 0 };
        };
        let own = locate_replicas(report, old, bytes);
        let free = |index: usize| {
            let server = &report.servers[index];
            server.usable().saturating_sub(server.guest_reserve).saturating_sub(topology.held(server))
        };
        let estimate = Estimate::of(&plan, bytes, |index| own[index], free);
        let keeps_places = new.domain <= old.domain && (new.tier == old.tier || !report.has_strict_tiers);
        let adds_nothing = new.norm < old.norm || (new.norm == old.norm && !report.has_sites);
        if keeps_places && adds_nothing { Estimate { needed: 0, ..estimate } } else { estimate }
    }

    /// Like [`Self::for_layout_change`], for all replicated data in the cluster.
    pub fn for_all_data(report: &SpaceReport, old: &Layout, new: &Layout) -> Estimate {
        Estimate::for_layout_change(report, old, new, replicated_data(report, old))
    }

    /// For moving the replicas of these servers to the others, under the layout of the root directory. If fewer servers than replicas
    /// remain, the replicas for which no server is left do not count.
    pub fn for_removal(report: &SpaceReport, servers: &[CsId]) -> Estimate {
        let is_removed = |server: &ServerSpace| servers.contains(&server.cs);
        let with_state = |from: fn(ServerState) -> ServerState| {
            let mut changed = report.clone();
            for server in changed.servers.iter_mut().filter(|server| is_removed(server)) {
                server.state = from(server.state);
            }
            changed
        };
        // The removal may have begun already.
        let before = with_state(|state| if state == ServerState::Excluded { ServerState::Unreachable } else { state });
        let after = with_state(|_| ServerState::Excluded);
        let mut estimate = Estimate::default();
        for layout in layouts_by_tier(report, is_removed) {
            let topology = Topology::new(&before, &layout);
            let plan = Topology::new(&after, &layout).full_plan();
            let part = Estimate::for_loss(&topology, topology.full_plan().as_ref(), plan.as_ref(), is_removed);
            // One tier's spare space is of no use to another.
            let lacking = estimate.lacking().saturating_add(part.lacking());
            estimate.needed = estimate.needed.saturating_add(part.needed);
            estimate.available = match lacking {
                0 => estimate.available.saturating_add(part.available),
                _ => estimate.needed.saturating_sub(lacking),
            };
        }
        estimate
    }

    /// For rebuilding the replicas of the servers that are `lost`, which changes the plan from `before` to `after`.
    pub(crate) fn for_loss(
        topology: &Topology,
        before: Option<&Plan>,
        after: Option<&Plan>,
        lost: impl Fn(&ServerSpace) -> bool,
    ) -> Estimate {
        let servers = &topology.report.servers;
        let members = || topology.members.iter().map(|member| topology.server(member));
        let on_lost = sum(members().filter(|server| lost(server)).map(|server| topology.held(server)));
        let (Some(before), Some(after)) = (before, after) else { return Estimate { needed: on_lost, available: 0 } };
        let held = |index: usize| topology.held(&servers[index]);
        // This much data has all its replicas. The rest has other layouts, and is assumed to fit on any server.
        let data = before.supply(held).data();
        let given_up = data.saturating_mul(before.replicas.saturating_sub(after.replicas) as u64);
        let needed = on_lost.saturating_sub(given_up);
        let in_domains = Estimate::of(after, data, held, |index| servers[index].free_for_background());
        let anywhere = sum(members().filter(|server| !lost(server)).map(ServerSpace::free_for_background));
        let available = match in_domains.lacking() {
            0 => in_domains.available.max(needed),
            lacking => needed.saturating_sub(lacking),
        };
        Estimate { needed, available: available.min(anywhere) }
    }

    /// For completing the replicas of `data` bytes, of which each server has `own` bytes already.
    fn of(plan: &Plan, data: u64, own: impl Fn(usize) -> u64, free: impl Fn(usize) -> u64) -> Estimate {
        let needed = plan.supply(&own).lacking(data);
        let supply = plan.supply(|index| own(index).saturating_add(free(index)));
        let available = match supply.lacking(data) {
            0 => needed.saturating_add(supply.data().saturating_sub(data).saturating_mul(plan.replicas as u64)),
            lacking => needed.saturating_sub(lacking),
        };
        Estimate { needed, available }
    }
}

/// Returns the root directory's layout for each tier of the `chosen` servers, or only once if the tiers share their space.
pub(crate) fn layouts_by_tier(report: &SpaceReport, chosen: impl Fn(&ServerSpace) -> bool) -> Vec<Layout> {
    if !report.has_strict_tiers {
        return vec![report.layout];
    }
    let tier_of = |server: &ServerSpace| server.site.as_ref().map_or(0, |site| site.tier);
    let is_used = |tier: &u8| report.servers.iter().any(|server| chosen(server) && tier_of(server) == *tier);
    (0..types::TIERS).filter(is_used).map(|tier| Layout { tier, ..report.layout }).collect()
}

/// Estimates the bytes of data outside stripes, assuming that all of it has this layout.
pub fn replicated_data(report: &SpaceReport, layout: &Layout) -> u64 {
    let topology = without_sites(report, layout);
    let Some(plan) = topology.full_plan() else { return 0 };
    let domains = plan.zones.iter().flat_map(|zone| &zone.domains);
    let held = Vec::from_iter(domains.map(|domain| sum(domain.iter().map(|i| topology.held(&report.servers[*i])))));
    let all = sum(held.iter().copied());
    // While replicas are missing, the fullest domain says more than the mean.
    let data = (all / plan.replicas as u64).max(held.into_iter().max().unwrap_or(0));
    share(data, all.saturating_sub(report.shards), all)
}

/// Stored data may have been placed before the cluster had sites.
fn without_sites<'a>(report: &'a SpaceReport, layout: &Layout) -> Topology<'a> {
    let mut topology = Topology::new(report, layout);
    topology.has_sites = false;
    topology
}

/// Estimates how much of the replicas of `data` bytes each server has: a part in proportion to what it holds, but no more than one
/// replica in each domain.
fn locate_replicas(report: &SpaceReport, layout: &Layout, data: u64) -> Vec<u64> {
    let mut own = vec![0; report.servers.len()];
    let topology = without_sites(report, layout);
    let Some(plan) = topology.full_plan() else { return own };
    let held = |index: &usize| topology.held(&report.servers[*index]);
    let domains = plan.zones.iter().flat_map(|zone| &zone.domains);
    let mut domains = Vec::from_iter(domains.map(|domain| (sum(domain.iter().map(held)), domain)));
    domains.sort_by_key(|(bytes, _)| Reverse(*bytes));
    let mut held_by_rest = sum(domains.iter().map(|(bytes, _)| *bytes));
    let mut left = data.saturating_mul(plan.replicas as u64).min(held_by_rest);
    for (mut held_by_domain, domain) in domains {
        let mut in_domain = share(left, held_by_domain, held_by_rest).min(data).min(held_by_domain);
        left -= in_domain;
        held_by_rest = held_by_rest.saturating_sub(held_by_domain);
        for index in domain {
            own[*index] = share(in_domain, held(index), held_by_domain);
            in_domain -= own[*index];
            held_by_domain = held_by_domain.saturating_sub(held(index));
        }
    }
    own
}

/// Returns `bytes * part / whole`, rounded up, and at most `bytes`.
fn share(bytes: u64, part: u64, whole: u64) -> u64 {
    (u128::from(bytes) * u128::from(part.min(whole))).div_ceil(whole.max(1).into()) as u64
}
