//! The `ChunkStore` type: its state, the dispatch of I/O completions, and the freeing of space.

use crate::alloc::Alloc;
use crate::block_set::{BlockSet, regions_of};
use crate::cache::Cache;
use crate::checkpoint::Checkpoint;
use crate::config::{FILES_MAX, Geometry, OpenOptions};
use crate::error::StoreError;
use crate::growth::DataArea;
use crate::leaf::{FREE_PART, Key, Leaves};
use crate::merge::Job;
use crate::metadata_scrub::Structure;
use crate::migration::Migration;
use crate::page_cache::PageCache;
use crate::page_loads::PageLoads;
use crate::read::Gather;
use crate::scrub::BadBlock;
use crate::superblock::{ScrubProgress, Superblock};
use crate::table::{OverlayIndex, Replica, Unit};
use crate::totals::ReplicaTotals;
use bytes::Bytes;
use host::disk::{DiskDone, DiskOp, FileId, Tag};
use journal::{RecordHead, SharedLog, Space};
use replica::state::{ReplicaState, ServerState, TRASHED};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use types::ChunkId;
use wire::ReplicaRequest;

/// Identifies a request. The caller chooses it and gets it back in [`Effects::done`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Ticket(pub u64);

/// The result of a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Done {
    /// The request succeeded with the guarantee that its method documents.
    Ok,
    /// The result of a read.
    Read {
        /// The data, in an aligned buffer.
        data: Bytes,
        /// The stored CRC32C of each block. For a hole, this is the checksum of a block of zeros.
        crcs: Vec<u32>,
    },
    /// The result of scrubbing data blocks.
    Scrubbed {
        /// The number of blocks checked.
        blocks: u32,
        /// The corrupt or unreadable blocks, in ascending order.
        bad: Vec<BadBlock>,
        /// The number of blocks that are corrupt in the journal but still in memory. A checkpoint rewrites them.
        from_memory: u32,
    },
    /// The result of scrubbing on-disk metadata.
    MetadataScrubbed {
        /// Names of the corrupt structures, which are rewritten from memory.
        bad: Vec<String>,
        /// Where the next check continues, or `None` if everything has been checked.
        next: Option<Structure>,
        /// A checkpoint interfered with the check, so the caller should repeat it.
        retry: bool,
    },
    /// The request failed.
    Failed(StoreError),
}

/// The output of a call: disk operations to start and requests that completed.
#[derive(Default, Debug)]
pub struct Effects {
    /// Disk operations, which may be started in any order.
    pub ops: Vec<(Tag, DiskOp)>,
    /// Completed requests.
    pub done: Vec<(Ticket, Done)>,
    /// Units in which a merge hit an unreadable block or whose page is lost, as (chunk, unit). The caller should scrub them.
    pub suspect_units: Vec<(ChunkId, u32)>,
}

/// Capacity and space usage, as accounted by the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Usage {
    /// Data blocks in the existing segments, except those whose space was returned.
    pub capacity_blocks: u64,
    /// Blocks in use for data or reservations, or waiting for a checkpoint to free them.
    pub allocated_blocks: u64,
    /// Blocks available for allocation.
    pub free_blocks: u64,
    /// The part of the allocated blocks that the next checkpoint frees.
    pub quarantined_blocks: u64,
    /// Blocks that further segments may add, or `None` if only the disk size limits growth.
    pub growable_blocks: Option<u64>,
    /// Journal bytes that are in use or reserved.
    pub journal_used: u64,
    /// Size of the journal in bytes.
    pub journal_size: u64,
    /// Blocks whose newest content is only in the journal.
    pub journal_blocks: u64,
}

/// The store's open files.
pub(crate) struct Files {
    pub superblock: FileId,
    pub journal: FileId,
    pub maps: Vec<FileId>,
    /// The data files, as [`Geometry::locate`] numbers them.
    pub segs: Vec<FileId>,
}

/// A record that is queued for the journal.
pub(crate) struct QueuedRecord {
    pub idx: u64,
    pub head: RecordHead,
    pub payload: Vec<Bytes>,
    /// Journal bytes reserved for the record.
    pub cost: u64,
}
/// A batch that is in the journal or being written to it.
pub(crate) struct BatchInfo {
    pub pos: u64,
    pub seq: u64,
    pub first: u64,
    /// The journal position of each record's payload.
    pub payloads: Vec<u64>,
    /// The number of outstanding writes.
    pub left: u32,
}

