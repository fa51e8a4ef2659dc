//! Keeps the states in the read map equal to those in the table.

use super::{Replica, ReplicaTable};
use read_map::{Publisher, ReplicaInfo};
use replica::state::{ReplicaState, TRASHED};
use types::ChunkId;

fn info(state: &ReplicaState) -> ReplicaInfo {
    let &ReplicaState { replica, ver, promised, last, .. } = state;
    ReplicaInfo { replica, ver, promised, last, is_pruned: state.prune_mark().is_some() }
}

#[inline]
pub(super) fn update(map: Option<&Publisher>, state: &ReplicaState) {
    map.inspect(|map| map.update_replica(state.chunk, info(state)));
}

impl ReplicaTable {
    pub fn read_map(&self) -> Option<&Publisher> {
        self.read_map.as_ref()
    }

    pub fn set_read_map(&mut self, map: Option<Publisher>) {
        self.read_map = map;
    }

    /// Publishes a replica that is a clean member. Returns it, for its units to be published, only if it was in the map already:
    /// a small file is often read just once.
    pub fn publish(&mut self, chunk: ChunkId) -> Option<(&Replica, &mut Publisher)> {
        let (replica, map) = (self.replicas.get(&chunk)?, self.read_map.as_mut()?);
        let state = &replica.state;
        let is_readable = !state.unclean && state.joining.is_none() && !state.is_shard() && state.replica != TRASHED;
        (is_readable && !map.publish_replica(chunk, info(state))).then_some((replica, map))
    }

    pub(super) fn withdraw(&self, chunk: ChunkId) {
        self.read_map().inspect(|map| map.withdraw_replica(chunk));
    }
}
