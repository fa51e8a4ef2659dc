//! Starts queued changes in submission order, once nothing earlier blocks them. Each turns into pieces, buffered bytes
//! or a metadata call. Only a long zeroing can be overtaken; see [`super::zeroing`].

use super::piece::{Piece, one_record, split_write, split_zeros};
use super::writeout::Room;
use super::{Change, QueuedChange, Writer};
use crate::op::{ClientAnswer, ClientError};
use crate::operations::OpResult;
use crate::quota::Verdict;
use bytes::Bytes;
use host::node::Effects;
use marks::coverage_point;
use types::{InodeId, Nanos, OpId};
use wire::names::MetaError;

/// The result of trying to start the change at the front of the queue.
pub(super) enum Start {
    /// The change was started and leaves the queue.
    Started,
    /// The change cannot start yet.
    Wait,
    /// The change zeroes a long range, and waits for the previous step.
    WaitForStep,
    /// The change is waiting for buffer space, which a write-out of this file would free.
    WaitForWriteOut(InodeId),
    /// The operation ends with this result and changes nothing.
    Finished(OpResult),
}

/// The operation that a change belongs to.
#[derive(Clone, Copy)]
struct Origin {
    ticket: u64,
    since: Nanos,
    /// The shared writer's operation, if this client executes the change as a write proxy.
    proxied: Option<OpId>,
}

