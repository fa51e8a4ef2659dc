//! Replica deletion and the trash. The replicas of a deleted chunk hold the last of its content, so they stay hidden in
//! the store until the retention time ends or their space is needed.

use crate::server::{ChunkServer, Work};
use chunk_store::{ChunkStore, StoreError, Ticket};
use host::node::Effects;
use marks::mark;
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, Nanos, NodeId, ReplicaId, Term};
use wire::settings::TRASH_HOURS;
use wire::{CsToMds, Msg};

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
pub(crate) struct Trash {
    /// The deletion time (ns since 1970) and size in bytes of each chunk.
    chunks: BTreeMap<ChunkId, (i64, u64)>,
    by_age: BTreeSet<(i64, ChunkId)>,
    pub bytes: u64,
    /// An operation has failed for lack of space.
    pub space_needed: bool,
}

impl Trash {
    pub fn from_store(store: &ChunkStore) -> Trash {
        let mut trash = Trash::default();
        store.trash().for_each(|s| trash.insert(store, s.chunk, s.mtime));
        trash
    }
    fn insert(&mut self, store: &ChunkStore, chunk: ChunkId, time: i64) {
        let bytes = store.allocated(chunk).iter().map(|r| u64::from(r.1)).sum();
        self.chunks.insert(chunk, (time, bytes));
        self.by_age.insert((time, chunk));
        self.bytes += bytes;
    }
}

impl ChunkServer {
    /// Deletes exactly the given replica. If it is absent, the deletion is confirmed at once.
    pub(crate) fn delete(
        &mut self,
        now: Nanos,
        reply: NodeId,
        (chunk, copy): (ChunkId, ReplicaId),
        term: Term,
        trash: bool,
        fx: &mut Effects,
    ) {
        // The replica's promised epoch preserves the newest term across restarts.
        let newest = self.store.replica(chunk).map_or(term, |c| c.promised.term()).max(self.mds_link.term);
        if term < newest && self.cfg.rules.deletes_name_terms {
            return mark!("delete.outdated");
        }
        if !self.replica_context(chunk).should_delete(copy) {
            if self.works.values().any(|w| matches!(w, Work::Deleted { chunk: c, .. } if *c == chunk)) {
                return; // The completion of the pending deletion sends the reply.
            }
            return self.send_deleted(reply, chunk, copy, fx);
        }
        let (t, time) = (self.ticket(), self.wall(now));
        let trashed = self
            .store
            .replica(chunk)
            .filter(|_| trash && TRASH_HOURS.value_in(&self.settings) > 0)
            .map(|c| c.trashed(time));
        let result = match trashed {
            None => self.store.remove(Ticket(t), chunk, true, &mut self.sfx),
            Some(state) => {
                let result = self.store.patch(Ticket(t), chunk, Some(state), Vec::new(), true, &mut self.sfx);
                result.map(|()| self.trash.insert(&self.store, chunk, time))
            }
        };
        match result {
            Ok(()) => {
                self.works.insert(t, Work::Deleted { reply, chunk, copy });
                self.volatile.remove(&chunk);
                self.tails.remove(chunk);
                self.pulls.remove(&chunk);
                self.fences.retain(|(c, _), _| *c != chunk);
            }
            Err(e) => {
                self.handle_store_error(&e);
            }
        }
    }
    pub(crate) fn send_deleted(&mut self, reply: NodeId, chunk: ChunkId, replica: ReplicaId, fx: &mut Effects) {
        fx.send.push((reply, Msg::CsToMds(CsToMds::Deleted { cs: self.cfg.cs, chunk, replica })));
    }

    /// Purges chunks that have expired or whose space is needed, oldest first.
    pub(crate) fn step_trash(&mut self, now: Nanos) {
        for _ in 0..PURGE_BATCH {
            let Some(&(time, chunk)) = self.trash.by_age.first().filter(|_| !self.store.has_page_backlog()) else {
                return;
            };
            // The retention time is unknown until a leader has sent the settings.
            let old = self.mds_link.has_settings
                && (self.wall(now).saturating_sub(time) / HOUR) >= TRASH_HOURS.value_in(&self.settings) as i64;
            let should_purge = old || std::mem::take(&mut self.trash.space_needed) || self.is_low_on_space();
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
    pub(crate) fn purge(&mut self, chunk: ChunkId) -> Result<(), StoreError> {
        let Some(&(time, bytes)) = self.trash.chunks.get(&chunk) else { return Ok(()) };
        let ticket = Ticket(self.ticket());
        self.store.remove(ticket, chunk, false, &mut self.sfx)?;
        mark!("trash.emptied");
        self.trash.chunks.remove(&chunk);
        self.trash.by_age.remove(&(time, chunk));
        self.trash.bytes -= bytes;
        Ok(())
    }
    fn wall(&self, now: Nanos) -> i64 {
        self.cfg.wall_base.saturating_add_unsigned(now.0)
    }
}
