//! Placement by all that a file asks for: copies apart from each other first, on its tier second, evenly third.

use crate::{DOMAINS, Domain, Level, Server, Site, Table};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use types::{CsId, Layout, TIERS};

/// What a file asks of the places of its copies.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Rule {
    /// What is to hold only one of them.
    pub domain: Domain,
    /// The group of disks that they belong on.
    pub tier: u8,
    /// They go to no other one.
    pub strict: bool,
    /// How many they are.
    pub copies: usize,
}

impl Rule {
    /// Of a file with this layout.
    pub fn of(layout: &Layout, strict: bool) -> Rule {
        let (domain, tier) = (Domain::from_layout(layout.domain), layout.tier.min(TIERS - 1));
        Rule { domain, tier, strict, copies: layout.norm.into() }
    }
    /// May a new copy go to that tier?
    pub fn allows(&self, tier: u8) -> bool {
        !self.strict || tier == self.tier
    }
    /// 0 for its own tier; then come the lower ones downwards, then the higher ones, whose room is dearer.
    fn rank(&self, tier: u8) -> usize {
        usize::from(if tier <= self.tier { self.tier - tier } else { tier })
    }
}

/// How well copies stand, the greater the better: domains that they are in, from the widest kind that counts to the narrowest;
/// then how far they are from their tier.
type Merit = ([usize; DOMAINS.len()], Reverse<usize>);

/// All servers, by tier.
pub struct Tiers {
    /// For each tier that has servers a table of all, in which those of other tiers have no capacity; never empty.
    tables: Vec<(u8, Table)>,
    tiers: BTreeMap<CsId, u8>,
    /// Even distributions, as far as they were asked for.
    levels: BTreeMap<Rule, Level>,
}

