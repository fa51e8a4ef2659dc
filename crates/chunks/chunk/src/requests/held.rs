//! Writes that wait until the content they overwrite has been read for a snapshot. Each chunk has its own queue, so that
//! the others do not wait for that read.

use std::collections::{BTreeMap, VecDeque};
use types::{ChunkId, NodeId};
use wire::WriteMsg;

/// The most bytes that wait. Further writes are dropped, and their clients resend them.
const BYTES_MAX: usize = 64 << 20;

#[derive(Default)]
pub(super) struct HeldWrites {
    queues: BTreeMap<ChunkId, VecDeque<(NodeId, WriteMsg)>>,
    bytes: usize,
}

fn size(write: &WriteMsg) -> usize {
    size_of::<WriteMsg>() + write.payload.len()
}

impl HeldWrites {
    pub fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    pub fn contains(&self, chunk: ChunkId) -> bool {
        self.queues.contains_key(&chunk)
    }

    pub fn push(&mut self, from: NodeId, write: WriteMsg) {
        if self.bytes + size(&write) <= BYTES_MAX {
            self.bytes += size(&write);
            self.queues.entry(write.header.chunk).or_default().push_back((from, write));
        }
    }

    /// Removes all writes. Those of one chunk keep their order.
    pub fn take(&mut self) -> impl Iterator<Item = (NodeId, WriteMsg)> + use<> {
        std::mem::take(self).queues.into_values().flatten()
    }
}
