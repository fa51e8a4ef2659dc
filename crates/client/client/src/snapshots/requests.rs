//! The queries to chunk servers. Each goes to one member, and to the next if that refuses, is slow or has corrupt data.
//!
//! A read of a stripe goes to the shard that has its blocks. Any other shard's server has to decode them.

use super::hidden::Fact;
use super::layers::{BitmapId, Chunk, Layers, Place, page_of};
use crate::bitmap::Runs;
use crate::env::{BUSY_TICK, Env};
use crate::op::ClientError;
use crate::servers::{ChunkServers, SlowServers};
use bytes::Bytes;
use host::node::Effects;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use types::{BLOCK, ChunkId, CsId, Nanos, NodeId};
use wire::Refusal;
use wire::file_snapshots::SnapshotId;
use wire::integrity::IntegrityMsg;
use wire::stripes::StripeMsg;
use wire::versions::{Query, SnapshotUsage, VersionData, VersionMsg};

const REQUESTS_MAX: usize = 256;
const BYTES_MAX: u64 = 32 << 20;
/// A query that needs a replica's whole index counts as this many bytes.
const INDEX_QUERY_BYTES: u64 = 1 << 20;
/// The least delay before the next member is asked too.
const HEDGE_DELAY: Nanos = Nanos::from_millis(50);
/// Added to that delay per outstanding byte, because replies queue on this host's link.
const HEDGE_NANOS_PER_BYTE: u64 = 16;
/// The delay doubles each time that all members have been asked, up to this many times.
const DOUBLINGS_MAX: u32 = 4;
/// The delay for a stripe is this many times as long, because decoding loads several servers.
const STRIPE_DELAY_FACTOR: u64 = 4;
/// While reads are decoded, the map is fetched this often, because their shard may have been rebuilt.
const REFRESH_INTERVAL: Nanos = Nanos::from_secs(5);
/// Data that is corrupt on all members counts as lost after this time, in which they can repair each other.
const DATA_LOST_TIMEOUT: Nanos = Nanos::from_secs(10);

/// What a reply is for.
#[derive(Debug)]
pub(super) enum Use {
    /// The chunk starts at `origin`.
    Part {
        job: u64,
        origin: u64,
        runs: Runs,
        limit: u64,
    },
    /// A fact about blocks of a stripe that a chunk over it hides, or could hide.
    Hidden {
        job: u64,
        origin: u64,
        runs: Runs,
        snapshot: u32,
        fact: Fact,
    },
    Bitmap(BitmapId),
}

impl Use {
    pub fn job(&self) -> Option<u64> {
        if let Use::Part { job, .. } | Use::Hidden { job, .. } = self { Some(*job) } else { None }
    }
}

#[derive(Debug)]
pub(super) enum Answer {
    Data(Bytes),
    Runs(Vec<Range<u32>>),
    Usage(Vec<SnapshotUsage>),
}

#[derive(Debug)]
pub(super) struct Request {
    used: Use,
    snapshot: SnapshotId,
    index: u32,
    /// The chunk or the stripe at that index.
    holder: ChunkId,
    is_for_stripe: bool,
    query: Query,
    /// The members that have been asked in this round.
    tried: Vec<CsId>,
    /// The last of them has not replied.
    is_awaited: bool,
    rounds: u32,
    sent_at: Nanos,
    /// The members that cannot serve it, each with the error and the time of its first report.
    failures: BTreeMap<CsId, (ClientError, Nanos)>,
}

impl Request {
    pub fn new(used: Use, snapshot: SnapshotId, index: u32, holder: ChunkId, query: Query) -> Request {
        let (tried, failures, is_for_stripe) = Default::default();
        Request {
            used,
            snapshot,
            index,
            holder,
            is_for_stripe,
            query,
            tried,
            is_awaited: false,
            rounds: 0,
            sent_at: Nanos::ZERO,
            failures,
        }
    }

    fn blocks(&self) -> Option<&[u32]> {
        if let Query::Blocks { blocks, .. } = &self.query { Some(blocks) } else { None }
    }

    fn bytes(&self) -> u64 {
        self.blocks().map_or(INDEX_QUERY_BYTES, |blocks| blocks.len() as u64 * u64::from(BLOCK))
    }
}

#[derive(Debug, Default)]
pub(super) struct Requests {
    all: BTreeMap<u64, Request>,
    bytes: u64,
    slow_servers: SlowServers,
    /// The pages of maps with a stripe whose reads were decoded, and when to fetch them.
    degraded: BTreeSet<(SnapshotId, u32)>,
    refresh_at: Nanos,
}

impl Requests {
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub fn has_capacity(&self) -> bool {
        self.all.len() < REQUESTS_MAX && self.bytes < BYTES_MAX
    }

