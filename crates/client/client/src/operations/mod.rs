//! The operations in flight. An operation counts its unfinished parts, and ends with the last one.

mod extents;

pub(crate) use extents::fill_holes;

use crate::env::{INTERNAL_TICKETS, is_internal};
use crate::op::{ClientAnswer, ClientError};
use bytes::Bytes;
use std::collections::BTreeMap;
use types::{InodeId, LeaseEpoch, Nanos};
use wire::load::{Load, Meter, Work};

/// The result of an operation.
pub(crate) type OpResult = Result<ClientAnswer, ClientError>;

/// An operation in flight.
#[derive(Debug)]
struct Op {
    kind: OpKind,
    unfinished_parts: usize,
    error: Option<ClientError>,
    /// When it began.
    since: Nanos,
    /// The kind of I/O and its size in bytes, for latency measurement.
    work: Option<(Work, u32)>,
}

/// What an operation does, and what it has collected for its result.
#[derive(Debug)]
pub(crate) enum OpKind {
    Write {
        ino: InodeId,
    },
    DurableWrite {
        ino: InodeId,
        /// The finished parts that are on the disks of all members.
        durable_parts: usize,
        finished_parts: usize,
    },
    Append {
        ino: InodeId,
        at: Option<u64>,
        data: Bytes,
        /// No piece has been issued yet.
        is_unissued: bool,
    },
    Zero {
        ino: InodeId,
    },
    Truncate {
        ino: InodeId,
    },
    /// Work that the write path does on its own behalf. Its completion is not reported to the application.
    Internal(InodeId, Task),
    Extents {
        offset: u64,
        length: u64,
        may_end_early: bool,
        runs: Vec<(u64, u64)>,
    },
    /// A read, whose parts are collected as (offset from the first block, data).
    Read {
        offset: u64,
        length: u32,
        parts: Vec<(usize, Bytes)>,
        /// The requested length. `length` is that clipped to the file size.
        wanted: u32,
        /// The lease under which `length` was determined.
        lease_epoch: LeaseEpoch,
    },
    /// Waits for a metadata call, a flush, the read of a snapshot or the return of a lease.
    Call,
    Close {
        ino: InodeId,
    },
    Detach,
}

impl OpKind {
    pub fn append(ino: InodeId, data: Bytes) -> OpKind {
        OpKind::Append { ino, at: None, data, is_unissued: true }
    }
    pub fn read(offset: u64, length: u32) -> OpKind {
        OpKind::Read { offset, length, parts: vec![], wanted: length, lease_epoch: LeaseEpoch::NONE }
    }
    /// The file that the operation modifies, if a flush of that file has to wait for it.
    fn modified_file(&self) -> Option<InodeId> {
        match self {
            OpKind::Write { ino }
            | OpKind::DurableWrite { ino, .. }
            | OpKind::Append { ino, .. }
            | OpKind::Zero { ino }
            | OpKind::Truncate { ino }
            | OpKind::Internal(ino, Task::WriteOut { .. }) => Some(*ino),
            _ => None,
        }
    }
}

/// An internal operation of the write path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Task {
    /// A write-out of dirty bytes.
    WriteOut { bytes: u64 },
    /// A step of a stage, which is valid only under this lease.
    Stage(StageStep, LeaseEpoch),
}

/// The steps of a file's stages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum StageStep {
    /// Zeroes the range left by a truncation. `ZerosFlush` follows.
    Zeros,
    ZerosFlush,
    /// Writes inline data to the first chunk. `InlineFlush` follows.
    Inline,
    InlineFlush,
}

/// A task that has ended, with its error if it failed. The write path continues from it.
pub(crate) type EndedTask = (Task, Option<ClientError>);

/// The operations in flight, and the results that the application has not collected yet.
#[derive(Debug)]
pub(crate) struct Operations {
    in_flight: BTreeMap<u64, Op>,
    finished: Vec<(u64, OpResult)>,
    /// See [`Self::take_served`].
    has_served: bool,
    /// Measures recent application I/O latency.
    meter: Meter,
    writes: u64,
    reads: u64,
}

