//! Upgrades a store from format 1 to format 2 while it runs. One checkpoint changes the superblock and adds the map of free
//! blocks. Later ones move the unit tables from the leaves into pages. No data is rewritten, and every step is an ordinary
//! checkpoint.

use crate::disk::Disk;
use crate::formats::leaf::{Key, has_units};
use crate::growth::Growth;
use crate::leaves::Leaves;
use crate::lifecycle::Lifecycle;
use crate::replicas::ReplicaTable;
use crate::space::FreeSpace;
use types::ChunkId;

/// The most tables that one checkpoint moves.
const BATCH: u64 = 4096;
/// Tables are moved only while this many blocks are free for each, of which their pages take two.
const BLOCKS_PER_TABLE: u64 = 8;

#[derive(Default)]
pub(crate) struct Migration {
    is_requested: bool,
    /// The next table to move.
    next: Option<Key>,
}

impl Migration {
    /// Requests the upgrade. Returns false if it was requested before.
    pub fn request(&mut self) -> bool {
        !std::mem::replace(&mut self.is_requested, true)
    }

    pub fn has_tables_to_move(&self) -> bool {
        self.next.is_some()
    }

    /// Returns true if a checkpoint would advance the upgrade.
    pub fn needs_checkpoint(&self, disk: &Disk, space: &FreeSpace, growth: &Growth, lifecycle: &Lifecycle) -> bool {
        let can_move = self.next.is_some() && space.available() >= BLOCKS_PER_TABLE;
        (can_move || self.can_switch_format(disk, growth)) && lifecycle.check_usable().is_ok()
    }

    /// The two formats grow differently, so no growth may span the change.
    fn can_switch_format(&self, disk: &Disk, growth: &Growth) -> bool {
        self.is_requested && !disk.is_paged() && !growth.is_growing()
    }

    /// Makes the checkpoint that is being captured the first of format 2, if that is due.
    pub fn switch_format(
        &mut self,
        disk: &mut Disk,
        space: &mut FreeSpace,
        growth: &Growth,
        replicas: &ReplicaTable,
        leaves: &Leaves,
    ) {
        if self.can_switch_format(disk, growth) {
            disk.switch_format();
            space.begin_storing();
            self.find_tables_to_move(replicas, leaves);
        }
    }

    pub fn find_tables_to_move(&mut self, replicas: &ReplicaTable, leaves: &Leaves) {
        let first = (ChunkId::NONE, 0);
        // The tables that the running checkpoint adds to the leaves count too.
        let mut keys = replicas.changed_tables().chain(leaves.keys_from(first));
        self.next = keys.any(|key| is_table_to_move(key, replicas)).then_some(first);
    }

    /// Marks the next tables as changed, so that the running checkpoint gives them pages.
    pub fn move_tables(
        &mut self,
        replicas: &mut ReplicaTable,
        leaves: &Leaves,
        space: &FreeSpace,
        lifecycle: &Lifecycle,
    ) {
        let Some(from) = self.next.filter(|_| !lifecycle.is_stopping()) else { return };
        let count = BATCH.min(space.available() / BLOCKS_PER_TABLE) as usize;
        let keys: Vec<Key> =
            leaves.keys_from(from).filter(|key| is_table_to_move(*key, replicas)).take(count + 1).collect();
        self.next = keys.get(count).copied();
        replicas.mark_parts_changed(keys.into_iter().take(count));
    }
}

fn is_table_to_move(key: Key, replicas: &ReplicaTable) -> bool {
    has_units(key.1) && replicas.without_page(key).is_some_and(|replica| replica.needs_page(key.1))
}
