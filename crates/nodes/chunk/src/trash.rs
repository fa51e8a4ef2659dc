//! Deleting copies. Those of removed chunks are the last ones of their content, so they stay in the store, hidden, until their
//! time is up or their room is needed.

use crate::server::{ChunkServer, Work};
use chunk_store::{ChunkStore, StoreError, Ticket};
use host::node::Effects;
use marks::mark;
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, CopyId, Nanos, NodeId, Term};
use wire::settings::TRASH_HOURS;
use wire::{CsToMds, Msg};

/// Chunks in the trash at most: each takes memory.
const CHUNKS_MAX: usize = 1 << 16;
/// The data area grows for the trash until that is this part of the capacity: files that it has made stay on the disk.
const GROWS_FOR: u64 = 50;
/// … and not at all when less than this part of the capacity is left.
const SHORT: u64 = 5;
/// Chunks removed in one turn.
const AT_ONCE: usize = 64;
const HOUR: i64 = 3_600_000_000_000;

/// An index of what the store has in its trash.
#[derive(Default, Debug)]
pub(crate) struct Trash {
    /// With the time of the removal, ns since 1970, and bytes.
    chunks: BTreeMap<ChunkId, (i64, u64)>,
    by_age: BTreeSet<(i64, ChunkId)>,
    pub bytes: u64,
    /// Something has found no room.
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
    /// Forgets exactly that copy; one that is not here is gone already.
    pub(crate) fn delete(
        &mut self,
        now: Nanos,
        reply: NodeId,
        (chunk, copy): (ChunkId, CopyId),
        term: Term,
        trash: bool,
        fx: &mut Effects,
    ) {
        // The copy remembers a term through restarts of this server.
        let newest = self.store.copy(chunk).map_or(term, |c| c.promised.term()).max(self.group.term);
        if term < newest && self.cfg.rules.deletes_name_terms {
            return mark!("delete.outdated");
        }
        if !self.seat(chunk).delete(copy) {
            if self.works.values().any(|w| matches!(w, Work::Deleted { chunk: c, .. } if *c == chunk)) {
                return; // its own completion answers
            }
            return self.send_deleted(reply, chunk, copy, fx);
        }
        let (t, time) = (self.ticket(), self.wall(now));
        let kept =
            self.store.copy(chunk).filter(|_| trash && TRASH_HOURS.of(&self.settings) > 0).map(|c| c.trashed(time));
        let taken = match kept {
            None => self.store.remove(Ticket(t), chunk, true, &mut self.sfx),
            Some(state) => {
                let taken = self.store.patch(Ticket(t), chunk, Some(state), Vec::new(), true, &mut self.sfx);
                taken.map(|()| self.trash.put(&self.store, chunk, time))
            }
        };
        match taken {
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

    /// Removes what is old or in the way, the oldest first.
    pub(crate) fn step_trash(&mut self, now: Nanos) {
        for _ in 0..AT_ONCE {
            let Some(&(time, chunk)) = self.trash.by_age.first() else { return };
            // How long it is to be kept is known with the first word of a leader.
            let old = self.group.told
                && (self.wall(now).saturating_sub(time) / HOUR) >= TRASH_HOURS.of(&self.settings) as i64;
            let goes = old || std::mem::take(&mut self.trash.in_the_way) || self.short_of_room();
            if !goes || self.purge(chunk).is_err() {
                return;
            }
        }
    }
    fn short_of_room(&self) -> bool {
        let (capacity, taken) = self.room();
        let may_grow = self.trash.bytes <= capacity / GROWS_FOR && capacity.saturating_sub(taken) >= capacity / SHORT;
        self.trash.chunks.len() > CHUNKS_MAX || self.store.cramped() && !may_grow
    }
    /// Removes a chunk from the trash for good, if it is there. Errors: those of the store, which has it still.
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
