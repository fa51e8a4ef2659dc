//! Checkpoints: copy old blocks, wait for outstanding I/O, merge, capture the state, write leaves copy-on-write, then switch the
//! superblock.
//!
//! The capture is a snapshot of the in-memory state that includes every record up to some number A. The superblock that
//! commits it is written only after all records up to A are durable. That superblock stores A (`covered`) and the
//! replay start, which is the oldest record that still has blocks only in the journal.
//!
//! Each [`Phase`] has a method that takes what the phase needs, and returns true if it has entered the next one.

mod capture;
mod commit;
mod copying;

pub(crate) use capture::Capturer;

use crate::config::Geometry;
use crate::copies::Copies;
use crate::disk::Disk;
use crate::durability::Durability;
use crate::formats::leaf::Key;
use crate::formats::record::Ext;
use crate::formats::superblock::{PAGED_FORMAT, Superblock};
use crate::journal_writer::JournalWriter;
use crate::lifecycle::Lifecycle;
use crate::merge::Merges;
use crate::reads::Reads;
use crate::replicas::ReplicaTable;
use crate::request::{Effects, Ticket};
use crate::rules::StoreRules;
use crate::space::FreeSpace;
use std::collections::VecDeque;
use types::{BLOCK, ChunkId, UNIT};

/// Replay reads back every unit that was written past the journal since the last checkpoint. Such units take hardly any
/// journal space, so this many bytes of them start a checkpoint too.
const REDIRECTED_BYTES_MAX: u64 = 1 << 30;
/// A store without writes has time for a checkpoint, so it starts one after fewer bytes.
const QUIET_REDIRECTED_BYTES_MAX: u64 = 64 << 20;
/// It also merges this many journal-resident blocks or more. That frees the journal for the next burst, and reads of those blocks
/// are no longer split, or kept from reading the disk directly.
const QUIET_OVERLAY_BLOCKS_MAX: u64 = 1024;
/// Replay also repeats the copies since the last checkpoint.
const COPIES_MAX: u64 = 1 << 16;
/// The progress value of a checkpoint that has written everything.
pub(crate) const PROGRESS_COMPLETE: u64 = 1 << 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Phase {
    Idle,
    /// The copies of the records up to the target are being written. It is skipped if there are none.
    Copy,
    /// Waiting for records up to the target and their copies to become durable, and for earlier reads to finish.
    Settle,
    /// A superblock that differs only in `copied` is being written, and then flushed. That happens for each slot.
    Copied,
    CopiedFlush,
    QueueMerges,
    Merge,
    /// Changed pages are being written, up to this one so far.
    WritePages(Key),
    /// Waiting until the remaining changed pages are complete in memory and have no write in flight.
    AwaitPages,
    /// Leaves, the bitmap and the remaining copies are being written, and a flush round is making the data durable.
    Leaves,
    /// Map files and merged data are being flushed, separately from the flush rounds that writers wait for.
    MapFlush,
    Super,
    /// The superblock is being flushed, or in a chained store written to the other slot too.
    SuperFlush,
}

/// What the records since the last capture add to a replay, without taking journal space for it.
#[derive(Default)]
struct ReplayWork {
    redirected_units: u64,
    deltas: u64,
    copies: u64,
    /// A record has been added since the last [`Checkpoints::request_if_quiet`].
    has_grown: bool,
}

/// What a checkpoint has captured and not yet committed.
struct Captured {
    /// The superblock to write. Its replay start and scrub progress are filled in last.
    superblock: Superblock,
    /// The oldest record that replay needs.
    oldest_record: u64,
    /// The flush round that covers the headers of new segments.
    round: u64,
    /// The leaves and extents that the commit frees.
    old_leaves: Vec<u32>,
    quarantine: Vec<(u64, u32)>,
}

/// Space that a committed checkpoint has freed, but that the gathers before `barrier` may still read.
struct DeferredFree {
    barrier: u64,
    extents: Vec<(u64, u32)>,
    journal_tail: u64,
}

pub(crate) struct Checkpoints {
    rules: StoreRules,
    phase: Phase,
    /// Another checkpoint must start after the running one.
    is_requested: bool,
    /// The requests that wait for that one, and for the running one.
    next_tickets: Vec<Ticket>,
    tickets: Vec<Ticket>,
    /// The request to stop, if the running checkpoint is the last.
    stop: Option<Ticket>,
    /// The last record, the next gather and the journal's end position when the checkpoint began.
    target: u64,
    barrier: u64,
    begun_at: u64,
    /// Writers have added more than an eighth of the journal during the previous checkpoint.
    is_under_pressure: bool,
    /// The sixteenths of the progress that the copies before the merges get.
    copy_share: u64,
    /// The number of superblock slots that have yet to record those copies.
    slots_to_mark: u8,
    /// The number of copies, units, pages or leaves to process at the start of the current phase.
    planned: usize,
    /// The fewest pages that have been left to write or to read in the current phase.
    pages_left: usize,
    ops_left: u32,
    captured: Option<Captured>,
    replay_work: ReplayWork,
    /// The journal may have records that no checkpoint has tried to merge.
    has_new_records: bool,
    deferred_frees: VecDeque<DeferredFree>,
    /// The next superblock of a paged store has at least this format.
    wanted_format: u16,
}

