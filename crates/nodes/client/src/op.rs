//! The operations that an application submits to a client, their results, and the tracking of operations in flight.

use crate::Client;
use crate::calls::CallPurpose;
use crate::change::{Change, QueuedChange};
use crate::locks::LockCall;
use bytes::Bytes;
use host::node::Effects;
use types::{ChunkId, CsId, Incarnation, InodeId, LeaseEpoch, Nanos, NodeId};
use wire::integrity::ChunkScrub;
use wire::load::Work;
use wire::names::{MetaError, MetaOp, MetaOutcome, SetTime};
use wire::status::{ClusterReport, EventReport};
use wire::{LeaseKind, ToMds};

/// The bit that marks the tickets of the client's internal operations.
pub(crate) const INTERNAL_TICKETS: u64 = 1 << 63;

/// An operation that an application submits with [`Client::submit`].
#[derive(Clone, Debug)]
pub enum ClientOp {
    /// A namespace operation, executed exactly once.
    Meta {
        /// The operation.
        op: MetaOp,
        /// The lease to acquire in the same round trip on the file that the operation refers to or creates.
        want: LeaseKind,
    },
    /// An Unlink, Rmdir or Rename on behalf of a user. It fails with `Changed` if the sticky bit forbids it. A leader
    /// of the first release makes no such check.
    Remove {
        /// The operation.
        op: MetaOp,
        /// The user.
        remover: wire::names::Remover,
    },
    /// Write bytes. An unbuffered write is acknowledged according to the file's durability setting.
    ///
    /// A buffered write is acknowledged once it is in this client's memory, where the client's reads see it. It is
    /// written out by a flush, a lease recall or a timer. If that fails, the file's next flush reports the error once.
    Write {
        /// The file to write.
        ino: InodeId,
        /// Byte offset.
        offset: u64,
        /// The bytes to write.
        data: Bytes,
        /// Acknowledge the write from memory.
        buffered: bool,
    },
    /// Write a dirty page that the front end is about to drop. It acts like a buffered `Write`, but is also executed
    /// while the lease is being returned, and the return waits for it.
    WritePage {
        /// The file to write.
        ino: InodeId,
        /// Byte offset.
        offset: u64,
        /// The bytes to write.
        data: Bytes,
    },
    /// Write bytes at the end of the file, as of the time the append is executed. Returns [`ClientAnswer::Placed`].
    Append {
        /// The file to append to.
        ino: InodeId,
        /// The bytes to append.
        data: Bytes,
        /// Acknowledge the append from memory.
        buffered: bool,
    },
    /// Write bytes only if the range contains `expected` (COMPARE AND WRITE, SBC-4 5.3). The operation is atomic for
    /// readers and across crashes. The range must lie within one chunk and fit into one record. Returns
    /// [`ClientAnswer::Done`] or [`ClientAnswer::Differs`].
    CompareWrite {
        /// The file to write.
        ino: InodeId,
        /// Byte offset.
        offset: u64,
        /// The content that the range must have.
        expected: Bytes,
        /// The bytes to write, of the same length as `expected`.
        data: Bytes,
    },
    /// Make a range read as zeros. Unallocated parts stay unallocated.
    Zero {
        /// The file to modify.
        ino: InodeId,
        /// Byte offset.
        offset: u64,
        /// Length in bytes.
        length: u64,
        /// Also free the range's space.
        discard: bool,
        /// Leave the file size unchanged. Otherwise the file grows to cover the range.
        keep_size: bool,
    },
    /// Set the file size. Truncated data never reappears. Returns [`ClientAnswer::Meta`] with the new attributes.
    Truncate {
        /// The file to resize.
        ino: InodeId,
        /// The new size in bytes.
        size: u64,
    },
    /// List the data and holes in a range. Returns [`ClientAnswer::Extents`].
    Extents {
        /// The file to query.
        ino: InodeId,
        /// Byte offset.
        offset: u64,
        /// Length in bytes. The range is clipped to the file size.
        length: u64,
    },
    /// Read bytes. The result is shorter than requested at the end of the file.
    Read {
        /// The file to read.
        ino: InodeId,
        /// Byte offset.
        offset: u64,
        /// Length in bytes.
        length: u32,
    },
    /// Make all writes acknowledged so far durable.
    Flush {
        /// The file to flush, or `None` for all files.
        ino: Option<InodeId>,
    },
    /// Return the lease on a file.
    Close {
        /// The file to close.
        ino: InodeId,
    },
    /// Discard the file's buffered writes and return its lease, because the application no longer needs the file.
    Drop {
        /// The file to discard.
        ino: InodeId,
    },
    /// Declare that the front end caches this file's content under the current lease. It will get an [`crate::Event`]
    /// before the lease is returned.
    Cached {
        /// The cached file.
        ino: InodeId,
    },
    /// Confirm an [`crate::Event::Revoke`]: the front end has dropped the file's cached content.
    Revoked {
        /// The file from the event.
        ino: InodeId,
        /// The epoch from the event.
        epoch: LeaseEpoch,
    },
    /// Confirm an [`crate::Event::Forget`]: the front end has invalidated the cached attributes.
    Forgotten {
        /// The number from the event.
        number: u64,
    },
    /// Acquire, test or release an application lock.
    Lock(LockCall),
    /// Cancel a waiting lock request.
    Unwait {
        /// The ticket of the lock request.
        ticket: u64,
    },
    /// Get the cluster status. Returns [`ClientAnswer::Status`].
    Status,
    /// Read the cluster's event log. Returns [`ClientAnswer::Events`].
    Events {
        /// Return only events with a higher number than this.
        after: u64,
        /// Return at most this many events, preferring the newest.
        most: u32,
    },
    /// Start a manual scrub of the whole cluster. Returns [`ClientAnswer::Scrubbing`].
    Scrub,
    /// Scrub one replica now: verify it, repair any corruption and compare it with the other replicas. Returns
    /// [`ClientAnswer::Inspected`].
    Inspect {
        /// The server that holds the replica.
        cs: CsId,
        /// The chunk to scrub.
        chunk: ChunkId,
    },
    /// Report that a node's process has exited, as its parent knows from `wait()`.
    Death {
        /// The node that exited.
        node: NodeId,
        /// The incarnation that exited, or `Incarnation::NONE` for any.
        incarnation: Incarnation,
    },
    /// Return all leases and end the session.
    Detach,
    /// Send the buffered writes of a file to the servers and wait until they are acknowledged, without a disk flush. Reports
    /// a failed buffered write once, as a flush does.
    WriteOut {
        /// The file to write out.
        ino: InodeId,
    },
    /// Flush all files and report failed buffered writes per file. Returns [`ClientAnswer::Synced`].
    SyncAll,
}

