//! Chooses servers for replicas by passing the leader's view of the chunk servers to [`placement`].

use super::disks::Disks;
use super::move_history::MoveHistory;
use super::sites::Sites;
use super::{ChunkServers, Priority, Server, SpaceNeed};
use crate::context::Context;
use marks::invariant;
use meta_state::ROOT;
use placement::{Domain, Domains, Replicas, Rule, Tiers};
use std::cell::{Ref, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, CsId, Nanos};
use wire::server::REPLICA_OVERHEAD_BYTES;

/// The free bytes that the successor of a full server needs besides the replica.
const SUCCESSOR_HEADROOM: u64 = 32 << 20;

/// Interval for rebuilding the placement table from server reports. Only liveness has to be more current than that.
const REFRESH_INTERVAL: Nanos = Nanos::from_secs(1);

/// A table of the servers and the conditions under which it was built.
struct CachedTable<T = Tiers> {
    at: Nanos,
    servers: usize,
    table: T,
}

#[derive(Default)]
pub(super) struct PlacementCache {
    /// It is rebuilt when it is stale.
    table: RefCell<Option<CachedTable>>,
    /// Likewise. It does not depend on the usage, so it is rebuilt less often.
    domains: RefCell<Option<CachedTable<Domains>>>,
    moves: RefCell<MoveHistory>,
}

/// A view of the current servers for placement decisions.
#[derive(Clone, Copy)]
pub(crate) struct Placing<'a> {
    pub(super) servers: &'a BTreeMap<CsId, Server>,
    cache: &'a PlacementCache,
    /// Servers that accept no replicas because theirs are being rebuilt elsewhere.
    excluded: &'a BTreeSet<CsId>,
    pub(super) sites: &'a Sites,
    pub(super) disks: &'a Disks,
    pub(super) cx: &'a Context,
    need: SpaceNeed,
}

