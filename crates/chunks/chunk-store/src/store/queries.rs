//! The queries of the public API, each answered by its components.

use super::ChunkStore;
use crate::error::StoreError;
use crate::formats::record::BLOCKS_MAX;
use crate::formats::superblock::{PAGED_FORMAT, ScrubProgress};
use crate::recovery;
use crate::replicas::{Replica, ReplicaTotals};
use crate::request::{UnitRange, Usage};
use bytes::Bytes;
use host::disk::{Directory, DiskError, Tag};
use replica::lineage::Lineage;
use replica::state::{ReplicaState, ServerState, TRASHED};
use types::ChunkId;

/// States.
impl ChunkStore {
    /// Returns the state of the replica of `chunk`, unless it is in the trash.
    pub fn replica(&self, chunk: ChunkId) -> Option<&ReplicaState> {
        self.replicas.get(chunk).map(Replica::state).filter(|state| state.replica != TRASHED)
    }

    /// Returns the states of all replicas outside the trash, in chunk order.
    pub fn replicas(&self) -> impl Iterator<Item = &ReplicaState> {
        self.replicas_after(ChunkId::NONE)
    }

    /// Like [`Self::replicas`], but only for chunk ids greater than `chunk`.
    pub fn replicas_after(&self, chunk: ChunkId) -> impl Iterator<Item = &ReplicaState> {
        self.replicas.states_after(chunk)
    }

    /// Returns the number of replicas outside the trash, in constant time.
    pub fn replica_totals(&self) -> ReplicaTotals {
        self.replicas.totals()
    }

    /// Returns the states of the replicas in the trash, in chunk order. They can be read and removed like any other
    /// replica.
    pub fn trash(&self) -> impl Iterator<Item = &ReplicaState> {
        self.replicas.iter().map(Replica::state).filter(|state| state.replica == TRASHED)
    }

    /// Returns the server-wide state.
    pub fn server(&self) -> &ServerState {
        self.replicas.server()
    }

    /// The incarnations that have run on this store.
    pub fn lineage(&self) -> &Lineage {
        self.replicas.lineage()
    }
}

/// Blocks and the block map.
impl ChunkStore {
    /// Returns the ranges of `chunk` that hold data as (offset, length) in bytes, ascending, with adjacent ranges
    /// coalesced.
    pub fn allocated(&self, chunk: ChunkId) -> Vec<(u32, u32)> {
        self.replicas.get(chunk).map(Replica::allocated).unwrap_or_default()
    }

    /// Returns the total length of [`Self::allocated`].
    pub fn allocated_bytes(&self, chunk: ChunkId) -> u64 {
        self.replicas.get(chunk).map_or(0, |replica| replica.bytes_in(0..BLOCKS_MAX))
    }

    /// Returns (block, checksum) for every block of `chunk` that is not all zeros, in ascending order. Its map must be
    /// in memory; see [`Self::load_map`].
    pub fn blocks(&self, chunk: ChunkId) -> Vec<(u32, u32)> {
        self.replicas.get(chunk).map(Replica::checksums).unwrap_or_default()
    }

    /// Returns the expected checksum of `block` of `chunk`, or `None` if no data is stored there. Its part of the map must be
    /// in memory; see [`Self::load_map`].
    pub fn stored_crc(&self, chunk: ChunkId, block: u32) -> Option<u32> {
        self.replicas.get(chunk)?.stored_crc(block)
    }

    /// Returns the next range of at most `max_units` consecutive stored units of one chunk, starting at or after `unit`
    /// of `chunk`. Returns `None` at the end of the store.
    pub fn next_stored(&self, chunk: ChunkId, unit: u32, max_units: u32) -> Option<UnitRange> {
        self.replicas.next_stored(chunk, unit, max_units)
    }

    /// Reads data and checksums synchronously, for tools and tests. Errors: `NoReplica`, `Disk`.
    pub fn read_blocking(
        &self,
        dir: &mut dyn Directory,
        chunk: ChunkId,
        offset: u32,
        len: u32,
    ) -> Result<(Bytes, Vec<u32>), StoreError> {
        let replica = self.replicas.get(chunk).ok_or(StoreError::NoReplica(chunk))?;
        Ok(self.reads.locator(&self.disk, &self.journal).read_blocking(dir, replica, offset, len)?)
    }

    /// Returns true if no part of the block map of `chunk` has to be read first.
    pub fn has_map(&self, chunk: ChunkId) -> bool {
        !self.replicas.get(chunk).is_some_and(Replica::has_cold_pages)
    }

    /// Returns the number of pages of `chunk`.
    pub fn pages(&self, chunk: ChunkId) -> usize {
        self.replicas.get(chunk).map_or(0, |replica| replica.pages().len())
    }

    /// Returns true if the part of the map of `chunk` that is in memory has units of a lost page.
    pub fn has_lost_units(&self, chunk: ChunkId) -> bool {
        self.replicas.get(chunk).is_some_and(|replica| replica.units(..).any(|(_, unit)| unit.is_lost()))
    }

