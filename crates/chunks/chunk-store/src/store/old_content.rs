//! Keeps the old content of a write that names a snapshot.

use super::ChunkStore;
use crate::copies::{Placement, Sources};
use crate::error::StoreError;
use crate::formats::record::{is_valid_range, span_of};
use crate::formats::superblock::VERSIONS_FORMAT;
use crate::formats::versions::Version;
use crate::request::{Effects, Ticket};
use crate::versions::{Content, whole_units};
use crate::writes::{Change, may_change_cold};
use types::{BLOCK, BLOCKS_PER_UNIT};
use wire::{WriteHeader, flags};

/// What a write with copies may need beyond its blocks and theirs: partial units, the index and pages.
const SPARE_BLOCKS: u64 = 4 * BLOCKS_PER_UNIT as u64;

impl ChunkStore {
    /// Starts to read what [`Self::write`] needs to keep the old content for the snapshot `h.snapshot`. Returns true if the
    /// write would not wait for that; otherwise call it again after further completions. It may be called for writes that
    /// are not the next. The first call upgrades the store to format 3.
    ///
    /// The caller should keep the [`Self::old_content_of`] of the writes that it has prepared below
    /// [`READ_AHEAD_MAX`](crate::READ_AHEAD_MAX). Beyond that, they evict each other's content.
    ///
    /// Errors: `NoReplica`, `BadRequest`, `CorruptVersions`, `Stopped`, `Failed`.
    pub fn prepare_write(&mut self, h: &WriteHeader, fx: &mut Effects) -> Result<bool, StoreError> {
        self.lifecycle.check_usable()?;
        Ok(h.snapshot == 0 || self.needed_versions(h, fx)?.is_some())
    }

    /// Returns an upper bound on the bytes that [`Self::prepare_write`] reads for a write.
    pub fn old_content_of(&self, h: &WriteHeader) -> u64 {
        let replica = self.replicas.get(h.chunk).filter(|_| h.snapshot != 0 && is_valid_range(h.offset, h.length));
        replica.map_or(0, |replica| replica.bytes_in(whole_units(span_of(h))).min(h.length.into()))
    }

    /// Returns true if old content in the range of a write is being read. It is much cheaper than [`Self::prepare_write`].
    pub fn is_reading_old_content(&self, h: &WriteHeader) -> bool {
        is_valid_range(h.offset, h.length) && self.versions.is_reading_old_content(h.chunk, span_of(h))
    }

    /// Returns the memory of the old content that [`Self::prepare_write`] has read or is reading.
    pub fn read_ahead_bytes(&self) -> u64 {
        self.versions.read_ahead_bytes()
    }

    /// Returns true if a write may leave old content where it is. The store must have so much space that the copies get whole
    /// units, and that every unit which the write covers is redirected. Otherwise a handover would leave a unit without the
    /// space for its merge.
    fn may_defer(&mut self, h: &WriteHeader, copies: u32) -> bool {
        let is_large = u64::from(h.length) + 4 * u64::from(BLOCK) > self.disk.geo().record_limit() * 3 / 4;
        let has_cold_pages = || self.replicas.get(h.chunk).is_some_and(|replica| replica.has_cold_pages());
        self.disk.has_indirect_format()
            && !is_large
            && !self.copies.is_backlogged()
            && (may_change_cold(&self.checkpoints, &self.pages) || !has_cold_pages())
            && !self.space.is_withheld()
            && self.space.has_blocks_in_units(u64::from(h.blocks() + copies) + SPARE_BLOCKS)
    }

    /// Returns the versions that a write must add, or `None` while something has to be read first.
    fn needed_versions(
        &mut self,
        h: &WriteHeader,
        fx: &mut Effects,
    ) -> Result<Option<Vec<(Version, Content)>>, StoreError> {
        self.replica_of(h.chunk)?;
        if !is_valid_range(h.offset, h.length) {
            return Err(StoreError::BadRequest("range is empty, not block-aligned or outside the chunk"));
        } else if !self.require_format(VERSIONS_FORMAT, fx) {
            return Ok(None);
        }
        loop {
            let may_defer = self.may_defer(h, h.blocks());
            let ChunkStore { copies, merges, journal, replicas, durability, versions, .. } = self;
            let replica = replicas.get(h.chunk).ok_or(StoreError::NoReplica(h.chunk))?;
            let sources =
                may_defer.then_some(Sources { copies, merges, journal, replica, durable: durability.durable() });
            let needed = versions.prepare(replica, h.snapshot, span_of(h), |block| sources?.defer(block))?;
            // Blocks that are in memory are read at once.
            if needed.is_some() || !self.run_version_reads(fx) {
                return Ok(needed);
            }
        }
    }

    /// Accepts a write together with the versions that it needs. Those that a large one has read go ahead in their own records,
    /// which is harmless if it then fails: they equal the current content.
    pub(super) fn accept_with_versions(
        &mut self,
        ticket: Ticket,
        h: &WriteHeader,
        mut change: Change,
        fx: &mut Effects,
    ) -> Result<(), StoreError> {
        let (mut versions, durable) =
            (self.needed_versions(h, fx)?.ok_or(StoreError::Busy)?, h.has_flag(flags::DURABLE));
        if h.blocks() as usize > self.versions_per_record() {
            let read = versions.extract_if(.., |(_, content)| !matches!(content, Content::Deferred(_))).collect();
            self.store_versions(h.chunk, read, fx)?;
        }
        if versions.is_empty() {
            return self.accept(ticket, change, durable, fx);
        }
        let placement = self.place_deferred(h, &mut versions).ok_or(StoreError::Busy)?;
        let (allocated, empty_from) = (placement.allocated(), placement.empty_from);
        let accepted = self.plan_addition(h.chunk, versions, &placement.indirect).and_then(|(edit, free_from)| {
            change.extend(edit.extents());
            change.set_indirect(placement.indirect);
            self.accept(ticket, change, durable, fx)?;
            self.on_versions_added(h.chunk, edit, free_from);
            self.versions.skip_empty_units(h.chunk, empty_from);
            Ok(())
        });
        accepted.inspect_err(|_| allocated.into_iter().for_each(|loc| self.space.release(loc, BLOCKS_PER_UNIT)))
    }

    /// Gives the deferred versions their places. After a failure, the next attempt reads their content instead.
    fn place_deferred(&mut self, h: &WriteHeader, needed: &mut [(Version, Content)]) -> Option<Placement> {
        let deferred =
            |(_, content): &(Version, Content)| if let Content::Deferred(old) = content { Some(*old) } else { None };
        let blocks = Vec::from_iter(needed.iter().filter_map(deferred));
        if blocks.is_empty() {
            return Some(Placement::default());
        } else if !self.may_defer(h, blocks.len() as u32) {
            return None;
        }
        let ChunkStore { copies, merges, journal, replicas, durability, versions, space, .. } = self;
        let replica = replicas.get(h.chunk)?;
        let sources = Sources { copies, merges, journal, replica, durable: durability.durable() };
        let placement = sources.place(&blocks, versions.empty_from(replica), space)?;
        for (entry, place) in needed.iter_mut().filter(|entry| deferred(entry).is_some()).zip(&placement.places) {
            entry.1 = Content::Placed(*place);
        }
        Some(placement)
    }
}