/// The purpose of an in-flight disk operation.
pub(crate) enum Pending {
    Journal {
        seq: u64,
    },
    Data {
        chunk: ChunkId,
        idx: u64,
        seg: usize,
        units: Vec<u32>,
    },
    Flush,
    Read {
        gather: u64,
        slot: usize,
    },
    Merge {
        job: u64,
        seg: usize,
    },
    Leaf,
    MapFlush,
    Super,
    SuperFlush,
    /// The write of a page. A checkpoint waits for those of its capture.
    Page {
        key: Key,
        block: u64,
        is_captured: bool,
    },
    Growth,
    /// The rewrite of a corrupt file header.
    Rewrite,
}

/// All replicas on one disk. See the crate documentation for an overview.
pub struct ChunkStore {
    pub(crate) options: OpenOptions,
    pub(crate) geo: Geometry,
    pub(crate) superblock: Superblock,
    pub(crate) files: Files,
    pub(crate) replicas: BTreeMap<ChunkId, Replica>,
    pub(crate) server: ServerState,
    /// Checkpoints store this after `server`. It is never journaled.
    pub(crate) lineage: replica::lineage::Lineage,
    pub(crate) alloc: Alloc,
    /// The blocks that no unit and no page occupies. A checkpoint of format 2 stores them as free.
    pub(crate) unmapped: BlockSet,
    pub(crate) area: DataArea,
    pub(crate) leaves: Leaves,
    pub(crate) page_cache: PageCache,
    pub(crate) page_loads: PageLoads,
    pub(crate) migration: Migration,
    pub(crate) over: OverlayIndex,
    pub(crate) cache: Cache,
    pub(crate) zeros: Bytes,
    pub(crate) zero_crc: u32,

    // Journal.
    pub(crate) ring: Option<SharedLog>,
    pub(crate) space: Space,
    pub(crate) next_seq: u64,
    /// The journal position of the first batch written since the store was opened.
    pub(crate) head_at_open: u64,
    pub(crate) next_idx: u64,
    pub(crate) batches: VecDeque<BatchInfo>,
    pub(crate) queue: VecDeque<QueuedRecord>,
    /// While set, queued records are not formed into batches.
    pub(crate) batches_held: bool,
    pub(crate) journal_reserved: u64,
    pub(crate) writing: usize,
    /// The journal writes of all records up to this number have completed.
    pub(crate) journaled: u64,
    /// In-flight writes of redirected units: the number outstanding per (chunk, record), and the set of those records.
    pub(crate) unit_writes: BTreeMap<(ChunkId, u64), u32>,
    pub(crate) unit_write_records: BTreeSet<u64>,

    // Durability and acknowledgements.
    pub(crate) durable: u64,
    /// The highest record number that a batch header may report as durable. During recovery, this excludes dropped
    /// records.
    pub(crate) durable_limit: u64,
    pub(crate) dirty_segs: BTreeSet<usize>,
    /// Segments that merges have written to. Only the checkpoint needs them flushed: until then the journal, which may
    /// be on a much faster device, holds the same blocks.
    pub(crate) merged_segs: BTreeSet<usize>,
    pub(crate) round_left: u32,
    pub(crate) round_target: u64,
    pub(crate) rounds_started: u64,
    pub(crate) rounds_done: u64,
    pub(crate) round_forced: bool,
    pub(crate) durable_wanted: u64,
    pub(crate) durable_waiters: BTreeMap<(u64, Ticket), ()>,
    /// Acknowledgements that are waiting for checkpoint progress.
    pub(crate) throttled: VecDeque<crate::throttle::ThrottledAck>,
    pub(crate) crash_safe_waiters: BTreeMap<(ChunkId, u64), Ticket>,
    pub(crate) journal_waiters: VecDeque<(u64, ChunkId)>,

    pub(crate) totals: ReplicaTotals,

    // Reads and merges.
    pub(crate) gathers: BTreeMap<u64, Gather>,
    pub(crate) next_gather: u64,
    pub(crate) jobs: BTreeMap<u64, Job>,
    pub(crate) next_job: u64,

