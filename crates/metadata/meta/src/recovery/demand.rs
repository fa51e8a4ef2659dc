//! The space that the least protected chunks still need. Other chunks must leave it to them.

use super::space_budget::Request;
use crate::context::Context;
use crate::servers::{ChunkServers, Priority};
use std::collections::BTreeMap;
use types::CsId;

/// A count of up to this many chunks takes less than a second, so repairs can wait for it.
const QUICK_COUNT_MAX: u64 = 8192;

/// The result of one count of the chunks that need repair.
#[derive(Clone, Debug, Default)]
pub(super) struct Demand {
    /// The bytes of the chunks for which a server has space, by the number of their failure domains.
    bytes: BTreeMap<usize, u64>,
    /// The same for the chunks for which no server has space.
    unplaced_bytes: BTreeMap<usize, u64>,
    /// The servers that were running and staying when the count began, with their headroom at that time.
    available: BTreeMap<CsId, u64>,
    /// The degraded chunks with one member at that time.
    single: u64,
}

fn available(cx: &Context, servers: &ChunkServers) -> impl Iterator<Item = CsId> {
    let running = servers.iter().filter(|(cs, server)| server.is_running(cx.now) && !servers.is_leaving(**cs));
    running.map(|(cs, _)| *cs)
}

fn headroom(servers: &ChunkServers, cs: CsId) -> u64 {
    servers.get(cs).map_or(0, |server| server.headroom(Priority::BelowMinimum))
}

fn single(cx: &Context) -> u64 {
    let redundancies = cx.state.replicas().redundancies();
    redundancies
        .filter(|(redundancy, _)| redundancy.members == 1 && redundancy.norm > 1)
        .map(|(_, chunks)| chunks)
        .sum()
}

impl Demand {
    pub fn begin(cx: &Context, servers: &ChunkServers) -> Demand {
        let available = available(cx, servers).map(|cs| (cs, headroom(servers, cs))).collect();
        Demand { available, single: single(cx), ..Demand::default() }
    }

    pub fn add(&mut self, request: &Request, has_space: bool) {
        let bytes = if has_space { &mut self.bytes } else { &mut self.unplaced_bytes };
        *bytes.entry(request.protection).or_default() += request.bytes();
    }

    /// Returns the most space that one server has gained since the count began.
    fn freed_bytes(&self, servers: &ChunkServers) -> u64 {
        self.available.iter().map(|(cs, before)| headroom(servers, *cs).saturating_sub(*before)).max().unwrap_or(0)
    }

    /// Whether servers have come or gone since the count began, and a new count would end soon.
    pub fn is_worth_recounting(&self, cx: &Context, servers: &ChunkServers) -> bool {
        let on_leaving: u64 = servers.leaving().map(|cs| cx.state.replicas_on(cs)).sum();
        let to_repair = on_leaving + cx.state.degraded().len() as u64;
        let on_dead = || -> u64 {
            servers.ids().filter(|cs| servers.is_going_offline(cx, *cs)).map(|cs| cx.state.replicas_on(cs)).sum()
        };
        (1..=QUICK_COUNT_MAX).contains(&to_repair)
            && !available(cx, servers).eq(self.available.keys().copied())
            && to_repair + on_dead() <= QUICK_COUNT_MAX
    }

    /// Returns what the other chunks must leave, given this finished count and the one that is `running`.
    pub fn held_back(&self, cx: &Context, servers: &ChunkServers, running: &Demand) -> HeldBack {
        let mut bytes = self.bytes.clone();
        for (protection, found) in &running.bytes {
            let known = bytes.entry(*protection).or_default();
            *known = (*known).max(*found);
        }
        // Only the next count can tell whether these chunks fit into the space that has been freed.
        for (protection, unplaced) in &self.unplaced_bytes {
            *bytes.entry(*protection).or_default() += self.freed_bytes(servers).min(*unplaced);
        }
        let uncounted = match self.is_worth_recounting(cx, servers) {
            true => u64::MAX,
            false => single(cx).saturating_sub(self.single) * types::Layout::default().chunk_bytes(),
        };
        let least_protected = bytes.entry(1).or_default();
        *least_protected = least_protected.saturating_add(uncounted);
        HeldBack(bytes)
    }
}

/// The bytes that chunks need, by the number of their failure domains.
#[derive(Debug, Default)]
pub(super) struct HeldBack(BTreeMap<usize, u64>);

impl HeldBack {
    /// Returns the bytes that a chunk in this many failure domains must leave on the server that it is copied to.
    pub fn from(&self, protection: usize) -> u64 {
        self.0.range(..protection).fold(0, |sum, (_, bytes)| sum.saturating_add(*bytes))
    }
}
