//! The requests and settings of the public API, each routed to its components.

use super::ChunkStore;
use crate::durability::{Ack, AckLevel};
use crate::error::StoreError;
use crate::formats::record::{Span, is_valid_range};
use crate::formats::superblock::{FORMAT, ScrubProgress};
use crate::pages::MapRequest;
use crate::reads::Reader;
use crate::request::{Effects, Extent, Structure, Ticket};
use crate::scrub::repair_extents;
use crate::writes::{Change, Rejection};
use bytes::Bytes;
use replica::intents::WriteIntents;
use replica::state::{ReplicaState, ServerState};
use types::{BLOCK, ChunkId, UNIT};
use wire::{ReplicaRequest, WriteHeader, flags};

/// Reads and changes.
impl ChunkStore {
    /// Reads `len` bytes at `offset` of `chunk`; both must be block-aligned. With `verify`, every block is checked
    /// against its checksum. Completes with [`Done::Read`](crate::request::Done::Read), or fails with `Corrupt` or `ReadFailed`,
    /// neither of which stops the store.
    ///
    /// Errors: `NoReplica`, `BadRequest`, `Stopped`, `Failed`.
    pub fn read(
        &mut self,
        ticket: Ticket,
        chunk: ChunkId,
        offset: u32,
        len: u32,
        verify: bool,
        fx: &mut Effects,
    ) -> Result<(), StoreError> {
        self.lifecycle.check_usable()?;
        self.replicas.get(chunk).ok_or(StoreError::NoReplica(chunk))?;
        if !is_valid_range(offset, len) {
            return Err(StoreError::BadRequest("range is empty, not block-aligned or outside the chunk"));
        }
        self.start_read(ticket, chunk, Span { first: offset / BLOCK, count: len / BLOCK, data: true }, verify, fx);
        Ok(())
    }

    #[inline]
    pub(super) fn start_read(&mut self, ticket: Ticket, chunk: ChunkId, span: Span, verify: bool, fx: &mut Effects) {
        let replica = self.replicas.get(chunk).expect("the caller checked that the replica exists");
        self.pages.touch(chunk, span.units());
        let ChunkStore { reads, cache, disk, journal, .. } = self;
        if let Some(cold) = (Reader { reads, cache, disk, journal }).read(ticket, replica, span, verify, fx) {
            self.page_loader().load_for_read(chunk, cold, fx);
        }
    }

    /// Accepts the write `h` (`Data`, `Zero` or `Discard`) with one CRC32C per block of `payload`. The replica must
    /// exist, and `h.seq` must be its `last` + 1. The write is applied and readable immediately.
    ///
    /// The request completes once the write survives a process crash. With `flags::DURABLE`, or if there is no shared
    /// ring, it completes once the write survives a power loss. Completions for one chunk keep that order.
    ///
    /// Unless `h.snapshot` is 0, the old content is kept for that snapshot; see [`Self::prepare_write`].
    ///
    /// Errors, after which nothing has been applied: `Busy`, `NoSpace`, `TooLarge`, `NoReplica`, `BadRequest`,
    /// `CorruptVersions`, `Stopped`, `Failed`.
    pub fn write(
        &mut self,
        ticket: Ticket,
        h: &WriteHeader,
        crcs: Vec<u32>,
        payload: Bytes,
        fx: &mut Effects,
    ) -> Result<(), StoreError> {
        self.lifecycle.check_usable()?;
        let change = Change::write(h, crcs, payload, &self.replicas)?;
        match h.snapshot {
            0 => self.accept(ticket, change, h.has_flag(flags::DURABLE), fx),
            _ => self.accept_with_versions(ticket, h, change, fx),
        }
    }

    /// Replaces the state of the replica of `chunk` and overwrites `extents`, atomically with respect to crashes. The
    /// replica is created if it does not exist; a `state` of `None` keeps the current state. The extents must be
    /// ascending and must not overlap.
    ///
    /// Completion and errors are as for [`Self::write`], with `durable` in place of the flag.
    pub fn patch(
        &mut self,
        ticket: Ticket,
        chunk: ChunkId,
        state: Option<ReplicaState>,
        extents: Vec<Extent>,
        durable: bool,
        fx: &mut Effects,
    ) -> Result<(), StoreError> {
        self.lifecycle.check_usable()?;
        self.accept(ticket, Change::patch(chunk, state, extents, &self.replicas)?, durable, fx)
    }

