//! Finds the files with faulty chunks. A scan visits only the chunks that an index names as suspect, so it costs nothing in a
//! healthy cluster. Each request advances it by one budget, and all clients share the result of a long one.

use super::Facts;
use super::faults::{FileFaults, Needs, Presence};
use std::collections::BTreeMap;
use types::{ChunkId, CsId, Nanos};
use wire::status::ServerError;
use wire::volume::status::Effect;

/// A result is reused for this long per step after the first, while no server changes its state. That bounds the share of the
/// leader's time that scans take.
const REUSE_PER_STEP: Nanos = Nanos::from_millis(100);
const REUSE_MAX: Nanos = Nanos::from_secs(10);
/// A scan that no request has advanced for this long starts again.
const PAUSE_MAX: Nanos = Nanos::from_secs(20);

#[derive(Clone, Copy)]
enum Cursor {
    /// The replicas and shards on the servers that are not up.
    Server(CsId, ChunkId),
    /// Unlike the others, this is the position that was visited last.
    Degraded(usize, ChunkId),
    Unusable(CsId, ChunkId),
    FaultyShard(ChunkId),
    Lost(ChunkId),
    End,
}

pub(super) struct Findings {
    pub servers: BTreeMap<CsId, Presence>,
    pub faults: FileFaults,
}

struct Scan {
    findings: Findings,
    cursor: Cursor,
    steps: u64,
    /// The scan is neither continued nor used from this time on.
    expires: Nanos,
}

#[derive(Default)]
pub(super) struct Scanner(Option<Scan>);

impl Scanner {
    /// Returns `None` if the scan needs more steps.
    pub fn advance(&mut self, facts: &Facts) -> Option<&Findings> {
        let (now, servers) = (facts.cx.now, server_states(facts));
        self.0.take_if(|scan| now >= scan.expires || scan.findings.servers != servers);
        let scan = self.0.get_or_insert_with(|| Scan {
            findings: Findings { servers, faults: FileFaults::default() },
            cursor: Cursor::Server(CsId::NONE, ChunkId::NONE),
            steps: 0,
            expires: now,
        });
        if !scan.has_ended() {
            scan.step(facts);
        }
        scan.has_ended().then_some(&scan.findings)
    }
}

fn server_states(Facts { cx, servers, .. }: &Facts) -> BTreeMap<CsId, Presence> {
    let presence = |cs| match servers.get(cs).filter(|server| !server.is_dead(cx.now)) {
        None => Presence::Down,
        Some(server) if ServerError::of(&server.last_error) == Some(ServerError::DiskFailed) => Presence::Down,
        Some(server) if server.is_running(cx.now) => Presence::Up,
        Some(_) => Presence::Unknown,
    };
    let ids = servers.ids().chain(cx.state.replicas().servers()).chain(cx.state.stripes().servers());
    ids.map(|cs| (cs, presence(cs))).collect()
}

impl Scan {
    fn has_ended(&self) -> bool {
        matches!(self.cursor, Cursor::End)
    }

    fn step(&mut self, facts: &Facts) {
        let mut budget = facts.cx.options.turn_budget;
        while budget > 0 && !self.has_ended() {
            let suspect;
            (suspect, self.cursor) = self.next_suspect(facts);
            if let Some(chunk) = suspect {
                self.findings.examine(facts, chunk);
                budget -= 1;
            }
        }
        let reuse = Nanos(REUSE_PER_STEP.0 * self.steps).min(REUSE_MAX);
        self.expires = facts.cx.now + if self.has_ended() { reuse } else { PAUSE_MAX };
        self.steps += 1;
    }

    /// Returns the chunk or stripe at the cursor, if there is one, and the next position.
    fn next_suspect(&self, facts: &Facts) -> (Option<ChunkId>, Cursor) {
        let (state, start) = (&facts.cx.state, ChunkId::NONE);
        let after = |chunk: ChunkId| ChunkId(chunk.0 + 1);
        match self.cursor {
            Cursor::Server(first, from) => {
                let mut servers = self.findings.servers.range(first..);
                let Some((&cs, _)) = servers.find(|(_, presence)| **presence != Presence::Up) else {
                    return (None, Cursor::Degraded(0, start));
                };
                let shard = state.stripes().shards_on(cs, from).next().map(|(stripe, _)| stripe);
                match state.chunks_on(cs, from).take(1).chain(shard).min() {
                    Some(chunk) => (Some(chunk), Cursor::Server(cs, after(chunk))),
                    None => (None, Cursor::Server(CsId(cs.0 + 1), start)),
                }
            }
            Cursor::Degraded(spare, last) => match state.degraded_after((spare, last)).next() {
                Some((spare, chunk)) => (Some(chunk), Cursor::Degraded(spare, chunk)),
                None => (None, Cursor::Unusable(CsId::NONE, start)),
            },
            Cursor::Unusable(cs, from) => match facts.servers.unusable_from(cs, from).next() {
                Some((cs, chunk)) => (Some(chunk), Cursor::Unusable(cs, after(chunk))),
                None => (None, Cursor::FaultyShard(start)),
            },
            Cursor::FaultyShard(from) => match facts.encoding.next_faulty_stripe(from) {
                Some(stripe) => (Some(stripe), Cursor::FaultyShard(after(stripe))),
                None => (None, Cursor::Lost(start)),
            },
            Cursor::Lost(from) => match state.lost_chunks().range(from..).next() {
                Some(chunk) => (Some(*chunk), Cursor::Lost(after(*chunk))),
                None => (None, Cursor::End),
            },
            Cursor::End => (None, Cursor::End),
        }
    }
}

impl Findings {
    fn examine(&mut self, facts: &Facts, id: ChunkId) {
        let Facts { cx, servers, encoding, .. } = facts;
        let presence =
            |cs: CsId, is_faulty: bool| self.servers.get(&cs).copied().filter(|_| !is_faulty).unwrap_or(Presence::Down);
        let (ino, origin, effect) = if let Some(chunk) = cx.state.chunk(id) {
            // As in the census, an inventory counts only while the server's heartbeats confirm unclean replicas.
            let is_unclean = |cs| servers.is_unusable(cs, id) && servers.get(cs).is_some_and(|s| s.space.unclean > 0);
            let members = chunk.view.members.iter().map(|member| presence(member.cs, is_unclean(member.cs)));
            let needs = Needs { to_read: 1, to_write: chunk.min.into(), wanted: chunk.norm.into() };
            (chunk.ino, id, needs.effect(members))
        } else if let Some(stripe) = cx.state.stripe(id) {
            let shards = stripe.servers().map(|cs| presence(cs, encoding.is_shard_missing(id, cs)));
            let data = stripe.scheme().data.into();
            let needs = Needs { to_read: data, to_write: data, wanted: stripe.shards.len() };
            (stripe.ino, stripe.origin.chunk, needs.effect(shards))
        } else {
            return;
        };
        if let Some(effect) = cx.state.lost_chunks().contains(&id).then_some(Effect::Lost).or(effect) {
            self.faults.add(ino, origin, effect);
        }
    }
}
