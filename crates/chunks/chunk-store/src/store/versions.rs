//! The requests for the versions that snapshots need.

use super::ChunkStore;
use crate::durability::AckLevel;
use crate::error::StoreError;
use crate::formats::indirect::Indirect;
use crate::formats::superblock::VERSIONS_FORMAT;
use crate::formats::versions::{DATA_AREA, INDEX_AREA, Version};
use crate::replicas::Replica;
use crate::request::{Effects, Ticket};
use crate::versions::{Content, Edit, Removal, VersionIndex, Versions};
use crate::writes::Change;
use bytes::Bytes;
use types::{BLOCK, BLOCKS_PER_UNIT, ChunkId};

/// The most versions that one record adds.
const VERSIONS_PER_RECORD_MAX: u64 = 256;
const FULL: StoreError = StoreError::NoSpace { need: 1, free: 0, coming: 0 };

impl ChunkStore {
    /// Returns the bytes of versions that have been accepted, and that the disk has yet to write.
    pub fn unwritten_version_bytes(&self) -> u64 {
        self.versions.unwritten.bytes(self.durability.written_through(&self.journal))
    }

    /// Reads the index of a replica's versions. Completes with [`Done::Ok`](crate::Done::Ok), or fails with `CorruptVersions`.
    /// The index may leave memory in any later call of [`Self::idle`].
    ///
    /// Errors: `NoReplica`, `Stopped`, `Failed`.
    pub fn load_versions(&mut self, ticket: Ticket, chunk: ChunkId, fx: &mut Effects) -> Result<(), StoreError> {
        self.lifecycle.check_usable()?;
        self.versions.load(ticket, self.replicas.get(chunk).ok_or(StoreError::NoReplica(chunk))?, fx);
        self.run_version_reads(fx);
        Ok(())
    }

    /// Returns the versions of a replica, if [`Self::load_versions`] has brought them into memory.
    pub fn versions(&self, chunk: ChunkId) -> Option<&VersionIndex> {
        self.versions.get(chunk)
    }

    /// Returns true if a replica may have versions, in constant time if the store has never had any.
    pub fn has_versions(&self, chunk: ChunkId) -> bool {
        let has_blocks = |replica: &Replica| replica.next_stored_unit(INDEX_AREA.start / BLOCKS_PER_UNIT).is_some();
        self.disk.format_version() >= VERSIONS_FORMAT && self.replicas.get(chunk).is_some_and(has_blocks)
    }

    /// Returns the bytes that the versions of a replica and their index take.
    pub fn version_bytes(&self, chunk: ChunkId) -> u64 {
        self.replicas.get(chunk).map_or(0, |replica| replica.bytes_in(INDEX_AREA.start..DATA_AREA.end))
    }

    /// Like [`Self::version_bytes`], without the index.
    pub fn old_content_bytes(&self, chunk: ChunkId) -> u64 {
        self.replicas.get(chunk).map_or(0, |replica| replica.bytes_in(DATA_AREA))
    }

    /// Records that of the snapshots up to `highest`, only the ascending ids in `live` remain. Those that an earlier trim has
    /// recorded stay until [`VersionIndex::outdated_records`] are removed. A later flush makes it durable.
    ///
    /// Errors: those of [`Self::add_versions`].
    pub fn record_trim(
        &mut self,
        chunk: ChunkId,
        live: &[u32],
        highest: u32,
        fx: &mut Effects,
    ) -> Result<(), StoreError> {
        self.lifecycle.check_usable()?;
        if !self.require_format(VERSIONS_FORMAT, fx) {
            return Err(StoreError::Busy);
        }
        let records = self.versions.get(chunk).ok_or(StoreError::Busy)?.trim_records(live, highest);
        self.store_versions(chunk, records.into_iter().map(|version| (version, Content::Zeros)).collect(), fx)
    }

    /// Reads what each snapshot shows of its block, in this order. Completes like [`Self::read`] without `verify`.
    ///
    /// Errors: `Busy` if the index is not in memory, `NoReplica`, `BadRequest`, `Stopped`, `Failed`.
    pub fn read_versions(
        &mut self,
        ticket: Ticket,
        chunk: ChunkId,
        wanted: &[Version],
        fx: &mut Effects,
    ) -> Result<(), StoreError> {
        self.check_versions(wanted)?;
        let replica = self.replicas.get(chunk).ok_or(StoreError::NoReplica(chunk))?;
        if !self.versions.read(ticket, replica, wanted, fx) {
            return Err(StoreError::Busy);
        }
        self.run_version_reads(fx);
        Ok(())
    }

    /// Stores versions that [`Self::read_versions`] has returned from another replica, in place of any that this one has. One
    /// that fails its checksum is recorded as lost if this replica lacks it. Completes like a patch that is not durable.
    ///
    /// Errors, after which some may have been stored: those of [`Self::read_versions`] and [`Self::write`].
    pub fn add_versions(
        &mut self,
        ticket: Ticket,
        chunk: ChunkId,
        versions: &[Version],
        (data, crcs): (&Bytes, &[u32]),
        fx: &mut Effects,
    ) -> Result<(), StoreError> {
        self.check_versions(versions)?;
        if (data.len(), crcs.len()) != (versions.len() * BLOCK as usize, versions.len())
            || !versions.is_sorted_by(|a, b| a < b)
        {
            return Err(StoreError::BadRequest("versions are not ascending, or do not match their data"));
        } else if !self.require_format(VERSIONS_FORMAT, fx) {
            return Err(StoreError::Busy);
        }
        let index = self.versions.get(chunk).ok_or(StoreError::Busy)?;
        let blocks = (0..).step_by(BLOCK as usize).map(|at| data.slice(at..at + BLOCK as usize));
        let contents = crcs.iter().zip(blocks).map(|(crc, block)| Content::verified(block, *crc));
        let is_new = |(version, content): &(Version, Content)| {
            !matches!(content, Content::Lost) || index.place(*version).is_none()
        };
        let new = versions.iter().copied().zip(contents).filter(is_new).collect();
        self.store_versions(chunk, new, fx)?;
        self.acknowledge_last_record(ticket, chunk, AckLevel::CrashSafe, fx);
        Ok(())
    }

