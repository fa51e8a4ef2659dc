//! The chunk map: which chunk is at which index of the file, and where there is none.

use super::{Chunk, ChunkHandler, FileChunks, Ready};
use crate::durability::Unflushed;
use crate::lease::FileLease;
use crate::servers::READ_LEASE_DURATION;
use host::node::Effects;
use std::collections::BTreeMap;
use types::{ChunkId, LeaseEpoch, Nanos, View};
use wire::ToMds;
use wire::meta::ChunkGrant;
use wire::names::MetaError;
use wire::stripes::StripeLocation;

const MAP_RETRY_INTERVAL: Nanos = Nanos::from_millis(500);
/// Number of chunks mapped by one request for a read.
const MAP_AHEAD: u32 = 16;
/// Maximum number of chunks per file that are remembered as holes. Forgetting them only costs another `Map` request.
const HOLES_MAX: usize = 1 << 16;

/// Maximum number of chunks per file that are allocated ahead of their writes.
pub(crate) const ALLOCATIONS_AHEAD_MAX: usize = 32;

/// A chunk map request in flight.
#[derive(Clone, Copy, Debug)]
pub(super) struct Mapping {
    id: u64,
    first: u32,
    count: u32,
    allocate: bool,
    sent_at: Nanos,
}

pub(crate) struct MapReply {
    pub chunks: Result<Vec<ChunkGrant>, MetaError>,
    /// Set if the file has any.
    pub stripes: Option<Vec<StripeLocation>>,
    /// The file has nothing from the requested index up to this one.
    pub hole_end: Option<u32>,
}

/// The result of a chunk map request for the chunks from `index` on.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Mapped {
    Found,
    Allocated { index: u32 },
    Failed { index: u32, error: MetaError },
}

impl FileChunks {
    fn is_absent(&self, index: u32, since: Nanos) -> bool {
        self.absent.get(&index).is_some_and(|queried| *queried >= since) || self.long_hole_at(index, since).is_some()
    }

    fn long_hole_at(&self, index: u32, since: Nanos) -> Option<u32> {
        let (hole, queried) = self.long_hole.as_ref()?;
        (hole.contains(&index) && *queried >= since).then_some(hole.end)
    }

    /// Returns the offset up to which an operation begun at `since` is known to find nothing stored from `offset` on.
    pub fn skip_hole(&self, lease: &FileLease, offset: u64, since: Nanos) -> u64 {
        let log2 = self.chunk_log2();
        let Ok(index) = u32::try_from(offset >> log2) else { return offset };
        let Some(end) = self.long_hole_at(index, since) else { return offset };
        let inherited = lease.base_at(offset).map_or(Some(u64::MAX), |base| self.base_holes.hole_end(base, offset));
        // This client may have allocated chunks since.
        let next = self.mapped.range(index..end).next().map_or(end, |(next, _)| *next);
        offset.max((u64::from(next) << log2).min(inherited.unwrap_or(offset)))
    }
}

