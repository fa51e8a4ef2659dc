//! The states of the server and its replicas, their unit tables and overlays, and what the next checkpoint must store of them.
//!
//! Other components read a [`Replica`] directly. They change it through a [`ReplicaMut`], which keeps the indexes up to date.

mod edit;
mod listing;
mod overlay;
mod published;
mod record_counts;
mod replica;
mod reserve;
mod stored;
mod totals;

pub(crate) use self::replica::Replica;
pub(crate) use edit::ReplicaMut;
pub(crate) use overlay::{OverlayContent, OverlayEntry};
pub use totals::ReplicaTotals;

use crate::formats::leaf::Key;
use ::replica::intents::WriteIntents;
use ::replica::lineage::{Lineage, is_tracked};
use ::replica::state::{ReplicaState, ServerState, TRASHED};
use overlay::OverlayIndex;
use read_map::Publisher;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::ops::Range;
use types::{ChunkId, Incarnation};
use wire::{ReplicaRequest, WriteHeader};

pub(crate) struct ReplicaTable {
    replicas: BTreeMap<ChunkId, Replica>,
    totals: ReplicaTotals,
    overlay: OverlayIndex,
    server: ServerState,
    /// Checkpoints store this after `server`. It is never journaled.
    lineage: Lineage,
    /// The incarnation of this process.
    incarnation: Incarnation,
    /// Chunk 0 stands for the server.
    changed_states: BTreeSet<ChunkId>,
    /// The changed parts of unit tables, and fragments of states that must be rewritten.
    changed_parts: BTreeSet<Key>,
    /// Exists once a client has asked for it. Every change of a replica withdraws what it makes wrong.
    read_map: Option<Publisher>,
}

impl ReplicaTable {
    /// Creates an empty table that keeps up to `overlay_bytes` of journal-resident blocks in memory.
    pub fn new(incarnation: Incarnation, overlay_bytes: usize) -> ReplicaTable {
        ReplicaTable {
            replicas: BTreeMap::new(),
            totals: ReplicaTotals::default(),
            overlay: OverlayIndex::new(overlay_bytes),
            server: ServerState::default(),
            lineage: Lineage::default(),
            incarnation,
            changed_states: BTreeSet::new(),
            changed_parts: BTreeSet::new(),
            read_map: None,
        }
    }

    pub fn get(&self, chunk: ChunkId) -> Option<&Replica> {
        self.replicas.get(&chunk)
    }