impl Checkpoints {
    pub fn new(rules: StoreRules) -> Checkpoints {
        Checkpoints {
            rules,
            phase: Phase::Idle,
            is_requested: false,
            next_tickets: Vec::new(),
            tickets: Vec::new(),
            stop: None,
            target: 0,
            barrier: 0,
            begun_at: 0,
            is_under_pressure: false,
            copy_share: 0,
            slots_to_mark: 0,
            planned: 0,
            pages_left: 0,
            ops_left: 0,
            captured: None,
            replay_work: ReplayWork::default(),
            has_new_records: true,
            deferred_frees: VecDeque::new(),
            wanted_format: PAGED_FORMAT,
        }
    }

    /// Makes the next capture upgrade the store to a format, and requests a checkpoint for that unless one is running.
    pub fn request_format(&mut self, format: u16) {
        self.wanted_format = self.wanted_format.max(format);
        self.is_requested |= self.is_idle();
    }

    pub fn phase(&self) -> Phase {
        self.phase
    }

    /// Returns true if no checkpoint is in progress.
    pub fn is_idle(&self) -> bool {
        self.phase == Phase::Idle
    }

    pub fn is_waiting_for_pages(&self) -> bool {
        self.phase == Phase::AwaitPages
    }

    /// Returns the last record when the newest checkpoint began. No later record may depend on one up to there, or the
    /// checkpoint could not free it.
    pub fn target(&self) -> u64 {
        self.target
    }

    /// Returns the journal's end position when the running checkpoint began.
    pub fn begun_at(&self) -> u64 {
        self.begun_at
    }

    /// Returns the progress as a fraction of [`PROGRESS_COMPLETE`], or `None` if no checkpoint is in progress. The
    /// final flushes report no progress, so their share is credited when they begin.
    pub fn progress(&self, merges: &Merges, copies: &Copies) -> Option<u64> {
        let between = |from: u64, to: u64, left: usize| {
            let done = PROGRESS_COMPLETE * self.planned.saturating_sub(left) as u64 / self.planned.max(1) as u64;
            Some((from * PROGRESS_COMPLETE + (to - from) * done) / 16)
        };
        let copied = self.copy_share;
        match self.phase {
            Phase::Idle => None,
            Phase::Copy => between(0, copied - 1, copies.remaining()),
            Phase::Settle | Phase::Copied | Phase::CopiedFlush | Phase::QueueMerges => between(copied, copied, 0),
            Phase::Merge => between(copied, 8, merges.remaining()),
            Phase::WritePages(_) => between(8, 11, self.pages_left),
            Phase::AwaitPages => between(11, 12, self.pages_left),
            Phase::Leaves => between(12, 13 + copied.min(2), self.ops_left as usize + copies.remaining()),
            Phase::MapFlush | Phase::Super | Phase::SuperFlush => Some(PROGRESS_COMPLETE),
        }
    }

    /// Makes another checkpoint start as soon as none is running.
    pub fn request(&mut self) {
        self.is_requested = true;
    }

    /// Like [`Self::request`], and acknowledges `ticket` when that checkpoint is durable.
    pub fn request_for(&mut self, ticket: Ticket) {
        self.next_tickets.push(ticket);
        self.request();
    }

    pub fn count_record(&mut self, ext: &Ext) {
        self.replay_work.redirected_units += ext.redirects.len() as u64;
        self.replay_work.deltas += ext.indirect.deltas.len() as u64;
        self.replay_work.copies += ext.indirect.copies.len() as u64;
        self.replay_work.has_grown = true;
        self.has_new_records = true;
    }

    /// Requests a checkpoint if there has been no record since the last call, and a replay would read much.
    pub fn request_if_quiet(&mut self, overlay_blocks: u64) {
        let is_quiet = !std::mem::take(&mut self.replay_work.has_grown) && self.is_idle();
        let bytes = self.replay_work.redirected_units * u64::from(UNIT);
        // Blocks that a checkpoint has had to postpone must not start one after another.
        let has_new_blocks = self.has_new_records && overlay_blocks >= QUIET_OVERLAY_BLOCKS_MAX;
        self.is_requested |= is_quiet && (bytes >= QUIET_REDIRECTED_BYTES_MAX || has_new_blocks);
    }

