//! Counts redundancy in failure domains.
//!
//! A [`Table`] chooses among the servers that can take a replica now, and falls back to narrower domains when it runs out of wide
//! ones. [`Domains`] decides whether that fallback is acceptable. It also knows the domains that are offline or full: their share of
//! a chunk is left for them, because a second replica on another host protects against no further host failure.

use crate::{DOMAINS, Domain, Rule, Server, Site, Table};
use types::{CsId, TIERS};

/// What is known about a server's place in the cluster.
#[derive(Clone, Copy, Debug)]
pub struct Position<'a> {
    pub cs: CsId,
    pub site: Site<'a>,
    /// `None` if the server has not reported its tier and its location. It then counts as a host on every tier, but not as a rack,
    /// a row or a room.
    pub tier: Option<u8>,
    /// The server is expected to hold replicas, now or when it returns.
    pub is_in_service: bool,
}

/// The numbers of distinct domains that hold some replicas, from the widest kind to the narrowest. Greater is better.
pub type Spread = [usize; DOMAINS.len()];

/// The domains in service of each kind: those that have each tier, and last those that have any.
type Counts = [[usize; TIERS as usize + 1]; DOMAINS.len()];

/// The failure domains of all servers, whether they run or not.
pub struct Domains {
    table: Table,
    /// For each kind and each domain, one bit for each tier that it has in service.
    tiers: [Vec<u8>; DOMAINS.len()],
    in_cluster: Counts,
    in_room: Vec<Counts>,
}

impl Rule {
    /// Returns the kinds of domain that the rule keeps apart, from the widest to the narrowest. Sites have rules of their own.
    fn kinds(self) -> impl Iterator<Item = Domain> {
        DOMAINS.into_iter().rev().filter(move |kind| *kind <= self.domain && !(self.has_sites && *kind == Domain::Room))
    }

    /// The index into a row of [`Counts`].
    fn tier_column(self) -> usize {
        usize::from(if self.strict { self.tier } else { TIERS })
    }

    fn tier_mask(self) -> u8 {
        if self.strict { 1 << self.tier } else { u8::MAX }
    }
}

