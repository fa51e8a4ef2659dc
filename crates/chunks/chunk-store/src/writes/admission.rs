//! Checks that a change fits into the journal, the map and the data area, and reserves its space.

use super::Change;
use crate::cache::Cache;
use crate::checkpoint::Checkpoints;
use crate::copies::Copies;
use crate::disk::Disk;
use crate::error::StoreError;
use crate::formats::leaf::STATE_MAX;
use crate::formats::page::SMALL_UNITS;
use crate::formats::record::{Ext, Span, with_ops, with_sections};
use crate::growth::{Growth, Limits};
use crate::journal_writer::JournalWriter;
use crate::leaves::Leaves;
use crate::pages::Pages;
use crate::replicas::ReplicaTable;
use crate::space::FreeSpace;
use journal::{RECORD_FIXED_LEN, head_bytes};
use replica::state::{ReplicaState, ServerState};
use types::{BLOCK, BLOCKS_PER_UNIT, ChunkId};

/// A replica's state lists its recent writes.
const STATE_GROWTH_PER_RECORD: usize = 32;
/// With a very small journal, this many overlay entries start a checkpoint.
const OVERLAY_LIMIT_MIN: u64 = 1024;

/// Why a change was not admitted. Nothing of it has been applied.
pub(crate) enum Rejection {
    /// A checkpoint has been requested.
    JournalFull,
    /// A checkpoint or a segment has been requested, if that can help. The fields are those of [`StoreError::NoSpace`].
    NoSpace {
        need: u64,
        coming: u64,
    },
    Other(StoreError),
}

pub(crate) struct Admission<'a> {
    pub replicas: &'a mut ReplicaTable,
    pub pages: &'a mut Pages,
    pub space: &'a mut FreeSpace,
    pub cache: &'a mut Cache,
    pub leaves: &'a mut Leaves,
    pub growth: &'a mut Growth,
    pub checkpoints: &'a mut Checkpoints,
    pub copies: &'a Copies,
    pub journal: &'a JournalWriter,
    pub disk: &'a Disk,
}

