//! The store's capacity and free space, which include the room for growth on its disk.

use super::Storage;
use chunk_store::Usage;
use types::{BLOCK, Incarnation};
use wire::health::{DiskId, DiskReport};
use wire::server::Space;

const BLOCK_BYTES: u64 = BLOCK as u64;

impl Storage {
    pub fn set_disk_free(&mut self, bytes: u64) {
        self.disk_free = Some(bytes);
        self.blocks_when_measured = self.store.usage().capacity_blocks;
        self.store.report_disk_free(bytes);
        self.on_disk_measured();
    }
    pub fn set_disk_id(&mut self, id: Option<DiskId>) {
        self.disk_reporter.id = id;
    }
    /// See [`chunk_store::ChunkStore::reserve_space`].
    pub fn reserve_space(&mut self, bytes: u64) {
        self.store.reserve_space(bytes, &mut self.effects);
    }
    /// Returns the free space on the disk, less what the store has taken since it was measured.
    fn disk_free_now(&self, usage: &Usage) -> Option<u64> {
        let grown = usage.capacity_blocks.saturating_sub(self.blocks_when_measured) * BLOCK_BYTES;
        self.disk_free.map(|free| free.saturating_sub(grown))
    }
    pub(super) fn growable_blocks(&self, usage: &Usage) -> Option<u64> {
        self.disk_free_now(usage).map(|free| self.store.blocks_to_gain(free)).or(usage.growable_blocks)
    }
    /// Returns how many more bytes the store could accept, if it grew and emptied its trash.
    pub fn available_bytes(&self) -> u64 {
        let usage = self.store.usage();
        let growable = self.growable_blocks(&usage).unwrap_or(1 << 20);
        (usage.free_blocks + usage.quarantined_blocks + growable) * BLOCK_BYTES + self.trash.bytes()
    }
    /// Returns the data capacity and the bytes in use, including the trash.
    pub(super) fn capacity_and_used(&self) -> (u64, u64) {
        let usage = self.store.usage();
        let capacity = (usage.capacity_blocks + self.growable_blocks(&usage).unwrap_or(0)) * BLOCK_BYTES;
        // Blocks that the next checkpoint frees count as available, because a request that needs them triggers it.
        let used = usage.allocated_blocks.saturating_sub(usage.quarantined_blocks) * BLOCK_BYTES;
        (if self.store.is_disk_exhausted() { used } else { capacity }, used)
    }
    /// Returns the space figures that are reported to the leader, with the bytes that resyncs have `fetched`.
    pub fn space(&self, fetched: u64) -> Space {
        let (capacity, used) = self.capacity_and_used();
        let chunk_store::ReplicaTotals { replicas, unclean } = self.store.replica_totals();
        Space {
            capacity,
            allocated: used.saturating_sub(self.trash.bytes()),
            trash: self.trash.bytes(),
            overhead: self.store.usage().journal_size,
            replicas,
            unclean,
            fetched,
        }
    }
    /// Builds the disk report that has to precede `space`.
    pub fn disk_report(&mut self, incarnation: Incarnation, space: Space) -> Option<DiskReport> {
        let usage = self.store.usage();
        let disk_free = self.disk_free_now(&usage).unwrap_or(u64::MAX);
        self.disk_reporter.report(incarnation, space, usage.capacity_blocks * BLOCK_BYTES, disk_free)
    }
}
