//! Issues pieces as records, and completes them when the members have acknowledged.

use super::Writer;
use super::piece::{Content, Piece};
use super::rmw::{Rmw, pad_to_blocks};
use crate::chunks::{ALLOCATIONS_AHEAD_MAX, ChunkHandler, ChunkRange, Ready};
use crate::env::is_internal;
use crate::op::ClientError;
use crate::window::Request;
use bytes::Bytes;
use host::node::Effects;
use marks::{coverage_point, invariant};
use types::{Durability, InodeId, Nanos, OpId, Seq};
use wire::names::MetaError;
use wire::share::RecordLocation;
use wire::{WriteHeader, WriteKind, WriteMsg, flags};

/// Retry interval for a write that is waiting for free space.
const NO_SPACE_RETRY_INTERVAL: Nanos = Nanos::from_millis(250);

/// A piece in flight. Its token identifies it to the sequencer and to its fetches.
#[derive(Debug)]
pub(super) struct InFlight {
    pub ino: InodeId,
    pub index: u32,
    pub ticket: u64,
    /// The number of its record, once that has been issued.
    pub record: Option<Seq>,
    /// Set while the piece is reading the blocks that it covers only partly.
    pub rmw: Option<Rmw>,
    /// The shared-writer operation, as in [`Piece::op`].
    pub op: (OpId, u32),
    /// If `record` marks blocks of a clone as written, the offset and content of the record before it.
    pub marked: Option<Box<(u32, Content)>>,
}

impl Request for InFlight {
    fn ino(&self) -> InodeId {
        self.ino
    }
}

