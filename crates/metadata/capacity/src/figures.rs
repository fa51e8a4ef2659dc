//! The total, used and free space.

use crate::plan::Plan;
use crate::topology::{Topology, is_available};
use types::Layout;
use wire::space::{ServerSpace, SpaceReport};

/// The space for files of one layout, in bytes of data. `used + free == total`.
///
/// A server that is away is expected back, so `used` does not change when it leaves. `free` is limited both by what the others can
/// take now, and by what fits once it has returned. `total` therefore stays the same if the other hosts hold a replica of everything
/// anyway, and falls if they have to take over the server's share.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Capacity {
    pub total: u64,
    /// Includes the space that is unusable because the domains are filled unevenly.
    pub used: u64,
    /// What can be written without leaving out a replica for lack of space.
    pub free: u64,
    /// The part of `free` that is below the guest reserve.
    pub free_for_background: u64,
    /// If `free` is 0, what can still be written because a write needs fewer replicas than the layout has. Otherwise 0.
    pub free_with_fewer_replicas: u64,
    /// Too few failure domains are available for a new chunk. `free` is 0 then, however empty the disks are.
    pub lacks_domains: bool,
}

impl Capacity {
    pub fn of(report: &SpaceReport, layout: &Layout) -> Capacity {
        let topology = Topology::new(report, layout);
        let data = |plan: &Option<Plan>, space: &dyn Fn(&ServerSpace) -> u64| {
            plan.as_ref().map_or(0, |plan| plan.supply(|index| space(&report.servers[index])).data())
        };
        let full = topology.full_plan();
        let present = topology.plan(is_available);
        let size = data(&full, &ServerSpace::usable);
        let writable = data(&present, &ServerSpace::free);
        let taken = data(&present, &ServerSpace::usable) - writable;
        // Until the replicas of a server that is away have been rebuilt, the others hold less than all the data.
        let used = taken.max(data(&full, &|server| topology.held(server).min(server.usable())));
        let free = writable.min(size.saturating_sub(used));
        let free_with_fewer_replicas = match free {
            0 => data(&topology.plan(|server| server.free() > 0), &ServerSpace::free),
            _ => 0,
        };
        // Stripes count with their content, so encoding adds to the total as much as to the free space.
        let gained = report.encoded.saturating_sub(report.shards / u64::from(layout.norm.max(1)));
        let used = used.saturating_add(gained).min(u64::MAX - free);
        Capacity {
            total: used + free,
            used,
            free,
            free_for_background: data(&present, &ServerSpace::free_for_background).min(free),
            free_with_fewer_replicas,
            lacks_domains: present.is_none(),
        }
    }

    /// Returns the part of `free` that only guests may use.
    pub fn free_in_guest_reserve(&self) -> u64 {
        self.free - self.free_for_background
    }

    /// Returns the bytes of data that the guest reserve holds while nothing of it is used.
    pub fn guest_reserve(report: &SpaceReport, layout: &Layout) -> u64 {
        let Some(plan) = Topology::new(report, layout).full_plan() else { return 0 };
        let usable = |index: usize| report.servers[index].usable();
        let below_reserve = |index: usize| usable(index).saturating_sub(report.servers[index].guest_reserve);
        plan.supply(usable).data() - plan.supply(below_reserve).data()
    }
}
