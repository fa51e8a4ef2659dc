//! The write path. A modification of a file waits in a queue of *changes*. When it starts, it is stored in the buffer
//! or split into *pieces*. Each piece is padded to whole blocks and issued as a *record*, and is complete when all
//! members of its chunk have acknowledged that record.

mod blocked;
mod changes;
mod handover;
mod inline;
mod piece;
mod queue;
mod records;
mod retry;
mod rmw;
mod snapshots;
mod stage;
mod truncate;
mod writeout;
mod zeroing;

pub(crate) use queue::{Change, PriorAttempt, QueuedChange};

use crate::buffer::{BufferPool, FileBuffer};
use crate::calls::{CallPurpose, Calls};
use crate::chunks::{ChunkHandler, ChunkRange, FileChunks, InDoubtWrite};
use crate::durability::{FlushSchedule, Unflushed};
use crate::env::Env;
use crate::fetch::{Fetcher, Fetches, Stalled};
use crate::lease::FileLease;
use crate::op::ClientError;
use crate::operations::{EndedTask, OpResult, Operations, Task};
use crate::proxy::WriteProxy;
use crate::quota::{AccountId, Figures, FileAccounts, Growth, Quotas};
use crate::servers::ChunkServers;
use crate::session::Session;
use crate::size::{FileSize, UnreportedSizes};
use crate::window::Window;
use piece::Piece;
use records::InFlight;
use stage::Stage;
use std::collections::VecDeque;
use types::{BLOCK, InodeId, LeaseEpoch, Nanos};
use wire::meta::FileEnd;

/// What the write paths of all files share.
#[derive(Debug)]
pub(crate) struct WritePath {
    /// The pieces in flight, by token.
    in_flight: Window<InFlight>,
    pool: BufferPool,
    unreported: UnreportedSizes,
    quotas: Quotas,
    has_parked: bool,
}

impl WritePath {
    pub fn new() -> WritePath {
        WritePath {
            in_flight: Window::new(),
            pool: BufferPool::default(),
            unreported: UnreportedSizes::default(),
            quotas: Quotas::default(),
            has_parked: false,
        }
    }
    pub fn pool(&self) -> &BufferPool {
        &self.pool
    }
    /// Handles the reply to the query for the cluster's free space.
    pub fn on_cluster_space(&mut self, free: Option<u64>, env: &mut Env) {
        self.pool.on_cluster_space(free, env);
    }
    /// Records whether any file is parked. Writes then do not wait for buffer space, which may never become free.
    pub fn set_has_parked(&mut self, has_parked: bool, env: &mut Env) {
        if !std::mem::replace(&mut self.has_parked, has_parked) && has_parked {
            self.pool.resume_starved(env);
        }
    }
    /// Lets the writes that are waiting for buffer space try again.
    pub fn resume_starved(&mut self, env: &mut Env) {
        self.pool.resume_starved(env);
    }
    /// See [`UnreportedSizes::all`].
    pub fn all_size_reports<I: Iterator<Item = FileEnd>>(&self, reports_of: impl Fn(InodeId) -> I) -> Vec<FileEnd> {
        self.unreported.all(reports_of)
    }
    /// See [`UnreportedSizes::next_batch`].
    pub fn next_size_reports<I: Iterator<Item = FileEnd>>(
        &mut self,
        reports_of: impl Fn(InodeId) -> I,
    ) -> Vec<FileEnd> {
        self.unreported.next_batch(reports_of)
    }
    pub fn on_file_released(&mut self, ino: InodeId) {
        self.unreported.remove(ino);
    }

    /// Takes note of the quotas that came with a lease.
    pub fn observe_quotas(&mut self, figures: Figures, now: Nanos) {
        figures.iter().for_each(|(id, left)| self.quotas.observe(id, left, now));
    }
    /// Discards the figures of accounts to which a file has been transferred.
    pub fn expire_quotas(&mut self, accounts: FileAccounts) {
        accounts.iter().for_each(|id| self.quotas.expire(id));
    }
    /// Queues the reports that are due for quotas.
    pub fn report_growth(&mut self, growth_of: impl Fn(InodeId) -> Option<Growth>, calls: &mut Calls, now: Nanos) {
        for (account, report) in self.quotas.due_reports(now, growth_of) {
            calls.call(CallPurpose::Quota(account), report);
        }
    }
    /// Handles the reply to such a report, and resumes the files that were waiting for it.
    pub fn on_growth_reported(&mut self, account: AccountId, figures: Figures, env: &mut Env) {
        env.resume_all(self.quotas.on_reply(account, figures, env.now()));
    }
}

