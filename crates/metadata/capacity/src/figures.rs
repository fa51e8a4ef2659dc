//! The total, used and free space.

use crate::plan::Plan;
use crate::topology::{Topology, is_running};
use types::Layout;
use wire::space::{ServerSpace, SpaceReport};

/// The use in percent from which a cluster counts as nearly full.
pub const NEARLY_FULL_PERCENT: u64 = 80;

/// The space for files of one layout, in bytes of data. `used + free == total`.
///
/// `free` can really be written, and is 0 only if no new data can. Callers rely on both. All figures are 0 while too few failure
/// domains run for a new chunk, which tells an outage from a full cluster.
///
/// A server that is away is expected back, so `used` does not change when it leaves. `free` is limited both by what the others can
/// take now, and by what fits once it has returned. `total` therefore stays the same if the other hosts hold a replica of everything
/// anyway, and falls if they have to take over the server's share.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Capacity {
    pub total: u64,
    /// Includes the space that is unusable because the domains are filled unevenly.
    pub used: u64,
    pub free: u64,
    /// The part of `free` that background work may use.
    pub free_for_background: u64,
    /// No space is left for all replicas, but writes go on with fewer. `free` and `total` are then those of the remaining servers.
    pub has_fewer_replicas: bool,
    /// Too few failure domains run for a new chunk.
    pub lacks_domains: bool,
}

impl Capacity {
    pub fn of(report: &SpaceReport, layout: &Layout) -> Capacity {
        let topology = Topology::new(report, layout);
        let (Some(full), Some(present)) = (topology.full_plan(), topology.plan(is_running)) else {
            return Capacity { lacks_domains: true, ..Capacity::default() };
        };
        let data = |plan: &Plan, space: &dyn Fn(&ServerSpace) -> u64| plan.supply(|i| space(&report.servers[i])).data();
        let held = |server: &ServerSpace| topology.held(server).min(server.usable());
        let taken =
            |plan: &Plan| data(plan, &ServerSpace::usable) - data(plan, &|server| server.usable() - held(server));
        // Until the replicas of a server that is away have been rebuilt, the others hold less than all the data.
        let mut used = taken(&present).max(data(&full, &held));
        let mut free = data(&present, &ServerSpace::free).min(data(&full, &ServerSpace::usable).saturating_sub(used));
        let mut free_for_background = data(&present, &ServerSpace::free_for_background).min(free);
        let mut has_fewer_replicas = false;
        if free == 0 {
            // Writes may have continued with fewer replicas. No domain holds more than all the data.
            used = used.max(present.supply(|i| held(&report.servers[i])).largest_domain());
        }
        if free == 0
            && let Some(remaining) = topology.plan(|server| server.free() > 0)
        {
            free = data(&remaining, &ServerSpace::free);
            free_for_background = data(&remaining, &ServerSpace::free_for_background).min(free);
            used = used.max(taken(&remaining));
            has_fewer_replicas = free > 0;
        }
        // Stripes count with their content, so encoding adds to the total as much as to the free space.
        let gained = report.encoded.saturating_sub(report.shards / u64::from(layout.norm.max(1)));
        let used = used.saturating_add(gained).min(u64::MAX - free);
        Capacity { total: used + free, used, free, free_for_background, has_fewer_replicas, lacks_domains: false }
    }

    /// Takes the two figures that a leader of any release reports. That of release 0.4 may report more free space than total.
    pub fn from_totals(total: u64, free: u64) -> Capacity {
        let used = total.saturating_sub(free);
        Capacity {
            total: used + free,
            used,
            free,
            free_for_background: free,
            lacks_domains: total == 0,
            has_fewer_replicas: false,
        }
    }

    /// Returns the part of `free` that only guests may use.
    pub fn free_in_guest_reserve(&self) -> u64 {
        self.free - self.free_for_background
    }

    /// Rounds down. Returns 0 if the total is unknown.
    pub fn percent_used(&self) -> u64 {
        (u128::from(self.used) * 100 / u128::from(self.total.max(1))) as u64
    }

    pub fn is_nearly_full(&self) -> bool {
        self.percent_used() >= NEARLY_FULL_PERCENT
    }

    /// Returns the bytes of data that the guest reserve holds while nothing of it is used.
    pub fn guest_reserve(report: &SpaceReport, layout: &Layout) -> u64 {
        let Some(plan) = Topology::new(report, layout).full_plan() else { return 0 };
        let usable = |index: usize| report.servers[index].usable();
        let below_reserve = |index: usize| usable(index).saturating_sub(report.servers[index].guest_reserve);
        plan.supply(usable).data() - plan.supply(below_reserve).data()
    }
}