impl ChunkHandler<'_> {
    /// Returns whether the chunk at `index` is ready for an operation begun at `since`, and requests whatever is
    /// missing if it is not. The absence of a chunk must be confirmed by the leader after that time, because no chunk
    /// read lease covers a hole (R3).
    pub fn prepare(&mut self, index: u32, allocate: bool, since: Nanos, fx: &mut Effects) -> Ready {
        match self.chunks.get(index) {
            Some(chunk) if chunk.sequencer.is_some() => return Ready::Yes,
            Some(_) => self.query_positions(index, fx),
            None if self.chunks.lost.contains(&index) => return Ready::Lost,
            None if !allocate && self.chunks.is_absent(index, since) => return Ready::Hole,
            None => self.request_map(index, allocate, fx),
        }
        Ready::Wait
    }
    /// Has the leader allocate the chunks of later writes too, if this step has just requested an allocation. They then share
    /// a commit. The replies are ignored: each write maps its chunk in its turn, which then takes only a round trip.
    pub fn allocate_ahead(&mut self, indexes: impl Iterator<Item = u32>, fx: &mut Effects) {
        let (now, Some(epoch)) = (self.env.now(), self.lease.epoch()) else { return };
        let Some(awaited) = self.chunks.mapping.filter(|mapping| mapping.allocate && mapping.sent_at == now) else {
            return;
        };
        for first in indexes.filter(|index| *index != awaited.first) {
            let is_missing = self.chunks.get(first).is_none() && !self.chunks.lost.contains(&first);
            if is_missing
                && self.chunks.allocated_ahead.len() < ALLOCATIONS_AHEAD_MAX
                && self.chunks.allocated_ahead.insert(first)
            {
                let ((session, incarnation), ino, id) =
                    (self.session.identity(), self.lease.ino(), self.env.allocate_id());
                let request = ToMds::Map { session, incarnation, ino, epoch, first, count: 1, allocate: true, id };
                self.session.send(request, now, fx);
            }
        }
    }
    /// Asks the leader to confirm the lease. No chunk read lease covers the file size, or the range beyond it (R3).
    pub fn request_confirmation(&mut self, fx: &mut Effects) {
        self.request_map(0, false, fx);
    }
    /// Notes that a chunk has a joining replica, so that it is mapped even if it is not being accessed.
    pub fn on_join_begun(&mut self, epoch: LeaseEpoch, index: u32) {
        if self.lease.epoch() == Some(epoch) && self.chunks.get(index).is_none() {
            self.chunks.announced_joins.insert(index);
            self.env.resume(self.lease.ino());
        }
    }
    /// Maps the next of those chunks. The leader repeats its notice if the request is lost.
    pub(super) fn map_announced_join(&mut self, fx: &mut Effects) {
        let is_awaited = |mapping: Mapping, now: Nanos| now.since(mapping.sent_at) < MAP_RETRY_INTERVAL;
        while !self.chunks.mapping.is_some_and(|mapping| is_awaited(mapping, self.env.now()))
            && let Some(index) = self.chunks.announced_joins.pop_first()
        {
            if self.chunks.get(index).is_none() {
                self.request_map(index, false, fx);
            }
        }
    }
    /// Requests the chunk map from index `first`, or the allocation of that chunk.
    fn request_map(&mut self, first: u32, allocate: bool, fx: &mut Effects) {
        let (now, id) = (self.env.now(), self.env.allocate_id());
        let Some(epoch) = self.lease.epoch() else { return };
        if self.chunks.mapping.is_some_and(|mapping| now.since(mapping.sent_at) < MAP_RETRY_INTERVAL) {
            return;
        }
        let count = if allocate { 1 } else { MAP_AHEAD };
        self.chunks.mapping = Some(Mapping { id, first, count, allocate, sent_at: now });
        let ((session, incarnation), ino) = (self.session.identity(), self.lease.ino());
        self.session.send(ToMds::Map { session, incarnation, ino, epoch, first, count, allocate, id }, now, fx);
    }
    /// Handles the reply to a map request, unless it is stale. See [`Self::install`] for `needs_ops`.
    pub fn on_mapped(
        &mut self,
        (epoch, id): (LeaseEpoch, u64),
        MapReply { chunks: reply, stripes, hole_end }: MapReply,
        needs_ops: bool,
        unflushed: &mut Unflushed,
    ) -> Option<Mapped> {
        let is_current = self.lease.epoch() == Some(epoch);
        let Mapping { first, count, allocate, sent_at, .. } =
            self.chunks.mapping.take_if(|mapping| mapping.id == id && is_current)?;
        self.env.resume(self.lease.ino());
        self.chunks.allocated_ahead.remove(&first);
        let grants = match reply {
            Ok(grants) => grants,
            Err(error) => return Some(Mapped::Failed { index: first, error }),
        };
        let range = first..hole_end.unwrap_or(first.saturating_add(count));
        self.chunks.confirmed_at = sent_at;
        if let Some(stripes) = stripes {
            self.chunks.stripes.extend(stripes.into_iter().map(|stripe| (stripe.index, stripe)));
            self.chunks.confirmed_until =
                if allocate { self.chunks.confirmed_until } else { sent_at + READ_LEASE_DURATION };
        }
        if !allocate {
            if self.chunks.absent.len() >= HOLES_MAX {
                self.chunks.absent.clear();
            }
            self.chunks.absent.extend((first..first.saturating_add(count)).map(|index| (index, sent_at)));
            if hole_end.is_some() {
                self.chunks.long_hole = Some((range.clone(), sent_at));
            }
        }
        self.install(grants, needs_ops, unflushed);
        unflushed.drop_truncated(range, |id, index| self.chunks.get(index).is_none_or(|chunk| chunk.id != id));
        Some(if allocate { Mapped::Allocated { index: first } } else { Mapped::Found })
    }
    /// Adds chunks to the map. Only the replicas know which shared-writer operations were applied, so with `needs_ops`
    /// they are queried even if the leader knows the last record.
    pub fn install(&mut self, grants: Vec<ChunkGrant>, needs_ops: bool, unflushed: &mut Unflushed) {
        if self.lease.current().is_none() {
            return;
        }
        for ChunkGrant { index, chunk: id, view, last, .. } in grants {
            if self.chunks.mapped.contains_key(&index) {
                continue;
            }
            self.chunks.absent.remove(&index);
            self.chunks.allocated_ahead.remove(&index);
            if view.members.is_empty() {
                self.chunks.lost.insert(index);
                continue;
            }
            self.servers.register_chunk(id, self.lease.ino(), index);
            let chunk = Chunk {
                id,
                view: self.view_for_lease(view),
                sequencer: None,
                known_last: last,
                positions: BTreeMap::new(),
                reported_ops: vec![],
                ops: None,
                queried_at: Nanos::ZERO,
                takeover_requested_at: Nanos::ZERO,
                since: self.env.now(),
                locks: vec![],
                blocks: None,
                full: false,
            };
            self.chunks.mapped.insert(index, Box::new(chunk));
            if let Some(last) = last.filter(|_| !needs_ops) {
                self.start_sequencer(index, last, unflushed);
            }
            self.chunks.update_busy(index);
        }
    }
    /// Removes the joining replica from a reader's view, because only the writer drives a join. Before the leader
    /// commits a join of its own, it waits for readers to return their leases.
    pub(super) fn view_for_lease(&self, view: View) -> View {
        View { joiner: view.joiner.filter(|_| self.lease.is_write()), ..view }
    }

    /// Removes the chunks that lie beyond a new file size, and returns them.
    pub fn truncate(&mut self, size: u64) -> Vec<ChunkId> {
        let first_removed = size.div_ceil(1 << self.chunks.chunk_log2());
        let is_kept = |index: &u32| u64::from(*index) < first_removed;
        let removed: Vec<ChunkId> = self.chunks.mapped.extract_if(.., |i, _| !is_kept(i)).map(|(_, c)| c.id).collect();
        removed.iter().for_each(|chunk| self.servers.unregister_chunk(*chunk));
        self.chunks.busy.retain(is_kept);
        self.chunks.lost.retain(is_kept);
        self.chunks.stripes.retain(|index, _| is_kept(index));
        // Its reply may describe the file as it was before.
        self.chunks.mapping = None;
        self.chunks.allocated_ahead.clear();
        self.chunks.absent.retain(|index, _| is_kept(index));
        self.chunks.long_hole = None;
        removed
    }
    /// Drops the map, which is valid only under the lease.
    pub fn on_lease_ended(&mut self) {
        for chunk in std::mem::take(&mut self.chunks.mapped).into_values() {
            self.servers.unregister_chunk(chunk.id);
        }
        self.chunks.mapping = None;
        self.chunks.allocated_ahead.clear();
        self.chunks.absent.clear();
        self.chunks.long_hole = None;
        self.chunks.announced_joins.clear();
        self.chunks.lost.clear();
        self.chunks.stripes.clear();
        self.chunks.confirmed_until = Nanos::ZERO;
        self.chunks.busy.clear();
    }
}