/// The write path of one file.
#[derive(Debug)]
pub(crate) struct FileWrites {
    size: FileSize,
    buffer: FileBuffer,
    /// Queued changes in submission order.
    changes: VecDeque<QueuedChange>,
    pieces: VecDeque<Piece>,
    /// The long zeroing that has last added pieces, until they have been issued.
    stepping: Option<u64>,
    /// The stage in progress. Queued changes wait for it.
    stage: Option<Stage>,
    /// The truncation whose data has been discarded under the current lease.
    discarded_for: Option<u64>,
    /// Number of pieces issued and not acknowledged, read-modify-writes included.
    in_flight: usize,
    /// Number of write-outs in flight.
    write_outs: u32,
    /// Number of in-flight metadata calls that are valid only under the current lease.
    leased_calls: u32,
    /// Writes that were in flight when the lease was revoked. The next lease shows whether they were applied.
    in_doubt: Vec<InDoubtWrite>,
    /// That lease had been recalled. The leader repeats the recall only after it has granted the next one.
    was_recalled: bool,
    /// After an out-of-space error, changes are not retried before this time.
    full_until: Nanos,
    /// After such an error the changes are parked: they are retried only on request, or when the lease is recalled.
    parks_when_full: bool,
    /// The file's records may use the space that is reserved for metadata write-back.
    uses_reservation: bool,
    /// The file has been removed since its last change, so a write-out that fails loses nothing.
    is_removed: bool,
}

impl FileWrites {
    pub fn new(ino: InodeId, record_max: u32) -> FileWrites {
        FileWrites {
            size: FileSize::new(ino),
            buffer: FileBuffer::new(ino, record_max),
            changes: VecDeque::new(),
            pieces: VecDeque::new(),
            stepping: None,
            stage: None,
            discarded_for: None,
            in_flight: 0,
            write_outs: 0,
            leased_calls: 0,
            in_doubt: vec![],
            was_recalled: false,
            full_until: Nanos::ZERO,
            parks_when_full: false,
            uses_reservation: false,
            is_removed: false,
        }
    }
    pub fn size(&self) -> &FileSize {
        &self.size
    }
    pub fn buffer(&self) -> &FileBuffer {
        &self.buffer
    }
    /// Whether changes, pieces or in-doubt writes are waiting, all of which need a write lease.
    pub fn has_queued(&self) -> bool {
        !self.changes.is_empty() || !self.pieces.is_empty() || self.has_in_doubt()
    }
    pub fn has_in_flight(&self) -> bool {
        self.in_flight > 0
    }
    pub fn has_in_doubt(&self) -> bool {
        !self.in_doubt.is_empty()
    }
    pub fn has_stage(&self) -> bool {
        self.stage.is_some()
    }
    /// Whether some of the content is only in this client's memory.
    pub fn has_unwritten(&self) -> bool {
        self.buffer.is_dirty() || self.write_outs > 0
    }
    /// Whether the changes have found the cluster full, and wait for [`Writer::unpark`].
    pub fn is_parked(&self) -> bool {
        self.full_until == Nanos::NEVER
    }
    /// Whether writes exist that fail if another session holds the file before this one does.
    pub fn has_unfinished(&self) -> bool {
        self.has_in_doubt() || self.buffer.is_dirty() || self.acknowledged_pieces().next().is_some()
    }
    /// Whether a write proxy could execute everything that is waiting.
    pub fn can_forward(&self) -> bool {
        let is_write =
            |queued: &QueuedChange| matches!(queued.change, Change::Write { .. } | Change::CompareWrite { .. });
        !self.buffer.is_dirty() && self.pieces.is_empty() && !self.has_in_doubt() && self.changes.iter().all(is_write)
    }
    /// Whether the range overlaps an acknowledged write that has left the buffer but has not been issued yet.
    pub fn has_unissued_in(&self, range: ChunkRange) -> bool {
        self.acknowledged_pieces().any(|p| p.index == range.index && range.overlaps(p.offset, p.content.length()))
    }
    /// Whether some acknowledged data is neither in the buffer nor on its way to a chunk.
    pub fn has_unissued(&self) -> bool {
        self.acknowledged_pieces().next().is_some()
    }
    /// A measure of the work left before the lease can be returned: dirty blocks, pieces, records and calls. It
    /// decreases as the return makes progress.
    pub fn remaining_work(&self) -> u64 {
        let pieces: u64 = self.acknowledged_pieces().map(|p| u64::from(p.content.length().div_ceil(BLOCK)) + 1).sum();
        let requests = self.in_flight as u64 + u64::from(self.write_outs) + u64::from(self.leased_calls);
        self.buffer.dirty_blocks() + pieces + requests
    }
    fn acknowledged_pieces(&self) -> impl Iterator<Item = &Piece> {
        self.pieces.iter().filter(|piece| piece.acknowledged)
    }
}

