//! Replica deletion and the trash. The replicas of a deleted chunk hold the last of its content, so they stay hidden in
//! the store until the retention time ends or their space is needed.

use crate::server::{ChunkServer, Work};
use chunk_store::{ChunkStore, StoreError, Ticket};
use host::node::Effects;
use marks::mark;
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, CopyId, Nanos, NodeId, Term};
use wire::settings::TRASH_HOURS;
use wire::{CsToMds, Msg};

/// Maximum number of chunks in the trash, which bounds its memory use.
const CHUNKS_MAX: usize = 1 << 16;
/// The data area grows for the trash only up to 1/N of the capacity, because segment files are never removed.
const GROWS_FOR: u64 = 50;
/// The data area does not grow for the trash when less than 1/N of the capacity is free.
const SHORT: u64 = 5;
/// Maximum number of chunks purged per event loop turn.
const AT_ONCE: usize = 64;
const HOUR: i64 = 3_600_000_000_000;

/// An index of the chunks in the store's trash.
#[derive(Default, Debug)]
pub(crate) struct Trash {
    /// The deletion time (ns since 1970) and size in bytes of each chunk.
    chunks: BTreeMap<ChunkId, (i64, u64)>,
    by_age: BTreeSet<(i64, ChunkId)>,
    pub bytes: u64,
    /// An operation has failed for lack of space.
    pub in_the_way: bool,
}

impl Trash {
    pub fn of(store: &ChunkStore) -> Trash {
        let mut trash = Trash::default();
        store.trash().for_each(|s| trash.put(store, s.chunk, s.mtime));
        trash
    }
    fn put(&mut self, store: &ChunkStore, chunk: ChunkId, time: i64) {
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
        (chunk, copy): (ChunkId, CopyId),
        term: Term,
        trash: bool,
        fx: &mut Effects,
    ) {
        // The replica's promised epoch preserves the newest term across restarts.
        let newest = self.store.copy(chunk).map_or(term, |c| c.promised.term()).max(self.group.term);
        if term < newest && self.cfg.rules.deletes_name_terms {
            return mark!("delete.outdated");
        }
        if !self.seat(chunk).delete(copy) {
            if self.works.values().any(|w| matches!(w, Work::Deleted { chunk: c, .. } if *c == chunk)) {
                return; // The completion of the pending deletion sends the reply.
            }
            return self.send_deleted(reply, chunk, copy, fx);
        }
        let (t, time) = (self.ticket(), self.wall(now));
        let trashed =
            self.store.copy(chunk).filter(|_| trash && TRASH_HOURS.of(&self.settings) > 0).map(|c| c.trashed(time));
        let result = match trashed {
            None => self.store.remove(Ticket(t), chunk, true, &mut self.sfx),
            Some(state) => {
                let result = self.store.patch(Ticket(t), chunk, Some(state), Vec::new(), true, &mut self.sfx);
                result.map(|()| self.trash.put(&self.store, chunk, time))
            }
        };
        match result {
            Ok(()) => {
                self.works.insert(t, Work::Deleted { reply, chunk, copy });
                self.live.remove(&chunk);
                self.tails.forget(chunk);
                self.pulls.remove(&chunk);
                self.fences.retain(|(c, _), _| *c != chunk);
            }
            Err(e) => {
                self.refused(&e);
            }
        }
    }
    pub(crate) fn send_deleted(&mut self, reply: NodeId, chunk: ChunkId, copy: CopyId, fx: &mut Effects) {
        fx.send.push((reply, Msg::CsToMds(CsToMds::Deleted { cs: self.cfg.cs, chunk, copy })));
    }

    /// Purges chunks that have expired or whose space is needed, oldest first.
    pub(crate) fn step_trash(&mut self, now: Nanos) {
        for _ in 0..AT_ONCE {
            let Some(&(time, chunk)) = self.trash.by_age.first() else { return };
            // The retention time is unknown until a leader has sent the settings.
            let old = self.group.told
                && (self.wall(now).saturating_sub(time) / HOUR) >= TRASH_HOURS.of(&self.settings) as i64;
            let should_purge = old || std::mem::take(&mut self.trash.in_the_way) || self.short_of_room();
            if !should_purge || self.purge(chunk).is_err() {
                return;
            }
        }
    }
    fn short_of_room(&self) -> bool {
        let (capacity, taken) = self.room();
        let may_grow = self.trash.bytes <= capacity / GROWS_FOR && capacity.saturating_sub(taken) >= capacity / SHORT;
        self.trash.chunks.len() > CHUNKS_MAX || self.store.cramped() && !may_grow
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