impl Placing<'_> {
    /// Restricts all choices to the servers that have this space. Without that, they are for the new chunks of guests.
    pub fn needing(self, need: SpaceNeed) -> Self {
        Placing { need, ..self }
    }
    /// Chooses up to `n` more servers for a chunk with replicas on `members`, in separate domains where the cluster has them.
    pub fn choose(&self, n: usize, rule: Rule, members: &[CsId], seed: u64) -> Vec<CsId> {
        self.choose_excluding(&[], n, rule, members, seed)
    }
    /// Chooses the servers for a new chunk, one of them on the host `home` if possible.
    pub fn choose_near(&self, home: Option<&str>, rule: Rule, seed: u64) -> Vec<CsId> {
        let mut servers = self.choose(rule.replicas, rule, &[], seed);
        if let Some((from, to)) = self.localize(rule, &servers, home, seed) {
            servers.iter_mut().filter(|cs| **cs == from).for_each(|cs| *cs = to);
        }
        check_choice(&[], &servers, rule.replicas);
        servers
    }
    /// Like [`Self::choose`], but never chooses a server in `not`. Those servers do not occupy their domains.
    pub fn choose_excluding(&self, not: &[CsId], n: usize, rule: Rule, members: &[CsId], seed: u64) -> Vec<CsId> {
        self.choose_useful(|cs| self.is_eligible(cs) && !not.contains(&cs), n, rule, members, seed)
    }
    /// Chooses up to `n` servers for the replicas that a chunk lacks without its members on the servers `leaving`.
    pub fn choose_replacements(
        &self,
        leaving: &[CsId],
        n: usize,
        rule: Rule,
        staying: &[CsId],
        seed: u64,
    ) -> Vec<CsId> {
        // A member that is being drained still acknowledges writes.
        let running = leaving.iter().filter(|cs| self.servers.get(cs).is_some_and(|s| s.is_running(self.cx.now)));
        let min = rule.min.saturating_sub(running.count());
        let is_suitable =
            |cs| self.is_eligible(cs) && !leaving.contains(&cs) && self.can_replace(rule, staying, leaving, cs);
        self.choose_up_to_min(is_suitable, n, rule, staying, min, seed)
    }
    /// Like [`Self::choose`], but among the `candidates`, however full they are.
    pub fn choose_useful(
        &self,
        candidates: impl Fn(CsId) -> bool,
        n: usize,
        rule: Rule,
        members: &[CsId],
        seed: u64,
    ) -> Vec<CsId> {
        self.choose_up_to_min(candidates, n, rule, members, rule.min, seed)
    }
    /// Servers that add no protection are chosen only until the chunk has `min` replicas.
    fn choose_up_to_min(
        &self,
        candidates: impl Fn(CsId) -> bool,
        n: usize,
        rule: Rule,
        members: &[CsId],
        min: usize,
        seed: u64,
    ) -> Vec<CsId> {
        let n = n.min(self.sites.new_replicas_max(self.cx, rule, members));
        let mut chosen = self.choose_among(&candidates, n, rule, members, seed);
        let found = chosen.len();
        self.keep_useful(rule, members, min, &mut chosen);
        // The table does not know which members are dead, or which site waits for one of its hosts.
        while chosen.len() < found {
            let taken = [members, &chosen].concat();
            let is_useful = |cs| candidates(cs) && self.adds_protection(rule, &taken, cs);
            let Some(other) = self.choose_among(is_useful, 1, rule, &taken, seed).pop() else { break };
            chosen.push(other);
        }
        check_choice(members, &chosen, n);
        chosen
    }
    /// Chooses the servers for a new chunk, if there are enough.
    pub fn choose_all(&self, rule: Rule, seed: u64) -> Option<Vec<CsId>> {
        Some(self.choose(rule.replicas, rule, &[], seed)).filter(|servers| self.suffices(rule, servers))
    }
    /// Chooses a server that `is_suitable` to give a chunk on `kept` the second site that it needs. It may be slow, and with
    /// `is_urgent` it may use the reserved margin of its disk.
    pub fn choose_in_second_site(
        &self,
        rule: Rule,
        kept: &[CsId],
        is_urgent: bool,
        is_suitable: impl Fn(CsId) -> bool,
        seed: u64,
    ) -> Option<CsId> {
        let is_usable =
            |cs, s: &Server| s.is_running(self.cx.now) && self.is_in_use(cs, s) && (is_urgent || self.has_space(s));
        let mut all = self.sites.second_site_servers(self.cx, rule, kept);
        all.retain(|cs| is_suitable(*cs) && self.servers.get(cs).is_some_and(|server| is_usable(*cs, server)));
        if all.iter().any(|cs| self.is_eligible(*cs)) {
            all.retain(|cs| self.is_eligible(*cs));
        }
        self.choose_among(|cs| all.contains(&cs), all.len().min(1), rule, kept, seed).pop()
    }
    /// Gives the `servers` of a new chunk one in a second site, if they need that. See [`Self::choose_in_second_site`].
    pub fn add_second_site(&self, rule: Rule, servers: &mut Vec<CsId>, is_urgent: bool, seed: u64) {
        if !servers.is_empty()
            && self.sites.count() > 0
            && let Some(cs) = self.choose_in_second_site(rule, servers, is_urgent, |_| true, seed)
        {
            servers.truncate(rule.replicas - 1);
            servers.push(cs);
            check_choice(&[], servers, rule.replicas);
        }
    }
    /// Like [`Self::choose_useful`], but the caller has to check that the servers are far enough apart.
    pub(super) fn choose_among(
        &self,
        candidates: impl Fn(CsId) -> bool,
        n: usize,
        rule: Rule,
        members: &[CsId],
        seed: u64,
    ) -> Vec<CsId> {
        self.with(|cached| cached.table.choose(n, rule, members, &candidates, seed))
    }
    /// Like [`Self::choose_excluding`], but among the slow servers. A write to one of them is better than a write that waits.
    pub fn choose_slow(&self, not: &[CsId], n: usize, rule: Rule, members: &[CsId], seed: u64) -> Vec<CsId> {
        let is_slow = |cs: CsId| {
            let Some(s) = self.servers.get(&cs).filter(|_| !not.contains(&cs)) else { return false };
            s.is_running(self.cx.now) && s.is_slow(self.cx.now) && self.is_in_use(cs, s) && self.has_space(s)
        };
        self.choose_useful(is_slow, n, rule, members, seed)
    }
    /// Like [`Self::choose_excluding`], for replicas that cannot wait for free space. It may use the reserved margin of a disk,
    /// and any tier.
    pub fn choose_urgent(&self, not: &[CsId], n: usize, rule: Rule, members: &[CsId], seed: u64) -> Vec<CsId> {
        let mut all = self.choose_excluding(not, n, rule, members, seed);
        if all.len() < n {
            let taken = [members, all.as_slice()].concat();
            let runs =
                |cs: CsId| !not.contains(&cs) && self.servers.get(&cs).is_some_and(|s| s.is_running(self.cx.now));
            all.extend(self.choose_useful(runs, n - all.len(), Rule { strict: false, ..rule }, &taken, seed));
        }
        check_choice(members, &all, n);
        all
    }
    /// Returns the number of distinct domains that contain these servers.
    pub fn spread(&self, domain: Domain, members: &[CsId]) -> usize {
        self.with(|cached| cached.table.spread(domain, members))
    }
    /// Returns a move `(from, to)` that improves the spread or brings a replica closer to its tier.
    pub fn relocate(&self, rule: Rule, members: &[CsId], seed: u64) -> Option<(CsId, CsId)> {
        let better = self.with(|cached| cached.table.relocate(rule, members, |cs| self.is_eligible(cs), seed));
        better.filter(|(from, to)| self.move_keeps_domains(rule, members, *from, *to))
    }
    /// Returns a move `(from, to)` that brings a replica to the host `home`.
    pub fn localize(&self, rule: Rule, members: &[CsId], home: Option<&str>, seed: u64) -> Option<(CsId, CsId)> {
        let (home, is_open) = (home?, |cs| self.is_eligible(cs));
        self.with(|cached| cached.table.localize(rule, members, |cs| self.is_on(cs, home), is_open, seed))
    }
    fn local_member(&self, members: &[CsId], home: Option<&str>) -> Option<CsId> {
        let home = home?;
        self.with(|cached| cached.table.local_member(members, |cs| self.is_on(cs, home)))
    }
    fn is_on(&self, cs: CsId, host: &str) -> bool {
        self.servers.get(&cs).is_some_and(|server| server.host == host)
    }
    /// Returns the server to which one of these replicas should move to improve the balance. One on `home` stays.
    pub fn rebalance(
        &self,
        chunk: ChunkId,
        rule: Rule,
        members: &[CsId],
        home: Option<&str>,
        seed: u64,
    ) -> Option<CsId> {
        // The file's size says too much for a sparse chunk.
        let average = |server: &Server| server.space.allocated / server.replicas.max(1);
        let bytes = |cs| self.replica_bytes(chunk).min(self.servers.get(&cs).map_or(u64::MAX, average));
        let replicas = Replicas { members, kept: self.local_member(members, home), bytes: &bytes };
        let mut moves = self.cache.moves.borrow_mut();
        moves.expire(self.cx.now);
        let is_open = |cs| self.is_eligible(cs) && !moves.contains(chunk, cs);
        self.with(|cached| cached.table.rebalance(rule, replicas, is_open, seed))
    }
    /// Like [`Self::rebalance`], for shards of this size.
    pub fn rebalance_shards(&self, rule: Rule, members: &[CsId], bytes: u64, seed: u64) -> Option<CsId> {
        let replicas = Replicas { members, kept: None, bytes: &|_| bytes };
        self.with(|cached| cached.table.rebalance(rule, replicas, |cs| self.is_eligible(cs), seed))
    }
    /// Returns how far the usage that the server has reported is below its balanced share.
    pub fn reported_deficit(&self, rule: Rule, cs: CsId) -> u64 {
        let share = self.with(|cached| cached.table.share(rule, cs)).unwrap_or(0);
        self.servers.get(&cs).map_or(0, |server| share.saturating_sub(server.space.allocated))
    }
    /// Returns the servers' total deficit in bytes for files with this rule. 0 means sufficiently balanced.
    pub fn total_deficit(&self, rule: Rule) -> u64 {
        self.with(|cached| cached.table.total_deficit(rule))
    }
    /// Returns the best member to drop: one that shares a domain, is on the wrong tier, or is the fullest outside `home`.
    pub fn worst(&self, rule: Rule, members: &[CsId], home: Option<&str>) -> Option<CsId> {
        let kept = self.local_member(members, home);
        self.with(|cached| cached.table.worst(rule, members, kept))
    }
    /// Returns all servers that accept new replicas.
    pub fn eligible_servers(&self) -> impl Iterator<Item = CsId> {
        self.servers.keys().copied().filter(|cs| self.is_eligible(*cs))
    }
    /// Returns true if the server accepts new replicas.
    pub(super) fn is_eligible(&self, cs: CsId) -> bool {
        self.servers.get(&cs).is_some_and(|s| self.has_space(s) && self.is_responsive(s) && self.is_in_use(cs, s))
    }
    fn has_space(&self, s: &Server) -> bool {
        s.headroom(self.need.priority) >= self.need.bytes
    }
    /// Chooses the server for a chunk's missing replica. One of the `former` servers that still has a replica is preferred,
    /// because it needs only a small resync.
    pub fn choose_joiner(
        &self,
        chunk: ChunkId,
        rule: Rule,
        members: &[CsId],
        former: &[CsId],
        seed: u64,
    ) -> Option<CsId> {
        let mut former = former.iter().copied().filter(|cs| self.can_resync(chunk, rule, members, *cs));
        let Some(chosen) = self.choose(1, rule, members, seed).pop() else { return former.next() };
        let is_as_good = |cs: &CsId| {
            self.is_responsive(&self.servers[cs])
                && self.with(|cached| cached.table.is_at_least_as_good(rule, members, *cs, chosen))
        };
        Some(former.find(is_as_good).unwrap_or(chosen))
    }
    pub fn priority(&self) -> Priority {
        self.need.priority
    }
    /// Whether the server has a former replica of the chunk that may be brought up to date, if it grows by little enough.
    pub fn can_resync(&self, chunk: ChunkId, rule: Rule, members: &[CsId], cs: CsId) -> bool {
        let Some(s) = self.servers.get(&cs).filter(|_| !members.contains(&cs)) else { return false };
        // No other site takes the share of one that has only slow servers.
        let is_usable = if self.sites.count() > 0 { s.is_running(self.cx.now) } else { self.is_responsive(s) };
        let has_space = !self.disks.is_out_of_space(cs);
        if !(is_usable && has_space && self.is_in_use(cs, s) && rule.allows(s.tier())) {
            return false;
        }
        let mut chosen = Vec::from_iter(self.cx.state.has_resync_base(cs, chunk).then_some(cs));
        self.keep_useful(rule, members, rule.min, &mut chosen);
        !chosen.is_empty()
    }
    fn is_responsive(&self, s: &Server) -> bool {
        s.is_running(self.cx.now) && !s.is_slow(self.cx.now)
    }
    /// Returns true unless the server has failed, is being emptied, or lacks a site.
    pub(super) fn is_in_use(&self, cs: CsId, s: &Server) -> bool {
        // A server reports each write that it refuses as an error, but more space would cure that.
        (s.last_error.is_empty() || self.need == SpaceNeed::NOTHING && self.disks.is_out_of_space(cs))
            && s.admin_state.is_in_service()
            && !self.excluded.contains(&cs)
            && self.sites.admits(self.cx, cs)
    }
    /// Returns true if a server has neither registered with this leader nor timed out.
    pub fn has_unregistered_servers(&self) -> bool {
        self.servers.values().any(|s| !s.registered && !s.is_dead(self.cx.now))
    }
    /// Returns the servers that take no replicas under `rule` now but are expected to again without an operator's help.
    /// The `offline` ones count only if the caller `waits_for_offline`.
    pub fn awaited_servers(&self, rule: Rule, offline: &BTreeSet<CsId>, waits_for_offline: bool) -> Vec<CsId> {
        let awaited = self.servers.iter().filter(|(cs, s)| {
            // The capacity and tier of a server that has not reported to this leader are unknown.
            let may_fit = (s.free() > 0 || s.space.capacity == 0) && (s.site.is_none() || rule.allows(s.tier()));
            let may_return = match offline.contains(cs) {
                true => waits_for_offline && s.last_error.is_empty() && s.admin_state.is_in_service(),
                false => self.is_in_use(**cs, s),
            };
            may_fit && !self.is_responsive(s) && may_return
        });
        awaited.map(|(cs, _)| *cs).collect()
    }
    /// Records a move that has not been proposed yet, and reserves space for it.
    pub fn record_move(&self, chunk: ChunkId, to: CsId) {
        self.reserve_bytes(to, self.expected_bytes(chunk));
        let members = self.cx.state.chunk(chunk).map(|record| record.view.members).unwrap_or_default();
        self.cache.moves.borrow_mut().record(self.cx.now, chunk, members.iter().map(|member| member.cs).chain([to]));
    }
    /// Adds a new chunk to the usage in the table. A burst of new chunks would otherwise prefer the same servers until the next
    /// refresh.
    pub fn record_new_chunk(&self, servers: &[CsId]) {
        for (cs, server) in servers.iter().filter_map(|cs| self.servers.get_key_value(cs)) {
            self.reserve_bytes(*cs, (server.space.allocated / server.replicas.max(1)).max(REPLICA_OVERHEAD_BYTES));
        }
    }
    pub fn reserve_bytes(&self, cs: CsId, bytes: u64) {
        self.with(|cached| cached.table.reserve(cs, bytes));
    }
    /// Returns an upper bound for the size of a replica of this chunk, based on the committed file size.
    pub fn replica_bytes(&self, chunk: ChunkId) -> u64 {
        let file = self.cx.state.chunk(chunk).and_then(|c| Some((c.index, self.cx.state.inode(c.ino)?)));
        file.map_or(0, |(index, i)| {
            let log2 = u32::from(i.layout.chunk_log2);
            i.attr.size.saturating_sub(u64::from(index) << log2).min(1 << log2)
        })
    }
    /// Like [`Self::replica_bytes`], but at most twice the average on the members' servers, because the chunk may be sparse.
    fn expected_bytes(&self, chunk: ChunkId) -> u64 {
        let members = self.cx.state.chunk(chunk).into_iter().flat_map(|record| record.view.members);
        let servers = members.filter_map(|member| self.servers.get(&member.cs));
        let average = servers.filter_map(|server| server.space.allocated.checked_div(server.replicas)).max();
        self.replica_bytes(chunk).min(average.map_or(u64::MAX, |average| 2 * average))
    }
    fn is_current<T>(&self, cached: &CachedTable<T>) -> bool {
        self.cx.now.since(cached.at) < REFRESH_INTERVAL && cached.servers == self.servers.len()
    }
    fn cached<T>(&self, table: T) -> CachedTable<T> {
        CachedTable { at: self.cx.now, servers: self.servers.len(), table }
    }
    fn with<T>(&self, f: impl FnOnce(&mut CachedTable) -> T) -> T {
        let mut places = self.cache.table.borrow_mut();
        places.take_if(|cached| !self.is_current(cached));
        f(places.get_or_insert_with(|| self.cached(self.table())))
    }
    pub(super) fn domains(&self) -> Ref<'_, Domains> {
        loop {
            let current = Ref::filter_map(self.cache.domains.borrow(), |cached| {
                cached.as_ref().filter(|cached| self.is_current(cached)).map(|cached| &cached.table)
            });
            match current {
                Ok(domains) => return domains,
                Err(stale) => drop(stale),
            }
            self.cache.domains.replace(Some(self.cached(self.locations().domains())));
        }
    }
    fn table(&self) -> Tiers {
        // Count joining replicas in full. Their servers have reported little of them so far, and concurrent joins would
        // overfill a server.
        let mut coming: BTreeMap<CsId, (u64, u64)> = BTreeMap::new();
        for (c, j) in self.cx.state.joining().filter_map(|c| Some((c, self.cx.state.chunk(c)?.view.joiner?))) {
            let (n, bytes) = coming.entry(j.cs).or_default();
            (*n, *bytes) = (*n + 1, *bytes + self.expected_bytes(c));
        }
        let there = self.servers.iter().filter(|(cs, s)| s.admin_state.is_in_service() && !self.excluded.contains(cs));
        let locations = self.locations();
        let all = there.map(|(cs, s)| {
            // Replica counts change faster than servers report, so extrapolate the usage. A replica that was joining at
            // the time of the report is partly included in it.
            let (n, bytes) = coming.get(cs).copied().unwrap_or_default();
            let (replicas, then) = (self.cx.state.replicas_on(*cs), s.replicas);
            let each = s.space.allocated / then.max(1);
            let new = replicas.saturating_sub(then).saturating_sub(n);
            let used = s.space.allocated.saturating_add(new * each).saturating_add(bytes);
            let used = used.saturating_sub(then.saturating_sub(replicas) * each);
            let server = placement::Server { cs: *cs, capacity: s.space.capacity, used };
            (locations.site_of(*cs, s), s.tier(), server)
        });
        Tiers::new(&all.collect::<Vec<_>>())
    }
}