    /// Removes the replica of `chunk` and frees its space. Completion and errors are as for [`Self::patch`].
    pub fn remove(
        &mut self,
        ticket: Ticket,
        chunk: ChunkId,
        durable: bool,
        fx: &mut Effects,
    ) -> Result<(), StoreError> {
        self.lifecycle.check_usable()?;
        self.accept(ticket, Change::remove(chunk, &self.replicas)?, durable, fx)?;
        self.versions.on_blocks_changed(chunk, 0..u32::MAX);
        self.versions.on_area_removed(chunk, fx);
        Ok(())
    }

    /// Replaces the server-wide state. Completion and errors are as for [`Self::patch`].
    pub fn set_server(
        &mut self,
        ticket: Ticket,
        server: ServerState,
        durable: bool,
        fx: &mut Effects,
    ) -> Result<(), StoreError> {
        self.lifecycle.check_usable()?;
        self.accept(ticket, Change::server(server), durable, fx)
    }

    pub(super) fn accept(
        &mut self,
        ticket: Ticket,
        change: Change,
        durable: bool,
        fx: &mut Effects,
    ) -> Result<(), StoreError> {
        let chunk = change.chunk();
        self.submit(change, fx)?;
        self.acknowledge_last_record(ticket, chunk, if durable { AckLevel::Durable } else { AckLevel::CrashSafe }, fx);
        Ok(())
    }

    /// Makes a change the next record, if it has space.
    pub(super) fn submit(&mut self, mut change: Change, fx: &mut Effects) -> Result<(), StoreError> {
        let admitted = match change.may_use_reservation {
            true => self.admit_with_reservation(&mut change),
            false if self.emergency.is_open() => self.admit_with_emergency_reserve(&mut change),
            false => self.admission().admit(&mut change),
        };
        match admitted {
            Ok(()) => {
                for span in change.spans() {
                    self.versions.on_blocks_changed(change.chunk(), span.first..span.end());
                }
                self.writer().write(change, fx);
                Ok(())
            }
            Err(Rejection::JournalFull) => {
                self.pump(fx);
                Err(StoreError::Busy)
            }
            Err(Rejection::NoSpace { need, coming }) => {
                self.pump(fx);
                Err(StoreError::NoSpace { need, free: self.space.free_blocks(), coming })
            }
            Err(Rejection::Other(error)) => Err(error),
        }
    }

    pub(super) fn acknowledge_last_record(
        &mut self,
        ticket: Ticket,
        chunk: ChunkId,
        level: AckLevel,
        fx: &mut Effects,
    ) {
        let ack = Ack { ticket, chunk, record: self.journal.last_record(), level };
        self.durability.expect(&ack, &self.journal);
        self.throttle.push(ack, &self.journal);
        self.pump(fx);
    }

    /// Updates a replica's view information, `stable` and `flushed` from a request. The update is not journaled, only
    /// stored by the next checkpoint. Losing it is safe, because these values may lag as long as they lag together.
    pub fn observe_request(&mut self, req: &ReplicaRequest) {
        self.replicas.observe_request(req);
    }

    /// Records that the process that opened the store has registered.
    pub fn confirm_incarnation(&mut self) {
        if self.replicas.confirm_incarnation() {
            self.checkpoints.request();
        }
    }

    /// Marks every replica unclean, because it may lack flushed writes. Completes when the marks are durable.
    pub fn mark_all_unclean(&mut self, ticket: Ticket, fx: &mut Effects) -> Result<(), StoreError> {
        self.lifecycle.check_usable()?;
        self.replicas.mark_all_unclean(false);
        self.replicas.update_intents(WriteIntents::distrust);
        self.checkpoint(ticket, fx)
    }
}

/// Durability.
impl ChunkStore {
    /// Completes when every request accepted before this call is durable, including its data.
    pub fn flush(&mut self, ticket: Ticket, fx: &mut Effects) -> Result<(), StoreError> {
        self.lifecycle.check_usable()?;
        self.acknowledge_last_record(ticket, ChunkId::NONE, AckLevel::Durable, fx);
        Ok(())
    }