    pub fn edit(&mut self, chunk: ChunkId) -> Option<ReplicaMut<'_>> {
        Some(ReplicaMut::new(
            self.replicas.get_mut(&chunk)?,
            &mut self.overlay,
            &mut self.changed_parts,
            self.read_map.as_ref(),
        ))
    }

    pub fn contains(&self, chunk: ChunkId) -> bool {
        self.replicas.contains_key(&chunk)
    }

    /// Returns all replicas in chunk order, including those in the trash.
    pub fn iter(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.values()
    }

    /// Returns the states of the replicas outside the trash whose chunk ids are greater than `chunk`.
    pub fn states_after(&self, chunk: ChunkId) -> impl Iterator<Item = &ReplicaState> {
        let states = self.replicas.range((Excluded(chunk), Unbounded)).map(|(_, replica)| &replica.state);
        states.filter(|state| state.replica != TRASHED)
    }

    pub fn totals(&self) -> ReplicaTotals {
        debug_assert_eq!(
            self.totals,
            ReplicaTotals::of(self.states_after(ChunkId::NONE)),
            "every change of a replica's state is counted"
        );
        self.totals
    }

    /// Adds a replica that the table does not have, without marking it as changed.
    pub fn insert(&mut self, replica: Replica) {
        self.totals.add(&replica.state);
        self.replicas.insert(replica.chunk(), replica);
    }

    /// Removes a replica and its overlay. The caller frees its space.
    pub fn remove(&mut self, chunk: ChunkId) -> Option<Replica> {
        self.changed_states.insert(chunk);
        self.withdraw(chunk);
        self.edit(chunk)?.clear_overlay();
        self.replicas.remove(&chunk).inspect(|replica| self.totals.remove(&replica.state))
    }

    /// Replaces the state of a replica, which is created if it does not exist.
    pub fn set_state(&mut self, state: ReplicaState) {
        self.changed_states.insert(state.chunk);
        self.withdraw(state.chunk);
        let Some(replica) = self.replicas.get_mut(&state.chunk) else { return self.insert(Replica::new(state)) };
        self.totals.add(&state);
        self.totals.remove(&std::mem::replace(&mut replica.state, state));
    }

    /// Advances the state of a replica past a write.
    pub fn apply_write(&mut self, header: &WriteHeader) {
        self.changed_states.insert(header.chunk);
        let replica = self.replicas.get_mut(&header.chunk).expect("the caller checked that the replica exists");
        replica.state.apply_write(header);
        published::update(self.read_map.as_ref(), &replica.state);
    }

    /// Updates a replica's view information and watermarks.
    pub fn observe_request(&mut self, request: &ReplicaRequest) {
        let Some(Replica { state, .. }) = self.replicas.get_mut(&request.chunk) else { return };
        let observed = |s: &ReplicaState| (s.stable, s.flushed, s.ver, s.last_full_ver, s.missed.is_some());
        let before = observed(state);
        state.observe_view(request.ver, request.degraded);
        state.advance_watermarks(request.stable, request.flushed);
        if before != observed(state) {
            self.changed_states.insert(request.chunk);
            published::update(self.read_map.as_ref(), state);
        }
    }

    /// Marks a replica as untrusted. With `is_corrupt`, its stored state is untrusted too. A shard has no writes to lose, and
    /// is checked against its manifest instead.
    pub fn mark_unclean(&mut self, chunk: ChunkId, is_corrupt: bool) {
        let Some(Replica { state, .. }) = self.replicas.get_mut(&chunk) else { return };
        if !state.is_shard() && (!state.unclean || is_corrupt && !state.corrupt) {
            self.totals.remove(state);
            state.unclean = true;
            state.corrupt |= is_corrupt;
            self.totals.add(state);
            self.changed_states.insert(chunk);
            self.withdraw(chunk);
        }
    }

    pub fn mark_all_unclean(&mut self, is_corrupt: bool) {
        // A replica may have vanished, so its absence no longer shows that it never had a record.
        if is_corrupt && !std::mem::take(&mut self.server.witnessed).is_empty() {
            self.changed_states.insert(ChunkId::NONE);
        }
        let chunks: Vec<ChunkId> = self.replicas.keys().copied().collect();
        chunks.into_iter().for_each(|chunk| self.mark_unclean(chunk, is_corrupt));
    }

    /// Changes the server's write intents, if it has any, with the next checkpoint.
    pub fn update_intents(&mut self, update: impl FnOnce(&mut WriteIntents)) {
        let Some(intents) = &mut self.server.intents else { return };
        let before = intents.clone();
        update(intents);
        self.changed_states.extend((*intents != before).then_some(ChunkId::NONE));
    }

    /// Drops the data of redirected units from memory once `record` has written them.
    pub fn on_units_written(&mut self, chunk: ChunkId, record: u64, units: Range<u32>) {
        let Some(replica) = self.replicas.get_mut(&chunk) else { return };
        for unit in units {
            if replica.in_flight.get(&unit).is_some_and(|(writer, _)| *writer == record) {
                replica.in_flight.remove(&unit);
            }
        }
    }

    pub fn server(&self) -> &ServerState {
        &self.server
    }

    pub fn set_server(&mut self, server: ServerState) {
        self.server = server;
        self.changed_states.insert(ChunkId::NONE);
    }

    /// Sets the server's state to what the leaves hold.
    pub fn restore_server(&mut self, server: ServerState, lineage: Lineage) {
        (self.server, self.lineage) = (server, lineage);
    }

    /// Returns the incarnations that have run on this store. They reveal a store that was restored from an older backup.
    pub fn lineage(&self) -> &Lineage {
        &self.lineage
    }

    /// Makes the store look like one that was restored, on which no registered process has run.
    pub fn forget_lineage(&mut self) {
        self.lineage = Lineage::default();
        self.changed_states.insert(ChunkId::NONE);
    }

    /// Adds this process to the lineage, if it is tracked.
    pub fn begin_incarnation(&mut self) {
        if is_tracked(self.incarnation) {
            self.lineage.begin(self.incarnation);
            self.changed_states.insert(ChunkId::NONE);
        }
    }

    /// Records that this process has registered. Returns true if that has changed the lineage.
    pub fn confirm_incarnation(&mut self) -> bool {
        let is_changed = !self.lineage.is_empty() && self.lineage.confirm(self.incarnation);
        if is_changed {
            self.changed_states.insert(ChunkId::NONE);
        }
        is_changed
    }
}
