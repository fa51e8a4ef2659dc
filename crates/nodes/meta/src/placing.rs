//! Which servers take copies: what the group hears of servers, asked as [`placement`] wants it.

use crate::MetaServer;
use crate::leader::Server;
use meta_state::State;
use placement::{Domain, Rule, Tiers};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, CsId, Layout, Nanos};
use wire::server::Site;
use wire::settings::STRICT_TIER;

/// What servers report is taken over this often: choosing needs no newer figures, only who lives.
const REFRESH: Nanos = Nanos::from_secs(1);

/// What choices are made from.
struct Made {
    at: Nanos,
    servers: usize,
    table: Tiers,
}

/// The same, made anew when it is old.
#[derive(Default)]
pub(crate) struct Places(RefCell<Option<Made>>);

impl Places {
    /// A server came, or came back with other figures; copies come and go.
    pub fn changed(&self) {
        *self.0.borrow_mut() = None;
    }
}

/// The servers as they are now.
#[derive(Clone, Copy)]
pub(crate) struct Placing<'a> {
    pub servers: &'a BTreeMap<CsId, Server>,
    pub places: &'a Places,
    /// These take nothing: their copies are being made elsewhere.
    pub without: &'a BTreeSet<CsId>,
    pub state: &'a State,
    pub now: Nanos,
}

impl Placing<'_> {
    /// Up to `n` further servers for a chunk with copies on `members`, in domains of their own where there are any.
    pub fn choose(&self, n: usize, rule: Rule, members: &[CsId], seed: u64) -> Vec<CsId> {
        self.choose_but(&[], n, rule, members, seed)
    }
    /// As [`Self::choose`], but none of `not`, which take no domain.
    pub fn choose_but(&self, not: &[CsId], n: usize, rule: Rule, members: &[CsId], seed: u64) -> Vec<CsId> {
        self.with(|m| m.table.choose(n, rule, members, |cs| self.open(cs) && !not.contains(&cs), seed))
    }
    /// As [`Self::choose`], for what cannot wait until there is more room: the last twentieth of a disk will do, and
    /// any tier.
    pub fn choose_even_full(&self, n: usize, rule: Rule, members: &[CsId], seed: u64) -> Vec<CsId> {
        let mut all = self.choose(n, rule, members, seed);
        if all.len() < n {
            let taken = [members, all.as_slice()].concat();
            let runs = |cs: CsId| self.servers.get(&cs).is_some_and(|s| s.known && !s.dead(self.now));
            all.extend(
                self.with(|m| m.table.choose(n - all.len(), Rule { strict: false, ..rule }, &taken, runs, seed)),
            );
        }
        all
    }
    /// In so many domains these stand.
    pub fn spread(&self, domain: Domain, members: &[CsId]) -> usize {
        self.with(|m| m.table.spread(domain, members))
    }
    /// A move (from, to) after which these copies stand further apart or nearer to their tier.
    pub fn relocate(&self, rule: Rule, members: &[CsId], seed: u64) -> Option<(CsId, CsId)> {
        self.with(|m| m.table.relocate(rule, members, |cs| self.open(cs), seed))
    }
    /// Where one of these copies should go so that fill gets more even.
    pub fn even_out(&self, rule: Rule, members: &[CsId], seed: u64) -> Option<CsId> {
        self.with(|m| m.table.even_out(rule, members, |cs| self.open(cs), seed))
    }
    /// Bytes that servers lack of their shares, for files under this rule; 0 = even enough.
    pub fn lacking(&self, rule: Rule) -> u64 {
        self.with(|m| m.table.lacking(rule))
    }
    /// Which of these the chunk can do best without: one that shares its domain, is on another tier, or is fullest.
    pub fn worst(&self, rule: Rule, members: &[CsId]) -> Option<CsId> {
        self.with(|m| m.table.worst(rule, members))
    }
    /// All servers that take copies.
    pub fn all_open(&self) -> impl Iterator<Item = CsId> {
        self.servers.keys().copied().filter(|cs| self.open(*cs))
    }
    /// It takes copies.
    fn open(&self, cs: CsId) -> bool {
        self.servers.get(&cs).is_some_and(|s| {
            let well = s.known && !s.dead(self.now) && !s.slow(self.now) && s.trouble.is_empty();
            well && s.duty.stays() && !self.without.contains(&cs) && s.free() > 0
        })
    }
    /// A further copy of this chunk goes to that server, and nobody has proposed it yet.
    pub fn expect(&self, cs: CsId, chunk: ChunkId) {
        let bytes = self.bytes_of(chunk);
        self.with(|m| m.table.expect(cs, bytes));
    }
    /// What a copy of this chunk takes at most, as far as the group knows where its file ends.
    pub fn bytes_of(&self, chunk: ChunkId) -> u64 {
        let file = self.state.chunk(chunk).and_then(|c| Some((c.index, self.state.inode(c.ino)?)));
        file.map_or(0, |(index, i)| {
            let log2 = u32::from(i.layout.chunk_log2);
            i.attr.size.saturating_sub(u64::from(index) << log2).min(1 << log2)
        })
    }
    fn with<T>(&self, f: impl FnOnce(&mut Made) -> T) -> T {
        let mut places = self.places.0.borrow_mut();
        let good = |m: &Made| self.now.since(m.at) < REFRESH && m.servers == self.servers.len();
        let made = match places.take().filter(good) {
            Some(m) => places.insert(m),
            None => places.insert(Made { at: self.now, servers: self.servers.len(), table: self.table() }),
        };
        f(made)
    }
    fn table(&self) -> Tiers {
        // Copies on their way: their servers say little of them yet, and all at once is more than each can see.
        let mut coming: BTreeMap<CsId, (u64, u64)> = BTreeMap::new();
        for (c, j) in self.state.joining().filter_map(|c| Some((c, self.state.chunk(c)?.view.joiner?))) {
            let (n, bytes) = coming.entry(j.cs).or_default();
            (*n, *bytes) = (*n + 1, *bytes + self.bytes_of(c));
        }
        let there = self.servers.iter().filter(|(cs, s)| s.duty.stays() && !self.without.contains(cs));
        // One that has been away since before this server led stands where others of its host do.
        let sites: BTreeMap<&str, &Site> =
            self.servers.values().filter_map(|s| Some((&*s.host, s.site.as_ref()?))).collect();
        let nowhere = Site::default();
        let all = there.map(|(cs, s)| {
            // Copies come and go faster than servers say so. One that was on its way when it said so stands there in part.
            let (n, bytes) = coming.get(cs).copied().unwrap_or_default();
            let (copies, then) = (self.state.copies_on(*cs), s.copies);
            let each = s.space.allocated / then.max(1);
            let new = copies.saturating_sub(then).saturating_sub(n);
            let used = s.space.allocated.saturating_add(new * each).saturating_add(bytes);
            let used = used.saturating_sub(then.saturating_sub(copies) * each);
            let site = s.site.as_ref().or_else(|| sites.get(&*s.host).copied()).unwrap_or(&nowhere);
            let ([room, row, rack], host) =
                (&site.location, if site.host_id.is_empty() { &s.host } else { &site.host_id });
            let server = placement::Server { cs: *cs, capacity: s.space.capacity, used };
            ([room, row, rack, host].map(String::as_str), s.tier(), server)
        });
        Tiers::new(&all.collect::<Vec<_>>())
    }
}