impl Admission<'_> {
    /// Reserves everything that `change` needs, and chooses the locations of its redirected units.
    pub fn admit(&mut self, change: &mut Change) -> Result<(), Rejection> {
        let (chunk, data_blocks) = (change.chunk(), change.ext.data_blocks());
        let state_bytes = match (&change.ext.state, &change.ext.server) {
            (Some(state), _) => replica_state_size(state),
            (_, Some(server)) => server_state_size(server),
            _ => 0,
        };
        if state_bytes > STATE_MAX / 2 {
            return Err(Rejection::Other(StoreError::BadRequest("state too large to store")));
        }
        self.check_journal(change, state_bytes, data_blocks)?;
        let Ext { remove, spans, indirect, .. } = &change.ext;
        if spans.iter().any(|span| !span.data) {
            self.check_overlay()?;
        }
        let may_change_cold = may_change_cold(self.checkpoints, self.pages);
        if !may_change_cold && self.replicas.get(chunk).is_some_and(|replica| replica.clears_cold_page(*remove, spans))
        {
            return Err(Rejection::Other(StoreError::Busy));
        }
        if self.space.is_disk_exhausted() && data_blocks > 0 {
            return Err(Rejection::Other(StoreError::NoSpace { need: data_blocks.into(), free: 0, coming: 0 }));
        }
        // Format 2 has few leaves to spare, so it counts what the next checkpoint will add for new replicas and small tables.
        let is_paged = self.disk.is_paged();
        let is_new = is_paged && chunk.is_some() && !self.replicas.contains(chunk);
        let map_bytes = (state_bytes + 64 + 16 * data_blocks as usize) as u64;
        let has_map = match data_blocks {
            0 => !is_new || self.limits().has_map_for_replica(map_bytes),
            _ => self.limits().has_map_for_write(map_bytes),
        };
        if !has_map {
            return Err(self.request_space(0));
        }
        if is_paged {
            let versions =
                indirect.new_units().map(|unit| Span { first: unit * BLOCKS_PER_UNIT, count: 1, data: true });
            self.pages
                .reserve(chunk, spans.iter().copied().chain(versions), self.replicas, self.leaves, self.space)
                .map_err(|need| self.request_space(need))?;
        }
        let reserved = self.replicas.reserve(chunk, spans, may_change_cold, self.space);
        change.ext.redirects = reserved.map_err(|need| self.request_space(need))?;
        change.ext.redirects.iter().for_each(|(_, loc)| self.cache.invalidate(*loc, BLOCKS_PER_UNIT));
        if self.disk.has_indirect_format() {
            change.find_deltas(|block| self.replicas.content_for_delta(chunk, block, self.checkpoints.target()));
        }
        self.checkpoints.count_record(&change.ext);
        if is_paged {
            self.leaves.add_unstored(self.leaf_growth(chunk, &change.ext, state_bytes, is_new));
        }
        Ok(())
    }

    fn limits(&self) -> Limits<'_> {
        Limits { growth: self.growth, disk: self.disk, leaves: self.leaves, pages: self.pages }
    }

    fn check_journal(&mut self, change: &Change, state_bytes: usize, data_blocks: u32) -> Result<(), Rejection> {
        // Upper bound on the record's journal space: the payload is sized as if no unit were redirected, and the
        // extension as if all were.
        let max_ext_len =
            64 + state_bytes + 16 * change.ext.spans.len() + 10 * (data_blocks / BLOCKS_PER_UNIT) as usize;
        let max_head_len =
            RECORD_FIXED_LEN + max_ext_len + change.ext.indirect.size_bound() + 4 * change.crcs.len() + 8;
        let bytes = head_bytes(max_head_len) as u64 + u64::from(data_blocks) * u64::from(BLOCK);
        let limit = self.disk.geo().record_limit();
        if bytes > limit {
            return Err(Rejection::Other(StoreError::TooLarge { bytes, limit }));
        }
        if !self.journal.has_space_for(bytes) {
            self.checkpoints.request();
            return Err(Rejection::JournalFull);
        }
        Ok(())
    }

    /// A zeroed block in a unit that keeps other data takes an entry in the overlay, but next to no space in the journal. Such
    /// entries therefore need a limit of their own: as many as if they had data.
    fn check_overlay(&mut self) -> Result<(), Rejection> {
        let limit = (self.journal.space().size / u64::from(BLOCK)).max(OVERLAY_LIMIT_MIN);
        let blocks = self.replicas.overlay_blocks();
        if blocks >= limit && self.checkpoints.is_idle() {
            self.checkpoints.request();
        }
        if blocks < 2 * limit { Ok(()) } else { Err(Rejection::JournalFull) }
    }

    /// Estimates the bytes that a change adds to the leaves in format 2.
    fn leaf_growth(&self, chunk: ChunkId, ext: &Ext, state_bytes: usize, is_new: bool) -> u64 {
        let written = ext.spans.iter().filter(|span| span.data);
        let small_blocks: u32 =
            written.map(|span| span.end().min(SMALL_UNITS * BLOCKS_PER_UNIT).saturating_sub(span.first)).sum();
        let replaced = match (&ext.state, &ext.server) {
            (Some(_), _) => self.replicas.get(chunk).map_or(0, |old| replica_state_size(old.state())),
            (_, Some(_)) => server_state_size(self.replicas.server()),
            _ => 0,
        };
        let added = state_bytes.saturating_sub(replaced) + if is_new { 64 } else { STATE_GROWTH_PER_RECORD };
        16 * u64::from(small_blocks) + added as u64
    }

    /// Asks for a checkpoint or for growth after `need` blocks could not be allocated. With 0, the leaves are too few.
    fn request_space(&mut self, need: u64) -> Rejection {
        let lacks_map = need == 0 && self.disk.is_paged();
        let can_add = if lacks_map { self.limits().can_add_map() } else { self.limits().can_add_segment() };
        let can_grow = can_add && !self.growth.is_stuck() && !self.space.is_withheld();
        // The estimate for the leaves may be too high until the next checkpoint.
        let freed = self.space.quarantined()
            + self.copies.unused_blocks()
            + u64::from(lacks_map && self.leaves.unstored_bytes() > 0);
        if freed > 0 {
            self.checkpoints.request();
        } else if can_grow {
            self.growth.request_segment();
        }
        Rejection::NoSpace { need, coming: freed + if can_grow { u64::from(self.disk.geo().data_blocks()) } else { 0 } }
    }
}

/// Returns true if a request may change a page that has yet to be read.
pub(crate) fn may_change_cold(checkpoints: &Checkpoints, pages: &Pages) -> bool {
    !checkpoints.is_waiting_for_pages() && !pages.is_backlog_full()
}

fn replica_state_size(state: &ReplicaState) -> usize {
    postcard::to_vec(state).map_or(usize::MAX, |bytes| with_ops(bytes, state).len())
}

fn server_state_size(server: &ServerState) -> usize {
    postcard::to_vec(server).map_or(usize::MAX, |bytes| with_sections(bytes, server).len())
}