    pub fn send(
        &mut self,
        request: Request,
        layers: &mut Layers,
        servers: &ChunkServers,
        env: &mut Env,
        fx: &mut Effects,
    ) {
        let id = env.allocate_id();
        self.bytes += request.bytes();
        self.all.insert(id, request);
        self.ask_next(id, layers, servers, env.now(), fx);
        env.wake_within(BUSY_TICK);
    }

    /// Returns false if all members have been asked in this round.
    fn ask_next(&mut self, id: u64, layers: &mut Layers, servers: &ChunkServers, now: Nanos, fx: &mut Effects) -> bool {
        let Some(request) = self.all.get_mut(&id) else { return true };
        (request.sent_at, request.is_awaited) = (now, false);
        let Some(chunk) = layers.holder_mut(request.snapshot, request.index, request.holder) else { return false };
        let first = request.blocks().and_then(|blocks| blocks.first().copied());
        let shard = chunk.geometry.zip(first).map(|(geometry, block)| geometry.shard_of(block));
        let owner = shard.and_then(|shard| chunk.members.get(shard)).map(|member| member.cs);
        // Nearby blocks share one server's cache.
        let start = request.index as usize + first.map_or(0, |block| block as usize >> 8);
        let in_turn = chunk.members.iter().cycle().skip(start % chunk.members.len().max(1)).take(chunk.members.len());
        let rank = |cs: CsId| (self.slow_servers.responsiveness(cs, now), owner != Some(cs), servers.distance(cs));
        let untried = in_turn.filter(|member| member.cs.is_some() && !request.tried.contains(&member.cs));
        let Some(member) = untried.min_by_key(|member| rank(member.cs)) else { return false };
        request.tried.push(member.cs);
        (request.is_awaited, request.is_for_stripe) = (true, chunk.geometry.is_some());
        let query = request.query.clone();
        let message = if request.is_for_stripe {
            let is_degraded = owner.is_some_and(|owner| owner != member.cs || request.failures.contains_key(&owner));
            self.degraded.extend(is_degraded.then(|| (request.snapshot, page_of(request.index))));
            let servers = chunk.members.iter().map(|member| member.cs).collect();
            StripeMsg::Query { stripe: chunk.id, servers, is_degraded, id, query }.into()
        } else {
            VersionMsg::Query { chunk: chunk.id, replica: member.replica(), id, query }.into()
        };
        fx.send.push((NodeId::Cs(member.cs), message));
        true
    }

    /// Returns the result of a request that has ended.
    pub fn on_reply(
        &mut self,
        cs: CsId,
        message: VersionMsg,
        layers: &mut Layers,
        servers: &ChunkServers,
        now: Nanos,
        fx: &mut Effects,
    ) -> Option<(Use, Result<Answer, ClientError>)> {
        self.slow_servers.note_reply(cs);
        let (id, error) = match message {
            VersionMsg::Data(VersionData { chunk, id, crcs, payload }) => {
                let blocks = self.all.get(&id)?.blocks().filter(|blocks| blocks.len() == crcs.len())?;
                let Some(bad) = checksum::crc32c_of_blocks(&payload, BLOCK)
                    .iter()
                    .zip(&crcs)
                    .position(|(found, stored)| found != stored)
                else {
                    return self.finish(id, Ok(Answer::Data(payload)));
                };
                let report = IntegrityMsg::SuspectedCorruption { chunk, offset: blocks[bad] * BLOCK, length: BLOCK };
                fx.send.push((NodeId::Cs(cs), wire::Msg::Integrity(report)));
                (id, Some(ClientError::DataLost))
            }
            VersionMsg::Runs { id, runs, .. } => return self.finish(id, Ok(Answer::Runs(runs))),
            VersionMsg::Usage { id, usage, .. } => return self.finish(id, Ok(Answer::Usage(usage))),
            VersionMsg::Deleted { id, .. } => (id, Some(ClientError::SnapshotDeleted)),
            VersionMsg::Refused { id, refusal: Refusal::BadCrc | Refusal::Failed, .. } => {
                (id, Some(ClientError::DataLost))
            }
            VersionMsg::Refused { id, refusal, .. } => {
                let request = self.all.get(&id)?;
                let holder = layers.holder_mut(request.snapshot, request.index, request.holder);
                if let Some(chunk) = holder.filter(|_| refusal == Refusal::NoReplica && !request.is_for_stripe) {
                    chunk.members.retain(|member| member.cs != cs);
                }
                (id, None)
            }
            _ => return None,
        };
        let request = self.all.get_mut(&id)?;
        error.into_iter().for_each(|error| _ = request.failures.entry(cs).or_insert((error, now)));
        // The map is fetched again after each round, so other members would be known by now.
        let members = layers.holder_mut(request.snapshot, request.index, request.holder).filter(|_| request.rounds > 1);
        let is_final = |cs: CsId| match request.failures.get(&cs) {
            Some((ClientError::DataLost, since)) => now.since(*since) >= DATA_LOST_TIMEOUT,
            other => other.is_some() || !cs.is_some(),
        };
        if let Some(error) = error.filter(|_| members.is_some_and(|chunk| chunk.members.iter().all(|m| is_final(m.cs))))
        {
            return self.finish(id, Err(error));
        } else if request.is_awaited && request.tried.last() == Some(&cs) {
            self.ask_next(id, layers, servers, now, fx);
        }
        None
    }