    /// Merges all journal-resident blocks into the data area and commits a checkpoint. Completes when the checkpoint is
    /// durable.
    pub fn checkpoint(&mut self, ticket: Ticket, fx: &mut Effects) -> Result<(), StoreError> {
        self.lifecycle.check_usable()?;
        self.checkpoints.request_for(ticket);
        self.pump(fx);
        Ok(())
    }

    /// Has [`Self::idle`] start a checkpoint if many writes have ended, which shortens the start after a crash. Call it once
    /// per second.
    pub fn checkpoint_if_quiet(&mut self) {
        if self.lifecycle.check_usable().is_ok() {
            self.checkpoints.request_if_quiet(self.replicas.overlay_blocks());
        }
    }

    /// Shuts down cleanly: merges, commits a checkpoint and sets the clean flag. Later requests are rejected. Completes
    /// when all of this is durable.
    pub fn stop(&mut self, ticket: Ticket, fx: &mut Effects) -> Result<(), StoreError> {
        self.lifecycle.check_usable()?;
        self.lifecycle.begin_stop(ticket);
        self.pump(fx);
        Ok(())
    }

    /// While `held` is true, no batches are formed and records accumulate as they would behind a slow disk. Call
    /// [`Self::idle`] afterwards to submit them.
    pub fn hold_batches(&mut self, held: bool) {
        self.journal.hold_batches(held);
    }
}

/// The block map and scrubbing.
impl ChunkStore {
    /// Reads the block map of `chunk`, and keeps it in memory until [`Self::retain_maps`] releases it. Completes with
    /// [`Done::Ok`](crate::request::Done::Ok). Errors: `Stopped`, `Failed`.
    pub fn load_map(&mut self, ticket: Ticket, chunk: ChunkId, fx: &mut Effects) -> Result<(), StoreError> {
        self.lifecycle.check_usable()?;
        self.run_map_request(MapRequest { ticket, chunk, units: 0..u32::MAX, scrub: None }, fx);
        Ok(())
    }

    /// Lets the cache evict the maps that were loaded or scrubbed, except those of the chunks that `is_needed` selects.
    pub fn retain_maps(&mut self, is_needed: impl Fn(ChunkId) -> bool) {
        self.pages.retain_pinned(is_needed);
    }

    /// Repeats the failed reads of pages and of the sources of copies. Call it once per second. Without that, an error counts
    /// as lasting.
    pub fn retry_failed_reads(&mut self, fx: &mut Effects) {
        self.page_loader().retry_failed(fx);
        if self.lifecycle.check_usable().is_ok() {
            self.copier().retry_failed(true, fx);
        }
    }

    /// Starts the upgrade to a format, which earlier releases cannot open. Call it until [`Self::format_version`] shows that.
    pub fn upgrade_to(&mut self, format: u16, fx: &mut Effects) {
        assert!(format <= FORMAT, "format {format} does not exist");
        if self.lifecycle.check_usable().is_ok() {
            self.require_format(format, fx);
        }
    }

    /// Like [`Self::upgrade_to`], for the newest format.
    pub fn upgrade_to_newest(&mut self, fx: &mut Effects) {
        self.upgrade_to(FORMAT, fx);
    }

    /// Returns true if the store has at least this paged format on the disk. Otherwise it starts the upgrade.
    pub(super) fn require_format(&mut self, format: u16, fx: &mut Effects) -> bool {
        if self.disk.format_version() < format {
            self.migration.request();
            self.checkpoints.request_format(format);
            self.pump(fx);
        }
        self.disk.format_version() >= format
    }

    /// Starts the upgrade to format 2.
    pub fn upgrade(&mut self, fx: &mut Effects) {
        if self.migration.request() {
            self.pump(fx);
        }
    }

