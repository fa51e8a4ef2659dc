//! Replica deletion and the trash. The replicas of a deleted chunk hold the last of its content, so they stay hidden in
//! the store until the retention time ends or their space is needed.

use super::Storage;
use crate::work::Work;
use chunk_store::{ChunkStore, StoreError};
use marks::coverage_point;
use replica::state::ReplicaState;
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, NodeId, ReplicaId};
use wire::stripes::shard_number;

/// Maximum number of chunks in the trash, which bounds its memory use.
const CHUNKS_MAX: usize = 1 << 16;
/// The data area grows for the trash only up to 1/N of the capacity, because segment files are never removed.
const GROWTH_LIMIT_DIVISOR: u64 = 50;
/// The data area does not grow for the trash when less than 1/N of the capacity is free.
const LOW_SPACE_DIVISOR: u64 = 5;
/// Maximum number of chunks purged per event loop turn.
const PURGE_BATCH: usize = 64;
const HOUR: i64 = 3_600_000_000_000;

/// An index of the chunks in the store's trash.
#[derive(Default, Debug)]
pub(super) struct Trash {
    /// The deletion time (ns since 1970) and size in bytes of each chunk.
    chunks: BTreeMap<ChunkId, (i64, u64)>,
    by_age: BTreeSet<(i64, ChunkId)>,
    bytes: u64,
    /// An operation has failed for lack of space.
    space_needed: bool,
}

impl Trash {
    pub fn from_store(store: &ChunkStore) -> Trash {
        let mut trash = Trash::default();
        store.trash().for_each(|s| trash.insert(store, s.chunk, s.mtime));
        trash
    }
    pub fn bytes(&self) -> u64 {
        self.bytes
    }
    /// Has the oldest chunk purged in this turn.
    pub fn request_space(&mut self) {
        self.space_needed = true;
    }
    fn insert(&mut self, store: &ChunkStore, chunk: ChunkId, time: i64) {
        let bytes = store.allocated_bytes(chunk) + store.version_bytes(chunk);
        self.chunks.insert(chunk, (time, bytes));
        self.by_age.insert((time, chunk));
        self.bytes += bytes;
    }
}

/// Keeps what tells where a shard, or a chunk over a stripe, belongs. The shard's number replaces the truncation generation.
fn trashed(replica: &ReplicaState, time: i64) -> ReplicaState {
    let state = ReplicaState { ver: replica.ver, ..replica.trashed(time) };
    match replica.is_shard() {
        true => ReplicaState { last: replica.last, truncate_gen: shard_number(replica.replica) as u32, ..state },
        false => state,
    }
}

impl Storage {
    /// Removes a replica, or moves it to the trash if `trashed_at` gives the time (ns since 1970).
    pub fn delete(
        &mut self,
        reply: NodeId,
        chunk: ChunkId,
        replica: ReplicaId,
        trashed_at: Option<i64>,
    ) -> Result<(), StoreError> {
        let work = Work::Delete { reply, chunk, replica };
        let Some((state, time)) = self.store.replica(chunk).zip(trashed_at).map(|(r, time)| (trashed(r, time), time))
        else {
            return self.start(work, |store, ticket, fx| store.remove(ticket, chunk, true, fx));
        };
        self.start(work, |store, ticket, fx| store.patch(ticket, chunk, Some(state), Vec::new(), true, fx))?;
        self.trash.insert(&self.store, chunk, time);
        Ok(())
    }

    pub fn has_trash(&self) -> bool {
        !self.trash.chunks.is_empty()
    }
    /// Purges chunks that have expired or whose space is needed, oldest first. `wall` is the time in ns since 1970, and
    /// `retention_hours` is unknown until a leader has sent the settings.
    pub fn purge_trash(&mut self, wall: i64, retention_hours: Option<u64>) {
        for _ in 0..PURGE_BATCH {
            let Some(&(time, chunk)) = self.trash.by_age.first().filter(|_| !self.store.has_page_backlog()) else {
                return;
            };
            let has_expired = retention_hours.is_some_and(|hours| wall.saturating_sub(time) / HOUR >= hours as i64);
            let should_purge = has_expired || std::mem::take(&mut self.trash.space_needed) || self.is_low_on_space();
            if !should_purge || self.purge(chunk).is_err() {
                return;
            }
        }
    }
    fn is_low_on_space(&self) -> bool {
        let (capacity, taken) = self.capacity_and_used();
        let may_grow = self.trash.bytes <= capacity / GROWTH_LIMIT_DIVISOR
            && capacity.saturating_sub(taken) >= capacity / LOW_SPACE_DIVISOR;
        self.trash.chunks.len() > CHUNKS_MAX || self.store.is_low_on_space() && !may_grow
    }
    /// Permanently removes a chunk from the trash, if present. After a store error it is still there.
    pub fn purge(&mut self, chunk: ChunkId) -> Result<(), StoreError> {
        let Some(&(time, bytes)) = self.trash.chunks.get(&chunk) else { return Ok(()) };
        self.submit(|store, ticket, fx| store.remove(ticket, chunk, false, fx))?;
        coverage_point!("trash.emptied");
        self.trash.chunks.remove(&chunk);
        self.trash.by_age.remove(&(time, chunk));
        self.trash.bytes -= bytes;
        Ok(())
    }
}