    pub fn finish(
        &mut self,
        id: u64,
        result: Result<Answer, ClientError>,
    ) -> Option<(Use, Result<Answer, ClientError>)> {
        let request = self.all.remove(&id)?;
        self.bytes -= request.bytes();
        Some((request.used, result))
    }

    pub fn on_server_reset(
        &mut self,
        cs: CsId,
        layers: &mut Layers,
        servers: &ChunkServers,
        now: Nanos,
        fx: &mut Effects,
    ) {
        self.slow_servers.note_overdue(cs, now);
        let waiting = self.all.iter().filter(|(_, request)| request.is_awaited && request.tried.last() == Some(&cs));
        for id in Vec::from_iter(waiting.map(|(id, _)| *id)) {
            self.ask_next(id, layers, servers, now, fx);
        }
    }

    /// Repeats the requests that are overdue. Returns the pages of chunk maps that may be outdated.
    pub fn tick(
        &mut self,
        layers: &mut Layers,
        servers: &ChunkServers,
        now: Nanos,
        fx: &mut Effects,
    ) -> BTreeSet<(SnapshotId, u32)> {
        let delay = HEDGE_DELAY.0 + HEDGE_NANOS_PER_BYTE * self.bytes;
        // A request that every member has refused waits only for the map.
        let factor =
            |request: &Request| if request.is_for_stripe && request.is_awaited { STRIPE_DELAY_FACTOR } else { 1 };
        let overdue = self
            .all
            .iter()
            .filter(|(_, request)| now.since(request.sent_at).0 >= (delay * factor(request)) << request.rounds);
        let mut outdated = BTreeSet::new();
        if now >= self.refresh_at && !self.degraded.is_empty() {
            (outdated, self.refresh_at) = (std::mem::take(&mut self.degraded), now + REFRESH_INTERVAL);
        }
        for id in Vec::from_iter(overdue.map(|(id, _)| *id)) {
            let silent = self.all.get(&id).and_then(|request| request.tried.last().filter(|_| request.is_awaited));
            silent.into_iter().for_each(|cs| self.slow_servers.note_overdue(*cs, now));
            if !self.ask_next(id, layers, servers, now, fx)
                && let Some(request) = self.all.get_mut(&id)
            {
                outdated.insert((request.snapshot, page_of(request.index)));
                request.tried.clear();
                request.rounds = DOUBLINGS_MAX.min(request.rounds + 1);
                self.ask_next(id, layers, servers, now, fx);
            }
        }
        outdated
    }

    /// Removes the requests whose chunk or stripe has been replaced, and those for which it is lost or unmapped, which get true.
    pub fn cancel_outdated(&mut self, snapshot: SnapshotId, layers: &Layers) -> Vec<(Use, bool)> {
        let is_lost = |request: &Request| match layers
            .get(snapshot)
            .filter(|_| request.snapshot == snapshot)?
            .place(request.index)
        {
            Place::Stored { chunk, stripe } => {
                match chunk.into_iter().chain(stripe).find(|holder| holder.id == request.holder) {
                    Some(Chunk { is_lost, .. }) => is_lost.then_some(true),
                    None => Some(false),
                }
            }
            Place::Hole { .. } => Some(true),
            Place::Unknown => (snapshot.id == SnapshotId::STRIPES).then_some(false),
        };
        let lost = self.remove(|request| is_lost(request) == Some(true)).into_iter().map(|used| (used, true));
        lost.chain(self.remove(|request| is_lost(request).is_some()).into_iter().map(|used| (used, false))).collect()
    }

    pub fn cancel(&mut self, snapshot: SnapshotId) -> Vec<Use> {
        self.remove(|request| request.snapshot == snapshot)
    }

    pub fn retain(&mut self, is_needed: impl Fn(&Use) -> bool) {
        self.remove(|request| !is_needed(&request.used));
    }

    fn remove(&mut self, is_removed: impl Fn(&Request) -> bool) -> Vec<Use> {
        let removed =
            Vec::from_iter(self.all.extract_if(.., |_, request| is_removed(request)).map(|(_, request)| request));
        self.bytes -= removed.iter().map(Request::bytes).sum::<u64>();
        removed.into_iter().map(|request| request.used).collect()
    }
}