/// The result of a successful operation.
#[derive(Clone, PartialEq, Debug)]
pub enum ClientAnswer {
    /// The operation completed and has no result value.
    Done,
    /// The outcome of a namespace operation.
    Meta(MetaOutcome),
    /// The bytes that were read.
    Data(Bytes),
    /// The offset of the first byte of an append.
    Placed(u64),
    /// A compare-and-write found a mismatch at this offset from the start of its range. Nothing was written.
    Differs(u64),
    /// The data and hole extents of the range, in order and without gaps.
    Extents(Vec<Extent>),
    /// The cluster status.
    Status(Box<ClusterReport>),
    /// Cluster events, oldest first.
    Events(Vec<EventReport>),
    /// The number of the scrub that was started.
    Scrubbing(u64),
    /// The result of scrubbing one replica.
    Inspected {
        /// The server's last progress report, including repairs made before any restart of the server.
        look: ChunkScrub,
        /// The server stopped replying before the scrub ended.
        silent: bool,
    },
    /// Everything is durable, except that writes to these files were lost.
    Synced(Vec<(InodeId, ClientError)>),
}

/// A range of a file that is either data or a hole.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Extent {
    /// Offset of the first byte.
    pub offset: u64,
    /// Length in bytes.
    pub length: u64,
    /// True for stored data, false for a hole, which reads as zeros.
    pub data: bool,
}