    // Checkpoints.
    pub(crate) dirty_states: BTreeSet<ChunkId>,
    /// The changed parts of unit tables and of the free map, and any other item that must be rewritten.
    pub(crate) dirty_parts: BTreeSet<Key>,
    pub(crate) checkpoint: Checkpoint,
    pub(crate) checkpoint_wanted: bool,
    pub(crate) checkpoint_tickets: Vec<Ticket>,
    pub(crate) stopping: Option<Ticket>,
    pub(crate) stopped: bool,
    pub(crate) is_recovering: bool,
    /// Extents freed since the last capture (`quarantine`) and before it (`committing`), as (location, blocks).
    pub(crate) quarantine: Vec<(u64, u32)>,
    pub(crate) committing: Vec<(u64, u32)>,
    /// The blocks of those extents, of the deferred ones, and of cold units that were replaced.
    pub(crate) quarantined: u64,
    pub(crate) withheld: bool,
    /// See [`Self::set_disk_exhausted`].
    pub(crate) disk_exhausted: bool,
    /// Space freed by a committed checkpoint, which gathers numbered below n may still read: (n, extents, new journal
    /// tail).
    pub(crate) deferred_frees: VecDeque<(u64, Vec<(u64, u32)>, u64)>,
    /// Units whose location is no longer trusted. Their next merge moves them.
    pub(crate) to_relocate: BTreeSet<(ChunkId, u32)>,
    /// Units whose merge hit an unreadable block.
    pub(crate) unreadable_units: BTreeSet<(ChunkId, u32)>,
    pub(crate) scrub: ScrubProgress,

    pub(crate) pending: BTreeMap<u64, Pending>,
    pub(crate) next_tag: u64,
    pub(crate) failed: Option<String>,
}

impl ChunkStore {
    /// Returns the state of the replica of `chunk`, unless it is in the trash.
    pub fn replica(&self, chunk: ChunkId) -> Option<&ReplicaState> {
        self.replicas.get(&chunk).map(|c| &c.state).filter(|s| s.copy != TRASHED)
    }
    /// Returns the states of all replicas outside the trash, in chunk order.
    pub fn replicas(&self) -> impl Iterator<Item = &ReplicaState> {
        self.replicas_after(ChunkId::NONE)
    }
    /// Returns the number of replicas outside the trash, in constant time.
    pub fn replica_totals(&self) -> ReplicaTotals {
        debug_assert_eq!(
            self.totals,
            ReplicaTotals::of(self.replicas()),
            "every change of a replica's state is counted"
        );
        self.totals
    }
    /// Returns the states of the replicas in the trash, in chunk order. They can be read and removed like any other
    /// replica.
    pub fn trash(&self) -> impl Iterator<Item = &ReplicaState> {
        self.replicas.values().map(|c| &c.state).filter(|s| s.copy == TRASHED)
    }
    /// Like [`Self::replicas`], but only for chunk ids greater than `chunk`.
    pub fn replicas_after(&self, chunk: ChunkId) -> impl Iterator<Item = &ReplicaState> {
        let after = (std::ops::Bound::Excluded(chunk), std::ops::Bound::Unbounded);
        self.replicas.range(after).map(|(_, c)| &c.state).filter(|s| s.copy != TRASHED)
    }
    /// Returns the server-wide state.
    pub fn server(&self) -> &ServerState {
        &self.server
    }
    /// Returns the capacity and space usage.
    pub fn usage(&self) -> Usage {
        let segs = u64::from(self.area.segments) - self.area.returned.len() as u64;
        let capacity = segs * u64::from(self.geo.data_blocks());
        let (free, more) =
            if self.withheld { (0, 0) } else { (self.alloc.free_blocks(), u64::from(self.geo.segment_limit()) - segs) };
        Usage {
            capacity_blocks: capacity,
            allocated_blocks: capacity - free,
            free_blocks: free,
            quarantined_blocks: self.quarantined,
            growable_blocks: (self.geo.max_segments < FILES_MAX).then(|| more * u64::from(self.geo.data_blocks())),
            journal_used: self.space.used() + self.journal_reserved,
            journal_size: self.space.size,
            journal_blocks: self.over.blocks(),
        }
    }
    /// Returns true if the journal is more than three quarters full. The caller should hold writes back, or they will
    /// soon be rejected with [`StoreError::Busy`].
    pub fn is_busy(&self) -> bool {
        (self.space.used() + self.journal_reserved) * 4 > self.space.size * 3
    }
    /// Returns the reason if the store has failed.
    pub fn failure(&self) -> Option<&str> {
        self.failed.as_deref()
    }
    /// Returns the operation that has been in flight longest.
    pub fn oldest_in_flight(&self) -> Option<Tag> {
        self.pending.keys().next().map(|t| Tag(*t))
    }
    /// Returns true if less than one segment is free or about to be freed, so the data area must grow soon.
    pub fn is_low_on_space(&self) -> bool {
        self.alloc.free_blocks() + self.quarantined < u64::from(self.geo.data_blocks())
    }
    /// Reports that the disk has `bytes` free. If that is enough for a segment, blocked growth is retried.
    pub fn report_disk_free(&mut self, bytes: u64) {
        if self.segments_in(bytes) > 0 {
            self.area.unblock();
        }
    }
    /// Makes the store behave as if no block were free. For the simulator, whose files are too small to fill a store.
    pub fn withhold_space(&mut self, withheld: bool) {
        self.withheld = withheld;
    }
    /// Returns the number of disk operations in flight.
    pub fn in_flight(&self) -> usize {
        self.pending.len()
    }

