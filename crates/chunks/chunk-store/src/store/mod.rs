//! The `ChunkStore` type. It owns the components, routes I/O completions to them, and runs their background work in order.

mod emergency;
mod handlers;
mod old_content;
mod open;
mod queries;
mod read_map;
mod requests;
mod reservation;
mod versions;

pub use open::open;

use crate::cache::Cache;
use crate::checkpoint::{Checkpoints, Phase};
use crate::config::OpenOptions;
use crate::copies::Copies;
use crate::disk::{Disk, Pending, Slot, WRONG_RESULT};
use crate::durability::Durability;
use crate::error::StoreError;
use crate::growth::Growth;
use crate::journal_writer::JournalWriter;
use crate::leaves::Leaves;
use crate::lifecycle::Lifecycle;
use crate::merge::Merges;
use crate::migration::Migration;
use crate::pages::{LoadedPage, MapRequest, Pages, Waiter};
use crate::reads::{Consumer, Reads};
use crate::replicas::ReplicaTable;
use crate::request::{Done, Effects, Ticket};
use crate::scrub::Scrubs;
use crate::space::{FreeSpace, ReservedSpace};
use crate::throttle::Throttle;
use crate::versions::Versions;
use bytes::Bytes;
use emergency::EmergencyReserve;
use host::disk::{DiskDone, DiskError, Tag};

/// This many blocks are copied at once for each concurrent merge.
const COPIES_PER_MERGE: usize = 4;

/// All replicas on one disk. See the crate documentation for an overview.
pub struct ChunkStore {
    disk: Disk,
    lifecycle: Lifecycle,
    cache: Cache,
    space: FreeSpace,
    reserved: ReservedSpace,
    emergency: EmergencyReserve,
    journal: JournalWriter,
    durability: Durability,
    leaves: Leaves,
    replicas: ReplicaTable,
    reads: Reads,
    pages: Pages,
    merges: Merges,
    copies: Copies,
    growth: Growth,
    migration: Migration,
    checkpoints: Checkpoints,
    throttle: Throttle,
    versions: Versions,
    scrubs: Scrubs,
}

impl ChunkStore {
    /// Handles the completion of the disk operation `tag`. Unknown tags are ignored.
    pub fn complete(&mut self, tag: Tag, done: DiskDone, fx: &mut Effects) {
        let Some(purpose) = self.disk.complete(tag) else { return };
        match (purpose, done) {
            (Pending::Read { gather, slot }, DiskDone::Data(data)) => self.on_read(gather, slot, Ok(data), fx),
            (Pending::Read { gather, slot }, DiskDone::Failed(e)) => self.on_read(gather, slot, Err(e), fx),
            (Pending::Growth, done) => {
                if let Err(reason) = self.grower().on_completion(done, fx) {
                    self.fail(&reason, fx);
                }
            }
            (_, DiskDone::Failed(e)) => self.fail(&e.to_string(), fx),
            (_, DiskDone::Data(_) | DiskDone::Created(_)) | (Pending::Read { .. }, _) => self.fail(WRONG_RESULT, fx),
            (Pending::Journal { seq }, DiskDone::Ok) => {
                if self.journal.on_written(seq) {
                    self.durability.on_journaled(&mut self.journal, fx);
                    self.replicas.trim_overlay(self.journal.journaled());
                }
            }
            (Pending::Units { chunk, record, units, .. }, DiskDone::Ok) => {
                self.replicas.on_units_written(chunk, record, units);
                self.durability.on_units_written(chunk, record, &mut self.journal, fx);
            }
            (Pending::Flush, DiskDone::Ok) => self.durability.on_flushed(fx),
            (Pending::Merge { job, .. }, DiskDone::Ok) => self.merger().on_written(job),
            (Pending::Copy { loc }, DiskDone::Ok) => self.copier().on_written(loc, fx),
            (Pending::Checkpoint, DiskDone::Ok) => self.checkpoints.on_completion(),
            (Pending::Pages { keys, loc, is_captured }, DiskDone::Ok) => {
                self.pager().on_written(keys, loc);
                if is_captured {
                    self.checkpoints.on_completion();
                }
            }
            (Pending::Rewrite, DiskDone::Ok) => {}
        }
        self.run_version_reads(fx);
        self.pump(fx);
    }

