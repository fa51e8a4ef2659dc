//! What the leaves store of the table, and which of it has changed since the last checkpoint.

use super::{Replica, ReplicaTable};
use crate::formats::leaf::{self, Key, has_units, page_list_of};
use crate::formats::page::{self, Page};
use crate::formats::state::{StateItem, encode_server_state, encode_state};
use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};
use types::ChunkId;

impl ReplicaTable {
    pub fn mark_state_changed(&mut self, chunk: ChunkId) {
        self.changed_states.insert(chunk);
    }

    /// Makes the next checkpoint rewrite or remove these items.
    pub fn mark_parts_changed(&mut self, keys: impl IntoIterator<Item = Key>) {
        self.changed_parts.extend(keys);
    }

    pub fn is_part_changed(&self, key: Key) -> bool {
        self.changed_parts.contains(&key)
    }

    /// Returns true if the state or any part of the table of `chunk` has changed.
    pub fn is_chunk_changed(&self, chunk: ChunkId) -> bool {
        self.changed_states.contains(&chunk)
            || self.changed_parts.range((chunk, 0)..=(chunk, u16::MAX)).next().is_some()
    }

    pub fn changed_states(&self) -> impl Iterator<Item = ChunkId> {
        self.changed_states.iter().copied()
    }

    pub fn changed_part_count(&self) -> usize {
        self.changed_parts.len()
    }

    /// Returns the changed parts of unit tables.
    pub fn changed_tables(&self) -> impl Iterator<Item = Key> {
        self.changed_parts.iter().copied().filter(|(_, part)| has_units(*part))
    }

    pub fn next_changed_table(&self, after: Key) -> Option<Key> {
        self.changed_parts.range((Excluded(after), Unbounded)).copied().find(|(_, part)| has_units(*part))
    }

    /// Returns the chunks whose states a checkpoint must store, and the changed parts. Both then count as unchanged.
    pub fn take_changes(&mut self) -> (BTreeSet<ChunkId>, BTreeSet<Key>) {
        let (mut states, mut parts) =
            (std::mem::take(&mut self.changed_states), std::mem::take(&mut self.changed_parts));
        parts.extend(Vec::from_iter(parts.iter().filter_map(|(chunk, part)| Some((*chunk, page_list_of(*part)?)))));
        // A state lists the parts of its table.
        states.extend(parts.iter().map(|(chunk, _)| *chunk));
        (states, parts)
    }

    /// Returns the fragments of the state of `chunk`, or of the server for chunk 0. A removed replica has none.
    pub fn encode_state(&self, chunk: ChunkId) -> Vec<Vec<u8>> {
        if !chunk.is_some() {
            return encode_server_state(&self.server, &self.lineage);
        }
        self.get(chunk).map(|replica| encode_state(replica.state_item())).unwrap_or_default()
    }

    /// Returns the replica of a part that has no page, and therefore belongs in a leaf.
    pub fn without_page(&self, (chunk, part): Key) -> Option<&Replica> {
        self.get(chunk).filter(|replica| replica.page(part).is_none())
    }
}

impl Replica {
    fn state_item(&self) -> StateItem {
        let part_from = |unit: u32| self.units.range(unit..).next().map(|(unit, _)| leaf::part_of(*unit));
        let parts = std::iter::successors(part_from(0), |part| part_from(leaf::units_of(*part).end));
        let lists = self.pages.iter().filter_map(|page| page_list_of(page.part));
        let mut parts: Vec<u16> = parts.filter(|part| self.page(*part).is_none()).chain(lists).collect();
        parts.dedup();
        StateItem { state: self.state.clone(), parts, pages: self.stored_pages(None) }
    }

    pub fn encode_page_list(&self, part: u16) -> Vec<u8> {
        page::encode_list(&self.stored_pages(Some(part)))
    }

    /// Returns the pages of a list, or with `None` those of the state.
    fn stored_pages(&self, list: Option<u16>) -> Vec<Page> {
        let pages = self.pages[self.pages.partition_point(|page| page_list_of(page.part) < list)..].iter();
        let listed = pages.take_while(|page| page_list_of(page.part) == list);
        listed.map(|page| Page { cold: self.masks_of(page.part), ..page.clone() }).collect()
    }
}