    pub(crate) fn check_usable(&self) -> Result<(), StoreError> {
        if let Some(r) = &self.failed {
            return Err(StoreError::Failed(r.clone()));
        }
        if self.stopping.is_some() || self.stopped {
            return Err(StoreError::Stopped);
        }
        Ok(())
    }

    /// Updates a replica's view information, `stable` and `flushed` from a request. The update is not journaled, only
    /// stored by the next checkpoint. Losing it is safe, because these values may lag as long as they lag together.
    pub fn observe_request(&mut self, req: &ReplicaRequest) {
        let Some(c) = self.replicas.get_mut(&req.chunk) else { return };
        let s = &mut c.state;
        let before = (s.stable, s.flushed, s.ver, s.last_full_ver, s.missed.is_some());
        s.observe_view(req.ver, req.degraded);
        s.advance_watermarks(req.stable, req.flushed);
        if before != (s.stable, s.flushed, s.ver, s.last_full_ver, s.missed.is_some()) {
            self.dirty_states.insert(req.chunk);
        }
    }

    pub(crate) fn submit(&mut self, p: Pending, op: DiskOp, fx: &mut Effects) {
        let tag = self.next_tag;
        self.next_tag += 1;
        self.pending.insert(tag, p);
        fx.ops.push((Tag(tag), op));
    }

    /// Handles the completion of the disk operation `tag`. Unknown tags are ignored.
    pub fn complete(&mut self, tag: Tag, done: DiskDone, fx: &mut Effects) {
        let Some(p) = self.pending.remove(&tag.0) else { return };
        match (p, done) {
            (Pending::Read { gather, slot }, DiskDone::Data(b)) => self.gather_part(gather, slot, Ok(b), fx),
            (Pending::Read { gather, slot }, DiskDone::Failed(e)) => self.gather_part(gather, slot, Err(e), fx),
            (Pending::Growth, done) => self.on_growth_step(done, fx),
            (_, DiskDone::Failed(e)) => self.fail(format!("{e}"), fx),
            (_, DiskDone::Data(_) | DiskDone::Created(_)) | (Pending::Read { .. }, _) => {
                self.fail("the disk returned a result of the wrong type for the operation".into(), fx)
            }
            (Pending::Journal { seq }, DiskDone::Ok) => self.journal_written(seq, fx),
            (Pending::Data { chunk, idx, seg, units }, DiskDone::Ok) => self.data_written(chunk, idx, seg, units, fx),
            (Pending::Flush, DiskDone::Ok) => self.flush_completed(fx),
            (Pending::Merge { job, seg }, DiskDone::Ok) => self.merge_written(job, seg),
            (Pending::Leaf | Pending::MapFlush | Pending::Super | Pending::SuperFlush, DiskDone::Ok) => {
                self.checkpoint.left -= 1
            }
            (Pending::Page { key, block, is_captured }, DiskDone::Ok) => self.on_page_written(key, block, is_captured),
            (Pending::Rewrite, DiskDone::Ok) => {}
        }
        self.pump(fx);
    }

    /// Runs background work: starts a checkpoint if the journal is more than half full, and grows the data area. Call
    /// it when there is spare time; completions drive the work from there.
    pub fn idle(&mut self, fx: &mut Effects) {
        self.pump(fx);
    }

    /// Advances all pending work as far as possible.
    pub(crate) fn pump(&mut self, fx: &mut Effects) {
        if self.failed.is_some() {
            return;
        }
        self.form_batches(fx);
        self.release_deferred_frees();
        if (self.space.used() + self.journal_reserved) * 2 > self.space.size || self.checkpoint.is_replay_too_long() {
            self.checkpoint_wanted = true;
        }
        self.reclaim();
        self.step_checkpoint(fx);
        self.start_queued_loads(fx);
        self.trim_pages(fx);
        self.step_throttle(fx);
        self.step_flush_rounds(fx);
        self.grow(fx);
    }

