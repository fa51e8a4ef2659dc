//! Upgrades a store from format 1 to format 2 while it runs. One checkpoint changes the superblock and adds the map of free
//! blocks. Later ones move the unit tables from the leaves into pages. No data is rewritten, and every step is an ordinary
//! checkpoint.

use crate::leaf::{FREE_PART, Key, has_units};
use crate::page_cache::needs_page;
use crate::store::{ChunkStore, Effects};
use crate::superblock::{FIRST_FORMAT, FORMAT};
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

impl ChunkStore {
    /// Starts the upgrade to the newest format, which earlier releases cannot open.
    pub fn upgrade(&mut self, fx: &mut Effects) {
        if !std::mem::replace(&mut self.migration.is_requested, true) {
            self.pump(fx);
        }
    }

    /// Returns the format version on the disk.
    pub fn format_version(&self) -> u16 {
        if self.superblock.geometry.own_files.is_some() { FORMAT } else { FIRST_FORMAT }
    }

    /// Returns true if the store has the newest format, and all its large tables are in pages.
    pub fn is_upgraded(&self) -> bool {
        self.format_version() == FORMAT && self.migration.next.is_none() && self.checkpoint.is_idle()
    }

    /// Returns true if a checkpoint would advance the upgrade.
    pub(crate) fn can_migrate(&self) -> bool {
        let can_move = self.migration.next.is_some() && self.alloc.available() >= BLOCKS_PER_TABLE;
        self.check_usable().is_ok() && (can_move || self.can_switch_format())
    }

    /// The two formats grow differently, so no growth may span the change.
    fn can_switch_format(&self) -> bool {
        self.migration.is_requested && !self.is_paged() && !self.area.is_growing()
    }

    /// Makes the checkpoint that is being captured the first of format 2, if that is due.
    pub(crate) fn switch_format(&mut self) {
        if self.can_switch_format() {
            self.geo.own_files = Some(self.area.segments);
            self.dirty_parts.extend(self.unmapped.regions().map(|region| (ChunkId(region), FREE_PART)));
            self.find_tables_to_move();
        }
    }

    pub(crate) fn find_tables_to_move(&mut self) {
        // The tables that the running checkpoint adds to the leaves count too.
        let is_changed = self.dirty_parts.iter().any(|key| self.is_table_to_move(*key));
        let first = (ChunkId::NONE, 0);
        self.migration.next = (is_changed || self.tables_to_move(first).next().is_some()).then_some(first);
    }

    fn is_table_to_move(&self, (chunk, part): Key) -> bool {
        has_units(part) && self.replicas.get(&chunk).is_some_and(|c| c.page(part).is_none() && needs_page(c, part))
    }

    fn tables_to_move(&self, from: Key) -> impl Iterator<Item = Key> {
        self.leaves.keys_from(from).filter(|key| self.is_table_to_move(*key))
    }

    /// Marks the next tables as changed, so that the running checkpoint gives them pages.
    pub(crate) fn move_tables(&mut self) {
        let Some(from) = self.migration.next.filter(|_| self.stopping.is_none()) else { return };
        let count = BATCH.min(self.alloc.available() / BLOCKS_PER_TABLE) as usize;
        let keys: Vec<Key> = self.tables_to_move(from).take(count + 1).collect();
        self.migration.next = keys.get(count).copied();
        self.dirty_parts.extend(keys.into_iter().take(count));
    }
}