impl Operations {
    pub fn new(now: Nanos) -> Operations {
        let meter = Meter::new(now);
        Operations { in_flight: BTreeMap::new(), finished: Vec::new(), has_served: false, meter, writes: 0, reads: 0 }
    }

    pub fn is_empty(&self) -> bool {
        self.in_flight.is_empty()
    }
    pub fn contains(&self, ticket: u64) -> bool {
        self.in_flight.contains_key(&ticket)
    }
    /// Number of application operations in flight.
    pub fn outstanding(&self) -> usize {
        self.in_flight.range(..INTERNAL_TICKETS).count()
    }
    pub fn kind(&self, ticket: u64) -> Option<&OpKind> {
        self.in_flight.get(&ticket).map(|op| &op.kind)
    }
    /// When the operation began, and what it is.
    pub fn get(&self, ticket: u64) -> Option<(Nanos, &OpKind)> {
        self.in_flight.get(&ticket).map(|op| (op.since, &op.kind))
    }
    pub fn is_stage_step(&self, ticket: u64) -> bool {
        is_internal(ticket) && matches!(self.kind(ticket), Some(OpKind::Internal(_, Task::Stage(..))))
    }
    pub fn is_durable_write(&self, ticket: u64) -> bool {
        matches!(self.kind(ticket), Some(OpKind::DurableWrite { .. }))
    }
    pub fn is_write_out(&self, ticket: u64) -> bool {
        matches!(self.kind(ticket), Some(OpKind::Internal(_, Task::WriteOut { .. })))
    }
    /// Returns the ticket and file of each operation that modifies a file.
    pub fn modifications(&self) -> impl Iterator<Item = (u64, InodeId)> {
        self.in_flight.iter().filter_map(|(ticket, op)| Some((*ticket, op.kind.modified_file()?)))
    }
    /// Number of writes acknowledged to the application.
    pub fn completed_writes(&self) -> u64 {
        self.writes
    }
    pub fn completed_reads(&self) -> u64 {
        self.reads
    }
    pub fn meter(&self) -> &Meter {
        &self.meter
    }
    pub fn load(&mut self, now: Nanos) -> Load {
        self.meter.load(now)
    }

    /// Begins an operation that has `parts` parts so far.
    pub fn begin(&mut self, ticket: u64, kind: OpKind, parts: usize, now: Nanos) {
        self.begin_measured(ticket, kind, parts, None, now);
    }
    /// Begins an operation that waits for one metadata call, flush or query.
    pub fn begin_call(&mut self, ticket: u64, now: Nanos) {
        self.begin(ticket, OpKind::Call, 1, now);
    }
    /// Like [`Self::begin`]. The latency is recorded as `work` of so many bytes.
    pub fn begin_measured(&mut self, ticket: u64, kind: OpKind, parts: usize, work: Option<(Work, u32)>, now: Nanos) {
        self.in_flight.insert(ticket, Op { kind, unfinished_parts: parts, error: None, since: now, work });
    }
    pub fn add_parts(&mut self, ticket: u64, parts: usize) {
        if let Some(op) = self.in_flight.get_mut(&ticket) {
            op.unfinished_parts += parts;
        }
    }
    /// Withdraws a part that will be started again.
    pub fn withdraw_part(&mut self, ticket: u64) {
        if let Some(op) = self.in_flight.get_mut(&ticket) {
            op.unfinished_parts = op.unfinished_parts.saturating_sub(1);
        }
    }

