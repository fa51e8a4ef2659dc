//! The clients that read the store's files themselves. A read that such a client sends to the server shows what the read map
//! lacks. See `docs/internals/protocols/direct-reads.md`.

use crate::replicas::Context;
use crate::validation::is_valid_range;
use std::collections::BTreeSet;
use types::{BLOCK, ChunkId, NodeId};
use wire::versions::Query;

#[derive(Default)]
pub(crate) struct DirectReaders(BTreeSet<NodeId>);

impl DirectReaders {
    pub fn add(&mut self, client: NodeId) {
        self.0.insert(client);
    }

    pub fn on_reset(&mut self, node: NodeId) {
        self.0.remove(&node);
    }

    /// Tells the clients how much of the disk's queue each may use. They share one half, and only while the store stays within the
    /// other. Some kernels block a thread that finds the queue full, which would stop a gateway for as long as the disk hangs.
    pub fn end_turn(&self, cx: &Context) {
        let half = cx.cfg.disk_queue_depth / 2;
        let share =
            if cx.store().operations_in_flight() > half as usize { 0 } else { half / self.0.len().max(1) as u32 };
        cx.store().set_direct_queue_depth(cx.check_available().is_ok().then_some(share));
    }

    pub fn on_read(&self, cx: &mut Context, from: NodeId, chunk: ChunkId, offset: u32, length: u32) {
        if self.0.contains(&from) && is_valid_range(offset, length) {
            cx.storage.store_mut().publish(chunk, offset / BLOCK..(offset + length) / BLOCK);
        }
    }

    /// `is_trimming` tells whether a trim that the store has not recorded yet deletes a snapshot.
    pub fn on_query(
        &self,
        cx: &mut Context,
        from: NodeId,
        chunk: ChunkId,
        query: &Query,
        is_trimming: impl Fn(u32) -> bool,
    ) {
        if self.0.contains(&from)
            && let Some((snapshot, blocks)) = query.adjacent_blocks()
            && cx.store().versions(chunk).is_some_and(|index| !index.is_deleted(snapshot))
            && !is_trimming(snapshot)
        {
            cx.storage.store_mut().publish_snapshot(chunk, snapshot, blocks);
        }
    }
}
