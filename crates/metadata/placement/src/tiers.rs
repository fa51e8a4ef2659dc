//! Tier-aware placement. The priorities are separate failure domains first, the requested tier second, and balance
//! third.

use crate::{Balance, DOMAINS, Domain, Replicas, Server, Site, Table, without};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use types::{CsId, Layout, TIERS};

/// A server gains replicas for the sake of locality while it is less full than this, in percent.
const LOCAL_GAIN_FILL: u64 = 70;
/// It keeps them up to this fill. The gap prevents replicas from moving back and forth.
const LOCAL_KEEP_FILL: u64 = 85;

/// The placement requirements of a file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Rule {
    /// The kind of domain that should hold at most one replica.
    pub domain: Domain,
    /// The replicas are spread evenly over the rooms, whatever `domain` is.
    pub has_sites: bool,
    /// The preferred tier.
    pub tier: u8,
    /// True if replicas must not spill to other tiers.
    pub strict: bool,
    /// Number of replicas.
    pub replicas: usize,
    /// Number of replicas that a write needs.
    pub min: usize,
}

impl Rule {
    /// Returns the rule for a file with this layout.
    pub fn of(layout: &Layout, strict: bool) -> Rule {
        let (domain, tier) = (Domain::from_layout(layout.domain), layout.tier.min(TIERS - 1));
        Rule { domain, has_sites: false, tier, strict, replicas: layout.norm.into(), min: layout.min.into() }
    }
    pub(crate) fn uses_rooms(&self) -> bool {
        self.has_sites || self.domain == Domain::Room
    }
    /// The kind of domain whose spread has the highest priority.
    fn widest_domain(&self) -> Domain {
        if self.uses_rooms() { Domain::Room } else { self.domain }
    }
    /// Returns true if a new replica may be placed on `tier`.
    pub fn allows(&self, tier: u8) -> bool {
        !self.strict || tier == self.tier
    }
    /// Ranks tiers by preference. The rule's own tier is 0, followed by lower tiers in descending order, then by higher
    /// tiers, whose space is more expensive.
    fn rank(&self, tier: u8) -> usize {
        usize::from(if tier <= self.tier { self.tier - tier } else { tier })
    }
}

/// The quality of a placement; greater is better. It compares the pairs of replicas that share a room, the number of distinct
/// domains from the widest relevant kind to the narrowest, and then the distance from the preferred tier.
type Score = (Reverse<usize>, [usize; DOMAINS.len()], Reverse<usize>);

/// All servers, by tier.
pub struct Tiers {
    /// One table for each tier that has servers; never empty. Each table lists all servers, with zero capacity for
    /// those of other tiers.
    tables: Vec<(u8, Table)>,
    tiers: BTreeMap<CsId, u8>,
    /// Balanced distributions, computed on demand.
    balances: BTreeMap<Rule, Balance>,
}