impl Tiers {
    /// From all servers with their sites and tiers, in any order; each id once.
    pub fn new(servers: &[(Site<'_>, u8, Server)]) -> Tiers {
        let table = |tier: u8| {
            let seen = |t: u8, s: Server| if t == tier { s } else { Server { capacity: 0, used: 0, ..s } };
            (tier, Table::new(servers.iter().map(|(site, t, s)| (*site, seen(*t, *s)))))
        };
        let mut tables: Vec<_> = (0..TIERS).filter(|t| servers.iter().any(|s| s.1 == *t)).map(table).collect();
        if tables.is_empty() {
            tables.push(table(0));
        }
        Tiers { tables, tiers: servers.iter().map(|(_, t, s)| (s.cs, *t)).collect(), levels: BTreeMap::new() }
    }
    /// Any table tells where servers stand.
    fn sites(&self) -> &Table {
        &self.tables[0].1
    }
    /// The table of the rule's tier, or of the one that it spills to first, with its even distribution.
    fn level(&mut self, rule: Rule) -> (&Table, &Level) {
        let (_, table) = self.tables.iter().min_by_key(|(t, _)| rule.rank(*t)).unwrap_or(&self.tables[0]);
        (table, self.levels.entry(rule).or_insert_with(|| Level::new(table, rule.domain, rule.copies)))
    }
    fn merit(&self, rule: Rule, members: &[CsId]) -> Merit {
        let mut spreads =
            DOMAINS.map(|d| if d <= rule.domain { self.sites().spread(d, members) } else { members.len() });
        spreads.reverse();
        (spreads, Reverse(members.iter().filter_map(|cs| self.tiers.get(cs)).map(|t| rule.rank(*t)).sum()))
    }

    /// As [`Table::choose`], on the rule's tier as far as that has domains with room.
    pub fn choose(&self, n: usize, rule: Rule, members: &[CsId], open: impl Fn(CsId) -> bool, seed: u64) -> Vec<CsId> {
        let mut groups: Vec<&(u8, Table)> = self.tables.iter().filter(|(t, _)| rule.allows(*t)).collect();
        groups.sort_by_key(|(t, _)| rule.rank(*t));
        let groups: Vec<&Table> = groups.into_iter().map(|(_, table)| table).collect();
        self.sites().choose_among(&groups, n, rule.domain, members, open, seed)
    }
    /// As [`Table::spread`].
    pub fn spread(&self, domain: Domain, members: &[CsId]) -> usize {
        self.sites().spread(domain, members)
    }
    /// Does a further copy beside `members` stand at `a` as well as at `b`?
    pub fn as_good(&self, rule: Rule, members: &[CsId], a: CsId, b: CsId) -> bool {
        self.merit(rule, &[members, &[a]].concat()) >= self.merit(rule, &[members, &[b]].concat())
    }
    /// A move (from, to) to an `open` server after which the copies stand further apart or nearer to their tier.
    pub fn relocate(
        &self,
        rule: Rule,
        members: &[CsId],
        open: impl Fn(CsId) -> bool,
        seed: u64,
    ) -> Option<(CsId, CsId)> {
        let now = self.merit(rule, members);
        if now == ([members.len(); DOMAINS.len()], Reverse(0)) {
            return None;
        }
        let moved = |from: &CsId| {
            let mut after = without(members, *from);
            let to = *self.choose(1, rule, &after, |cs| cs != *from && open(cs), seed).first()?;
            after.push(to);
            Some((self.merit(rule, &after), *from, to))
        };
        members.iter().filter_map(moved).max().filter(|best| best.0 > now).map(|(_, from, to)| (from, to))
    }
    /// As [`Table::even_out`], within a tier.
    pub fn even_out(&mut self, rule: Rule, members: &[CsId], open: impl Fn(CsId) -> bool, seed: u64) -> Option<CsId> {
        let (table, level) = self.level(rule);
        table.even_out(level, rule.domain, members, open, seed).map(|(_, to)| to)
    }
    /// Bytes that servers lack of their shares, on all tiers, if files are apart as `rule` says; 0 = even enough.
    pub fn lacking(&mut self, rule: Rule) -> u64 {
        let tiers: Vec<u8> = self.tables.iter().map(|t| t.0).collect();
        tiers.into_iter().map(|tier| self.level(Rule { tier, ..rule }).1.lacking()).sum()
    }
    /// Which of these the chunk can do best without; of several the fullest.
    pub fn worst(&mut self, rule: Rule, members: &[CsId]) -> Option<CsId> {
        let rest = |cs: &CsId| self.merit(rule, &without(members, *cs));
        let best = members.iter().map(rest).max()?;
        let those: Vec<CsId> = members.iter().copied().filter(|cs| rest(cs) == best).collect();
        let (table, level) = self.level(rule);
        table.fullest(level, &those)
    }
    /// So many bytes more are on their way to this server.
    pub fn expect(&mut self, cs: CsId, bytes: u64) {
        let own = self.tables.iter_mut().filter(|(t, _)| self.tiers.get(&cs) == Some(t));
        own.for_each(|(_, table)| table.expect(cs, bytes));
        self.levels.clear();
    }
}

fn without(members: &[CsId], one: CsId) -> Vec<CsId> {
    members.iter().copied().filter(|cs| *cs != one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Servers 0, 1, … with (rack, host, tier); the later the fuller.
    fn tiers(all: &[(&str, &str, u8)]) -> Tiers {
        let server = |n: u32| Server { cs: CsId(n), capacity: 100 << 20, used: u64::from(n) << 20 };
        Tiers::new(&all.iter().zip(0..).map(|(s, n)| (["", "", s.0, s.1], s.2, server(n))).collect::<Vec<_>>())
    }
    const RULE: Rule = Rule { domain: Domain::Host, tier: 2, strict: false, copies: 2 };

    #[test]
    fn copies_spill_downwards_then_upwards_and_come_back() {
        let mut t = tiers(&[("", "a", 2), ("", "b", 1), ("", "c", 0), ("", "d", 3)]);
        for full in 0..4 {
            assert_eq!(t.choose(1, RULE, &[], |cs| cs.0 >= full, 1), [CsId(full)]);
        }
        assert_eq!(t.choose(2, Rule { strict: true, ..RULE }, &[], |_| true, 1), [CsId(0)]);
        assert_eq!(t.relocate(RULE, &[CsId(1), CsId(2)], |_| true, 1), Some((CsId(2), CsId(0))));
        assert_eq!(t.worst(RULE, &[CsId(1), CsId(2), CsId(0)]), Some(CsId(2)));
        assert_eq!(t.relocate(RULE, &[CsId(0), CsId(1)], |_| true, 1), None);
    }

    #[test]
    fn standing_apart_comes_before_the_tier() {
        let mut t = tiers(&[("", "a", 2), ("", "a", 2), ("", "b", 0)]);
        assert_eq!(t.choose(1, RULE, &[CsId(0)], |_| true, 1), [CsId(2)]);
        assert_eq!(t.relocate(Rule { strict: true, ..RULE }, &[CsId(0), CsId(2)], |_| true, 1), None);
        assert_eq!(t.worst(RULE, &[CsId(0), CsId(1), CsId(2)]), Some(CsId(1)), "the fuller one of two on a host");
    }

    #[test]
    fn with_too_few_racks_hosts_are_still_apart() {
        let mut t = tiers(&[("1", "a", 2), ("1", "a", 2), ("1", "b", 2), ("2", "c", 2)]);
        let rule = Rule { domain: Domain::Rack, copies: 3, ..RULE };
        assert_eq!(t.relocate(rule, &[0, 1, 3].map(CsId), |_| true, 1).map(|m| m.1), Some(CsId(2)));
        assert_eq!(t.worst(rule, &[0, 1, 2, 3].map(CsId)), Some(CsId(1)));
        assert_eq!(t.relocate(rule, &[0, 2, 3].map(CsId), |_| true, 1), None);
    }
}