    /// Fails the store permanently, along with its waiting requests.
    pub(crate) fn fail(&mut self, reason: String, fx: &mut Effects) {
        if self.failed.is_some() {
            return;
        }
        let failed = Done::Failed(StoreError::Failed(reason.clone()));
        self.failed = Some(reason);
        let mut tickets: Vec<Ticket> = std::mem::take(&mut self.durable_waiters).into_keys().map(|k| k.1).collect();
        tickets.extend(std::mem::take(&mut self.crash_safe_waiters).into_values());
        tickets.extend(self.throttled.drain(..).map(|p| p.ticket));
        tickets.append(&mut self.checkpoint_tickets);
        tickets.append(&mut self.checkpoint.tickets);
        tickets.extend(self.page_loads.requests.drain(..).map(|request| request.ticket));
        tickets.extend(self.stopping);
        tickets.extend(std::mem::take(&mut self.gathers).into_values().filter_map(|g| g.ticket()));
        fx.done.extend(tickets.into_iter().map(|t| (t, failed.clone())));
    }

    /// Requests a checkpoint once more space is quarantined than is free. Only a checkpoint frees that space, so
    /// without this the data area would grow with every overwrite.
    fn reclaim(&mut self) {
        let worth = u64::from(self.geo.segment_blocks) / 4;
        if self.quarantined >= self.alloc.free_blocks().max(worth) && self.checkpoint.is_idle() {
            self.checkpoint_wanted = true;
        }
    }

    pub(crate) fn mark_regions_changed(&mut self, blocks: &std::ops::Range<u64>) {
        if self.is_paged() {
            self.dirty_parts.extend(regions_of(blocks).map(|region| (ChunkId(region), FREE_PART)));
        }
    }
    /// Records that a unit or a page now occupies an allocated extent.
    pub(crate) fn map_extent(&mut self, loc: u64, len: u32) {
        let blocks = loc..loc + u64::from(len);
        self.mark_regions_changed(&blocks);
        self.unmapped.remove(blocks);
    }
    /// Quarantines the extent of a unit or a page. One that an inconsistent map lists twice is freed once.
    pub(crate) fn unmap_extent(&mut self, loc: u64, len: u32) {
        let blocks = loc..loc + u64::from(len);
        if !self.unmapped.contains_any(blocks.clone()) {
            self.mark_regions_changed(&blocks);
            self.unmapped.insert(blocks);
            self.quarantine_extent(loc, len);
        }
    }
    pub(crate) fn unmap_unit(&mut self, unit: &Unit) {
        if !unit.is_lost() {
            self.unmap_extent(unit.loc, unit.len());
        }
    }

    /// Quarantines an extent until no committed leaf refers to it.
    pub(crate) fn quarantine_extent(&mut self, loc: u64, len: u32) {
        if !self.options.rules.named_space_kept {
            self.cache.invalidate(loc, len);
            return self.alloc.release(loc, len);
        }
        self.quarantine.push((loc, len));
        self.quarantined += u64::from(len);
        self.cache.invalidate(loc, len);
    }
    /// Frees the extents and journal space that no in-flight read can access any more.
    pub(crate) fn release_deferred_frees(&mut self) {
        let oldest = self.gathers.keys().next().copied().unwrap_or(self.next_gather);
        while self.deferred_frees.front().is_some_and(|l| l.0 <= oldest) {
            let (_, runs, tail) = self.deferred_frees.pop_front().expect("the loop condition checked the front entry");
            for (loc, len) in runs {
                self.quarantined -= u64::from(len);
                self.alloc.release(loc, len);
            }
            self.space.tail = self.space.tail.max(tail);
            while self.batches.front().is_some_and(|b| b.pos < tail) {
                self.batches.pop_front();
            }
        }
    }
    /// Returns the journal position of inline block `nth` of record `idx`, or `None` if the record is not in a batch.
    pub(crate) fn journal_pos(&self, idx: u64, nth: u32) -> Option<u64> {
        let i = self.batches.partition_point(|b| b.first <= idx).checked_sub(1)?;
        let b = &self.batches[i];
        let p = b.payloads.get((idx - b.first) as usize)?;
        Some(p + u64::from(nth) * u64::from(types::BLOCK))
    }
}
