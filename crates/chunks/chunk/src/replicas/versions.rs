//! Reaches the versions of replicas, whose index the store reads on demand.

use super::Context;
use crate::storage::ReserveUse;
use crate::work::Work;
use bytes::Bytes;
use chunk_store::{Done, Removal, StoreError, Version};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use types::ChunkId;

/// The most indexes that are read at once. The store cannot evict one before it is complete.
const LOADS_MAX: usize = 16;

/// The indexes that are being read, and the errors that no caller has been told yet.
#[derive(Default)]
pub(crate) struct VersionLoads(BTreeMap<ChunkId, Option<StoreError>>);

impl VersionLoads {
    fn is_full(&self) -> bool {
        self.0.values().filter(|error| error.is_none()).count() >= LOADS_MAX
    }

    pub fn on_loaded(&mut self, chunk: ChunkId, done: Done) {
        match done {
            Done::Failed(error) => self.0.insert(chunk, Some(error)),
            _ => self.0.remove(&chunk),
        };
    }
}

const UNAWAITED: Work = Work::ChangeVersions { reply: None };

impl Context<'_> {
    pub fn has_versions(&self, chunk: ChunkId) -> bool {
        self.store().has_versions(chunk)
    }

    /// Returns true if the replica's index is in memory, where it stays for this turn. Otherwise call it again in a later turn.
    pub fn load_versions(&mut self, chunk: ChunkId) -> Result<bool, StoreError> {
        if self.store().versions(chunk).is_some() {
            return Ok(true);
        }
        let is_full = self.replicas.version_loads.is_full();
        match self.replicas.version_loads.0.entry(chunk) {
            Entry::Occupied(load) if load.get().is_some() => return load.remove().map_or(Ok(false), Err),
            Entry::Occupied(_) => {}
            Entry::Vacant(_) if is_full => {}
            Entry::Vacant(load) => {
                self.storage
                    .start(Work::LoadVersions(chunk), |store, ticket, fx| store.load_versions(ticket, chunk, fx))?;
                load.insert(None);
            }
        }
        Ok(self.store().versions(chunk).is_some())
    }

    /// Stores versions from another replica. Returns false if that has to be repeated in a later turn.
    pub fn add_versions(
        &mut self,
        chunk: ChunkId,
        versions: &[Version],
        data: (&Bytes, &[u32]),
    ) -> Result<bool, StoreError> {
        if !self.load_versions(chunk)? {
            return Ok(false);
        }
        let added =
            self.storage.start(UNAWAITED, |store, ticket, fx| store.add_versions(ticket, chunk, versions, data, fx));
        self.unless_temporary(added.map(|()| true))
    }

    /// Records a trim in the replica's index. Returns false if that has to be repeated in a later turn.
    pub fn record_trim(&mut self, chunk: ChunkId, live: &[u32], highest: u32) -> Result<bool, StoreError> {
        let recorded = self.with_reserve(Some(ReserveUse::Trim), |cx| {
            cx.storage.submit(|store, _, fx| store.record_trim(chunk, live, highest, fx))
        });
        self.unless_temporary(recorded.map(|_| true))
    }

    /// Takes a step of a removal. Returns true once it is complete; a later flush makes it durable.
    pub fn remove_versions(&mut self, chunk: ChunkId, removal: &mut Removal) -> Result<bool, StoreError> {
        if self.store().is_busy() || !self.load_versions(chunk)? {
            return Ok(false);
        }
        let step = self.storage.submit(|store, ticket, fx| store.remove_versions(ticket, chunk, removal, fx));
        if let Ok((ticket, true)) = step {
            self.storage.track(ticket, UNAWAITED);
        }
        self.unless_temporary(step.map(|(_, has_stepped)| !has_stepped))
    }

    pub fn clear_versions(&mut self, chunk: ChunkId) -> Result<(), StoreError> {
        if !self.has_versions(chunk) {
            return Ok(());
        }
        self.storage.start(UNAWAITED, |store, ticket, fx| store.clear_versions(ticket, chunk, false, fx))
    }

    fn unless_temporary(&mut self, result: Result<bool, StoreError>) -> Result<bool, StoreError> {
        result.or_else(|error| self.on_store_error(&error).map_or(Ok(false), |_| Err(error)))
    }
}
