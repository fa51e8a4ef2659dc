//! In-memory indexes over the chunk tables, so that queries do not scan all chunks.

use super::admin_state::{AdminState, open_admin_states, put_admin_state};
use super::by_server::{ReplicaIndex, decrement};
use super::gaps::open_gaps;
use super::record::{
    ChunkRecord, MapRow, Tombstone, chunk_key, file_chunks, get, last_index, map_prefix, mapped, open_losses,
    remove_losses, tombstone_prefix,
};
use super::salvage::{lost_key, open_lost};
use super::servers::open_servers;
use super::stripes::Stripes;
use super::unfinished::open_unfinished;
use crate::kv::Kv;
use crate::table::{self, CHUNK, MAP, RowError, TOMBSTONE};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use types::{ChunkId, CsId, InodeId, Member};
use wire::names::MetaError;

/// Indexes over chunks, built from the tables when the state is opened.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Chunks {
    pub(crate) by_server: ReplicaIndex,
    /// Degraded chunks, keyed by the number of members above `min`.
    degraded: BTreeSet<(usize, ChunkId)>,
    joining: BTreeSet<ChunkId>,
    surplus: BTreeSet<ChunkId>,
    /// Servers whose state is not `Serving`.
    admin_states: BTreeMap<CsId, AdminState>,
    /// Chunks that are marked as lost.
    pub(super) lost: BTreeSet<ChunkId>,
    /// The number of chunks after the first, for each file that has any.
    later_chunks: BTreeMap<InodeId, u32>,
    total: u64,
    pub(crate) stripes: Stripes,
    /// The number of chunks that lie over a stripe, for each file that has any.
    pub(super) overlays: BTreeMap<InodeId, u64>,
}

impl Chunks {
    /// Reads and validates every row of this module, and builds the indexes.
    pub fn open<K: Kv>(kv: &K) -> Result<Chunks, RowError> {
        let mut x = Chunks { stripes: Stripes::open(kv)?, ..Chunks::default() };
        table::read_all::<ChunkRecord, K>(kv, CHUNK, |mut k, row| {
            let chunk = ChunkId(k.u64()?);
            x.update_indexes(chunk, None, Some(&row));
            k.end(())
        })?;
        table::read_all::<MapRow, K>(kv, MAP, |mut k, _| {
            k.u64()?;
            k.u32()?;
            k.end(())
        })?;
        table::read_all::<Tombstone, K>(kv, TOMBSTONE, |mut k, _| {
            k.u32()?;
            k.u64()?;
            k.u32()?;
            k.end(())
        })?;
        open_losses(kv)?;
        open_servers(kv)?;
        open_gaps(kv)?;
        open_unfinished(kv)?;
        x.lost = open_lost(kv)?;
        x.admin_states = open_admin_states(kv)?;
        Ok(x)
    }

    fn update_indexes(&mut self, chunk: ChunkId, before: Option<&ChunkRecord>, after: Option<&ChunkRecord>) {
        match (before, after) {
            (None, Some(c)) if c.index > 0 => *self.later_chunks.entry(c.ino).or_default() += 1,
            (Some(c), None) if c.index > 0 => match self.later_chunks.get_mut(&c.ino) {
                Some(count) if *count > 1 => *count -= 1,
                _ => _ = self.later_chunks.remove(&c.ino),
            },
            _ => {}
        }
        let is_overlay = |c: &ChunkRecord| self.stripes.at(c.ino, c.index).is_some();
        match (before, after) {
            (None, Some(c)) if is_overlay(c) => *self.overlays.entry(c.ino).or_default() += 1,
            (Some(c), None) if is_overlay(c) => decrement(&mut self.overlays, c.ino),
            _ => {}
        }
        if let Some(c) = before {
            self.by_server.remove(chunk, c);
            self.degraded.remove(&(c.spare(), chunk));
            self.joining.remove(&chunk);
            self.surplus.remove(&chunk);
            self.total -= 1;
        }
        if let Some(c) = after {
            self.by_server.insert(chunk, c);
            if c.is_degraded() {
                self.degraded.insert((c.spare(), chunk));
            }
            if c.view.joiner.is_some() {
                self.joining.insert(chunk);
            }
            if c.view.members.len() > usize::from(c.norm) {
                self.surplus.insert(chunk);
            }
            self.total += 1;
        }
    }

    /// Writes a chunk record and updates the indexes. `before` is the previous record.
    pub(super) fn write<K: Kv>(
        &mut self,
        kv: &mut K,
        chunk: ChunkId,
        before: Option<&ChunkRecord>,
        after: &ChunkRecord,
    ) {
        self.update_indexes(chunk, before, Some(after));
        table::put(kv, &chunk_key(chunk), after);
    }

    /// Records that a replica became obsolete at log index `index` and must be deleted.
    pub(super) fn add_tombstone<K: Kv>(&self, kv: &mut K, chunk: ChunkId, m: Member, index: u64) {
        table::put(kv, &tombstone_prefix(m.cs, chunk).u32(m.replica().0), &Tombstone { index });
    }