    /// Requests a checkpoint if the journal, the time for a replay or the quarantined space calls for one.
    pub fn request_if_due(&mut self, journal: &JournalWriter, space: &FreeSpace, geo: &Geometry) {
        let ReplayWork { redirected_units, deltas, copies, .. } = self.replay_work;
        let is_replay_too_long = redirected_units * u64::from(UNIT) >= REDIRECTED_BYTES_MAX
            || deltas >= journal.space().size / u64::from(BLOCK)
            || copies >= COPIES_MAX;
        // Only a checkpoint frees quarantined space, so without this the data area would grow with every overwrite.
        let should_reclaim = space.quarantined() >= space.free_blocks().max(u64::from(geo.segment_blocks) / 4);
        // From half of the journal on, writers wait for the checkpoint. An early start lets the merges run beside them instead.
        let starts_early = self.is_under_pressure && journal.used() * 3 > journal.space().size;
        let is_due = is_replay_too_long || should_reclaim || starts_early;
        self.is_requested |= journal.is_over_half_full() || (self.is_idle() && is_due);
    }

    /// Handles the completion of a write or flush that the running checkpoint waits for.
    pub fn on_completion(&mut self) {
        self.ops_left -= 1;
    }

    /// Removes all waiting requests, except the one to stop.
    pub fn take_tickets(&mut self) -> impl Iterator<Item = Ticket> {
        self.next_tickets.drain(..).chain(self.tickets.drain(..))
    }

    fn enter(&mut self, phase: Phase) -> bool {
        self.phase = phase;
        true
    }

    /// Leaves [`Phase::Idle`] if a checkpoint was requested, or if the upgrade or a shutdown needs one.
    pub fn begin(
        &mut self,
        is_upgrading: bool,
        lifecycle: &Lifecycle,
        journal: &JournalWriter,
        reads: &Reads,
        durability: &mut Durability,
    ) -> bool {
        if !self.is_requested && !is_upgrading && !lifecycle.is_stopping() {
            return false;
        }
        self.is_requested = false;
        self.has_new_records = false;
        self.tickets = std::mem::take(&mut self.next_tickets);
        self.stop = lifecycle.stop_request();
        (self.target, self.barrier, self.begun_at) = (journal.last_record(), reads.next_gather(), journal.end());
        durability.request(self.target);
        self.enter(Phase::Settle)
    }

    /// Leaves [`Phase::Settle`].
    pub fn settle(&mut self, durability: &Durability, reads: &Reads, disk: &mut Disk, fx: &mut Effects) -> bool {
        if durability.durable() < self.target || !reads.is_finished_before(self.barrier) || self.ops_left > 0 {
            return false;
        }
        self.mark_next_slot(disk, fx)
    }

    /// Leaves [`Phase::QueueMerges`].
    pub fn queue_merges(&mut self, replicas: &ReplicaTable, merges: &mut Merges) -> bool {
        merges.queue_all(self.target, replicas);
        self.planned = merges.remaining();
        self.enter(Phase::Merge)
    }

    /// Flushes what has been merged so far if that is due, and the previous flush has completed. Returns true while one is in
    /// flight.
    pub fn flush_merged(&mut self, merges: &mut Merges, disk: &mut Disk, fx: &mut Effects) -> bool {
        if self.ops_left == 0 && merges.needs_flush() {
            self.ops_left += disk.flush_merges(fx);
            merges.on_flush_started();
        }
        self.ops_left > 0
    }

    /// Leaves [`Phase::Merge`], whose merges and flushes must have finished.
    pub fn on_merged(&mut self, changed_pages: usize) -> bool {
        (self.planned, self.pages_left) = (changed_pages, changed_pages);
        self.enter(Phase::WritePages((ChunkId::NONE, 0)))
    }

    /// Records that [`Phase::WritePages`] has passed `count` more pages, up to `cursor`.
    pub fn on_pages_submitted(&mut self, cursor: Key, count: usize) {
        self.pages_left = self.pages_left.saturating_sub(count);
        self.phase = Phase::WritePages(cursor);
    }

    /// Leaves [`Phase::WritePages`].
    pub fn await_pages(&mut self, unfinished: usize) -> bool {
        (self.planned, self.pages_left) = (unfinished, unfinished);
        self.enter(Phase::AwaitPages)
    }

    /// Records how many reads and writes of pages [`Phase::AwaitPages`] still waits for.
    pub fn on_pages_awaited(&mut self, unfinished: usize) {
        self.pages_left = self.pages_left.min(unfinished);
    }
}
