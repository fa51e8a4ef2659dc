//! The replicas as requests see them: whether a request is admitted, which records the store has completed, and what a
//! reply reports. The components above this one reach it and the storage through a [`Context`].

mod admission;
mod changes;
mod intents;
mod replies;
mod versions;
mod volatile;

use crate::config::ChunkConfig;
use crate::storage::Storage;
use chunk_store::{ChunkStore, StoreError};
use host::node::Effects;
use replica::read_leases::ReadLeases;
pub(crate) use replies::Content;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use types::{ChunkId, Nanos, NodeId, ReplicaId, Seq, SessionId};
pub(crate) use volatile::{ResyncProgress, VersionMode, VolatileState};
use wire::{Msg, Refusal};

/// The number of confirmed deletions that a server remembers.
const DELETIONS_REMEMBERED: usize = 4096;

pub(crate) struct Replicas {
    volatile: BTreeMap<ChunkId, VolatileState>,
    /// Chunks whose pending acknowledgements may have become due.
    advanced: BTreeSet<ChunkId>,
    read_leases: ReadLeases,
    pub version_loads: versions::VersionLoads,
    pub intents: intents::Intents,
    /// The latest deletions that were confirmed, oldest first. The leader has dropped their tombstones, so a replica that a late
    /// join created again would stay until the next inventory.
    deleted: VecDeque<(ChunkId, ReplicaId)>,
    /// Bytes of writes in flight to the store, per session.
    in_flight: BTreeMap<SessionId, u64>,
    /// The blocked sessions and watermarks from the registration are durable, so requests may be served.
    registered: bool,
    /// The leader has the full inventory, so requests for absent replicas may be answered.
    reconciled: bool,
    stopping: bool,
}

impl Replicas {
    pub fn new(cfg: &ChunkConfig) -> Replicas {
        Replicas {
            volatile: BTreeMap::new(),
            advanced: BTreeSet::new(),
            read_leases: ReadLeases::new(cfg.now, &cfg.rules),
            version_loads: Default::default(),
            intents: Default::default(),
            deleted: VecDeque::new(),
            in_flight: BTreeMap::new(),
            registered: false,
            reconciled: false,
            stopping: false,
        }
    }
    /// Whether the deletion of this replica was confirmed recently.
    pub fn is_deleted(&self, chunk: ChunkId, replica: ReplicaId) -> bool {
        self.deleted.contains(&(chunk, replica))
    }
    fn remember_deletion(&mut self, chunk: ChunkId, replica: ReplicaId) {
        if self.deleted.len() == DELETIONS_REMEMBERED {
            self.deleted.pop_front();
        }
        self.deleted.push_back((chunk, replica));
    }
    /// Whether the server is registered, has reconciled its inventory and is serving requests.
    pub fn is_ready(&self, storage: &Storage) -> bool {
        self.registered && self.reconciled && !storage.has_failed() && !self.stopping
    }
    pub fn set_registered(&mut self, registered: bool) {
        self.registered = registered;
    }
    pub fn set_reconciled(&mut self, reconciled: bool) {
        self.reconciled = reconciled;
    }
    /// Refuses all further requests.
    pub fn stop(&mut self) {
        self.stopping = true;
    }
    pub fn is_stopping(&self) -> bool {
        self.stopping
    }

    /// Returns the volatile state of a replica that has been used.
    pub fn get(&self, chunk: ChunkId) -> Option<&VolatileState> {
        self.volatile.get(&chunk)
    }
    pub fn has_changes_in_flight(&self, chunk: ChunkId) -> bool {
        self.get(chunk).is_some_and(|state| !state.is_idle())
    }
    /// Returns a replica's (last, held, durable) record numbers.
    pub fn ends(&self, store: &ChunkStore, chunk: ChunkId) -> Option<(Seq, Seq, Seq)> {
        let stored = store.replica(chunk)?;
        let (held, durable) = self.get(chunk).map_or((stored.last, stored.flushed), |v| (v.held, v.durable));
        Some((stored.last, held, durable))
    }
    /// Returns the bytes of the session's writes that the store has not completed.
    pub fn bytes_in_flight(&self, session: SessionId) -> Option<u64> {
        self.in_flight.get(&session).copied()
    }
    pub fn total_bytes_in_flight(&self) -> u64 {
        self.in_flight.values().sum()
    }

    /// Returns when the read leases expire that a fence against `session` has to wait for.
    pub fn read_leases_end(&self, session: SessionId, cfg: &ChunkConfig) -> Nanos {
        self.read_leases.fence_reply_time(session, &cfg.rules)
    }
    pub fn revoke_read_leases(&mut self, session: SessionId) {
        self.read_leases.revoke(session);
    }
    pub fn prune_read_leases(&mut self, now: Nanos) {
        self.read_leases.prune(now);
    }
}

/// The storage and the replicas during one input, with its time and effects.
pub(crate) struct Context<'a> {
    pub now: Nanos,
    pub cfg: &'a ChunkConfig,
    pub storage: &'a mut Storage,
    pub replicas: &'a mut Replicas,
    pub fx: &'a mut Effects,
}

impl Context<'_> {
    pub fn store(&self) -> &ChunkStore {
        self.storage.store()
    }
    pub fn send(&mut self, to: NodeId, message: Msg) {
        self.fx.send.push((to, message));
    }
    pub fn log(&mut self, line: String) {
        self.fx.log.push(line);
    }
    /// The time in ns since 1970.
    pub fn wall(&self) -> i64 {
        self.cfg.wall_base.saturating_add_unsigned(self.now.0)
    }
    /// See [`Storage::on_error`].
    pub fn on_store_error(&mut self, error: &StoreError) -> Option<Refusal> {
        self.storage.on_error(error, &mut self.fx.log)
    }
    /// Returns the volatile state of the local replica. It is created on first use, with all stored records counted as
    /// held and those up to `flushed` as durable.
    pub fn volatile(&mut self, chunk: ChunkId) -> Option<&mut VolatileState> {
        let stored = self.storage.store().replica(chunk)?;
        let initial = || VolatileState::new(stored.replica, stored.last, stored.flushed);
        let state = self.replicas.volatile.entry(chunk).or_insert_with(initial);
        if state.replica != stored.replica {
            *state = initial();
        }
        Some(state)
    }
}