/// The reason why an operation failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ClientError {
    /// The metadata cluster refused the operation.
    #[error("{0}")]
    Meta(MetaError),
    /// The lease was revoked while the write was in flight. The write may or may not have been applied.
    #[error("the file's lease was revoked during a write because this host did not respond in time; retry the write")]
    LeaseLost,
    /// Writes acknowledged since the last flush were lost because all servers of a chunk lost power. Reported once.
    #[error("writes since the last flush were lost: every server of a chunk lost power; write them again")]
    WritesLost,
    /// The session ended while the operation was in flight. The operation may or may not have been applied.
    #[error("the session with the cluster ended during the operation; try again")]
    SessionLost,
    /// The requested bytes are corrupt on every replica.
    #[error(
        "this part of the file is corrupt or missing on every replica; restore it from a backup, or see `pstorage status`"
    )]
    DataLost,
}

/// An operation in flight.
#[derive(Debug)]
pub(crate) struct Op {
    /// Number of unfinished parts.
    pub left: usize,
    pub kind: OpKind,
    pub error: Option<ClientError>,
    /// When it began.
    pub since: Nanos,
    /// The kind of I/O and its size in bytes, for latency measurement.
    work: Option<(Work, u32)>,
}
impl Op {
    pub fn new(left: usize, kind: OpKind, now: Nanos) -> Op {
        Op { left, kind, error: None, since: now, work: None }
    }
    fn measured_as(self, work: Work, bytes: usize) -> Op {
        Op { work: Some((work, bytes as u32)), ..self }
    }
}
#[derive(Debug)]
pub(crate) enum OpKind {
    Write {
        ino: InodeId,
    },
    Append {
        ino: InodeId,
        at: Option<u64>,
        data: Bytes,
        /// No piece has been issued yet.
        whole: bool,
    },
    /// A zeroing operation.
    Change {
        ino: InodeId,
    },
    Truncate {
        ino: InodeId,
    },
    /// A write-out of dirty bytes. Its completion is not reported to the application.
    WriteOut {
        ino: InodeId,
        bytes: u64,
    },
    /// An internal step of a file's stage.
    Stage(StageStep),
    Extents {
        offset: u64,
        length: u64,
        runs: Vec<(u64, u64)>,
    },
    /// A read, whose parts are collected as (offset from the first block, data).
    Read {
        ino: InodeId,
        offset: u64,
        length: u32,
        parts: Vec<(usize, Bytes)>,
        /// The requested length. `length` is that clipped to the file size.
        wanted: u32,
        /// The lease under which `length` was determined.
        lease_epoch: LeaseEpoch,
    },
    /// Waits for a metadata call, a flush or the return of a lease.
    Call,
    Close {
        ino: InodeId,
    },
    Detach,
}

/// The internal steps of a file's stages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum StageStep {
    /// Zeroes the range left by a truncation. `ZerosFlush` follows.
    Zeros(InodeId, LeaseEpoch),
    ZerosFlush(InodeId, LeaseEpoch),
    /// Writes inline data to the first chunk. `InlineFlush` follows.
    Inline(InodeId, LeaseEpoch),
    InlineFlush(InodeId, LeaseEpoch),
}
impl StageStep {
    /// Returns the step's file and lease epoch.
    pub fn file_and_epoch(self) -> (InodeId, LeaseEpoch) {
        match self {
            StageStep::Zeros(i, e)
            | StageStep::ZerosFlush(i, e)
            | StageStep::Inline(i, e)
            | StageStep::InlineFlush(i, e) => (i, e),
        }
    }
}
impl OpKind {
    /// The file that the operation modifies, if any.
    pub fn modified_file(&self) -> Option<InodeId> {
        match self {
            OpKind::Write { ino }
            | OpKind::Append { ino, .. }
            | OpKind::Change { ino }
            | OpKind::Truncate { ino }
            | OpKind::WriteOut { ino, .. } => Some(*ino),
            _ => None,
        }
    }
}
/// Converts a metadata error into the error that the application sees.
pub(crate) fn to_client_error(e: MetaError) -> ClientError {
    match e {
        MetaError::SessionGone => ClientError::SessionLost,
        e => ClientError::Meta(e),
    }
}

