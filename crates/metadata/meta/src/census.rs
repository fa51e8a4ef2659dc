//! Counts chunks by state. A member whose server is down stays in the view until a write drops it, so the state of a chunk
//! also depends on which servers can be reached.
//!
//! The servers fall into three groups: reachable, awaited and offline. A count walks the index entries of the two
//! smaller groups, over several turns if needed. All other chunks are entirely on the largest group.
//!
//! With strict domains, the reachable members of a chunk must also be in enough hosts or racks. The index does not tell that, so
//! the count then reads the record of each chunk that has both enough reachable members and an unreachable one.

use crate::budget::{Budget, ENTRIES_PER_UNIT};
use crate::context::Context;
use crate::servers::{ChunkServers, servers_of};
use meta_state::{Redundancy, State};
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, CsId, Incarnation, Nanos};
use wire::settings::STRICT_DOMAINS;

/// How long the result of a count that took several turns is reused, if no server has changed its state.
const RESULT_TTL: Nanos = Nanos::from_secs(2);
const REACHABLE: usize = 0;
/// Unreachable, but not declared offline yet.
const AWAITED: usize = 1;
const OFFLINE: usize = 2;

/// The members of a chunk in each group of servers.
type MemberCounts = [u8; 3];

/// Every chunk is counted in exactly one state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Census {
    pub healthy: u64,
    /// The only replicas that these lack are on servers that are expected back.
    pub standby: u64,
    pub degraded: u64,
    /// These have only the minimum number of replicas that a write needs.
    pub urgent: u64,
    pub blocked: u64,
    pub offline: u64,
    /// Chunks of any state with exactly one reachable replica. These are also counted in one of the other fields.
    pub single: u64,
}

impl Census {
    /// Returns the census of a cluster in which all servers can be reached.
    pub fn of_views(state: &State) -> Census {
        let mut census = Census::default();
        state.replicas().redundancies().for_each(|(r, chunks)| census.add(r, [r.members, 0, 0], chunks));
        census
    }

    pub fn total(&self) -> u64 {
        self.healthy + self.standby + self.degraded + self.urgent + self.blocked + self.offline
    }

    fn add(&mut self, redundancy: Redundancy, members: MemberCounts, chunks: u64) {
        *match members[REACHABLE] {
            0 => &mut self.offline,
            n if n < redundancy.min => &mut self.blocked,
            n if n >= redundancy.norm => &mut self.healthy,
            n if n + members[AWAITED] >= redundancy.norm => &mut self.standby,
            n if n == redundancy.min => &mut self.urgent,
            _ => &mut self.degraded,
        } += chunks;
        self.single += if members[REACHABLE] == 1 { chunks } else { 0 };
    }
}

/// The states of the servers that a count is based on.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Servers {
    groups: [BTreeSet<CsId>; 3],
    /// Reachable servers with unclean replicas. Those may lack acknowledged writes, so they count as awaited until they are
    /// verified.
    unclean: BTreeSet<CsId>,
}

impl Servers {
    fn of(cx: &Context, registry: &ChunkServers) -> Servers {
        let (offline, mut servers) =
            (registry.offline(cx), Servers { groups: Default::default(), unclean: BTreeSet::new() });
        for cs in cx.state.replicas().servers() {
            let group = match registry.is_running(cx, cs) {
                true => REACHABLE,
                false if offline.contains(&cs) => OFFLINE,
                false => AWAITED,
            };
            servers.groups[group].insert(cs);
            // An inventory can be out of date, so it counts only while the server's heartbeats confirm unclean replicas.
            let is_unclean = group == REACHABLE && registry.get(cs).is_some_and(|s| s.space.unclean > 0);
            servers.unclean.extend(is_unclean.then_some(cs));
        }
        servers
    }
}

/// Where a count continues.
#[derive(Clone, Copy, Debug)]
enum Cursor {
    Index(ChunkId),
    Unclean(CsId, ChunkId),
    Lost(ChunkId),
    End,
}

/// A count in progress. Chunks that change meanwhile may be counted in their old or new state.
#[derive(Debug)]
struct Count {
    servers: Servers,
    largest: usize,
    cursor: Cursor,
    /// Corrections to the assumption that every chunk is entirely on the largest group.
    moved: BTreeMap<(Redundancy, MemberCounts), i64>,
    /// The chunks among those that are blocked, because their reachable members share a host or rack.
    lacking_domains: BTreeMap<(Redundancy, MemberCounts), i64>,
}