    /// Records the offset of an append, which is returned to the application.
    pub fn place_append(&mut self, ticket: u64, offset: u64) {
        if let Some(OpKind::Append { at, .. }) = self.kind_mut(ticket) {
            *at = Some(offset);
        }
    }
    /// Records that a piece has been issued, after which an append can no longer move to another offset.
    pub fn note_piece_issued(&mut self, ticket: u64) {
        if let Some(OpKind::Append { is_unissued, .. }) = self.kind_mut(ticket) {
            *is_unissued = false;
        }
    }
    /// Records that the part of a durable write that finishes next is on the disks of all members.
    pub fn confirm_durable(&mut self, ticket: u64) {
        if let Some(OpKind::DurableWrite { durable_parts, .. }) = self.kind_mut(ticket) {
            *durable_parts += 1;
        }
    }
    /// Takes back the offset and the parts of an append, and returns its data. Returns `None` if it has no offset.
    pub fn restart_append(&mut self, ticket: u64) -> Option<Bytes> {
        let op = self.in_flight.get_mut(&ticket)?;
        let OpKind::Append { at, data, .. } = &mut op.kind else { return None };
        at.take()?;
        op.unfinished_parts = 0;
        Some(data.clone())
    }

    /// Clips a read or an extent query to the file size, as known under the lease `epoch`.
    pub fn clip_read(&mut self, ticket: u64, clipped: u64, epoch: LeaseEpoch) {
        match self.kind_mut(ticket) {
            Some(OpKind::Read { length, lease_epoch, .. }) => (*length, *lease_epoch) = (clipped as u32, epoch),
            Some(OpKind::Extents { length, .. }) => *length = clipped,
            _ => {}
        }
    }
    /// Adds the data that lies `at` bytes after the start of a read's first block. Returns the lease under which the
    /// read was clipped.
    pub fn add_data(&mut self, ticket: u64, at: usize, data: Bytes) -> Option<LeaseEpoch> {
        let OpKind::Read { parts, lease_epoch, .. } = self.kind_mut(ticket)? else { return None };
        parts.push((at, data));
        Some(*lease_epoch)
    }
    /// Adds data ranges, as (offset, length), to an extent query.
    pub fn add_extents(&mut self, ticket: u64, found: impl IntoIterator<Item = (u64, u64)>) {
        if let Some(OpKind::Extents { runs, .. }) = self.kind_mut(ticket) {
            runs.extend(found);
        }
    }
    /// Drops the parts of a read or an extent query, and what they have found. Returns false if it has ended.
    pub fn restart_read(&mut self, ticket: u64) -> bool {
        let Some(op) = self.in_flight.get_mut(&ticket) else { return false };
        op.unfinished_parts = 0;
        match &mut op.kind {
            OpKind::Read { parts, .. } => parts.clear(),
            OpKind::Extents { runs, .. } => runs.clear(),
            _ => {}
        }
        true
    }
    fn kind_mut(&mut self, ticket: u64) -> Option<&mut OpKind> {
        self.in_flight.get_mut(&ticket).map(|op| &mut op.kind)
    }