    /// Takes one step of a removal, which also works in a full store. Returns false if nothing is left to do, and `ticket` then
    /// never completes. Otherwise it completes like a patch that is not durable.
    ///
    /// Errors: `Busy` if the index is not in memory, and those of [`Self::patch`].
    pub fn remove_versions(
        &mut self,
        ticket: Ticket,
        chunk: ChunkId,
        removal: &mut Removal,
        fx: &mut Effects,
    ) -> Result<bool, StoreError> {
        self.lifecycle.check_usable()?;
        let mut step = |in_place| {
            let index = self.versions.get(chunk).ok_or(StoreError::Busy)?;
            let Some((edit, next)) = Edit::remove(index, self.replica_of(chunk)?, removal, in_place) else {
                return Ok(false);
            };
            self.submit(Change::of_version_area(chunk, edit.extents()), fx)?;
            self.versions.on_removed(chunk, edit);
            removal.advance(next);
            self.acknowledge_last_record(ticket, chunk, AckLevel::CrashSafe, fx);
            Ok(true)
        };
        step(false).or_else(|error| if matches!(error, StoreError::NoSpace { .. }) { step(true) } else { Err(error) })
    }

    /// Removes all versions of a replica without reading their index. Completion and errors are as for [`Self::patch`].
    pub fn clear_versions(
        &mut self,
        ticket: Ticket,
        chunk: ChunkId,
        durable: bool,
        fx: &mut Effects,
    ) -> Result<(), StoreError> {
        self.lifecycle.check_usable()?;
        let replica = self.replicas.get(chunk).ok_or(StoreError::NoReplica(chunk))?;
        let spans = [INDEX_AREA, DATA_AREA].into_iter().filter_map(|area| replica.span_to_clear(area));
        self.accept(ticket, Change::of_version_area(chunk, spans.map(|span| (span, Vec::new(), None))), durable, fx)?;
        self.versions.on_area_removed(chunk, fx);
        Ok(())
    }

    fn check_versions(&self, versions: &[Version]) -> Result<(), StoreError> {
        self.lifecycle.check_usable()?;
        let is_valid = !versions.is_empty() && versions.iter().all(|version| version.is_valid());
        is_valid.then_some(()).ok_or(StoreError::BadRequest("versions are missing, outside the chunk or of snapshot 0"))
    }

    pub(super) fn replica_of(&self, chunk: ChunkId) -> Result<&Replica, StoreError> {
        self.replicas.get(chunk).ok_or(StoreError::NoReplica(chunk))
    }

    /// Handles an edit that has become the last record.
    pub(super) fn on_versions_added(&mut self, chunk: ChunkId, edit: Edit, free_from: u32) {
        let written = self.durability.written_through(&self.journal);
        self.versions.unwritten.add(self.journal.last_record(), edit.content_bytes(), written);
        self.versions.on_edited(chunk, edit, free_from);
    }

    pub(super) fn versions_per_record(&self) -> usize {
        VERSIONS_PER_RECORD_MAX.min(self.disk.geo().record_limit() / u64::from(BLOCK) / 4) as usize
    }

    /// Plans a record that adds versions. It has the copies and handovers of `indirect`.
    pub(super) fn plan_addition(
        &mut self,
        chunk: ChunkId,
        versions: Vec<(Version, Content)>,
        indirect: &Indirect,
    ) -> Result<(Edit, u32), StoreError> {
        let replica = self.replicas.get(chunk).ok_or(StoreError::NoReplica(chunk))?;
        let mut taken = Vec::new();
        if versions.iter().any(|(_, content)| matches!(content, Content::Data { .. })) {
            taken.extend(indirect.new_units().chain(self.copies.open_unit(chunk)));
        }
        self.versions.plan_addition(replica, &taken, versions).ok_or(FULL)
    }

    pub(super) fn store_versions(
        &mut self,
        chunk: ChunkId,
        versions: Vec<(Version, Content)>,
        fx: &mut Effects,
    ) -> Result<(), StoreError> {
        for part in versions.chunks(self.versions_per_record()) {
            let (edit, free_from) = self.plan_addition(chunk, part.to_vec(), &Indirect::default())?;
            self.submit(Change::of_version_area(chunk, edit.extents()), fx)?;
            self.on_versions_added(chunk, edit, free_from);
        }
        Ok(())
    }

    /// Starts the reads that the versions have queued, and hands them the results. Returns true if there were any.
    pub(super) fn run_version_reads(&mut self, fx: &mut Effects) -> bool {
        let mut has_results = false;
        while self.versions.has_reads() {
            while let Some((ticket, chunk, span)) = self.versions.next_read() {
                self.start_read(ticket, chunk, span, false, fx);
            }
            let results: Vec<_> = fx.done.extract_if(.., |(ticket, _)| Versions::is_own(*ticket)).collect();
            if results.is_empty() {
                break;
            }
            has_results = true;
            results.into_iter().for_each(|(ticket, done)| self.versions.on_read(ticket, done, fx));
        }
        has_results
    }
}