impl Count {
    fn new(state: &State, servers: Servers) -> Count {
        let replicas = |group: &usize| servers.groups[*group].iter().map(|cs| state.replicas_on(*cs)).sum::<u64>();
        let largest = [OFFLINE, AWAITED, REACHABLE].into_iter().max_by_key(replicas).unwrap_or(REACHABLE);
        Count {
            servers,
            largest,
            cursor: Cursor::Index(ChunkId::NONE),
            moved: BTreeMap::new(),
            lacking_domains: BTreeMap::new(),
        }
    }

    /// Continues until the budget is spent. Returns the result at the end.
    fn step(&mut self, cx: &Context, registry: &ChunkServers, budget: &mut Budget) -> Option<Census> {
        let state = &cx.state;
        while !budget.is_spent() {
            self.cursor = match self.cursor {
                Cursor::Index(from) => self.walk_index(cx, registry, from, budget),
                Cursor::Unclean(cs, chunk) => match registry.unusable_from(cs, chunk).next() {
                    Some((cs, chunk)) if self.servers.unclean.contains(&cs) => {
                        budget.charge(1);
                        if !state.lost_chunks().contains(&chunk) {
                            self.correct(state, chunk, Some(cs), |cs| registry.is_unusable(cs, chunk));
                        }
                        Cursor::Unclean(cs, ChunkId(chunk.0 + 1))
                    }
                    Some((cs, _)) => Cursor::Unclean(CsId(cs.0 + 1), ChunkId::NONE),
                    None => Cursor::Lost(ChunkId::NONE),
                },
                Cursor::Lost(from) => state.lost_chunks().range(from..).next().map_or(Cursor::End, |chunk| {
                    budget.charge(1);
                    self.correct(state, *chunk, None, |_| true);
                    Cursor::Lost(ChunkId(chunk.0 + 1))
                }),
                Cursor::End => return Some(self.result(state)),
            };
        }
        None
    }

    fn walk_index(&mut self, cx: &Context, registry: &ChunkServers, from: ChunkId, budget: &mut Budget) -> Cursor {
        let walked = [(self.largest + 1) % 3, (self.largest + 2) % 3];
        let is_strict = cx.setting(&STRICT_DOMAINS) == 1;
        let mut overlaps = cx.state.replicas().overlaps(walked.map(|group| &self.servers.groups[group]), from);
        let mut entries = 0;
        while entries < budget.left() * ENTRIES_PER_UNIT
            && let Some(overlap) = overlaps.next()
        {
            let redundancy = overlap.redundancy;
            let mut members = [redundancy.members - overlap.members_on[0] - overlap.members_on[1]; 3];
            (members[walked[0]], members[walked[1]]) = overlap.members_on.into();
            self.move_chunk(redundancy, self.on_largest(redundancy), members);
            entries += 1;
            if is_strict && redundancy.min > 1 && (redundancy.min..redundancy.members).contains(&members[REACHABLE]) {
                entries += ENTRIES_PER_UNIT;
                if self.lacks_domains(cx, registry, overlap.chunk) {
                    *self.lacking_domains.entry((redundancy, members)).or_default() += 1;
                }
            }
        }
        budget.charge(entries / ENTRIES_PER_UNIT);
        overlaps.next().map_or(Cursor::Unclean(CsId::default(), ChunkId::NONE), |next| Cursor::Index(next.chunk))
    }

    /// Whether the chunk's reachable members are in too few failure domains. If one of them is unusable, [`Self::correct`] decides.
    fn lacks_domains(&self, cx: &Context, registry: &ChunkServers, chunk: ChunkId) -> bool {
        let Some(record) = cx.state.chunk(chunk).filter(|_| !cx.state.lost_chunks().contains(&chunk)) else {
            return false;
        };
        let members = servers_of(&record.view);
        let reachable =
            Vec::from_iter(members.iter().copied().filter(|cs| self.servers.groups[REACHABLE].contains(cs)));
        !reachable.iter().any(|cs| self.servers.unclean.contains(cs) && registry.is_unusable(*cs, chunk))
            && registry.placing(cx).lacks_domains(cx.rule_of(chunk), &members, &reachable, None)
    }

