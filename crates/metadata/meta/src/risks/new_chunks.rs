//! Works out how many replicas of a new chunk a failure could take, by the rules of [`placement`].

use super::topology::{ChunkServer, Domain, Topology, host_of};
use placement::Rule;
use std::collections::{BTreeMap, BTreeSet};
use types::{CsId, Layout};
use wire::risks::{Cause, Effect, NewChunks};

/// Chunk servers, and how many of them each host has.
struct Servers<'a> {
    ids: BTreeSet<CsId>,
    hosts: BTreeMap<&'a str, usize>,
    /// A further host is in service but takes no replicas now, so these hosts get a second replica only to reach the minimum.
    lacks_hosts: bool,
}

impl<'a> Servers<'a> {
    /// Returns those of the servers on which the replicas of a new chunk can land.
    fn preferred(all: impl Iterator<Item = &'a ChunkServer> + Clone, rule: Rule) -> Servers<'a> {
        let on_tier = Servers::of(all.clone().filter(|server| server.tier == rule.tier));
        let domains = if rule.domain == placement::Domain::Disk { on_tier.ids.len() } else { on_tier.hosts.len() };
        if rule.strict || domains >= rule.replicas { on_tier } else { Servers::of(all) }
    }

    fn of(all: impl Iterator<Item = &'a ChunkServer>) -> Servers<'a> {
        let mut servers = Servers { ids: BTreeSet::new(), hosts: BTreeMap::new(), lacks_hosts: false };
        for server in all {
            servers.ids.insert(server.id);
            *servers.hosts.entry(host_of(&server.hardware)).or_default() += 1;
        }
        servers
    }

    /// Returns the fewest replicas that a new chunk may have outside the domain, unless it would have none inside.
    fn replicas_outside(&self, domain: &Domain, rule: Rule) -> Option<usize> {
        let most = if self.lacks_hosts { self.hosts.len().max(rule.min) } else { usize::MAX };
        let replicas = rule.replicas.min(self.ids.len()).min(most);
        // Every host gets one replica before any gets a second.
        let other_hosts = if rule.domain == placement::Domain::Disk { 0 } else { self.hosts.len().saturating_sub(1) };
        let inside = domain.cs.intersection(&self.ids).count().min(replicas.saturating_sub(other_hosts).max(1));
        (inside > 0).then(|| replicas - inside)
    }
}

/// The servers for the new chunks of one layout.
pub(super) struct Candidates<'a> {
    layout: Layout,
    rule: Rule,
    now: Servers<'a>,
    /// The candidates if every server accepted replicas.
    at_best: Servers<'a>,
    /// If the minimum counts hosts, these are the servers that could take a replica.
    needed_apart: Option<Vec<&'a ChunkServer>>,
}

impl<'a> Candidates<'a> {
    pub fn new(topology: &'a Topology, layout: Layout, rule: Rule) -> Candidates<'a> {
        let mut now = Servers::preferred(topology.cs.iter().filter(|server| server.is_eligible), rule);
        let mut needed_apart = None;
        if rule.domain != placement::Domain::Disk {
            let counted = topology.cs.iter().filter(|server| server.is_counted && rule.allows(server.tier));
            let hosts = Servers::of(counted).hosts.len();
            // Each site decides by its own hosts.
            now.lacks_hosts = now.hosts.len() < hosts && !rule.has_sites;
            if topology.has_strict_domains && now.hosts.len() < rule.min && hosts >= rule.min {
                now = Servers::of(std::iter::empty());
            }
            if topology.has_strict_domains && hosts >= rule.min {
                needed_apart =
                    Some(topology.cs.iter().filter(|server| server.is_eligible && rule.allows(server.tier)).collect());
            }
        }
        Candidates { layout, rule, now, needed_apart, at_best: Servers::preferred(topology.cs.iter(), rule) }
    }

    /// Returns the effect of the domain's failure. There is none if no chunk can be created as it is.
    pub fn without(&self, domain: &Domain) -> Option<NewChunks> {
        self.lacks_replicas_without(domain).or_else(|| self.lacks_hosts_without(domain))
    }

    fn lacks_hosts_without(&self, domain: &Domain) -> Option<NewChunks> {
        let left =
            Servers::of(self.needed_apart.as_ref()?.iter().copied().filter(|server| !domain.cs.contains(&server.id)));
        let cause =
            if self.at_best.hosts.len() > self.rule.min { Cause::UnavailableServers } else { Cause::TooFewHosts };
        let is_blocked = left.hosts.len() < self.rule.min && self.now.ids.len() >= self.rule.min;
        is_blocked.then_some(NewChunks { effect: Effect::BlocksWrites, layout: self.layout, cause })
    }

    fn lacks_replicas_without(&self, domain: &Domain) -> Option<NewChunks> {
        let (layout, rule, min) = (self.layout, self.rule, usize::from(self.layout.min));
        let left = self.now.replicas_outside(domain, rule).filter(|left| *left < min && self.now.ids.len() >= min)?;
        let cause = if layout.norm == 1 {
            Cause::OneReplica
        } else if self.at_best.replicas_outside(domain, rule).is_none_or(|at_best| at_best >= min) {
            Cause::UnavailableServers
        } else if layout.norm == layout.min {
            Cause::NoSpareReplica
        } else if domain.disk.is_some() && domain.cs.len() > 1 {
            Cause::SharedDisk
        } else if rule.domain == placement::Domain::Disk && self.at_best.hosts.len() >= rule.replicas {
            Cause::DiskDomain
        } else {
            Cause::TooFewHosts
        };
        Some(NewChunks { effect: if left == 0 { Effect::LosesData } else { Effect::BlocksWrites }, layout, cause })
    }
}
