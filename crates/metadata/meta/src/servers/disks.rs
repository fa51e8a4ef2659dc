//! Disks that several chunk servers share. Each server counts all free space of its disk as its own capacity. The leader divides
//! that space among them, so every sum over servers counts a disk once.

use super::ChunkServers;
use crate::context::Context;
use std::collections::{BTreeMap, BTreeSet};
use types::{CsId, Incarnation};
use wire::health::{DiskId, DiskReport};

/// The latest disk report of each chunk server that sends them.
#[derive(Default)]
pub(super) struct Disks {
    reports: BTreeMap<CsId, DiskReport>,
    users: BTreeMap<DiskId, BTreeSet<CsId>>,
}

impl Disks {
    pub fn record(&mut self, cs: CsId, report: DiskReport) {
        if self.reports.get(&cs).is_none_or(|old| old.disk != report.disk) {
            self.remove(cs);
            self.users.entry(report.disk).or_default().insert(cs);
        }
        self.reports.insert(cs, report);
    }

    fn remove(&mut self, cs: CsId) {
        let Some(old) = self.reports.remove(&cs) else { return };
        if self.users.get_mut(&old.disk).is_some_and(|users| users.remove(&cs) && users.is_empty()) {
            self.users.remove(&old.disk);
        }
    }

    pub fn is_out_of_space(&self, cs: CsId) -> bool {
        self.reports.get(&cs).is_some_and(|r| r.out_of_space)
    }

    /// The capacities of all servers on the disk of `cs`; empty if it has the disk to itself. Free space is divided in proportion
    /// to what each server could use of it.
    fn capacities(&self, cs: CsId, can_grow: impl Fn(CsId) -> bool) -> Vec<(CsId, u64)> {
        let Some(newest) = self.reports.get(&cs) else { return vec![] };
        let Some(users) = self.users.get(&newest.disk).filter(|users| users.len() > 1) else { return vec![] };
        let reports = || users.iter().filter_map(|id| Some((*id, self.reports.get(id)?)));
        let wanted = |id: CsId, r: &DiskReport| if can_grow(id) { u128::from(r.growable) } else { 0 };
        let total: u128 = reports().map(|(id, r)| wanted(id, r)).sum();
        let free = total.min(newest.disk_free.into());
        reports().map(|(id, r)| (id, r.owned.saturating_add((wanted(id, r) * free / total.max(1)) as u64))).collect()
    }
}

impl ChunkServers {
    pub fn disk_of(&self, cs: CsId) -> Option<DiskId> {
        self.disks.reports.get(&cs).map(|report| report.disk)
    }

    /// Corrects the capacity that `cs` has just reported, and that of the other servers on its disk.
    pub(super) fn share_free_space(&mut self, cx: &Context, cs: CsId, incarnation: Incarnation) {
        // The server was restarted as a release that sends no disk reports.
        if self.disks.reports.get(&cs).is_some_and(|r| r.incarnation != incarnation) {
            self.disks.remove(cs);
        }
        let can_grow = |id: CsId| {
            self.servers.get(&id).is_some_and(|s| s.admin_state.is_in_service() && (id == cs || !s.is_dead(cx.now)))
        };
        for (id, capacity) in self.disks.capacities(cs, can_grow) {
            if let Some(server) = self.servers.get_mut(&id) {
                server.set_capacity(cx, capacity);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(disk: u64, owned: u64, growable: u64) -> DiskReport {
        let (incarnation, disk) = (Incarnation(1), DiskId(disk));
        DiskReport { incarnation, disk, disk_free: 900, owned, growable, out_of_space: false }
    }

    #[test]
    fn free_space_is_counted_once() {
        let [a, b, c] = [1025, 1026, 1027].map(CsId);
        let mut disks = Disks::default();
        disks.record(a, report(1, 10, 900));
        disks.record(b, report(1, 20, 900));
        disks.record(c, report(2, 30, 900));
        assert_eq!(disks.capacities(a, |_| true), [(a, 460), (b, 470)]);
        assert_eq!(disks.capacities(a, |cs| cs == a), [(a, 910), (b, 20)], "a server that is down takes no share");
        assert_eq!(disks.capacities(c, |_| true), []);
        disks.record(a, report(1, 10, 100));
        disks.record(b, report(1, 20, 200));
        assert_eq!(disks.capacities(a, |_| true), [(a, 110), (b, 220)], "neither grows beyond its own limit");
        disks.record(b, report(3, 20, 200));
        assert_eq!(disks.capacities(a, |_| true), [], "the other server has moved");
    }
}