    /// Counts the chunk's reachable members that are unusable as awaited. If `first` is given, only those on servers with
    /// unclean replicas count, and the chunk is corrected only if `first` is the lowest of these.
    fn correct(&mut self, state: &State, chunk: ChunkId, first: Option<CsId>, is_unusable: impl Fn(CsId) -> bool) {
        let Some(record) = state.chunk(chunk) else { return };
        let on = |servers: &BTreeSet<CsId>| {
            record.view.members.iter().map(|m| m.cs).filter(|cs| servers.contains(cs)).collect()
        };
        let members: [Vec<CsId>; 3] = self.servers.groups.each_ref().map(on);
        let counts = |cs: &CsId| is_unusable(*cs) && (first.is_none() || self.servers.unclean.contains(cs));
        let unusable: Vec<CsId> = members[REACHABLE].iter().copied().filter(counts).collect();
        if first.is_none() || unusable.iter().min() == first.as_ref() {
            let (before, n) = (members.map(|servers| servers.len() as u8), unusable.len() as u8);
            let after = [before[REACHABLE] - n, before[AWAITED] + n, before[OFFLINE]];
            self.move_chunk(Redundancy::of(&record), before, after);
        }
    }

    fn on_largest(&self, redundancy: Redundancy) -> MemberCounts {
        std::array::from_fn(|group| if group == self.largest { redundancy.members } else { 0 })
    }

    fn move_chunk(&mut self, redundancy: Redundancy, from: MemberCounts, to: MemberCounts) {
        *self.moved.entry((redundancy, from)).or_default() -= 1;
        *self.moved.entry((redundancy, to)).or_default() += 1;
    }

    fn result(&self, state: &State) -> Census {
        let mut counts = self.moved.clone();
        for (redundancy, chunks) in state.replicas().redundancies() {
            *counts.entry((redundancy, self.on_largest(redundancy))).or_default() += chunks.cast_signed();
        }
        let mut census = Census::default();
        for (key, chunks) in &self.lacking_domains {
            *counts.entry(*key).or_default() -= chunks;
            census.blocked += chunks.cast_unsigned();
        }
        counts
            .into_iter()
            .for_each(|((redundancy, members), n)| census.add(redundancy, members, n.max(0).cast_unsigned()));
        census
    }
}

/// The leader's count in progress, and the status requests that wait for one.
#[derive(Debug, Default)]
pub(crate) struct Counting {
    running: Option<Count>,
    latest: Option<(Servers, Nanos, Census)>,
    requests: BTreeSet<StatusRequest>,
    /// Requests that arrived after a server changed its state, and need the next count.
    later_requests: BTreeSet<StatusRequest>,
}

/// A client and the id of its request.
pub(crate) type StatusRequest = (Incarnation, u64);

impl Counting {
    /// Returns the census if it is available in this turn. Otherwise a count continues in the background.
    pub fn current(&mut self, cx: &Context, registry: &ChunkServers, budget: &mut Budget) -> Option<Census> {
        let servers = Servers::of(cx, registry);
        let is_recent = |(of, at, _): &&(Servers, Nanos, Census)| *of == servers && cx.now.since(*at) < RESULT_TTL;
        if let Some((.., census)) = self.latest.as_ref().filter(is_recent) {
            return Some(*census);
        }
        if self.running.is_some() {
            return None;
        }
        let mut count = Count::new(&cx.state, servers);
        let census = count.step(cx, registry, budget);
        self.running = census.is_none().then_some(count);
        census
    }

    /// Returns the census for a status request, or keeps the request until the end of a count.
    pub fn request(
        &mut self,
        cx: &Context,
        registry: &ChunkServers,
        budget: &mut Budget,
        request: StatusRequest,
    ) -> Option<Census> {
        if !cx.is_leader() {
            // Only the leader receives heartbeats, so a follower cannot report any chunk as healthy.
            return Some(Census { healthy: 0, ..Census::of_views(&cx.state) });
        }
        let census = self.current(cx, registry, budget);
        if census.is_none() {
            let is_counted = self.running.as_ref().is_some_and(|count| count.servers == Servers::of(cx, registry));
            if is_counted { &mut self.requests } else { &mut self.later_requests }.insert(request);
        }
        census
    }

    /// Continues the count in progress. Returns the requests that can be answered now.
    pub fn resume(
        &mut self,
        cx: &Context,
        registry: &ChunkServers,
        budget: &mut Budget,
    ) -> Vec<(StatusRequest, Census)> {
        let Some(census) = self.running.as_mut().and_then(|count| count.step(cx, registry, budget)) else {
            return vec![];
        };
        let Counting { running, requests, later_requests, .. } = std::mem::take(self);
        self.latest = running.map(|count| (count.servers, cx.now, census));
        let later = later_requests
            .into_iter()
            .filter_map(|request| Some((request, self.request(cx, registry, budget, request)?)));
        requests.into_iter().map(|request| (request, census)).chain(later).collect()
    }
}