    /// Records that one part of an operation has ended, and ends the operation after the last part.
    pub fn finish_part(&mut self, ticket: u64, error: Option<ClientError>, now: Nanos) -> Option<EndedTask> {
        let op = self.in_flight.get_mut(&ticket)?;
        op.unfinished_parts = op.unfinished_parts.saturating_sub(1);
        op.error = op.error.or(error);
        if let OpKind::DurableWrite { finished_parts, .. } = &mut op.kind {
            *finished_parts += 1;
        }
        if op.unfinished_parts == 0 { self.finish(ticket, None, now) } else { None }
    }
    /// Ends an operation unless it has unfinished parts.
    pub fn finish_if_idle(&mut self, ticket: u64, now: Nanos) -> Option<EndedTask> {
        if self.in_flight.get(&ticket)?.unfinished_parts == 0 { self.finish(ticket, None, now) } else { None }
    }
    /// Ends an operation with what it has collected, or with its first error.
    pub fn finish(&mut self, ticket: u64, error: Option<ClientError>, now: Nanos) -> Option<EndedTask> {
        let mut op = self.in_flight.remove(&ticket)?;
        op.error = op.error.or(error);
        self.measure(&op, now);
        let result = match (op.error, op.kind) {
            (error, OpKind::Internal(_, task)) => return Some((task, error)),
            (Some(error), _) => Err(error),
            (None, OpKind::Read { offset, length, parts, .. }) => {
                self.reads += 1;
                self.has_served = true;
                Ok(ClientAnswer::Data(assemble(offset, length, parts)))
            }
            (None, OpKind::Extents { offset, length, runs, .. }) => {
                Ok(ClientAnswer::Extents(fill_holes(offset, length, runs)))
            }
            (None, OpKind::Write { .. }) => {
                self.writes += 1;
                self.has_served = true;
                Ok(ClientAnswer::Done)
            }
            (None, OpKind::DurableWrite { durable_parts, finished_parts, .. }) => {
                self.writes += 1;
                self.has_served = true;
                let is_durable = durable_parts > 0 && durable_parts == finished_parts;
                Ok(if is_durable { ClientAnswer::Durable } else { ClientAnswer::Done })
            }
            (None, OpKind::Append { at, .. }) => {
                self.writes += 1;
                self.has_served = true;
                Ok(ClientAnswer::Placed(at.unwrap_or(0)))
            }
            (
                None,
                OpKind::Call | OpKind::Close { .. } | OpKind::Detach | OpKind::Zero { .. } | OpKind::Truncate { .. },
            ) => Ok(ClientAnswer::Done),
        };
        self.finished.push((ticket, result));
        None
    }
    /// Ends an operation with this result, whatever its parts have collected.
    pub fn complete(&mut self, ticket: u64, result: OpResult, now: Nanos) -> Option<EndedTask> {
        if is_internal(ticket) {
            return self.finish(ticket, result.err(), now);
        }
        let op = self.in_flight.remove(&ticket)?;
        if result.is_ok() {
            self.measure(&op, now);
        }
        self.has_served |= matches!(op.kind, OpKind::Read { .. });
        self.finished.push((ticket, result));
        None
    }
    /// Ends a read with the data that a write proxy has returned.
    pub fn complete_proxied_read(&mut self, ticket: u64, data: Bytes, now: Nanos) {
        self.reads += 1;
        self.complete(ticket, Ok(ClientAnswer::Data(data)), now);
    }
    /// Ends the operations that wait for a file to be closed.
    pub fn finish_closes(&mut self, file: InodeId, now: Nanos) {
        let is_close = |op: &Op| matches!(op.kind, OpKind::Close { ino } if ino == file);
        let tickets: Vec<u64> = self.in_flight.iter().filter(|(_, op)| is_close(op)).map(|(t, _)| *t).collect();
        for ticket in tickets {
            self.finish_part(ticket, None, now);
        }
    }
    /// Reports the result of an operation that ended when it was submitted.
    pub fn report(&mut self, ticket: u64, result: OpResult) {
        self.finished.push((ticket, result));
    }
    /// Removes an operation without a result.
    pub fn cancel(&mut self, ticket: u64) {
        self.in_flight.remove(&ticket);
    }
    pub fn cancel_stage_steps(&mut self, file: InodeId) {
        self.in_flight.retain(|_, op| !matches!(op.kind, OpKind::Internal(ino, Task::Stage(..)) if ino == file));
    }
    fn measure(&mut self, op: &Op, now: Nanos) {
        if let Some((work, bytes)) = op.work.filter(|_| op.error.is_none()) {
            self.meter.record(now, work, bytes.into(), now.since(op.since));
        }
    }

    /// Whether an application's read or write has ended since the last call. These end only while their file is being
    /// handled, so the caller knows the file.
    pub fn take_served(&mut self) -> bool {
        std::mem::take(&mut self.has_served)
    }
    pub fn take_finished(&mut self) -> Vec<(u64, OpResult)> {
        std::mem::take(&mut self.finished)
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
