//! The writes that wait, by what they wait for.

use super::fair_queue::{FairQueue, Key};
use crate::bounds::Bounds;
use types::{BLOCK, ChunkId, InodeId, NodeId};
use wire::{WriteHeader, WriteMsg};

/// The memory of a queued write without its payload, rounded up.
const ENTRY_BYTES: u64 = 1024;

/// A write and its sender.
pub(super) type Queued = (NodeId, WriteMsg);

#[derive(Default)]
pub(super) struct WriteQueues {
    /// Writes for which the store has no capacity. No work has been started for them.
    backlog: FairQueue<InodeId, Queued>,
    /// Writes whose old content is being read for a snapshot. Each chunk has its own queue, so that the others do not wait for
    /// that read. A write's size here is that of the old content or its own, whichever is larger.
    reading: FairQueue<ChunkId, Queued>,
    /// Writes that wait until a resync has fetched the last versions of their replica. That can take long, so they do not count
    /// against the limit for old content.
    resyncing: FairQueue<ChunkId, Queued>,
}

fn key(write: &WriteMsg) -> Key {
    (write.header.chunk, [write.header.epoch.0, write.header.seq.0])
}

fn size(write: &WriteMsg) -> u64 {
    ENTRY_BYTES + write.payload.len() as u64
}

/// Estimates the bytes that the disk has to transfer for a write.
fn work((_, write): &Queued) -> u64 {
    let old_content = if write.header.snapshot == 0 { 0 } else { 2 * u64::from(write.header.length) };
    (write.payload.len() as u64 + old_content).max(BLOCK.into())
}

impl WriteQueues {
    pub fn is_empty(&self) -> bool {
        self.backlog.is_empty() && self.reading.is_empty() && self.resyncing.is_empty()
    }

    pub fn has_backlog(&self) -> bool {
        !self.backlog.is_empty()
    }

    pub fn queued_bytes(&self) -> u64 {
        self.backlog.bytes()
    }

    pub fn old_content_bytes(&self) -> u64 {
        self.reading.bytes()
    }

    /// Whether the limit for old content allows the write to start.
    pub fn admits(&self, header: &WriteHeader, bounds: &Bounds) -> bool {
        self.reading.bytes() < bounds.old_content || (header.snapshot == 0 && !self.is_reading(header.chunk))
    }

    pub fn push_backlog(&mut self, (from, write): Queued, bounds: &Bounds) {
        let (file, key, size) = (write.header.file, key(&write), size(&write));
        self.backlog.push_back(file, key, (from, write), size);
        self.backlog.trim(bounds.queued_writes);
    }

    /// Removes the next write that [`Self::admits`] allows.
    pub fn pop_backlog(&mut self, bounds: &Bounds) -> Option<Queued> {
        let is_admitted = |(_, write): &Queued| self.admits(&write.header, bounds);
        let file = self.backlog.flows().find(|file| self.backlog.front(*file).is_some_and(is_admitted))?;
        self.backlog.pop_front(file, work).map(|(queued, _)| queued)
    }

    pub fn requeue_backlog(&mut self, (from, write): Queued) {
        let (file, key, size) = (write.header.file, key(&write), size(&write));
        self.backlog.push_front(file, key, (from, write), size);
    }

    pub fn is_reading(&self, chunk: ChunkId) -> bool {
        !self.reading.is_empty() && self.reading.contains(chunk)
    }

    pub fn reading_chunks(&self) -> Vec<ChunkId> {
        self.reading.flows().collect()
    }

    /// `old_bytes` is the data in the write's range.
    pub fn push_reading(&mut self, (from, write): Queued, old_bytes: u64) {
        let (key, size) = (key(&write), size(&write).max(old_bytes).max(BLOCK.into()));
        self.reading.push_back(key.0, key, (from, write), size);
    }

    /// Removes the first write of a chunk if `is_ready` selects it. Returns it with the `old_bytes` to put it back with.
    pub fn pop_reading(&mut self, chunk: ChunkId, is_ready: impl Fn(&WriteHeader) -> bool) -> Option<(Queued, u64)> {
        self.reading.front(chunk).filter(|(_, write)| is_ready(&write.header))?;
        self.reading.pop_front(chunk, work)
    }

    pub fn is_resyncing(&self, chunk: ChunkId) -> bool {
        !self.resyncing.is_empty() && self.resyncing.contains(chunk)
    }

    pub fn push_resyncing(&mut self, (from, write): Queued, bounds: &Bounds) {
        let (key, size) = (key(&write), size(&write));
        self.resyncing.push_back(key.0, key, (from, write), size);
        self.resyncing.trim(bounds.old_content);
    }

    /// Moves the writes of the chunks that `is_resynced` selects to the backlog.
    pub fn release_resynced(&mut self, bounds: &Bounds, mut is_resynced: impl FnMut(ChunkId) -> bool) {
        for chunk in Vec::from_iter(self.resyncing.flows().filter(|chunk| is_resynced(*chunk))) {
            self.resyncing.take_flow(chunk).into_iter().for_each(|queued| self.push_backlog(queued, bounds));
        }
    }
}