impl Client {
    /// Allocates a ticket for an internal operation. These lie above all application tickets.
    pub(crate) fn internal_ticket(&mut self) -> u64 {
        INTERNAL_TICKETS | self.allocate_id()
    }
    fn queue(&mut self, ticket: u64, ino: InodeId, kind: OpKind, change: Change) {
        let op = Op::new(0, kind, self.now);
        let op = match &change {
            Change::Write { data, .. } | Change::CompareWrite { data, .. } => op.measured_as(Work::Write, data.len()),
            Change::Zero { .. } | Change::Truncate { .. } => op,
        };
        self.ops.insert(ticket, op);
        let since = self.now;
        let f = self.file(ino);
        f.note_request(since);
        f.changes.push_back(QueuedChange::new(ticket, since, change));
        self.dirty.insert(ino);
    }

    pub(crate) fn start(&mut self, ticket: u64, op: ClientOp, fx: &mut Effects) {
        match op {
            ClientOp::Lock(c) => self.start_lock(ticket, c),
            ClientOp::Unwait { ticket: waits } => {
                self.cancel_lock_wait(waits);
                self.finished.push((ticket, Ok(ClientAnswer::Done)));
            }
            ClientOp::Remove { op, remover } => {
                self.ops.insert(ticket, Op::new(1, OpKind::Call, self.now));
                self.call_remove(ticket, op, remover);
            }
            ClientOp::Meta { op, want } => {
                self.ops.insert(ticket, Op::new(1, OpKind::Call, self.now));
                // The write-lease holder is authoritative for size and mtime, so it must track the values that it sets.
                if let MetaOp::Setattr { ino, set } = &op
                    && let Some(f) = self.files.get_mut(ino)
                {
                    if let Some(SetTime::At(t)) = set.mtime {
                        f.mtime = t;
                    }
                    f.size = f.size.max(set.size.unwrap_or(0));
                    if f.has_write_lease() && (matches!(set.mtime, Some(SetTime::At(_))) || set.size.is_some()) {
                        f.end_dirty = true;
                        self.ends.insert(*ino);
                    }
                }
                let shares = self.cfg.shares && want == LeaseKind::Write;
                self.call(CallPurpose::Application(ticket), op, if shares { LeaseKind::Shared } else { want });
            }
            ClientOp::Write { ino, offset, data, buffered } => {
                let change = Change::Write { at: Some(offset), data: data.clone(), buffered };
                self.queue(ticket, ino, OpKind::Write { ino }, change);
                if data.is_empty() {
                    self.complete_empty_change(ticket, ino);
                }
            }
            ClientOp::WritePage { ino, offset, data } => {
                let change = Change::Write { at: Some(offset), data, buffered: true };
                self.queue(ticket, ino, OpKind::Write { ino }, change);
                if let Some(w) = self.file(ino).changes.back_mut() {
                    w.page = true;
                }
            }
            ClientOp::Append { ino, data, buffered } => {
                let kind = OpKind::Append { ino, at: None, data: data.clone(), whole: true };
                self.queue(ticket, ino, kind, Change::Write { at: None, data, buffered });
            }
            ClientOp::CompareWrite { ino, offset, expected, data } => {
                if data.is_empty() || data.len() != expected.len() || data.len() > self.compare_max() as usize {
                    return self.finished.push((ticket, Err(ClientError::Meta(MetaError::Invalid))));
                }
                self.queue(ticket, ino, OpKind::Write { ino }, Change::CompareWrite { offset, expected, data });
            }
            ClientOp::Zero { ino, offset, length, discard, keep_size } => {
                let change = Change::Zero { offset, length, discard, keep_size };
                self.queue(ticket, ino, OpKind::Change { ino }, change);
                if length == 0 {
                    self.complete_empty_change(ticket, ino);
                }
            }
            ClientOp::Truncate { ino, size } => {
                self.queue(ticket, ino, OpKind::Truncate { ino }, Change::Truncate { size });
            }
            ClientOp::Extents { ino, offset, length } => {
                let kind = OpKind::Extents { offset, length, runs: vec![] };
                self.ops.insert(ticket, Op::new(0, kind, self.now));
                self.file(ino).waiting_reads.push_back(ticket);
                self.dirty.insert(ino);
            }
            ClientOp::Drop { ino } => {
                self.drop_file(ino);
                self.finished.push((ticket, Ok(ClientAnswer::Done)));
            }
            ClientOp::Cached { ino } => {
                self.mark_cached(ino);
                self.finished.push((ticket, Ok(ClientAnswer::Done)));
            }
            ClientOp::Revoked { ino, epoch } => {
                self.on_cache_dropped(ino, epoch, fx);
                self.finished.push((ticket, Ok(ClientAnswer::Done)));
            }
            ClientOp::Forgotten { number } => {
                self.on_invalidation_done(number, fx);
                self.finished.push((ticket, Ok(ClientAnswer::Done)));
            }
            ClientOp::Read { ino, offset, length } => {
                let (parts, lease_epoch) = (vec![], LeaseEpoch::NONE);
                let kind = OpKind::Read { ino, offset, length, parts, wanted: length, lease_epoch };
                self.ops.insert(ticket, Op::new(0, kind, self.now).measured_as(Work::Read, length as usize));
                let now = self.now;
                let f = self.file(ino);
                f.note_request(now);
                f.waiting_reads.push_back(ticket);
                self.dirty.insert(ino);
            }
            ClientOp::Flush { ino } => {
                self.ops.insert(ticket, Op::new(1, OpKind::Call, self.now).measured_as(Work::Flush, 0));
                self.start_flush(ticket, ino);
            }
            ClientOp::WriteOut { ino } => {
                self.ops.insert(ticket, Op::new(1, OpKind::Call, self.now));
                self.start_write_out(ticket, ino);
            }
            ClientOp::SyncAll => {
                self.ops.insert(ticket, Op::new(1, OpKind::Call, self.now).measured_as(Work::Flush, 0));
                self.start_sync_all(ticket);
            }
            ClientOp::Close { ino } => {
                self.ops.insert(ticket, Op::new(1, OpKind::Close { ino }, self.now));
                if self.files.contains_key(&ino) {
                    let f = self.file(ino);
                    f.closing = true;
                    self.dirty.insert(ino);
                } else {
                    self.op_part_done(ticket, None);
                }
            }
            ClientOp::Status => {
                self.ops.insert(ticket, Op::new(1, OpKind::Call, self.now));
                self.query_cluster(ticket, ToMds::Status { id: ticket }, fx);
            }
            ClientOp::Events { after, most: limit } => {
                self.ops.insert(ticket, Op::new(1, OpKind::Call, self.now));
                self.query_cluster(ticket, ToMds::Events { id: ticket, after, limit }, fx);
            }
            ClientOp::Scrub => {
                self.ops.insert(ticket, Op::new(1, OpKind::Call, self.now));
                self.link.scrubs.insert(ticket, types::Nanos::ZERO);
                self.wake = types::Nanos::ZERO;
                self.tick_session(fx);
            }
            ClientOp::Inspect { cs, chunk } => {
                self.ops.insert(ticket, Op::new(1, OpKind::Call, self.now));
                self.start_inspect(ticket, cs, chunk);
            }
            ClientOp::Death { node, incarnation } => {
                self.ops.insert(ticket, Op::new(1, OpKind::Call, self.now));
                for m in self.link.mds.clone() {
                    let msg = wire::Msg::ToMds(ToMds::Death { node, incarnation });
                    fx.send.push((NodeId::Mds(m), msg));
                }
                self.op_part_done(ticket, None);
            }
            ClientOp::Detach => {
                self.ops.insert(ticket, Op::new(1, OpKind::Detach, self.now));
                for (ino, f) in &mut self.files {
                    f.closing = true;
                    self.dirty.insert(*ino);
                    self.timed_files.insert(*ino);
                }
                self.link.detaching = Some(ticket);
            }
        }
    }

