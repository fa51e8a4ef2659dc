//! The store's part in detecting that it was restored from an older backup or snapshot; see [`replica::lineage`].

use crate::error::StoreError;
use crate::store::{ChunkStore, Effects, Ticket};
use replica::lineage::Lineage;
use types::ChunkId;

impl ChunkStore {
    /// The incarnations that have run on this store.
    pub fn lineage(&self) -> &Lineage {
        &self.lineage
    }
    /// The number of the newest record. It never decreases while the store is open.
    pub fn position(&self) -> u64 {
        self.next_idx - 1
    }
    /// Records that the process that opened the store has registered.
    pub fn confirm_incarnation(&mut self) {
        if !self.lineage.is_empty() && self.lineage.confirm(self.options.incarnation) {
            self.dirty_states.insert(ChunkId::NONE);
            self.checkpoint_wanted = true;
        }
    }
    /// Marks every replica unclean. Completes when the marks are durable.
    pub fn mark_all_unclean(&mut self, ticket: Ticket, fx: &mut Effects) -> Result<(), StoreError> {
        self.check_usable()?;
        let all: Vec<ChunkId> = self.replicas.keys().copied().collect();
        all.into_iter().for_each(|chunk| self.mark_unclean(chunk, false));
        self.checkpoint(ticket, fx)
    }
}