impl Domains {
    /// Builds the domains from servers with unique ids, in any order.
    pub fn new(servers: &[Position<'_>]) -> Domains {
        let table =
            Table::new(servers.iter().map(|server| (server.site, Server { cs: server.cs, capacity: 0, used: 0 })));
        let mut domains = Domains {
            tiers: DOMAINS.map(|_| vec![0; table.len()]),
            in_cluster: Counts::default(),
            in_room: vec![Counts::default(); table.rooms()],
            table,
        };
        for server in servers.iter().filter(|server| server.is_in_service) {
            let widest = if server.tier.is_some() { Domain::Room } else { Domain::Host };
            let tiers = server.tier.map_or(u8::MAX, |tier| 1 << tier.min(TIERS - 1));
            for kind in DOMAINS.into_iter().filter(|kind| *kind <= widest) {
                domains.add(kind, server.cs, tiers);
            }
        }
        domains
    }

    fn add(&mut self, kind: Domain, cs: CsId, tiers: u8) {
        let Some(slot) = self.table.position(cs) else { return };
        let known = &mut self.tiers[kind as usize][self.table.domain(kind, slot) as usize];
        let room = &mut self.in_room[self.table.domain(Domain::Room, slot) as usize];
        for counts in [&mut self.in_cluster[kind as usize], &mut room[kind as usize]] {
            counts[usize::from(TIERS)] += usize::from(*known == 0);
            for tier in 0..TIERS {
                counts[usize::from(tier)] += usize::from((tiers & !*known) >> tier & 1);
            }
        }
        *known |= tiers;
    }

    /// Returns the number of distinct domains of this kind that contain these servers.
    pub fn count(&self, kind: Domain, servers: &[CsId]) -> usize {
        self.table.spread(kind, servers)
    }

    /// Returns that number for each kind of domain that the rule keeps apart.
    pub fn spread(&self, rule: Rule, servers: &[CsId]) -> Spread {
        let mut spread = Spread::default();
        for (count, kind) in spread.iter_mut().zip(rule.kinds()) {
            *count = self.count(kind, servers);
        }
        spread
    }

    /// Returns the number of domains of this kind that are in service, not counting the rooms of the servers `excluded`.
    pub fn in_service(&self, rule: Rule, kind: Domain, excluded: &[CsId]) -> usize {
        let of = |counts: &Counts| counts[kind as usize][rule.tier_column()];
        let rooms = excluded.iter().filter_map(|cs| self.room_of(*cs));
        of(&self.in_cluster).saturating_sub(rooms.map(|room| of(&self.in_room[room])).sum())
    }

    fn room_of(&self, cs: CsId) -> Option<usize> {
        Some(self.table.domain(Domain::Room, self.table.position(cs)?) as usize)
    }

    /// Returns true if a chunk on `kept` may get a replica on `cs`. While a domain in service has none of the replicas, no other
    /// domain of that kind gets a second. Where replicas are spread over rooms, this applies within each room.
    pub fn may_add(&self, rule: Rule, kept: &[CsId], cs: CsId) -> bool {
        let Some(slot) = self.table.position(cs) else { return false };
        let mut slots = Vec::from_iter(kept.iter().filter_map(|cs| self.table.position(*cs)));
        let mut counts = &self.in_cluster;
        for kind in rule.kinds() {
            if kind < Domain::Room && rule.uses_rooms() {
                let room = self.table.domain(Domain::Room, slot);
                slots.retain(|other| self.table.domain(Domain::Room, *other) == room);
                counts = &self.in_room[room as usize];
            }
            if self.occupied(rule, kind, &slots) < counts[kind as usize][rule.tier_column()] {
                return !self.table.shares_domain(kind, &slots, slot);
            }
        }
        true
    }

    /// Counts the domains in service that contain these slots.
    fn occupied(&self, rule: Rule, kind: Domain, slots: &[usize]) -> usize {
        let is_in_service =
            |slot: usize| self.tiers[kind as usize][self.table.domain(kind, slot) as usize] & rule.tier_mask() != 0;
        let is_first = |k: usize| !self.table.shares_domain(kind, &slots[..k], slots[k]);
        (0..slots.len()).filter(|k| is_in_service(slots[*k]) && is_first(*k)).count()
    }

    /// Returns the widest kind of domain of which `kept` has fewer than the rule's minimum, although the cluster has that many
    /// outside the rooms of the servers `down`. An existing chunk needs no more domains than its `members` have.
    pub fn missing(&self, rule: Rule, down: &[CsId], members: Option<&[CsId]>, kept: &[CsId]) -> Option<Domain> {
        rule.kinds().filter(|kind| *kind > Domain::Disk).find(|kind| {
            let needed = members.map_or(rule.min, |members| self.count(*kind, members).min(rule.min));
            self.count(*kind, kept) < needed && self.in_service(rule, *kind, down) >= rule.min
        })
    }

    /// Returns true unless a change from `before` to `after` loses a domain and ends below the rule's minimum.
    pub fn keeps_minimum(&self, rule: Rule, before: &[CsId], after: &[CsId]) -> bool {
        rule.kinds().all(|kind| self.count(kind, after) >= self.count(kind, before).min(rule.min))
    }

    /// Returns the number of failures that it takes to lose all these replicas. It counts the widest kind of domain of which the
    /// cluster has several, and enough for the rule's minimum.
    pub fn protection(&self, rule: Rule, servers: &[CsId]) -> usize {
        let kind = rule.kinds().find(|kind| self.in_service(rule, *kind, &[]) >= rule.min.max(2));
        self.count(kind.unwrap_or(Domain::Disk), servers)
    }

    /// Counts the sites in service that contain these servers.
    fn sites_in_service(&self, rule: Rule, servers: &[CsId]) -> usize {
        let slots = Vec::from_iter(servers.iter().filter_map(|cs| self.table.position(*cs)));
        if rule.has_sites { self.occupied(rule, Domain::Room, &slots) } else { 0 }
    }

    /// Returns a member that is better dropped than `victim`, because it needlessly shares a site or a domain and the victim does not.
    pub fn better_victim(&self, rule: Rule, members: &[CsId], victim: CsId) -> Option<CsId> {
        let rest = without(members, victim);
        let spread_without = |cs: &CsId| self.spread(rule, &without(members, *cs));
        let sites = self.sites_in_service(rule, members);
        if self.sites_in_service(rule, &rest) < sites {
            let shares_site =
                |cs: &CsId| self.count(Domain::Room, &without(members, *cs)) == self.count(Domain::Room, members);
            return rest.iter().copied().filter(shares_site).max_by_key(spread_without);
        }
        let is_crowded = |cs: &CsId| !self.may_add(rule, &without(&rest, *cs), *cs);
        let best = rest.iter().copied().filter(is_crowded).max_by_key(spread_without);
        best.filter(|cs| spread_without(cs) > self.spread(rule, &rest))
    }
}

/// Returns `servers` without `one`.
pub fn without(servers: &[CsId], one: CsId) -> Vec<CsId> {
    servers.iter().copied().filter(|cs| *cs != one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOSTS: Rule = Rule { domain: Domain::Host, has_sites: false, tier: 0, strict: false, replicas: 3, min: 2 };
    const RACKS: Rule = Rule { domain: Domain::Rack, ..HOSTS };
    const SITES: Rule = Rule { has_sites: true, replicas: 4, ..HOSTS };

    /// Builds the servers 0, 1, … from words of a room, a rack and a host. A word may end with `-` for a server that is being
    /// removed, with `?` for one that has not reported, or with `+` for one on tier 1.
    fn domains(servers: &str) -> Domains {
        let position = |(word, id): (&'static str, u32)| Position {
            cs: CsId(id),
            site: [&word[..1], "", &word[1..2], &word[2..3]],
            tier: (!word.ends_with('?')).then_some(u8::from(word.ends_with('+'))),
            is_in_service: !word.ends_with('-'),
        };
        Domains::new(&Vec::from_iter(servers.to_owned().leak().split(' ').zip(0..).map(position)))
    }

    fn ids(numbers: &[u32]) -> Vec<CsId> {
        numbers.iter().copied().map(CsId).collect()
    }

    fn permitted(servers: &str, rule: Rule, kept: &[u32]) -> Vec<u32> {
        let all = 0..servers.split(' ').count() as u32;
        all.filter(|id| !kept.contains(id) && domains(servers).may_add(rule, &ids(kept), CsId(*id))).collect()
    }

    #[test]
    fn a_domain_gets_a_second_replica_only_when_all_others_have_one() {
        assert_eq!(permitted("ax1 ax1 ax2 ax2 ax3 ax3", HOSTS, &[0, 2]), [4, 5]);
        assert_eq!(permitted("ax1 ax1 ax2 ax2 ax3?", HOSTS, &[0, 2]), [4]);
        assert_eq!(permitted("ax1 ax1 ax2 ax2", HOSTS, &[0]), [2, 3]);
        assert_eq!(permitted("ax1 ax1 ax2 ax2", HOSTS, &[0, 2]), [1, 3]);
        assert_eq!(permitted("ax1 ax1 ax1", HOSTS, &[0]), [1, 2]);
        assert_eq!(permitted("ax1 ax1 ax2 ax2", Rule { domain: Domain::Disk, ..HOSTS }, &[0]), [1, 2, 3]);
    }

    #[test]
    fn a_domain_that_is_removed_or_lacks_a_strict_tier_is_not_waited_for() {
        assert_eq!(permitted("ax1 ax1 ax2 ax3-", HOSTS, &[0, 2]), [1, 3]);
        assert_eq!(permitted("ax1 ax1 ax2 ax3-", HOSTS, &[0, 3]), [2]);
        assert_eq!(permitted("ax1 ax1 ax2 ax3+", HOSTS, &[0, 2]), [3]);
        assert_eq!(permitted("ax1 ax1 ax2 ax3+", Rule { strict: true, ..HOSTS }, &[0, 2]), [1, 3]);
    }

    #[test]
    fn racks_come_before_hosts_and_each_site_counts_its_own_hosts() {
        assert_eq!(permitted("ax1 ax2 ay3 ay4 az5", RACKS, &[0, 2]), [4]);
        assert_eq!(permitted("ax1 ax1 ax2 ay3 ay3", RACKS, &[0, 3]), [2]);
        assert_eq!(permitted("ax1 ax2 a_3?", RACKS, &[0]), [1, 2], "an unknown rack is no further rack");
        assert_eq!(permitted("ax1 ax1 ax2 bx3 bx3", SITES, &[0, 3]), [2, 4]);
    }

    #[test]
    fn the_minimum_counts_the_domains_that_the_cluster_has() {
        let missing =
            |servers, rule, down: &[u32], kept: &[u32]| domains(servers).missing(rule, &ids(down), None, &ids(kept));
        assert_eq!(missing("ax1 ax1 ax2", HOSTS, &[], &[0, 1]), Some(Domain::Host));
        assert_eq!(missing("ax1 ax1 ax2", HOSTS, &[], &[0, 2]), None);
        assert_eq!(missing("ax1 ax1 ax2-", HOSTS, &[], &[0, 1]), None);
        assert_eq!(missing("ax1 ax1 ax2", Rule { min: 3, ..HOSTS }, &[], &[0, 1]), None);
        assert_eq!(missing("ax1 ax2 ay3", RACKS, &[], &[0, 1]), Some(Domain::Rack));
        assert_eq!(missing("ax1 ax1 ax2", RACKS, &[], &[0, 1]), Some(Domain::Host));
        assert_eq!(missing("ax1 ax1 bx2", SITES, &[], &[0, 1]), Some(Domain::Host));
        assert_eq!(missing("ax1 ax1 bx2", SITES, &[2], &[0, 1]), None);

        let all = domains("ax1 ax1 ax1 ax2");
        assert_eq!(all.missing(HOSTS, &[], Some(&ids(&[0, 1, 3])), &ids(&[0, 1])), Some(Domain::Host));
        assert_eq!(all.missing(HOSTS, &[], Some(&ids(&[0, 1, 2])), &ids(&[0, 1])), None, "it was on one host already");
    }

    #[test]
    fn a_drop_keeps_as_many_domains_as_it_can() {
        let all = domains("ax1 ax1 ax2 ax3- ax4");
        assert!(!all.keeps_minimum(HOSTS, &ids(&[0, 1, 2]), &ids(&[0, 1])));
        assert!(all.keeps_minimum(HOSTS, &ids(&[0, 1, 2]), &ids(&[0, 2])));
        assert!(all.keeps_minimum(HOSTS, &ids(&[0, 2, 4]), &ids(&[0, 2])));
        assert_eq!(all.better_victim(HOSTS, &ids(&[0, 1, 2, 3]), CsId(3)), Some(CsId(1)));
        assert_eq!(all.better_victim(HOSTS, &ids(&[0, 1, 2, 3]), CsId(0)), None);
        let shrinking = domains("ax1 ax1 ax2 ax3-");
        assert_eq!(shrinking.better_victim(HOSTS, &ids(&[0, 1, 2, 3]), CsId(3)), None, "no other host is left");
        let sites = domains("ax1 ax2 bx3 cx4 dx5-");
        assert_eq!(sites.better_victim(SITES, &ids(&[0, 1, 2, 3]), CsId(3)), Some(CsId(1)));
        assert_eq!(sites.better_victim(SITES, &ids(&[0, 1, 2, 4]), CsId(4)), None, "that site is being removed");
    }

    #[test]
    fn protection_counts_the_widest_domains_that_exist() {
        assert_eq!(domains("ax1 ax1 ax2").protection(HOSTS, &ids(&[0, 1])), 1);
        assert_eq!(domains("ax1 ax1 ax1").protection(HOSTS, &ids(&[0, 1])), 2);
        assert_eq!(domains("ax1 ax2 ax3").protection(RACKS, &ids(&[0, 1])), 2);
        assert_eq!(domains("ax1 ax2 ay3").protection(RACKS, &ids(&[0, 1])), 1);
    }
}