    /// Removes at most `count` chunks and stripes of a file from chunk index `first` on, and adds tombstones for their replicas
    /// at log index `index`. Returns the number removed.
    pub fn free_some<K: Kv>(&mut self, kv: &mut K, ino: InodeId, first: u32, count: usize, index: u64) -> usize {
        let chunks: Vec<(u32, ChunkId)> = file_chunks(kv, ino, first).take(count).collect();
        chunks.iter().for_each(|(_, chunk)| self.free(kv, *chunk, index));
        let stripes = Vec::from_iter(self.stripes.in_file(ino, first).take(count - chunks.len()));
        stripes.iter().for_each(|(_, stripe)| self.free_stripe(kv, *stripe, index));
        chunks.len() + stripes.len()
    }

    /// Whether a file has a chunk or a stripe at an index.
    pub fn is_stored<K: Kv>(&self, kv: &K, ino: InodeId, index: u32) -> bool {
        mapped(kv, ino, index).is_some() || self.stripes.at(ino, index).is_some()
    }

    /// Returns the last index at which a file has a chunk or a stripe.
    pub fn last_stored<K: Kv>(&self, kv: &K, ino: InodeId) -> Option<u32> {
        last_index(kv, ino).max(self.stripes.in_file(ino, 0).next_back().map(|(index, _)| index))
    }

    /// Returns the number of a file's stripes that no chunk lies over.
    pub fn count_bare_stripes(&self, ino: InodeId) -> u64 {
        self.stripes.of_file(ino).stripes - self.overlays.get(&ino).copied().unwrap_or(0)
    }

    /// Removes a chunk from its file, and adds tombstones for its replicas at log index `index`.
    pub fn free<K: Kv>(&mut self, kv: &mut K, chunk: ChunkId, index: u64) {
        let Some(c) = get(kv, chunk) else { return };
        kv.delete(&map_prefix(c.ino).u32(c.index));
        remove_losses(kv, c.ino, chunk);
        if self.lost.remove(&chunk) {
            kv.delete(&lost_key(c.ino, chunk));
        }
        self.update_indexes(chunk, Some(&c), None);
        kv.delete(&chunk_key(chunk));
        for m in c.replicas() {
            self.add_tombstone(kv, chunk, m, index);
        }
    }

    /// Sets the administrative state of a server and returns true if it changed. `Dropped` is final.
    pub fn set_admin_state<K: Kv>(
        &mut self,
        kv: &mut K,
        cs: CsId,
        to: AdminState,
        time: i64,
    ) -> Result<bool, MetaError> {
        let changed = put_admin_state(kv, cs, to, time)?;
        match to {
            AdminState::Serving => self.admin_states.remove(&cs),
            _ => self.admin_states.insert(cs, to),
        };
        Ok(changed)
    }
    /// Returns the administrative state of a server.
    pub fn admin_state(&self, cs: CsId) -> AdminState {
        self.admin_states.get(&cs).copied().unwrap_or_default()
    }
    /// Returns the servers that are being released.
    pub fn releasing(&self) -> impl Iterator<Item = CsId> + '_ {
        self.admin_states.iter().filter(|(_, d)| **d == AdminState::Releasing).map(|(cs, _)| *cs)
    }

    /// Returns the chunks with fewer than `norm` members, ordered by spare members (fewest first), then by id.
    pub fn degraded(&self) -> impl ExactSizeIterator<Item = ChunkId> + '_ {
        self.degraded.iter().map(|(_, c)| *c)
    }
    /// Like [`Self::degraded`], but resumes after `after` and also yields each chunk's number of spare members.
    pub fn degraded_after(&self, after: (usize, ChunkId)) -> impl Iterator<Item = (usize, ChunkId)> + '_ {
        self.degraded.range((Bound::Excluded(after), Bound::Unbounded)).copied()
    }
    /// Returns the chunks with a joining replica, in id order.
    pub fn joining(&self) -> impl ExactSizeIterator<Item = ChunkId> + '_ {
        self.joining.iter().copied()
    }
    /// Returns the chunks with more than `norm` members, in id order.
    pub fn surplus(&self) -> impl ExactSizeIterator<Item = ChunkId> + '_ {
        self.surplus.iter().copied()
    }
    /// Like [`Self::surplus`], but resumes after `after`.
    pub fn surplus_after(&self, after: ChunkId) -> impl Iterator<Item = ChunkId> + '_ {
        self.surplus.range((Bound::Excluded(after), Bound::Unbounded)).copied()
    }
    /// Returns the chunks that are marked as lost.
    pub fn lost(&self) -> &BTreeSet<ChunkId> {
        &self.lost
    }
    /// Returns the number of entries in the indexes.
    pub fn index_entries(&self) -> u64 {
        self.by_server.entries() + self.stripes.entries() + (self.degraded.len() + self.later_chunks.len()) as u64
    }
    /// Returns the number of a file's chunks with an index above 0.
    pub fn count_after_first(&self, ino: InodeId) -> u32 {
        self.later_chunks.get(&ino).copied().unwrap_or(0)
    }
    /// Number of chunks.
    pub fn total(&self) -> u64 {
        self.total
    }
}