    /// Returns true if the next checkpoint has so many pages to read that removals should wait.
    pub fn has_page_backlog(&self) -> bool {
        self.pages.has_backlog()
    }
}

/// Disk space.
impl ChunkStore {
    /// Returns the capacity and space usage. The emergency reserve is part of the capacity, and neither allocated nor free.
    pub fn usage(&self) -> Usage {
        let usage = self.growth.usage(&self.disk, &self.space);
        Usage {
            capacity_blocks: usage.capacity_blocks - self.reserved.blocks(),
            allocated_blocks: usage.allocated_blocks - self.reserved.blocks() - self.emergency.blocks(),
            quarantined_blocks: usage.quarantined_blocks + self.copies.unused_blocks(),
            journal_used: self.journal.used(),
            journal_size: self.journal.space().size,
            journal_blocks: self.replicas.overlay_blocks(),
            ..usage
        }
    }

    /// Returns true if less than one segment is free or about to be freed, so the data area must grow soon.
    pub fn is_low_on_space(&self) -> bool {
        self.space.is_low(self.disk.geo())
    }

    /// Returns why the last attempt to grow has failed, such as a full disk or too many open files. It is the cause of
    /// [`StoreError::NoSpace`].
    pub fn growth_error(&self) -> Option<&DiskError> {
        self.growth.error()
    }

    /// See [`Self::set_disk_exhausted`].
    pub fn is_disk_exhausted(&self) -> bool {
        self.space.is_disk_exhausted()
    }

    /// Returns true if the open-files limit prevents the store from using all of the `disk_free` bytes that it
    /// otherwise could.
    pub fn is_limited_by_files(&self, disk_free: u64) -> bool {
        self.limits().is_limited_by_files(disk_free)
    }

    /// Returns the number of data blocks that new and returned segments can add, given `disk_free` bytes of free disk space.
    pub fn blocks_to_gain(&self, disk_free: u64) -> u64 {
        self.limits().blocks_to_gain(disk_free, &self.space)
    }
}

/// Progress and health.
impl ChunkStore {
    /// The number of the newest record. It never decreases while the store is open.
    pub fn position(&self) -> u64 {
        self.journal.last_record()
    }

    /// Returns true if the journal is more than three quarters full. The caller should hold background work back.
    pub fn is_busy(&self) -> bool {
        !self.journal.has_space_for(self.journal.space().size / 4)
    }

    /// Returns true if less than a sixteenth of the journal is free. The caller should hold writes back, and leave that space
    /// to other records.
    pub fn is_nearly_full(&self) -> bool {
        !self.journal.has_space_for(self.journal.space().size / 16)
    }

    /// Returns true if acknowledgements are waiting for a checkpoint's progress.
    pub fn is_throttling(&self) -> bool {
        !self.throttle.is_empty()
    }

    /// Returns true if the queued records can be held longer: no request is waiting for their journal write, and the
    /// batch has space for more.
    pub fn can_delay_batch(&self) -> bool {
        self.journal.can_delay_batch() && !self.durability.is_awaited() && !self.lifecycle.is_stopping()
    }

    /// Returns true if all accepted block changes have been merged and checkpointed.
    pub fn is_checkpointed(&self) -> bool {
        self.replicas.overlay_blocks() == 0 && self.checkpoints.is_idle() && !self.has_changed_map()
    }

    pub(super) fn has_changed_map(&self) -> bool {
        self.replicas.changed_part_count() + self.space.changed_region_count() > 0
    }

    /// Returns the scrub progress, as loaded at startup or last set by [`Self::set_scrub_progress`].
    pub fn scrub_progress(&self) -> ScrubProgress {
        self.scrubs.progress()
    }

    /// Returns the format version on the disk.
    pub fn format_version(&self) -> u16 {
        self.disk.format_version()
    }

    /// Returns true if the store has at least format 2, and all its large tables are in pages.
    pub fn is_upgraded(&self) -> bool {
        self.format_version() >= PAGED_FORMAT && !self.migration.has_tables_to_move() && self.checkpoints.is_idle()
    }

    /// Returns the number of disk operations in flight.
    pub fn in_flight(&self) -> usize {
        self.disk.in_flight()
    }

    /// Returns the operation that has been in flight longest.
    pub fn oldest_in_flight(&self) -> Option<Tag> {
        self.disk.oldest_in_flight()
    }

    /// Returns the reason if the store has failed.
    pub fn failure(&self) -> Option<&str> {
        self.lifecycle.failure()
    }
}

/// For crash testing.
impl ChunkStore {
    pub(crate) fn generation(&self) -> u64 {
        self.disk.superblock().generation
    }

    pub(crate) fn has_consistent_free_map(&self, dir: &mut dyn Directory) -> bool {
        recovery::has_consistent_free_map(dir, &self.disk, &self.replicas, &self.space)
    }
}