impl Writer<'_> {
    /// Issues the pieces that can be issued, in order.
    pub(super) fn issue_pieces(&mut self, fx: &mut Effects) {
        // Skip the wait for free space if another client wants the file.
        if !self.lease.is_write() || (self.env.now() < self.file.full_until && !self.lease.is_recalled()) {
            return;
        }
        while !self.front_must_wait() {
            let Some(piece) = self.file.pieces.front() else { return };
            let (index, since, blocks) = (piece.index, piece.since, piece.blocks());
            let Some(allocates) = piece.is_data().then_some(true).or_else(|| self.has_inherited_data(blocks)) else {
                return;
            };
            match self.chunk_handler().prepare(index, allocates, since, fx) {
                Ready::Yes => match self.check_snapshots(blocks) {
                    Some(Ok(())) if self.issue_front(fx) => {}
                    Some(Err(error)) => self.fail_front(error),
                    _ if self.overtake_blocked_pieces() => {}
                    _ => return,
                },
                Ready::Wait if self.overtake_blocked_pieces() => {}
                Ready::Wait => return self.allocate_ahead(fx),
                Ready::Hole => self.skip_front(),
                Ready::Lost => self.fail_pieces(index, ClientError::DataLost),
            }
        }
    }
    /// Requests the chunks of the queued overwrites. Whatever changes the size depends on the outcome of all earlier writes.
    fn allocate_ahead(&mut self, fx: &mut Effects) {
        let Writer { file, chunks, lease, servers, session, env, .. } = self;
        if file.stage.is_some() || file.has_in_doubt() {
            return;
        }
        let (log2, size) = (chunks.chunk_log2(), file.size.issued());
        let queued = file.pieces.iter().take(ALLOCATIONS_AHEAD_MAX);
        let overwrites = queued.filter(|piece| piece.is_data() && piece.expected.is_none() && piece.end(log2) <= size);
        ChunkHandler { chunks, lease, servers, session, env }.allocate_ahead(overwrites.map(|piece| piece.index), fx);
    }
    /// Returns whether the first piece must wait. It may have been queued under an earlier lease, and other clients may
    /// have truncated the file or stored inline data since, so it is subject to the same waits as a newly dequeued
    /// change.
    fn front_must_wait(&mut self) -> bool {
        let Some(piece) = self.file.pieces.front() else { return true };
        if self.is_front_from_stage() || !self.env.rules().queued_writes_wait {
            return false;
        }
        if self.file.size.must_zero_before(piece.file_end_after(self.chunks.chunk_log2())) {
            if self.file.stage.is_none() {
                self.start_zeroing();
            }
        } else if piece.acknowledged || (self.ensure_location_known() && self.ensure_in_chunks()) {
            return false;
        }
        !self.is_front_from_stage()
    }
    fn is_front_from_stage(&self) -> bool {
        self.file.pieces.front().is_some_and(|piece| self.ops.is_stage_step(piece.ticket))
    }
    /// Completes the first piece, which zeroes a hole and so has nothing to do.
    fn skip_front(&mut self) {
        if let Some(piece) = self.file.pieces.pop_front() {
            self.finish_part(piece.ticket, None);
        }
    }
    fn fail_front(&mut self, error: ClientError) {
        if let Some(piece) = self.file.pieces.pop_front() {
            self.recompute_size();
            self.finish_part(piece.ticket, Some(error));
        }
    }
    /// Handles the leader's refusal to map or allocate the chunk at `index`.
    pub fn on_map_failed(&mut self, index: u32, error: MetaError) {
        if error != MetaError::NoSpace || !self.wait_for_space() {
            self.fail_pieces(index, ClientError::Meta(error));
        }
    }
    /// Schedules a retry after an out-of-space error. Returns false if the error must go to the application instead.
    pub(super) fn wait_for_space(&mut self) -> bool {
        let retries = self.env.config().waits_for_room;
        let waits = (retries || self.file.parks_when_full) && !self.lease.is_recalled();
        if waits {
            coverage_point!("client.waits-for-space");
            self.file.full_until = if retries { self.env.now() + NO_SPACE_RETRY_INTERVAL } else { Nanos::NEVER };
        }
        waits
    }
    /// Retries parked changes, and sets whether they are parked or fail when they find the cluster full from now on.
    pub fn unpark(&mut self, parks_when_full: bool) {
        self.file.parks_when_full = parks_when_full;
        if self.file.is_parked() {
            self.file.full_until = Nanos::ZERO;
            self.resume();
        }
    }
    pub fn set_uses_reservation(&mut self, uses_reservation: bool) {
        self.file.uses_reservation = uses_reservation;
    }
    /// Fails the pieces for a chunk that is lost or cannot be allocated.
    fn fail_pieces(&mut self, index: u32, error: ClientError) {
        let tickets = self.remove_pieces(|piece| piece.index == index);
        self.recompute_size();
        for ticket in tickets {
            self.finish_part(ticket, Some(error));
        }
    }
    /// Removes the pieces that match the predicate, and returns the ticket of each.
    pub(super) fn remove_pieces(&mut self, is_removed: impl Fn(&Piece) -> bool) -> Vec<u64> {
        let tickets = self.file.pieces.iter().filter(|piece| is_removed(piece)).map(|piece| piece.ticket).collect();
        self.file.pieces.retain(|piece| !is_removed(piece));
        tickets
    }

    /// Issues the first queued piece. Returns false if it has to wait.
    fn issue_front(&mut self, fx: &mut Effects) -> bool {
        let (ino, is_bounded) = (self.ino(), self.env.rules().requests_are_bounded);
        if is_bounded && !self.path.in_flight.admits(ino) {
            return false;
        }
        let token = self.env.allocate_id();
        let Some(piece) = self.file.pieces.front() else { return false };
        let (blocks, reads) = (piece.blocks(), self.blocks_to_read(piece));
        if !self.has_capacity(blocks) || self.waits_for_lock(piece, reads) {
            return false;
        }
        let Some(piece) = self.file.pieces.pop_front() else { return false };
        self.file.in_flight += 1;
        self.ops.note_piece_issued(piece.ticket);
        let Piece { index, ticket, op, .. } = piece;
        let in_flight = InFlight { ino, index, ticket, record: None, rmw: None, op, marked: None };
        if reads.iter().any(Option::is_some) {
            self.start_rmw(token, in_flight, piece, reads, fx);
            return true;
        }
        self.path.in_flight.insert(token, in_flight);
        // Zeroing costs the servers as much as writing does if they have to preserve the old content.
        let moves_data = piece.is_data() || self.lease.snapshots().newest != 0;
        self.path.in_flight.occupy(token, if moves_data { blocks.length } else { 0 });
        let file_end = piece.file_end.unwrap_or(piece.end(self.chunks.chunk_log2()));
        match piece.content {
            // Everything beyond the end of the file is already zero.
            Content::Edge { .. } => self.complete_without_record(token),
            Content::Data(data) if data.len() != blocks.length as usize => {
                let padded = pad_to_blocks(blocks, piece.offset, &data, None, None);
                self.issue(token, blocks.offset, Content::Data(padded), file_end, fx);
            }
            content => self.issue(token, blocks.offset, content, file_end, fx),
        }
        true
    }
    /// Issues a record of whole blocks. The file size becomes at least `file_end`.
    pub(super) fn issue(&mut self, token: u64, offset: u32, content: Content, file_end: u64, fx: &mut Effects) {
        let Some(&InFlight { index, ticket, op, .. }) = self.path.in_flight.get(&token) else { return };
        let size = &mut self.file.size;
        size.note_issued(file_end, &mut self.path.unreported);
        // A write-out does not update mtime: that happened when the data was buffered, and mtime may have been set
        // since.
        if !is_internal(ticket) {
            size.touch(self.env.wall());
        }
        let is_durable = self.chunks.layout().durability == Durability::Sync
            || match self.ops.is_durable_write(ticket) {
                true => self.unflushed.predictor().on_durable_record(token, self.env.now()),
                false => self.unflushed.predictor().on_record(token, self.env.now()),
            };
        let blocks = ChunkRange { index, offset, length: content.length() };
        let (record, marked) = match self.bitmap_record(blocks) {
            None => (self.send_record(index, offset, content, token, op, is_durable, fx), None),
            Some((at, bitmap)) => {
                // The piece is complete with the second record.
                let other = self.env.allocate_id();
                let (first, second) =
                    if self.env.rules().clone_writes_await_bitmaps { (other, token) } else { (token, other) };
                self.send_record(index, offset, content.clone(), first, Default::default(), false, fx);
                let record = self.send_record(index, at, Content::Data(bitmap), second, op, is_durable, fx);
                record.into_iter().for_each(|record| self.chunks.note_marking(blocks, record));
                (record, Some(Box::new((offset, content))))
            }
        };
        if let Some(in_flight) = self.path.in_flight.get_mut(&token).filter(|_| record.is_some()) {
            (in_flight.record, in_flight.marked) = (record, marked);
            self.proxy.note_issued(ticket);
        }
    }
    /// Sends one record, and returns its number. A token that is not that of a piece in flight is ignored later.
    pub(super) fn send_record(
        &mut self,
        index: u32,
        offset: u32,
        content: Content,
        token: u64,
        op: (OpId, u32),
        is_durable: bool,
        fx: &mut Effects,
    ) -> Option<Seq> {
        let (size, length) = (&self.file.size, content.length());
        let (kind, payload) = match content {
            Content::Data(data) => (WriteKind::Data, data),
            Content::Zero { discard: true, .. } => (WriteKind::Discard, Bytes::new()),
            Content::Zero { .. } | Content::Edge { .. } => (WriteKind::Zero, Bytes::new()),
        };
        let reserved = if self.file.uses_reservation { flags::RESERVED } else { 0 };
        let local = if self.session.marks_writes_local() { flags::LOCAL } else { 0 };
        let header = WriteHeader {
            kind,
            flags: reserved | local | if is_durable { flags::DURABLE } else { 0 },
            offset,
            length,
            file_end: size.issued(),
            mtime: size.mtime(),
            truncate_gen: size.truncate_gen(),
            op: op.0,
            op_offset: op.1,
            snapshot: self.lease.snapshots().newest,
            ..WriteHeader::default()
        };
        let record = WriteMsg { header, crcs: checksum::crc32c_of_blocks(&payload, types::BLOCK), payload };
        let (chunk, seq) = self.chunk_handler().write(index, record, token, fx)?;
        self.fetches.invalidate_written(chunk, offset, length);
        Some(seq)
    }

    /// Completes a piece whose record all members have acknowledged.
    pub fn on_acknowledged(&mut self, token: u64) {
        let Some(InFlight { index, ticket, record, .. }) = self.take_in_flight(token) else { return };
        self.unflushed.predictor().on_acknowledged(token, self.env.now());
        if let (Some(epoch), Some(chunk), Some(record)) = (self.lease.epoch(), self.chunks.get(index), record) {
            invariant!(
                self.chunks.sequencer(index).is_some_and(|sequencer| record <= sequencer.done()),
                "a write completes only after all members have its record (I1): chunk {}, record {record}",
                chunk.id()
            );
            self.note_written(ticket, RecordLocation { chunk: chunk.id(), index, epoch, record });
            // A loss of earlier writes is left to a flush to report.
            if self.chunks.sequencer(index).is_some_and(|s| s.flushed() >= record) && !self.unflushed.has_error() {
                self.ops.confirm_durable(ticket);
            }
        }
        self.resume();
        self.finish_part(ticket, None);
    }
    /// Records where an operation has been written, which the next flush must make durable.
    pub(super) fn note_written(&mut self, ticket: u64, location: RecordLocation) {
        self.unflushed.add(location);
        self.schedule.note_unsynced(self.lease.ino());
        self.proxy.note_placed(ticket, location);
    }
    pub(super) fn complete_without_record(&mut self, token: u64) {
        if let Some(in_flight) = self.take_in_flight(token) {
            self.finish_part(in_flight.ticket, None);
        }
    }
    /// Removes a piece that is in flight under the current lease.
    pub(super) fn take_in_flight(&mut self, token: u64) -> Option<InFlight> {
        let in_flight = self.path.in_flight.remove(&token)?;
        invariant!(
            in_flight.ino == self.ino() && self.file.in_flight > 0,
            "a file counts each of its pieces in flight: token {token}"
        );
        self.file.in_flight = self.file.in_flight.saturating_sub(1);
        Some(in_flight)
    }
}