    /// Reads `units` units of `chunk` from disk, starting at `unit`, and verifies their checksums. Completes with
    /// [`Done::Scrubbed`](crate::request::Done::Scrubbed).
    ///
    /// With `per_block`, each block is read separately, so that an unreadable block does not fail its neighbours. If a
    /// block is corrupt in the journal but still in memory, a checkpoint is started to rewrite it.
    ///
    /// The map of these units stays in memory until [`Self::retain_maps`] releases it.
    ///
    /// Errors: `NoReplica`, `Stopped`, `Failed`.
    pub fn scrub_units(
        &mut self,
        ticket: Ticket,
        chunk: ChunkId,
        unit: u32,
        units: u32,
        per_block: bool,
        fx: &mut Effects,
    ) -> Result<(), StoreError> {
        self.lifecycle.check_usable()?;
        self.replicas.get(chunk).ok_or(StoreError::NoReplica(chunk))?;
        let units = unit..unit.saturating_add(units);
        if self.checkpoints.is_idle() {
            self.page_loader().verify(chunk, units.clone(), fx);
        }
        self.run_map_request(MapRequest { ticket, chunk, units, scrub: Some(per_block) }, fx);
        Ok(())
    }

    /// Compares on-disk metadata with memory, starting at `what`. A corrupt file header is rewritten immediately; for
    /// anything else, a checkpoint is started to rewrite it. Completes with
    /// [`Done::MetadataScrubbed`](crate::request::Done::MetadataScrubbed).
    ///
    /// Errors: `Stopped`, `Failed`.
    pub fn check_structures(&mut self, ticket: Ticket, what: Structure, fx: &mut Effects) -> Result<(), StoreError> {
        self.lifecycle.check_usable()?;
        if self.metadata_scrub().start(ticket, what, fx) {
            self.pump(fx);
        }
        Ok(())
    }

    /// Repairs `blocks`, given as (block, data) in ascending order. A block is written only if its data matches the
    /// stored checksum, so a concurrent write is never undone. With `relocate`, the next merge moves the affected units
    /// to a new location.
    ///
    /// Returns the number of blocks written. If that is 0, `ticket` never completes. Otherwise completion and errors
    /// are as for [`Self::patch`].
    pub fn repair(
        &mut self,
        ticket: Ticket,
        chunk: ChunkId,
        blocks: &[(u32, Bytes)],
        relocate: bool,
        fx: &mut Effects,
    ) -> Result<usize, StoreError> {
        self.lifecycle.check_usable()?;
        let extents = self.replicas.get(chunk).map(|replica| repair_extents(replica, blocks)).unwrap_or_default();
        let units: Vec<u32> = extents.iter().map(|extent| extent.offset / UNIT).collect();
        if !extents.is_empty() {
            self.patch(ticket, chunk, None, extents, false, fx)?;
        }
        if relocate {
            self.merges.relocate(chunk, &units);
        }
        Ok(units.len())
    }

    /// Records the scrub progress. The next checkpoint makes it durable; losing it only causes some blocks to be
    /// scrubbed again.
    pub fn set_scrub_progress(&mut self, mark: ScrubProgress) {
        self.scrubs.set_progress(mark);
    }
}

/// Disk space.
impl ChunkStore {
    /// Returns the space of empty segments to the file system, as far as it has not been needed since the last call. Call it
    /// a few times per minute. Starts a checkpoint if that would let a later call return more. Does nothing in format 1.
    pub fn return_free_space(&mut self, fx: &mut Effects) {
        let needs_checkpoint = self.growth.check_quarantine(&self.disk, &self.space) && self.checkpoints.is_idle();
        if self.grower().withdraw_unneeded() {
            if needs_checkpoint {
                self.checkpoints.request();
            }
            self.pump(fx);
        }
    }

    /// Reports that the disk has `bytes` free. If that is enough for a segment, blocked growth is retried.
    pub fn report_disk_free(&mut self, bytes: u64) {
        self.growth.on_disk_free(bytes, &self.disk);
    }

    /// On a copy-on-write file system even an overwrite needs free space, and a failed write is fatal to the store.
    /// While the disk is marked exhausted, data writes are rejected with `NoSpace`; reads, fences and deletions
    /// continue.
    pub fn set_disk_exhausted(&mut self, exhausted: bool) {
        self.space.set_disk_exhausted(exhausted);
    }

    /// Makes the store behave as if no block were free. For the simulator, whose files are too small to fill a store.
    pub fn withhold_space(&mut self, withheld: bool) {
        self.space.set_withheld(withheld);
    }

    /// Makes an empty store use no other segment than its last until it is opened again. For tests of large locations.
    pub fn use_only_last_segment(&mut self) {
        self.grower().use_only_last_segment();
    }
}
