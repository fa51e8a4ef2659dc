//! The server's side of the map. The map itself is its only record of what is published.

use crate::layout::{Entry, ReplicaInfo, ReplicaRecord, Tables, UnitInfo, UnitKey};
use crate::memory::SharedWords;
use types::{BLOCKS_PER_UNIT, ChunkId};

/// Why a unit is published.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Priority {
    /// A client has read it. It may displace another unit.
    Requested,
    /// A client has read a unit near it. It takes only a free entry.
    Nearby,
}

/// The only writer of a map.
pub struct Publisher {
    tables: Tables,
    publications: u64,
    /// Alternates between the two entries that a new one can displace.
    victim: usize,
}

impl Publisher {
    /// `memory` must be zeros. Returns `None` if it is too small.
    pub fn new(memory: SharedWords) -> Option<Publisher> {
        Tables::new(memory).map(|tables| Publisher { tables, publications: 0, victim: 0 })
    }

    /// Sets how many disk requests each client may have in flight. `None` also invalidates the reads that have begun.
    pub fn set_queue_depth(&self, depth: Option<u32>) {
        self.tables.set_queue_depth(depth);
    }

    /// Adds a replica without any units. Returns false if the map has it already.
    pub fn publish_replica(&mut self, chunk: ChunkId, info: ReplicaInfo) -> bool {
        if self.tables.find_replica(chunk).is_some() {
            return false;
        }
        (self.publications, self.victim) = (self.publications + 1, self.victim ^ 1);
        let entries = self.tables.replica_entries(chunk);
        let entry = entries.into_iter().find(|entry| !entry.chunk().is_some()).unwrap_or(entries[self.victim]);
        entry.store(0, &ReplicaRecord { chunk, publication: self.publications, info, unchanged_since: None }.encode());
        true
    }

    /// Has no effect unless the replica is published, like all the methods below.
    pub fn update_replica(&self, chunk: ChunkId, info: ReplicaInfo) {
        self.edit_replica(chunk, |record| record.info = info);
    }

    /// Declares that `snapshot` and all later ones show the current content, until a block or unit is withdrawn.
    pub fn publish_unchanged_since(&self, chunk: ChunkId, snapshot: u32) {
        self.edit_replica(chunk, |record| {
            record.unchanged_since = Some(record.unchanged_since.map_or(snapshot, |since| since.min(snapshot)));
        });
    }

    /// Adds or updates a unit. Returns true if it has taken a free entry.
    pub fn publish_unit(&mut self, chunk: ChunkId, unit: u32, info: &UnitInfo, priority: Priority) -> bool {
        let Some((_, replica)) = self.tables.find_replica(chunk) else { return false };
        let key = UnitKey::new(&replica, unit);
        let (entries, values) = (self.tables.unit_entries(key), key.encode_with(info));
        if let Some((entry, ..)) = self.tables.find_unit(key) {
            entry.store(0, &values);
        } else if let Some(entry) = entries.into_iter().find(|entry| self.is_free(*entry)) {
            entry.store(0, &values);
            return true;
        } else if priority == Priority::Requested {
            self.victim ^= 1;
            entries[self.victim].store(0, &values);
        }
        false
    }

    /// Must precede any change to the content of a block.
    pub fn withdraw_block(&self, chunk: ChunkId, block: u32) {
        self.unit_to_withdraw(chunk, block / BLOCKS_PER_UNIT).inspect(|entry| entry.clear_block(block));
    }

    /// Must precede any change to the content or the location of a whole unit.
    pub fn withdraw_unit(&self, chunk: ChunkId, unit: u32) {
        self.unit_to_withdraw(chunk, unit).inspect(|entry| entry.clear());
    }

    /// Withdraws a replica with all its units.
    pub fn withdraw_replica(&self, chunk: ChunkId) {
        self.tables.find_replica(chunk).inspect(|(entry, _)| entry.clear());
    }

    fn unit_to_withdraw(&self, chunk: ChunkId, unit: u32) -> Option<Entry<'_>> {
        let replica = self.edit_replica(chunk, |record| record.unchanged_since = None)?;
        self.tables.find_unit(UnitKey::new(&replica, unit)).map(|(entry, ..)| entry)
    }

    fn edit_replica(&self, chunk: ChunkId, edit: impl FnOnce(&mut ReplicaRecord)) -> Option<ReplicaRecord> {
        let (entry, mut record) = self.tables.find_replica(chunk)?;
        edit(&mut record);
        entry.store(0, &record.encode());
        Some(record)
    }

    fn is_free(&self, entry: Entry) -> bool {
        let (key, _) = entry.unit_key();
        self.tables.find_replica(key.chunk).is_none_or(|(_, replica)| replica.publication != key.publication)
    }
}

impl Drop for Publisher {
    fn drop(&mut self) {
        self.set_queue_depth(None);
    }
}