/// Advances the write path of one file.
pub(crate) struct Writer<'a> {
    pub file: &'a mut FileWrites,
    pub path: &'a mut WritePath,
    pub lease: &'a FileLease,
    // Records go to the chunks, and a partial write first fetches the rest of its blocks.
    pub chunks: &'a mut FileChunks,
    pub servers: &'a mut ChunkServers,
    pub fetches: &'a mut Fetches,
    pub stalled: &'a mut Stalled,
    // Inline data and size changes go to the leader.
    pub session: &'a mut Session,
    pub calls: &'a mut Calls,
    // These learn the outcome.
    pub ops: &'a mut Operations,
    pub unflushed: &'a mut Unflushed,
    pub schedule: &'a mut FlushSchedule,
    pub proxy: &'a mut WriteProxy,
    pub env: &'a mut Env,
}

impl Writer<'_> {
    fn chunk_handler(&mut self) -> ChunkHandler<'_> {
        let Writer { chunks, lease, servers, session, env, .. } = self;
        ChunkHandler { chunks, lease, servers, session, env }
    }
    fn fetcher(&mut self) -> Fetcher<'_> {
        let Writer { fetches, stalled, chunks, lease, servers, session, env, .. } = self;
        Fetcher { fetches, stalled, chunks, lease, servers, session, env }
    }
    fn ino(&self) -> InodeId {
        self.lease.ino()
    }
    /// Schedules another step of the file.
    fn resume(&mut self) {
        self.env.resume(self.lease.ino());
    }

    /// Records that one part of an operation on this file has ended.
    pub fn finish_part(&mut self, ticket: u64, error: Option<ClientError>) {
        let task = self.ops.finish_part(ticket, error, self.env.now());
        self.continue_after(task);
    }
    /// Ends an operation on this file with this result.
    pub fn complete(&mut self, ticket: u64, result: OpResult) {
        let task = self.ops.complete(ticket, result, self.env.now());
        self.continue_after(task);
    }
    /// Ends an operation unless it has unfinished parts.
    fn finish_if_idle(&mut self, ticket: u64) {
        let task = self.ops.finish_if_idle(ticket, self.env.now());
        self.continue_after(task);
    }
    fn continue_after(&mut self, task: Option<EndedTask>) {
        match task {
            Some((Task::WriteOut { bytes }, error)) => self.on_write_out_done(bytes, error),
            Some((Task::Stage(step, epoch), error)) => self.on_stage_step_done(step, epoch, error),
            None => {}
        }
    }
    /// Accounts for the end of a call that is valid only under the lease `epoch`. Returns whether that lease is still
    /// held.
    fn end_leased_call(&mut self, epoch: LeaseEpoch) -> bool {
        let is_held = self.lease.epoch() == Some(epoch);
        if is_held {
            self.file.leased_calls = self.file.leased_calls.saturating_sub(1);
        }
        self.resume();
        is_held
    }

    /// Recomputes the sizes from a new base, after a report from the leader.
    fn reset_size(&mut self, issued: u64) {
        let log2 = self.chunks.chunk_log2();
        let data = || self.file.pieces.iter().filter(|piece| piece.is_data());
        let acknowledged = data().filter(|piece| piece.acknowledged).map(|piece| piece.end(log2)).max().unwrap_or(0);
        let dequeued = data().map(|piece| piece.end(log2)).max().unwrap_or(0);
        self.file.size.reset(issued, acknowledged.max(self.file.buffer.end()), dequeued);
    }
    /// Recomputes the sizes after pieces have failed or were requeued.
    fn recompute_size(&mut self) {
        self.reset_size(self.file.size.issued());
    }
}
