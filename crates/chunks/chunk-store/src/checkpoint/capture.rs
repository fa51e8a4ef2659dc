//! Captures the in-memory state and writes it to free leaves.

use super::{Captured, Checkpoints, Phase};
use crate::copies::Copies;
use crate::disk::Disk;
use crate::durability::Durability;
use crate::error::StoreError;
use crate::formats::leaf::{self, FREE_PART, Key, PAGE_LISTS, UNIT_PARTS};
use crate::formats::superblock::Superblock;
use crate::journal_writer::JournalWriter;
use crate::leaves::{LeafUpdate, Leaves};
use crate::replicas::ReplicaTable;
use crate::request::Effects;
use crate::space::FreeSpace;
use host::buffer::AlignedBuf;
use std::collections::BTreeMap;
use types::ChunkId;

pub(crate) struct Capturer<'a> {
    pub checkpoints: &'a mut Checkpoints,
    pub replicas: &'a mut ReplicaTable,
    pub copies: &'a mut Copies,
    pub leaves: &'a mut Leaves,
    pub space: &'a mut FreeSpace,
    pub durability: &'a mut Durability,
    pub journal: &'a mut JournalWriter,
    pub disk: &'a mut Disk,
}

impl Capturer<'_> {
    /// Leaves [`Phase::AwaitPages`]. The caller has just submitted the last changed pages, as this many `page_writes`.
    pub fn capture(&mut self, page_writes: u32, fx: &mut Effects) -> Result<(), StoreError> {
        let (current, rules) = (*self.disk.superblock(), self.checkpoints.rules);
        let covered = self.journal.last_record();
        let oldest_record = self.replicas.oldest_overlay_record().unwrap_or(covered + 1);
        self.checkpoints.ops_left += page_writes;
        self.checkpoints.replay_work = Default::default();
        self.copies.close_units(self.space);
        self.copies.request_all();
        self.durability.request(covered);
        // The next flush round covers the headers of new segments. Merged data is flushed together with the map files.
        let round = self.durability.force_round();

        let update = self.plan_leaves()?;
        let (geo, generation) = (*self.disk.geo(), current.generation + 1);
        for (number, items) in update.write {
            let (map, offset) = geo.leaf_at(number);
            let block = leaf::encode(number, generation, &items);
            self.leaves.set_crc(number, leaf::crc_of(&block));
            self.write_map(map, offset, block, fx);
        }
        let bitmap = self.leaves.bitmap(geo.bitmap_used(self.disk.map_count()));
        let wanted_format = self.disk.is_paged().then_some(self.checkpoints.wanted_format);
        let mut superblock = Superblock {
            generation,
            covered,
            copied: 0,
            segments: self.disk.segments(),
            maps: self.disk.map_count(),
            geometry: geo,
            paged_format: current.paged_format.max(wanted_format.unwrap_or(0)),
            bitmap_slot: if rules.bitmap_aside { 1 - current.bitmap_slot } else { current.bitmap_slot },
            bitmap_len: bitmap.len() as u32,
            bitmap_crc: checksum::crc32c(&bitmap),
            clean: current.clean || self.checkpoints.stop.is_some(),
            ..current
        };
        if superblock.is_chained() {
            superblock.leaves_crc = self.leaves.crc();
        }
        self.write_map(0, geo.bitmap_at(superblock.bitmap_slot), bitmap, fx);
        if !rules.journal_kept_for_super {
            self.journal.advance_tail(self.journal.replay_start(oldest_record, &current.replay).pos);
        }

        let quarantine = self.space.take_quarantine();
        self.checkpoints.captured =
            Some(Captured { superblock, oldest_record, round, old_leaves: update.old, quarantine });
        self.checkpoints.planned = self.checkpoints.ops_left as usize + self.copies.remaining();
        self.checkpoints.enter(Phase::Leaves);
        Ok(())
    }

    /// Encodes everything that has changed, and assigns it to leaves.
    fn plan_leaves(&mut self) -> Result<LeafUpdate, StoreError> {
        let (states, mut changed) = self.replicas.take_changes();
        changed.extend(self.space.take_changed_regions().into_iter().map(|region| (ChunkId(region), FREE_PART)));
        let mut encoded: BTreeMap<ChunkId, Vec<Vec<u8>>> = BTreeMap::new();
        for chunk in states {
            // The old fragments are replaced, and tables that no longer belong in a leaf are removed.
            let stored = self.leaves.keys(chunk, 0..=FREE_PART - 1).into_iter();
            changed.extend(stored.filter(|key| key.1 < UNIT_PARTS || self.replicas.without_page(*key).is_none()));
            let fragments = self.replicas.encode_state(chunk);
            changed.extend((0..fragments.len() as u16).map(|part| (chunk, part)));
            encoded.insert(chunk, fragments);
        }
        self.leaves.plan_update(changed, self.checkpoints.rules.live_leaf_kept, |(chunk, part): Key| match part {
            ..UNIT_PARTS => {
                let fragments = encoded.entry(chunk).or_insert_with(|| self.replicas.encode_state(chunk));
                fragments.get(usize::from(part)).cloned()
            }
            FREE_PART => self.space.unmapped().encode(chunk.0),
            PAGE_LISTS.. => Some(self.replicas.get(chunk)?.encode_page_list(part)),
            _ => Some(leaf::encode_units(self.replicas.without_page((chunk, part))?.units_in(part))),
        })
    }

    fn write_map(&mut self, map: usize, offset: u64, data: AlignedBuf, fx: &mut Effects) {
        self.checkpoints.ops_left += 1;
        self.disk.write_map(map, offset, data.freeze(), fx);
    }
}