    fn on_read(&mut self, gather: u64, slot: Slot, result: Result<Bytes, DiskError>, fx: &mut Effects) {
        let Some((consumer, pieces)) = self.reads.on_read(gather, slot, result, &mut self.cache, fx) else { return };
        match consumer {
            Consumer::Merge { job } => self.merger().on_read(job, pieces, fx),
            Consumer::Copy { loc } => self.copier().on_read(loc, pieces, fx),
            Consumer::Page { block } => {
                if let Some(page) = self.page_loader().on_read(block, pieces.into_iter().flatten().next(), fx) {
                    self.on_page_loaded(&page, fx);
                }
            }
            Consumer::BlockScrub(_) => self.block_scrub().finish(gather, pieces, fx),
            Consumer::MetadataScrub(_) => {
                if self.metadata_scrub().finish(gather, pieces, fx) {
                    self.pump(fx);
                }
            }
        }
    }

    /// Continues the reads, merges and requests that have waited for a page.
    fn on_page_loaded(&mut self, page: &LoadedPage, fx: &mut Effects) {
        let (chunk, part) = page.key;
        if self.pager().install(page, fx) {
            self.checkpoints.request();
        }
        for waiter in &page.waiters {
            match *waiter {
                Waiter::Read(gather) => self.reader().resume(gather, part, |unit| page.find(unit), fx),
                Waiter::Merge(unit) => self.merger().resume(chunk, unit, fx),
            }
        }
        self.pages.take_requests(chunk).into_iter().for_each(|request| self.run_map_request(request, fx));
    }

    /// Runs a request as soon as its pages are in memory.
    fn run_map_request(&mut self, request: MapRequest, fx: &mut Effects) {
        let Some(MapRequest { ticket, chunk, units, scrub }) = self.page_loader().load(request, fx) else { return };
        match scrub {
            Some(per_block) => self.block_scrub().start(ticket, chunk, units, per_block, fx),
            None => fx.acknowledge(ticket),
        }
    }

    /// Runs background work: starts a checkpoint if one is due, and grows the data area. Call
    /// it when there is spare time; completions drive the work from there.
    pub fn idle(&mut self, fx: &mut Effects) {
        self.versions.evict();
        self.pump(fx);
    }

    /// Applies the memory limits of `options`. The map and the versions shrink with the following background work.
    pub fn resize_caches(&mut self, options: &OpenOptions) {
        self.cache.resize(options.cache_bytes);
        self.pages.resize_cache(options.map_cache_bytes);
        self.versions.resize_cache(options.version_cache_bytes);
        self.replicas.resize_overlay(options.overlay_bytes);
        self.replicas.trim_overlay(self.journal.journaled());
    }

    /// Advances all pending work as far as possible.
    fn pump(&mut self, fx: &mut Effects) {
        if self.lifecycle.failure().is_some() {
            return;
        }
        self.durability.form_batches(&mut self.journal, &mut self.disk, fx);
        self.checkpoints.release_freed(&self.reads, &mut self.space, &mut self.journal);
        self.checkpoints.request_if_due(&self.journal, &self.space, self.disk.geo());
        while self.step_checkpoint(fx) {
            self.durability.start_round_if_due(&self.journal, &mut self.disk, fx);
        }
        let copies_max = COPIES_PER_MERGE * self.merges.depth();
        if self.lifecycle.is_stopping() {
            self.copier().retry_failed(false, fx);
        }
        self.copier().start_due(copies_max, fx);
        self.page_loader().start_queued(fx);
        let is_capture_waiting = self.checkpoints.is_waiting_for_pages();
        self.pager().trim(is_capture_waiting, fx);
        while let Some(ack) =
            self.throttle.pop_admitted(&self.checkpoints, (&self.merges, &self.copies), &self.journal, &self.lifecycle)
        {
            self.durability.acknowledge(ack, &self.journal, fx);
        }
        self.durability.start_round_if_due(&self.journal, &mut self.disk, fx);
        self.fill_reservation();
        self.fill_emergency_reserve();
        self.grower().start_if_due(fx);
    }