impl Writer<'_> {
    /// Starts as many queued changes as possible. If the buffer pool is full, returns the file that has been dirty the
    /// longest, which the caller must write out.
    #[must_use]
    pub fn start_changes(&mut self, fx: &mut Effects) -> Option<InodeId> {
        while self.lease.is_write() && self.file.stage.is_none() {
            let next = self.file.changes.front()?;
            if self.lease.is_for_next_lease(next.since) && !self.file.changes.iter().any(|queued| queued.page) {
                coverage_point!("client.left-for-the-next-lease");
                break;
            }
            if self.file.has_in_doubt() && !self.is_overwrite(next) {
                break;
            }
            let (ticket, is_part) = (next.ticket, next.has_started || next.attempt.is_some_and(|prior| prior.part));
            let charge = self.quota_charge(&next.change);
            match self.start_change(next.clone(), fx) {
                Start::Started => {
                    if let Some(growth) = charge {
                        self.lease
                            .accounts()
                            .iter()
                            .for_each(|id| self.path.quotas.spend(id, self.lease.ino(), growth));
                    }
                    self.file.pop_change();
                    if is_part {
                        self.finish_part(ticket, None);
                    }
                }
                Start::WaitForStep if self.overtake_zeroings() => {}
                Start::Wait | Start::WaitForStep => break,
                Start::WaitForWriteOut(oldest) => return Some(oldest),
                Start::Finished(result) => {
                    self.file.pop_change();
                    self.complete(ticket, result);
                }
            }
        }
        None
    }
    /// Issues the pieces of the changes that have started.
    pub fn issue_changes(&mut self, fx: &mut Effects) {
        let awaits_step = self.file.has_unissued_step();
        self.issue_pieces(fx);
        // The next step of a long zeroing starts once the pieces of the previous one have been issued.
        if !self.file.has_unissued_step() && self.file.stepping.take().is_some() && awaits_step {
            self.resume();
        }
    }

    fn start_change(&mut self, queued: QueuedChange, fx: &mut Effects) -> Start {
        let (offset, end) = queued.change.range(self.file.size.planned());
        if end > u64::from(u32::MAX) << self.chunks.chunk_log2() {
            return Start::Finished(Err(ClientError::Meta(MetaError::TooLarge)));
        }
        if !self.ensure_location_known() {
            return Start::Wait;
        }
        if let Some(result) = self.check_prior_attempt(&queued, fx).or_else(|| self.enforce_terms(&queued)) {
            return result;
        }
        let QueuedChange { ticket, since, change, attempt, .. } = queued;
        if let Change::Write { data, buffered: true, .. } = &change
            && let Some(result) = self.try_inline_write(ticket, offset, data)
        {
            return result;
        }
        if !matches!(change, Change::Truncate { .. }) && !self.ensure_in_chunks() {
            return Start::Wait;
        }
        let grows = match &change {
            Change::Write { .. } => true,
            Change::Zero { keep_size: true, .. } | Change::CompareWrite { .. } => false,
            Change::Zero { .. } | Change::Truncate { .. } => end > self.file.size.visible(),
        };
        if grows && self.file.size.must_zero_before(end) {
            self.start_zeroing();
            return Start::Wait;
        }
        let is_proxy = self.env.config().is_write_proxy();
        let origin = Origin { ticket, since, proxied: attempt.filter(|_| is_proxy).map(|prior| prior.op) };
        match change {
            Change::Write { data, buffered: true, .. } => self.start_buffered_write(origin, offset, data),
            Change::Write { data, .. } if is_proxy => self.start_proxied_write(origin, offset, data),
            Change::Write { data, .. } => self.start_direct_write(origin, offset, data),
            Change::CompareWrite { expected, data, .. } => self.start_compare_write(origin, offset, expected, data, fx),
            Change::Zero { discard, keep_size, .. } => self.start_zero(origin, (offset, end), discard, keep_size, fx),
            Change::Truncate { size } => self.start_truncate(ticket, size),
        }
    }

    /// Returns the bytes that the change adds to the file's quotas, if any.
    fn quota_charge(&self, change: &Change) -> Option<u64> {
        (!self.lease.accounts().is_empty())
            .then(|| change.growth(self.file.size.planned()))
            .filter(|growth| *growth > 0)
    }
    /// Applies the file's flags and quota to a change. Returns `None` if it may start.
    fn enforce_terms(&mut self, queued: &QueuedChange) -> Option<Start> {
        let error = if self.lease.flags().allows_change(queued.change.is_append()) {
            let (growth, ino, now) = (self.quota_charge(&queued.change)?, self.lease.ino(), self.env.now());
            match self
                .lease
                .accounts()
                .iter()
                .map(|id| self.path.quotas.check(id, ino, growth, queued.since, now))
                .max()?
            {
                Verdict::Allow => return None,
                Verdict::Wait => return Some(Start::Wait),
                Verdict::Refuse => MetaError::QuotaExceeded,
            }
        } else {
            MetaError::NotPermitted
        };
        // The replies of a write proxy cannot carry these errors, so a shared writer finds them under its own lease.
        self.proxy.require_own_lease(queued.ticket);
        Some(Start::Finished(Err(ClientError::Meta(error))))
    }

    fn start_buffered_write(&mut self, origin: Origin, offset: u64, data: Bytes) -> Start {
        match self.buffer_write(offset, &data) {
            Room::Yes => {
                self.ops.place_append(origin.ticket, offset);
                self.finish_if_idle(origin.ticket);
                Start::Started
            }
            Room::Later { oldest } => oldest.map_or(Start::Wait, Start::WaitForWriteOut),
            Room::Through => self.start_direct_write(origin, offset, data),
        }
    }
    fn start_direct_write(&mut self, Origin { ticket, since, .. }: Origin, offset: u64, data: Bytes) -> Start {
        let end = offset + data.len() as u64;
        if self.file.buffer.extents().overlaps(offset, end) {
            self.write_out();
        }
        self.ops.place_append(ticket, offset);
        self.file.size.note_dequeued(end);
        let pieces = split_write(ticket, offset, data, self.chunks.chunk_log2(), self.record_max(), since);
        if self.add_pieces(ticket, pieces) == 0 {
            self.finish_if_idle(ticket);
        }
        Start::Started
    }
    /// Starts a shared writer's write as a single record that carries its operation id.
    fn start_proxied_write(&mut self, Origin { ticket, since, proxied }: Origin, offset: u64, data: Bytes) -> Start {
        let end = offset + data.len() as u64;
        let Some(op) = proxied else { return Start::Finished(Err(ClientError::LeaseLost)) };
        let Some(piece) = one_record(ticket, offset, data, self.chunks.chunk_log2(), since) else {
            self.proxy.require_own_lease(ticket);
            return Start::Finished(Err(ClientError::LeaseLost));
        };
        self.file.size.note_dequeued(end);
        self.ops.place_append(ticket, offset);
        self.add_piece(Piece { op: (op, piece.offset), ..piece });
        Start::Started
    }
    /// Starts a compare-and-write as a single record. For a shared writer the record carries the operation id.
    fn start_compare_write(
        &mut self,
        Origin { ticket, since, proxied }: Origin,
        offset: u64,
        expected: Bytes,
        data: Bytes,
        fx: &mut Effects,
    ) -> Start {
        let (end, size) = (offset + data.len() as u64, self.file.size.planned());
        let Some(piece) = one_record(ticket, offset, data, self.chunks.chunk_log2(), since) else {
            return Start::Finished(Err(ClientError::Meta(MetaError::Invalid)));
        };
        if end > size {
            if !self.ensure_size_confirmed(since, fx) {
                return Start::Wait;
            }
            coverage_point!("client.compared-past-the-end");
            return Start::Finished(Ok(ClientAnswer::Differs(size.saturating_sub(offset))));
        }
        if self.file.buffer.extents().overlaps(offset, end) {
            self.write_out();
        }
        let op = proxied.map_or_else(Default::default, |op| (op, piece.offset));
        let file_end = Some(0); // A compare-and-write never extends the file.
        self.add_piece(Piece { expected: Some(expected), file_end, op, ..piece });
        Start::Started
    }
    /// Returns whether the leader has confirmed the file size since `since`. If not, requests that confirmation.
    fn ensure_size_confirmed(&mut self, since: Nanos, fx: &mut Effects) -> bool {
        let is_confirmed = self.chunks.is_confirmed_since(since);
        if !is_confirmed {
            self.chunk_handler().request_confirmation(fx);
        }
        is_confirmed
    }

    fn start_zero(
        &mut self,
        Origin { ticket, since, .. }: Origin,
        (offset, end): (u64, u64),
        discard: bool,
        keep_size: bool,
        fx: &mut Effects,
    ) -> Start {
        self.write_out();
        let size = self.file.size.planned();
        if !self.advance_zeroing(offset, end) {
            return Start::WaitForStep;
        }
        if keep_size && end > size && !self.ensure_size_confirmed(since, fx) {
            return Start::Wait;
        }
        let grows = !keep_size && end > size;
        if grows && (!self.file.pieces.is_empty() || self.file.in_flight > 0 || self.file.write_outs > 0) {
            return Start::Wait; // The new size is sent to the leader only when no write is in flight.
        }
        self.add_zeros(ticket, since, offset, end.min(size), discard);
        if grows {
            self.ops.add_parts(ticket, 1);
            self.call_truncate(ticket, end);
        }
        self.finish_if_idle(ticket);
        Start::Started
    }
    /// Queues zero pieces for `start..end`, which must lie within the file. Returns the number of pieces.
    pub(super) fn add_zeros(&mut self, ticket: u64, since: Nanos, start: u64, end: u64, discard: bool) -> usize {
        self.resume();
        let pieces =
            split_zeros(ticket, start, end, self.file.size.planned(), self.chunks.chunk_log2(), discard, since);
        self.add_pieces(ticket, pieces)
    }

    /// Queues a piece and makes its operation wait for it.
    fn add_piece(&mut self, piece: Piece) {
        self.ops.add_parts(piece.ticket, 1);
        self.file.pieces.push_back(piece);
    }
    /// Queues pieces and makes the operation `ticket` wait for them. Returns their number.
    pub(super) fn add_pieces(&mut self, ticket: u64, pieces: Vec<Piece>) -> usize {
        let count = pieces.len();
        self.ops.add_parts(ticket, count);
        self.file.pieces.extend(pieces);
        count
    }
}