    /// Completes an empty change that was just queued.
    fn complete_empty_change(&mut self, ticket: u64, ino: InodeId) {
        self.file(ino).changes.pop_back();
        self.finish_op(ticket);
    }
    /// Records that one part of an operation has ended, and completes the operation after the last part.
    pub(crate) fn op_part_done(&mut self, ticket: u64, error: Option<ClientError>) {
        let Some(op) = self.ops.get_mut(&ticket) else { return };
        op.left = op.left.saturating_sub(1);
        op.error = op.error.or(error);
        if op.left == 0 {
            self.finish_op(ticket);
        }
    }
    fn finish_op(&mut self, ticket: u64) {
        let Some(op) = self.ops.remove(&ticket) else { return };
        self.measure(&op);
        let answer = match (op.error, op.kind) {
            (e, OpKind::Stage(own)) => return self.on_stage_step_done(own, e),
            (e, OpKind::WriteOut { ino, bytes }) => return self.write_out_done(ino, bytes, e),
            (Some(e), _) => Err(e),
            (None, OpKind::Read { ino, offset, length, parts, .. }) => {
                self.stats.reads += 1;
                self.note_served(ino);
                Ok(ClientAnswer::Data(assemble(offset, length, parts)))
            }
            (None, OpKind::Extents { offset, length, runs, .. }) => {
                Ok(ClientAnswer::Extents(crate::extents::fill_holes(offset, length, runs)))
            }
            (None, OpKind::Write { ino }) => {
                self.stats.writes += 1;
                self.note_served(ino);
                Ok(ClientAnswer::Done)
            }
            (None, OpKind::Append { ino, at, .. }) => {
                self.stats.writes += 1;
                self.note_served(ino);
                Ok(ClientAnswer::Placed(at.unwrap_or(0)))
            }
            (
                None,
                OpKind::Call | OpKind::Close { .. } | OpKind::Detach | OpKind::Change { .. } | OpKind::Truncate { .. },
            ) => Ok(ClientAnswer::Done),
        };
        self.finished.push((ticket, answer));
    }
    fn measure(&mut self, op: &Op) {
        if let Some((work, bytes)) = op.work.filter(|_| op.error.is_none()) {
            self.meter.record(self.now, work, bytes.into(), self.now.since(op.since));
        }
    }
    /// Ends an operation with this result.
    pub(crate) fn complete_op(&mut self, ticket: u64, answer: Result<ClientAnswer, ClientError>) {
        if ticket & INTERNAL_TICKETS != 0 {
            if let Some(op) = self.ops.get_mut(&ticket) {
                op.error = op.error.or(answer.err());
                self.finish_op(ticket);
            }
        } else if let Some(op) = self.ops.remove(&ticket) {
            if answer.is_ok() {
                self.measure(&op);
            }
            if let OpKind::Read { ino, .. } = op.kind {
                self.note_served(ino);
            }
            self.finished.push((ticket, answer));
        }
    }
    /// Completes a read with the parts collected so far, or fails it with `error`.
    pub(crate) fn end_read(&mut self, ticket: u64, error: Option<ClientError>) {
        if let Some(op) = self.ops.get_mut(&ticket) {
            op.error = op.error.or(error);
        }
        self.finish_op(ticket);
    }
}

/// Concatenates the parts of a read, given as (offset from the first block, whole blocks).
fn assemble(offset: u64, length: u32, mut parts: Vec<(usize, Bytes)>) -> Bytes {
    let skip = (offset % u64::from(types::BLOCK)) as usize;
    let length = length as usize;
    if let [(0, only)] = parts.as_slice() {
        return only.slice(skip..skip + length);
    }
    parts.sort_by_key(|p| p.0);
    let mut out = vec![0; skip + length];
    for (at, p) in parts {
        let n = p.len().min(out.len().saturating_sub(at));
        if n > 0 {
            out[at..at + n].copy_from_slice(&p[..n]);
        }
    }
    Bytes::from(out).slice(skip..)
}