    /// Runs the current phase of the checkpoint. Returns true if the next one has begun.
    fn step_checkpoint(&mut self, fx: &mut Effects) -> bool {
        match self.checkpoints.phase() {
            Phase::Idle => {
                let is_upgrading =
                    self.migration.needs_checkpoint(&self.disk, &self.space, &self.growth, &self.lifecycle);
                let ChunkStore { checkpoints, lifecycle, journal, reads, durability, .. } = self;
                let has_begun = checkpoints.begin(is_upgrading, lifecycle, journal, reads, durability);
                if has_begun {
                    checkpoints.request_copies(&mut self.copies, &self.replicas, &self.disk);
                }
                has_begun
            }
            Phase::Copy => self.checkpoints.flush_copies(&self.copies, &self.reads, &mut self.disk, fx),
            Phase::Settle => self.checkpoints.settle(&self.durability, &self.reads, &mut self.disk, fx),
            Phase::CopiedFlush => self.checkpoints.commit_copied(&mut self.disk, fx),
            Phase::QueueMerges => self.checkpoints.queue_merges(&self.replicas, &mut self.merges),
            Phase::Merge => {
                let is_flushing = self.checkpoints.flush_merged(&mut self.merges, &mut self.disk, fx);
                if !self.merger().start_queued(fx) || is_flushing {
                    return false;
                }
                self.migration.move_tables(&mut self.replicas, &self.leaves, &self.space, &self.lifecycle);
                self.checkpoints.on_merged(self.replicas.changed_part_count())
            }
            Phase::WritePages(mut cursor) => {
                let (count, is_done) = self.pager().write_changed(&mut cursor, fx);
                self.checkpoints.on_pages_submitted(cursor, count);
                is_done && self.checkpoints.await_pages(self.pages.unfinished_for_capture())
            }
            Phase::AwaitPages => {
                self.checkpoints.on_pages_awaited(self.pages.unfinished_for_capture());
                if !self.pages.is_ready_for_capture(&self.replicas)
                    || self.limits().is_adding_needed_map(&self.lifecycle)
                {
                    return false;
                }
                let page_writes = self.pager().capture(fx);
                self.migration.switch_format(
                    &mut self.disk,
                    &mut self.space,
                    &self.growth,
                    &self.replicas,
                    &self.leaves,
                );
                let captured = self.capturer().capture(page_writes, fx);
                captured.inspect_err(|e| self.fail(&format!("checkpoint failed: {e}"), fx)).is_ok()
            }
            Phase::Leaves => self.checkpoints.flush_map(&self.durability, &self.copies, &mut self.disk, fx),
            Phase::MapFlush => {
                self.checkpoints.write_superblock(self.scrubs.progress(), &self.journal, &mut self.disk, fx)
            }
            Phase::Copied | Phase::Super => self.checkpoints.flush_superblock(&mut self.disk, fx),
            Phase::SuperFlush => {
                let ChunkStore { checkpoints, disk, leaves, reads, journal, lifecycle, .. } = self;
                if !checkpoints.finish(disk, leaves, reads, journal, lifecycle, fx) {
                    return false;
                }
                self.checkpoints.release_freed(&self.reads, &mut self.space, &mut self.journal);
                self.growth.unblock();
                self.pages.on_commit();
                self.merges.on_commit();
                self.copies.on_commit(self.disk.superblock().covered);
                true
            }
        }
    }

    /// Fails the store permanently, along with its waiting requests.
    fn fail(&mut self, reason: &str, fx: &mut Effects) {
        if !self.lifecycle.fail(reason) {
            return;
        }
        let mut tickets: Vec<Ticket> = self.durability.take_tickets().collect();
        tickets.extend(self.throttle.take_tickets());
        tickets.extend(self.checkpoints.take_tickets());
        tickets.extend(self.pages.take_tickets());
        tickets.extend(self.lifecycle.stop_request());
        tickets.extend(self.reads.take_tickets().filter(|ticket| !Versions::is_own(*ticket)));
        tickets.extend(self.versions.take_tickets());
        fx.done.extend(tickets.into_iter().map(|ticket| (ticket, Done::Failed(StoreError::Failed(reason.into())))));
    }
}
