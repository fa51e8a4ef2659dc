//! Admits requests by the rules of `replica::member`, and takes the steps that those require first.

use super::Context;
use crate::work::AfterPatch;
use chunk_store::StoreError;
use replica::member::{Access, ReplicaContext, Verdict};
use replica::state::ReplicaState;
use types::ChunkId;
use wire::{Refusal, ReplicaRequest};

impl Context<'_> {
    /// Returns the refusal for all requests while the server is failed, starting or stopping.
    pub fn check_available(&self) -> Result<(), Refusal> {
        if self.storage.has_failed() {
            Err(Refusal::Failed)
        } else if self.replicas.stopping || !self.replicas.registered {
            Err(Refusal::Starting)
        } else {
            Ok(())
        }
    }
    /// Returns what the protocol's rules need to know about a chunk.
    pub fn member(&self, chunk: ChunkId) -> ReplicaContext<'_> {
        let replica = self.store().replica(chunk);
        let resyncing = match (replica, self.replicas.get(chunk)) {
            (Some(stored), Some(volatile)) => volatile.replica == stored.replica && volatile.resync.is_some(),
            _ => false,
        };
        let reconciled = self.replicas.reconciled;
        ReplicaContext { rules: &self.cfg.rules, server: self.store().server(), replica, resyncing, reconciled }
    }
    /// Checks the server's availability and then the replica rules.
    pub fn admit(&self, request: &ReplicaRequest, access: Access) -> Result<Verdict, Refusal> {
        self.check_available()?;
        self.member(request.chunk).admit(request, access)
    }
    /// Performs the steps that the verdict requires before the request: creating the replica or ending its join.
    pub fn prepare(&mut self, request: &ReplicaRequest, verdict: &Verdict) -> Result<(), StoreError> {
        let chunk = request.chunk;
        if verdict.create {
            let state = ReplicaState::new(chunk, request.replica);
            self.patch(chunk, Some(state), Vec::new(), false, None, AfterPatch::Nothing)?;
        }
        if verdict.becomes_member {
            if let Some(mut state) = self.store().replica(chunk).cloned() {
                state.end_join();
                self.patch(chunk, Some(state), Vec::new(), false, None, AfterPatch::Nothing)?;
            }
            if let Some(volatile) = self.volatile(chunk) {
                volatile.end_resync();
                volatile.join = None;
            }
        }
        Ok(())
    }
    /// Runs [`Self::admit`] and [`Self::prepare`] for a request that changes no data, and adopts its `stable`. An error
    /// without a refusal gets no reply: the store has no space at the moment, and the sender retries.
    pub fn accept(&mut self, request: &ReplicaRequest, access: Access) -> Result<Verdict, Option<Refusal>> {
        let verdict = self.admit(request, access).map_err(Some)?;
        self.prepare(request, &verdict).map_err(|error| self.on_store_error(&error))?;
        self.storage.store_mut().observe_request(request);
        Ok(verdict)
    }
}