impl Tiers {
    /// Builds the tables from servers with unique ids and their sites and tiers, in any order.
    pub fn new(servers: &[(Site<'_>, u8, Server)]) -> Tiers {
        let table = |tier: u8| {
            let seen = |t: u8, s: Server| if t == tier { s } else { Server { capacity: 0, used: 0, ..s } };
            (tier, Table::new(servers.iter().map(|(site, t, s)| (*site, seen(*t, *s)))))
        };
        let mut tables: Vec<_> = (0..TIERS).filter(|t| servers.iter().any(|s| s.1 == *t)).map(table).collect();
        if tables.is_empty() {
            tables.push(table(0));
        }
        Tiers { tables, tiers: servers.iter().map(|(_, t, s)| (s.cs, *t)).collect(), balances: BTreeMap::new() }
    }
    /// Returns a table for location lookups, which are the same in all tables.
    fn sites(&self) -> &Table {
        &self.tables[0].1
    }
    /// Returns the table and balanced distribution of the rule's tier, or of its first spill-over tier if that tier has
    /// no servers.
    fn balance(&mut self, rule: Rule) -> (&Table, &Balance) {
        let within_rooms = self.domain_within_rooms(rule);
        let (_, table) = self.tables.iter().min_by_key(|(t, _)| rule.rank(*t)).unwrap_or(&self.tables[0]);
        let compute = || match within_rooms {
            Some(domain) => Balance::over_rooms(table, domain, rule.replicas),
            None => Balance::new(table, rule.domain, rule.replicas),
        };
        (table, self.balances.entry(rule).or_insert_with(compute))
    }
    /// Returns the kind of domain by which each room is balanced, if the replicas are spread over several rooms.
    fn domain_within_rooms(&self, rule: Rule) -> Option<Domain> {
        let domain = if rule.domain == Domain::Room { Domain::Host } else { rule.domain };
        (rule.uses_rooms() && self.sites().rooms() > 1).then_some(domain)
    }
    fn score(&self, rule: Rule, members: &[CsId]) -> Score {
        let mut spreads =
            DOMAINS.map(|d| if d <= rule.domain { self.sites().spread(d, members) } else { members.len() });
        spreads.reverse();
        let pairs = if rule.uses_rooms() { self.sites().pairs_in_rooms(members) } else { 0 };
        (
            Reverse(pairs),
            spreads,
            Reverse(members.iter().filter_map(|cs| self.tiers.get(cs)).map(|t| rule.rank(*t)).sum()),
        )
    }

    /// Like [`Table::choose`], but prefers the rule's tier as long as it has domains with free space.
    pub fn choose(&self, n: usize, rule: Rule, members: &[CsId], open: impl Fn(CsId) -> bool, seed: u64) -> Vec<CsId> {
        let mut groups: Vec<&(u8, Table)> = self.tables.iter().filter(|(t, _)| rule.allows(*t)).collect();
        groups.sort_by_key(|(t, _)| rule.rank(*t));
        let groups: Vec<&Table> = groups.into_iter().map(|(_, table)| table).collect();
        self.sites().choose_among(&groups, n, (rule.domain, rule.uses_rooms()), members, open, seed)
    }
    /// See [`Table::spread`].
    pub fn spread(&self, domain: Domain, members: &[CsId]) -> usize {
        self.sites().spread(domain, members)
    }
    /// Returns true if adding a replica on `a` to `members` is at least as good as adding it on `b`.
    pub fn is_at_least_as_good(&self, rule: Rule, members: &[CsId], a: CsId, b: CsId) -> bool {
        self.score(rule, &[members, &[a]].concat()) >= self.score(rule, &[members, &[b]].concat())
    }
    /// Returns a move `(from, to)` to an `open` server that improves the spread or brings a replica closer to its tier.
    pub fn relocate(
        &self,
        rule: Rule,
        members: &[CsId],
        open: impl Fn(CsId) -> bool,
        seed: u64,
    ) -> Option<(CsId, CsId)> {
        let now = self.score(rule, members);
        let pairs = if rule.uses_rooms() { self.sites().fewest_pairs_in_rooms(members.len()) } else { 0 };
        if now == (Reverse(pairs), [members.len(); DOMAINS.len()], Reverse(0)) {
            return None;
        }
        let moved = |from: &CsId| {
            let mut after = without(members, *from);
            let to = *self.choose(1, rule, &after, |cs| cs != *from && open(cs), seed).first()?;
            after.push(to);
            Some((self.score(rule, &after), *from, to))
        };
        let (_, from, to) = members.iter().filter_map(moved).max().filter(|best| best.0 > now)?;
        Some(self.sites().checked_move(rule.widest_domain(), members, from, to))
    }
    /// Returns a move `(from, to)` that gives the chunk a replica on an `open` server that `is_local`, if it has none there and
    /// the placement gets no worse.
    pub fn localize(
        &self,
        rule: Rule,
        members: &[CsId],
        is_local: impl Fn(CsId) -> bool,
        open: impl Fn(CsId) -> bool,
        seed: u64,
    ) -> Option<(CsId, CsId)> {
        if members.iter().any(|cs| is_local(*cs)) {
            return None;
        }
        let is_candidate = |cs| is_local(cs) && open(cs) && self.is_filled_below(cs, LOCAL_GAIN_FILL);
        let to = *self.choose(1, rule, &[], is_candidate, seed).first()?;
        let moved = |from: &CsId| (self.score(rule, &[without(members, *from), vec![to]].concat()), *from);
        let best = members.iter().map(moved).max_by_key(|(score, _)| *score);
        let (_, from) = best.filter(|(score, _)| *score >= self.score(rule, members))?;
        Some(self.sites().checked_move(rule.widest_domain(), members, from, to))
    }
    /// Returns the member that balancing and trimming should leave in place, because it `is_local`.
    pub fn local_member(&self, members: &[CsId], is_local: impl Fn(CsId) -> bool) -> Option<CsId> {
        members.iter().copied().find(|cs| is_local(*cs) && self.is_filled_below(*cs, LOCAL_KEEP_FILL))
    }
    fn is_filled_below(&self, cs: CsId, percent: u64) -> bool {
        let table = self.tables.iter().find(|(tier, _)| self.tiers.get(&cs) == Some(tier)).map(|(_, table)| table);
        let server = table.and_then(|table| Some(table.server(table.position(cs)?)));
        server.is_some_and(|server| server.used < server.capacity / 100 * percent)
    }
    /// Like [`Table::rebalance`], within a tier. Returns only the destination.
    pub fn rebalance(
        &mut self,
        rule: Rule,
        replicas: Replicas,
        open: impl Fn(CsId) -> bool,
        seed: u64,
    ) -> Option<CsId> {
        let (within_rooms, members) = (self.domain_within_rooms(rule), replicas.members);
        let (table, level) = self.balance(rule);
        let (from, to) = table.rebalance(level, within_rooms.unwrap_or(rule.domain), replicas, open, seed)?;
        (within_rooms.is_none() || self.is_at_least_as_good(rule, &without(members, from), to, from)).then_some(to)
    }
    /// Returns the bytes that the server would store if the tier of `rule` were balanced.
    pub fn share(&mut self, rule: Rule, cs: CsId) -> Option<u64> {
        let (table, level) = self.balance(rule);
        Some(level.share(table.position(cs)?))
    }
    /// Returns the total deficit in bytes over all tiers, for files spread as `rule` requires. 0 means sufficiently
    /// balanced.
    pub fn total_deficit(&mut self, rule: Rule) -> u64 {
        let tiers: Vec<u8> = self.tables.iter().map(|t| t.0).collect();
        tiers.into_iter().map(|tier| self.balance(Rule { tier, ..rule }).1.total_deficit()).sum()
    }
    /// Returns the member whose removal leaves the best placement. Ties go to the fullest server other than `kept`.
    pub fn worst(&mut self, rule: Rule, members: &[CsId], kept: Option<CsId>) -> Option<CsId> {
        let rest = |cs: &CsId| self.score(rule, &without(members, *cs));
        let best = members.iter().map(rest).max()?;
        let mut those: Vec<CsId> = members.iter().copied().filter(|cs| rest(cs) == best).collect();
        if those.len() > 1 {
            those.retain(|cs| Some(*cs) != kept);
        }
        let (table, level) = self.balance(rule);
        table.fullest(level, &those)
    }
    /// Adds `bytes` that are about to be written to the server's usage.
    pub fn reserve(&mut self, cs: CsId, bytes: u64) {
        let own = self.tables.iter_mut().filter(|(t, _)| self.tiers.get(&cs) == Some(t));
        own.for_each(|(_, table)| table.reserve(cs, bytes));
        self.balances.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds servers 0, 1, … from `(rack, host, tier)`. Later servers are fuller.
    fn tiers(all: &[(&str, &str, u8)]) -> Tiers {
        let server = |n: u32| Server { cs: CsId(n), capacity: 100 << 20, used: u64::from(n) << 20 };
        Tiers::new(&all.iter().zip(0..).map(|(s, n)| (["", "", s.0, s.1], s.2, server(n))).collect::<Vec<_>>())
    }
    const RULE: Rule = Rule { domain: Domain::Host, has_sites: false, tier: 2, strict: false, replicas: 2, min: 1 };

    #[test]
    fn replicas_spill_downwards_then_upwards_and_move_back() {
        let mut t = tiers(&[("", "a", 2), ("", "b", 1), ("", "c", 0), ("", "d", 3)]);
        for full in 0..4 {
            assert_eq!(t.choose(1, RULE, &[], |cs| cs.0 >= full, 1), [CsId(full)]);
        }
        assert_eq!(t.choose(2, Rule { strict: true, ..RULE }, &[], |_| true, 1), [CsId(0)]);
        assert_eq!(t.relocate(RULE, &[CsId(1), CsId(2)], |_| true, 1), Some((CsId(2), CsId(0))));
        assert_eq!(t.worst(RULE, &[CsId(1), CsId(2), CsId(0)], None), Some(CsId(2)));
        assert_eq!(t.relocate(RULE, &[CsId(0), CsId(1)], |_| true, 1), None);
    }

    #[test]
    fn a_replica_becomes_local_only_if_racks_tiers_and_space_allow() {
        let mut t = tiers(&[("1", "a", 2), ("2", "b", 2), ("1", "c", 2), ("3", "d", 0)]);
        let (rule, members) = (Rule { domain: Domain::Rack, ..RULE }, [CsId(0), CsId(1)]);
        let localize = |t: &Tiers, local: u32| t.localize(rule, &members, |cs| cs.0 == local, |_| true, 1);
        assert_eq!([1, 2, 3].map(|local| localize(&t, local)), [None, Some((CsId(0), CsId(2))), None]);
        let moved = [0, 1, 2].map(CsId);
        assert_eq!([None, Some(CsId(2))].map(|kept| t.worst(rule, &moved, kept)), [Some(CsId(2)), Some(CsId(0))]);

        t.reserve(CsId(2), 75 << 20);
        assert_eq!((localize(&t, 2), t.local_member(&moved, |cs| cs.0 == 2)), (None, Some(CsId(2))));
        t.reserve(CsId(2), 10 << 20);
        assert_eq!(t.local_member(&moved, |cs| cs.0 == 2), None);
    }

    #[test]
    fn spread_takes_priority_over_tier() {
        let mut t = tiers(&[("", "a", 2), ("", "a", 2), ("", "b", 0)]);
        assert_eq!(t.choose(1, RULE, &[CsId(0)], |_| true, 1), [CsId(2)]);
        assert_eq!(t.relocate(Rule { strict: true, ..RULE }, &[CsId(0), CsId(2)], |_| true, 1), None);
        assert_eq!(
            t.worst(RULE, &[CsId(0), CsId(1), CsId(2)], None),
            Some(CsId(1)),
            "the fuller of two servers on one host is the worst"
        );
    }

    #[test]
    fn hosts_are_distinct_even_with_too_few_racks() {
        let mut t = tiers(&[("1", "a", 2), ("1", "a", 2), ("1", "b", 2), ("2", "c", 2)]);
        let rule = Rule { domain: Domain::Rack, replicas: 3, ..RULE };
        assert_eq!(t.relocate(rule, &[0, 1, 3].map(CsId), |_| true, 1).map(|m| m.1), Some(CsId(2)));
        assert_eq!(t.worst(rule, &[0, 1, 2, 3].map(CsId), None), Some(CsId(1)));
        assert_eq!(t.relocate(rule, &[0, 2, 3].map(CsId), |_| true, 1), None);
    }
}
