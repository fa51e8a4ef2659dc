//! Decides how many replicas a new chunk gets, and in which domains, if only some servers take replicas.
//!
//! This follows the leader's rules. A domain gets a second replica only if every domain in service has one, or if the chunk needs it
//! to reach its minimum. Sites get even shares, and the share of a lost site is left for its return.

use crate::topology::{DISK, Kind, Member, ROOM, Topology, domains, is_running};
use wire::space::ServerSpace;

/// The servers of a domain that take replicas, by their positions in the report.
pub(crate) type Domain = Vec<usize>;

/// The replicas in one site, or in the whole cluster if no site gets more than one.
pub(crate) struct Zone {
    /// The most replicas of a chunk that it gets.
    pub most: usize,
    /// The fewest.
    pub fewest: usize,
    /// Each of these takes at most one replica of a chunk.
    pub domains: Vec<Domain>,
    /// The domains of each wider kind. There are fewer of them than replicas, so each takes at least one.
    pub wider: Vec<Vec<Domain>>,
}

pub(crate) struct Plan {
    /// At least 1.
    pub replicas: usize,
    pub zones: Vec<Zone>,
}

type Filter<'a> = &'a dyn Fn(&Member) -> bool;

impl Topology<'_> {
    /// Returns the plan for the time when all servers in service take replicas.
    pub fn full_plan(&self) -> Option<Plan> {
        self.plan(|_| true)
    }

    /// Returns `None` if no chunk can be created on the servers that are `open`.
    pub fn plan(&self, open: impl Fn(&ServerSpace) -> bool) -> Option<Plan> {
        let is_open: Filter = &|member| open(self.server(member));
        let norm = usize::from(self.layout.norm.max(1));
        let min = usize::from(self.layout.min).clamp(1, norm);
        let sites = Vec::from_iter(domains(&self.members, ROOM).filter(|_| self.has_sites));
        if !self.has_required_domains(&sites, min, is_open) {
            return None;
        }
        let mut kinds = Vec::from_iter((DISK..=self.kind()).rev());
        let plan = if sites.len() > 1 && norm > sites.len() {
            let places = |share: usize| sites.iter().map(|site| site.len().min(share)).sum::<usize>();
            let share = (1..norm).find(|share| places(*share) >= norm).unwrap_or(norm);
            let even = plan_sites(&sites, &kinds, norm, share, 1, is_open);
            if even.replicas >= min { even } else { plan_sites(&sites, &kinds, min, min, min, is_open) }
        } else {
            if sites.len() > 1 && self.kind() != ROOM {
                kinds.insert(0, ROOM);
            }
            let zone = plan_zone(&self.members, &kinds, norm, min, is_open);
            Plan { replicas: zone.most, zones: vec![zone] }
        };
        (plan.replicas >= min).then_some(plan)
    }

    /// Whether the open servers are in two sites and in `min` domains, as far as a write needs that.
    fn has_required_domains(&self, sites: &[&[Member]], min: usize, is_open: Filter) -> bool {
        let works = |site: &[Member]| site.iter().any(|member| is_open(member) || is_running(self.server(member)));
        let working = Vec::from_iter(sites.iter().copied().filter(|site| works(site)));
        let open_sites = working.iter().filter(|site| site.iter().any(is_open)).count();
        if self.layout.norm > 1 && open_sites < working.len().min(2) {
            return false;
        }
        if !self.report.has_strict_domains {
            return true;
        }
        let counted = if self.has_sites { working.concat() } else { self.members.clone() };
        let widest = (DISK..=self.kind()).rev().find(|kind| domains(&counted, *kind).count() >= min);
        widest.is_some_and(|kind| domains(&counted, kind).filter(|domain| domain.iter().any(is_open)).count() >= min)
    }
}

/// Spreads up to `norm` replicas over the sites. Each gets at most `share`, and doubles up in its domains only to reach `min`.
fn plan_sites(sites: &[&[Member]], kinds: &[Kind], norm: usize, share: usize, min: usize, is_open: Filter) -> Plan {
    let mut zones = Vec::from_iter(sites.iter().map(|site| plan_zone(site, kinds, share, min, is_open)));
    zones.retain(|zone| zone.most > 0);
    let even = norm / sites.len();
    for zone in &mut zones {
        zone.fewest = zone.most.min(even);
    }
    let left_for_lost_sites = if min > 1 { 0 } else { even * (sites.len() - zones.len()) };
    let places: usize = zones.iter().map(|zone| zone.most).sum();
    Plan { replicas: places.min(norm - left_for_lost_sites), zones }
}

/// Finds the widest of the `kinds` that separates the replicas.
fn plan_zone(members: &[Member], kinds: &[Kind], norm: usize, min: usize, is_open: Filter) -> Zone {
    let mut replicas = norm;
    let mut wider = Vec::new();
    for kind in kinds {
        let open_servers = |domain: &[Member]| Vec::from_iter(domain.iter().filter(|m| is_open(m)).map(|m| m.index));
        let mut open = Vec::from_iter(domains(members, *kind).map(open_servers));
        let in_service = open.len();
        open.retain(|domain| !domain.is_empty());
        if open.len() < in_service {
            replicas = replicas.min(open.len().max(min));
        }
        if open.len() >= replicas || *kind == DISK {
            let most = replicas.min(open.len());
            return Zone { most, fewest: most, domains: open, wider };
        }
        wider.push(open);
    }
    unreachable!("the narrowest kind of domain is the disk")
}
