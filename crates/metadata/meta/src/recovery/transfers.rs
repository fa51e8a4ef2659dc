//! Limits the replicas that are being copied to and from each disk and each host. The total therefore grows with the cluster.

use super::sizes;
use super::space_budget::Incoming;
use crate::context::Context;
use crate::servers::ChunkServers;
use meta_state::ChunkRecord;
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, CsId};

/// Enough to keep a disk busy between two sweeps, with large replicas or with small ones.
const TO_DISK: Load = Load { joins: 32, bytes: 512 << 20 };
/// Higher, because the planner cannot choose the source.
const FROM_DISK: Load = Load { joins: 32, bytes: 1 << 30 };
/// For each direction of a host's link.
const PER_LINK: Load = Load { joins: 128, bytes: 2 << 30 };
/// Every sweep of the leader visits all joins.
const JOINS_MAX: u64 = 1024;
/// A resync is expected to copy this part of a replica.
const RESYNC_DIVISOR: u64 = 4;

/// The reason why a chunk gets another replica.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reason {
    /// A write waits, because a member that the chunk cannot spare is full.
    FullMember,
    /// The chunk has too few usable replicas.
    Repair,
    /// One of its replicas should move to another server.
    Move,
}

impl Reason {
    /// Moves leave a quarter of every limit to repairs.
    fn share_of(self, limit: u64) -> u64 {
        if self == Reason::Move { limit / 4 * 3 } else { limit }
    }
}

#[derive(Clone, Copy, Default)]
struct Load {
    joins: u64,
    bytes: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Resource<'a> {
    ToDisk(CsId),
    FromDisk(CsId),
    ToHost(&'a str),
    FromHost(&'a str),
}

impl Resource<'_> {
    fn limit(self) -> Load {
        match self {
            Resource::ToDisk(_) => TO_DISK,
            Resource::FromDisk(_) => FROM_DISK,
            Resource::ToHost(_) | Resource::FromHost(_) => PER_LINK,
        }
    }
}

/// The joins that are running or planned.
pub(super) struct Transfers<'a> {
    cx: &'a Context,
    servers: &'a ChunkServers,
    chunks: BTreeSet<ChunkId>,
    loads: BTreeMap<Resource<'a>, Load>,
}

impl<'a> Transfers<'a> {
    /// `proposed` are the joins that the replicated state may not have yet. All joins are also recorded as `incoming`.
    pub fn new(
        cx: &'a Context,
        servers: &'a ChunkServers,
        proposed: &[(ChunkId, CsId)],
        incoming: &mut Incoming,
    ) -> Transfers<'a> {
        let mut transfers = Transfers { cx, servers, chunks: BTreeSet::new(), loads: BTreeMap::new() };
        let running = cx.state.joining().map(|chunk| (chunk, None));
        for (chunk, to) in running.chain(proposed.iter().map(|(chunk, to)| (*chunk, Some(*to)))) {
            if let Some(record) = cx.state.chunk(chunk)
                && let Some(to) = to.or(record.view.joiner.map(|joiner| joiner.cs))
            {
                transfers.add(chunk, &record, to);
                incoming.record(cx.now, to, chunk, || sizes::upper_bound(cx, servers, chunk, &record));
            }
        }
        incoming.expire(cx, servers);
        transfers
    }

    pub fn len(&self) -> usize {
        self.chunks.len()
    }

    pub fn contains(&self, chunk: ChunkId) -> bool {
        self.chunks.contains(&chunk)
    }

    pub fn is_full(&self, why: Reason) -> bool {
        self.chunks.len() as u64 >= why.share_of(JOINS_MAX)
    }

    /// Whether a join of the chunk on the server `to` may start.
    pub fn admits(&self, record: &ChunkRecord, to: CsId, why: Reason) -> bool {
        let has_capacity = |resource: Resource| {
            let (load, limit) = (self.loads.get(&resource).copied().unwrap_or_default(), resource.limit());
            load.joins < why.share_of(limit.joins) && load.bytes < why.share_of(limit.bytes)
        };
        !self.is_full(why) && self.resources(record, to).all(has_capacity)
    }

    pub fn add(&mut self, chunk: ChunkId, record: &ChunkRecord, to: CsId) {
        if !self.chunks.insert(chunk) {
            return;
        }
        let bytes = self.expected_bytes(chunk, record, to);
        for resource in self.resources(record, to) {
            let load = self.loads.entry(resource).or_default();
            *load = Load { joins: load.joins + 1, bytes: load.bytes + bytes };
        }
    }

    fn source(&self, record: &ChunkRecord) -> Option<CsId> {
        sizes::source(self.cx, self.servers, record).map(|member| member.cs)
    }

    fn resources(&self, record: &ChunkRecord, to: CsId) -> impl Iterator<Item = Resource<'a>> + use<'a> {
        let (servers, from) = (self.servers, self.source(record));
        let host = |cs: CsId| servers.get(cs).map(|server| server.host.as_str());
        let hosts = from.and_then(host).zip(host(to)).filter(|(from, to)| from != to);
        let links = hosts.into_iter().flat_map(|(from, to)| [Resource::FromHost(from), Resource::ToHost(to)]);
        [Resource::ToDisk(to)].into_iter().chain(from.map(Resource::FromDisk)).chain(links)
    }

    /// The leader does not know how sparse a replica is, except on average.
    fn expected_bytes(&self, chunk: ChunkId, record: &ChunkRecord, to: CsId) -> u64 {
        let state = &self.cx.state;
        let average = |cs: CsId| Some(self.servers.get(cs)?.space.allocated / state.replicas_on(cs).max(1));
        let most = self.source(record).and_then(average).map_or(u64::MAX, |average| 2 * average);
        let bytes = self.servers.placing(self.cx).replica_bytes(chunk).min(most);
        if state.has_resync_base(to, chunk) { bytes / RESYNC_DIVISOR } else { bytes }
    }
}
