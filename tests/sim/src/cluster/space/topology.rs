//! The simulator's own record of the disks: where they are, what has happened to them, and how full they are.

use crate::actor::SlotId;
use crate::world::S;
use std::collections::{BTreeMap, BTreeSet};
use types::CsId;

/// The leader has noticed a change after this time. Until then, a decision may rest on the old or on the new state.
pub const NOTICE_TIME: u64 = 4 * S;
/// The value of `mds.wd.offline_tout`.
pub const OFFLINE_TIMEOUT: u64 = 5 * S;
/// The values of `mds.alloc.fill_margin` and `mds.alloc.guest_reserve`. The disks are so small that the defaults would be less
/// than a chunk.
pub const MARGIN_PERCENT: u64 = 10;
pub const RESERVE_PERCENT: u64 = 20;
/// The limit of a chunk server's emergency reserve.
pub const EMERGENCY_RESERVE_MIB: u64 = 1;

/// A kind of failure domain.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    Host,
    Rack,
    Site,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Service {
    Unregistered,
    Active,
    Draining,
    Removed,
}

#[derive(Clone, Debug)]
pub struct Disk {
    pub cs: CsId,
    pub slot: SlotId,
    pub host: u32,
    pub rack: u32,
    pub site: u32,
    pub is_running: bool,
    /// When it last started or stopped.
    pub switched_at: u64,
    /// Its state in the committed metadata, and since when it has had it.
    pub service: Service,
    pub service_since: u64,
    /// The end of the last period in which it was full or counted as slow.
    pub impaired_until: u64,
    /// A takeover may take it for unresponsive.
    pub was_slow: bool,
    pub capacity: u64,
    pub allocated: u64,
}

impl Disk {
    pub fn domain(&self, kind: Kind) -> u32 {
        match kind {
            Kind::Host => self.host,
            Kind::Rack => self.rack,
            Kind::Site => self.site,
        }
    }

    /// Returns the bytes up to which it takes the new chunks of guests.
    pub fn usable(&self) -> u64 {
        self.capacity - self.capacity * MARGIN_PERCENT / 100
    }

    pub fn reserve(&self) -> u64 {
        self.capacity * RESERVE_PERCENT / 100
    }

    /// Returns the bytes up to which background work may fill it.
    pub fn background_limit(&self) -> u64 {
        self.usable() - self.reserve()
    }

    /// Returns the bytes up to which background work must be able to fill it. The leader also stays a quarter clear of the
    /// emergency reserve, which on so small a disk is more than the fill margin.
    pub fn repair_limit(&self) -> u64 {
        let emergency_reserve = (self.capacity / 10).min(EMERGENCY_RESERVE_MIB << 20);
        self.usable().min(self.capacity - emergency_reserve / 4 * 5) - self.reserve()
    }
}

/// Counts the domains of these disks.
pub fn count_domains<'a>(kind: Kind, disks: impl IntoIterator<Item = &'a Disk>) -> usize {
    BTreeSet::from_iter(disks.into_iter().map(|disk| disk.domain(kind))).len()
}

/// The predicates hold only if the leader has had the time to notice the fact. A disk may thus be neither up nor down.
#[derive(Debug)]
pub struct Topology {
    pub now: u64,
    pub disks: Vec<Disk>,
    /// The failure domain of all files.
    pub kind: Kind,
    /// The number of sites, or 0.
    pub sites: u32,
    pub is_strict: bool,
    /// When each site was last seen to be declared down.
    pub declared_down: BTreeMap<u32, u64>,
}

impl Topology {
    pub fn disk(&self, cs: CsId) -> &Disk {
        self.disks.iter().find(|disk| disk.cs == cs).expect("every chunk server has a disk")
    }

    fn is_noticed(&self, since: u64) -> bool {
        self.now >= since + NOTICE_TIME
    }

    pub fn is_up(&self, disk: &Disk) -> bool {
        disk.is_running && self.is_noticed(disk.switched_at)
    }

    pub fn is_down(&self, disk: &Disk) -> bool {
        !disk.is_running && self.is_noticed(disk.switched_at)
    }

    pub fn is_in_service(&self, disk: &Disk) -> bool {
        disk.service == Service::Active && self.is_noticed(disk.service_since)
    }

    pub fn is_gone_or_going(&self, disk: &Disk) -> bool {
        self.is_down(disk) || disk.service == Service::Draining && self.is_noticed(disk.service_since)
    }

    pub fn may_be_impaired(&self, disk: &Disk) -> bool {
        disk.impaired_until > 0 && !self.is_noticed(disk.impaired_until)
    }

    /// Whether the leader has no reason to avoid the disk, or to replace its replicas.
    pub fn is_healthy(&self, disk: &Disk) -> bool {
        self.is_up(disk) && self.is_in_service(disk) && !self.may_be_impaired(disk)
    }

    pub fn may_be_declared_down(&self, site: u32) -> bool {
        self.declared_down.get(&site).is_some_and(|at| !self.is_noticed(*at))
    }

    pub fn in_service(&self) -> impl Iterator<Item = &Disk> + Clone {
        self.disks.iter().filter(|disk| self.is_in_service(disk))
    }

    /// Returns the layout's kind of domain, and the narrower ones down to hosts.
    pub fn kinds(&self) -> &'static [Kind] {
        if self.kind == Kind::Rack { &[Kind::Rack, Kind::Host] } else { &[Kind::Host] }
    }

    /// Returns the most replicas that a site gets in an even spread. Without sites, all disks are in site 0.
    pub fn site_share(&self, norm: usize) -> usize {
        norm.div_ceil(self.sites.max(1) as usize)
    }
}