impl MetaServer {
    pub(crate) fn placing(&self) -> Placing<'_> {
        let (servers, places, without) = (&self.servers, &self.places, &self.leaving);
        Placing { servers, places, without, state: &self.state, now: self.now }
    }
    /// What a file with this layout asks of the places of its copies.
    pub(crate) fn rule(&self, layout: &Layout) -> Rule {
        Rule::of(layout, self.number(&STRICT_TIER) == 1)
    }
    /// The same for the file of this chunk.
    pub(crate) fn rule_of(&self, chunk: ChunkId) -> Rule {
        let file = self.state.chunk(chunk).and_then(|c| self.state.inode(c.ino));
        self.rule(&file.map(|i| i.layout).unwrap_or_default())
    }
    /// Where a further copy is made: preferably where one stood that has left, because that one lacks little.
    pub(crate) fn place_joiner(&self, chunk: ChunkId, members: &[CsId]) -> Option<CsId> {
        let (p, rule) = (self.placing(), self.rule_of(chunk));
        let chosen = *p.choose(1, rule, members, self.seed(chunk)).first()?;
        let left = p.all_open().filter(|cs| !members.contains(cs) && self.state.remnant(*cs, chunk));
        let mut left = left.filter(|cs| rule.allows(self.servers[cs].tier()));
        left.find(|cs| p.with(|m| m.table.as_good(rule, members, *cs, chosen))).or(Some(chosen))
    }
    /// Chunks that ask in one turn are not to meet at one server.
    pub(crate) fn seed(&self, chunk: ChunkId) -> u64 {
        chunk.0.rotate_left(32) ^ self.next_proposal
    }
}