/// Checks the servers that were chosen for up to `n` more replicas of a chunk on `members`.
fn check_choice(members: &[CsId], chosen: &[CsId], n: usize) {
    invariant!(chosen.len() <= n, "no more servers are chosen than requested: {chosen:?}");
    invariant!(
        chosen.iter().enumerate().all(|(k, cs)| !members.contains(cs) && !chosen[..k].contains(cs)),
        "each replica has its own server: {chosen:?} beside {members:?}"
    );
}

impl ChunkServers {
    pub fn placing<'a>(&'a self, cx: &'a Context) -> Placing<'a> {
        Placing {
            servers: &self.servers,
            cache: &self.placement_cache,
            excluded: &self.leaving,
            sites: self.sites(),
            disks: &self.disks,
            cx,
            need: SpaceNeed::NEW_CHUNK,
        }
    }
    /// Discards the placement table after a change of servers, their capacities or their replicas.
    pub fn invalidate_placement(&mut self) {
        *self.placement_cache.table.get_mut() = None;
    }
    /// Discards the failure domains too, after a change of a server's location or administrative state.
    pub fn invalidate_domains(&mut self) {
        *self.placement_cache.domains.get_mut() = None;
        self.invalidate_placement();
    }
    /// Chooses the server for a replica that takes the place of the one on `old`, which may be in the same failure domain.
    pub fn place_successor(&self, cx: &Context, chunk: ChunkId, old: CsId, seed: u64) -> Option<CsId> {
        let members = cx.state.chunk(chunk)?.view.members;
        let others = Vec::from_iter(members.iter().map(|member| member.cs).filter(|cs| *cs != old));
        let (placing, rule) = (self.placing(cx), cx.rule_of(chunk));
        // Snapshots can make a replica larger than its chunk, and a server that is nearly full would be the next to refuse.
        let needed = 2 * placing.replica_bytes(chunk) + SUCCESSOR_HEADROOM;
        let lacks_space = |cs| self.is_out_of_space(cs) || self.get(cs).is_none_or(|server| server.free() < needed);
        let unsuitable = Vec::from_iter(self.ids().filter(|cs| *cs == old || lacks_space(*cs)));
        let fast = placing.choose_excluding(&unsuitable, 1, rule, &others, seed).pop();
        let successor = fast.or_else(|| placing.choose_slow(&unsuitable, 1, rule, &others, seed).pop())?;
        let [before, after] = [old, successor].map(|cs| [&others[..], &[cs]].concat());
        let keeps_domains =
            placing.missing_domain(rule, &before, &after).is_none() && placing.keeps_min_domains(rule, &before, &after);
        keeps_domains.then_some(successor)
    }
    /// Returns the servers' total deficit in bytes under the root directory's layout.
    pub fn imbalance(&self, cx: &Context) -> u64 {
        let root = cx.state.inode(ROOT).map(|i| i.layout).unwrap_or_default();
        self.placing(cx).total_deficit(cx.rule(&root))
    }
}
