//! What happens to unfinished writes when a lease ends and the next one begins.

use super::piece::{Content, Piece};
use super::records::InFlight;
use super::{Change, QueuedChange, Writer};
use crate::buffer::Location;
use crate::chunks::{InDoubtWrite, Ready};
use crate::op::ClientError;
use crate::operations::{OpKind, Task};
use host::node::Effects;
use marks::{coverage_point, invariant};
use std::collections::BTreeSet;
use types::{LeaseEpoch, Seq};
use wire::meta::Grant;
use wire::names::MetaError;
use wire::share::RecordLocation;

impl Writer<'_> {
    /// Works towards the return of the lease by writing out what has been acknowledged. Returns true once nothing is
    /// dirty or in flight.
    pub fn drain(&mut self, fx: &mut Effects) -> bool {
        if !self.lease.is_write() || self.ensure_written_out() {
            return self.is_settled();
        }
        let buffer = &self.file.buffer;
        if buffer.location() != Location::Chunks && buffer.inline_content().is_none() && !buffer.extents().is_empty() {
            self.ensure_in_chunks();
        }
        if self.lease.lacks_read_leases(self.session) {
            // Compare-and-writes go last: they may wait for a read lease until the lease ends, locking blocks that
            // other pieces write.
            self.file.pieces.make_contiguous().sort_by_key(|piece| piece.expected.is_some());
        }
        self.issue_pieces(fx);
        false
    }
    /// Runs before the lease is returned.
    pub fn check_drained(&self) {
        let ino = self.ino();
        invariant!(
            self.file.in_flight == 0 && self.tokens(|_| true).is_empty(),
            "a lease is returned only when no write is in flight or in doubt (L2): inode {ino}"
        );
        invariant!(
            self.chunks.is_stable_announced(),
            "a lease is returned only when the members have been sent `stable` for all records (L2): inode {ino}"
        );
        invariant!(
            !self.lease.is_write() || !self.file.has_unwritten(),
            "buffered writes are written out before the write lease is returned: inode {ino}"
        );
    }
    /// Whether no record is in flight.
    pub(super) fn is_settled(&self) -> bool {
        self.file.in_flight == 0 && self.chunks.is_settled()
    }
    /// Handles the leader's confirmation that the lease `epoch` has ended. `is_current` means that this completes the
    /// return of the current lease.
    pub fn on_return_confirmed(&mut self, epoch: LeaseEpoch, is_current: bool) {
        if self.file.size.on_return_confirmed(epoch, &mut self.path.unreported) {
            self.resume();
        }
        if is_current {
            self.file.size.on_reported();
        }
    }

    /// Retains the writes in flight under a revoked lease as in doubt, until the next lease shows their outcome.
    pub fn suspend(&mut self, epoch: LeaseEpoch) {
        let of_pieces =
            self.chunks.unfinished_writes(epoch).filter(|write| self.path.in_flight.get(&write.token).is_some());
        self.file.in_doubt.extend(of_pieces);
        self.file.was_recalled = self.lease.is_recalled();
        self.requeue_rmws(|_| true);
        self.file.in_flight = 0;
        self.file.size.save_report(self.lease);
    }
    /// Fails the writes in flight and the dirty data, because their lease is lost for good.
    pub fn abort(&mut self, error: ClientError) {
        for token in self.tokens(|in_flight| in_flight.record.is_some()) {
            self.fail_record(token, error);
        }
        // Those records include the in-doubt writes.
        self.file.in_doubt.clear();
        self.requeue_rmws(|_| true);
        self.lose_dirty(error);
        self.file.in_flight = 0;
        self.file.size.save_report(self.lease);
    }
    /// Clears what is valid only under the current lease. An upgrade keeps the inline data.
    pub fn on_lease_ended(&mut self, is_upgrade: bool) {
        if !is_upgrade {
            self.file.buffer.drop_clean_inline();
        }
        self.cancel_stage();
        self.file.size.on_lease_ended(&mut self.path.unreported);
    }
    pub fn on_session_lost(&mut self) {
        self.file.size.on_session_lost(&mut self.path.unreported);
    }
    /// Fails all queued writes and the `reads` of the file, in the order of their tickets.
    pub fn fail_queued(&mut self, reads: impl Iterator<Item = u64>, error: ClientError) {
        self.lose_dirty(error);
        let in_doubt = std::mem::take(&mut self.file.in_doubt);
        let mut tickets: BTreeSet<u64> = reads.collect();
        tickets.extend(self.file.changes.drain(..).map(|queued| queued.ticket));
        tickets.extend(self.file.pieces.drain(..).map(|piece| piece.ticket));
        for ticket in tickets {
            self.complete(ticket, Err(error));
        }
        for write in in_doubt {
            self.fail_record(write.token, error);
        }
        self.recompute_size();
    }

    /// Adopts the attributes in a grant. `is_seamless` means that no other client can have written since the last
    /// lease.
    pub fn on_grant(&mut self, grant: &Grant, is_seamless: bool) {
        let size = self.file.size.on_grant(grant, self.file.buffer.is_dirty());
        if !is_seamless {
            // The size does not show where the content is: a file may have been extended beyond the inline limit while
            // its content, possibly empty, is still inline.
            self.file.buffer.set_location(Location::Unknown);
            // Writing out the dirty data could overwrite what another client has written.
            self.lose_dirty(ClientError::LeaseLost);
            self.requeue_appends();
        }
        self.reset_size(size);
    }
    /// Handles queued pieces after other clients may have written. Appends with no issued piece are requeued to get a
    /// new offset. Partly issued appends and write-outs fail.
    fn requeue_appends(&mut self) {
        let (mut requeued, mut lost) = (vec![], vec![]);
        self.file.pieces.retain(|piece| {
            match self.ops.kind(piece.ticket) {
                Some(OpKind::Append { is_unissued: true, .. }) => {
                    let append = |data| Change::Write { at: None, data, buffered: false };
                    let change = self.ops.restart_append(piece.ticket).map(append);
                    requeued.extend(change.map(|change| QueuedChange::new(piece.ticket, piece.since, change)));
                }
                Some(OpKind::Append { .. } | OpKind::Internal(_, Task::WriteOut { .. })) => lost.push(piece.ticket),
                Some(_) => return true,
                None => {}
            }
            false
        });
        for change in requeued.into_iter().rev() {
            self.file.requeue_change(change);
        }
        for ticket in lost {
            self.finish_part(ticket, Some(ClientError::LeaseLost));
        }
    }

    /// Prepares the chunks of the in-doubt writes, whose positions decide their outcome.
    pub fn investigate_in_doubt(&mut self, fx: &mut Effects) {
        let indices: BTreeSet<u32> = self.file.in_doubt.iter().map(|write| write.index).collect();
        let since = self.lease.current().map_or(self.env.now(), |lease| lease.since);
        for index in indices {
            if self.chunk_handler().prepare(index, false, since, fx) == Ready::Hole {
                // Unless it was encoded, the chunk no longer exists, and neither do the writes.
                if self.chunks.stripe(index).is_some() { self.resolve_in_doubt() } else { self.fail_in_doubt() }
            }
        }
    }
    /// Resolves in-doubt writes under a new lease. A write up to its chunk's `last` was applied; any other never will
    /// be and is reissued. If another session held the file in between, the outcome is unknown and the writes fail.
    pub fn resolve_in_doubt(&mut self) {
        if !self.lease.is_continued() {
            return self.fail_in_doubt();
        }
        let in_doubt = &mut self.file.in_doubt;
        let converted =
            Vec::from_iter(in_doubt.extract_if(.., |write| self.chunks.is_converted(write.index, write.chunk)));
        let truncated: Vec<InDoubtWrite> =
            in_doubt.extract_if(.., |write| self.chunks.is_replaced(write.index, write.chunk)).collect();
        let ready: Vec<InDoubtWrite> =
            in_doubt.extract_if(.., |write| self.chunks.sequencer(write.index).is_some()).collect();
        // Its last record is unknown, but nothing else has written since, so repeating all of them in order has the same result.
        for write in converted.into_iter().rev() {
            coverage_point!("client.in-doubt-converted");
            self.reissue(write);
        }
        for write in truncated {
            coverage_point!("client.in-doubt-cut-off");
            self.fail_record(write.token, ClientError::LeaseLost);
        }
        for write in ready.into_iter().rev() {
            let InDoubtWrite { index, chunk, epoch, seq: record, token, .. } = write;
            if record <= self.chunks.sequencer(index).map_or(Seq(0), |sequencer| sequencer.done()) {
                coverage_point!("client.in-doubt-happened");
                invariant!(self.path.in_flight.get(&token).is_some(), "an in-doubt write has not ended: chunk {chunk}");
                self.file.in_flight += 1; // `on_acknowledged` decrements it again.
                self.unflushed.add(RecordLocation { chunk, index, epoch, record });
                self.on_acknowledged(token);
            } else if self.chunks.lacks_space_for(&write) && (self.file.was_recalled || !self.wait_for_space()) {
                coverage_point!("client.in-doubt-full");
                self.fail_record(token, ClientError::Meta(MetaError::NoSpace));
            } else {
                coverage_point!("client.in-doubt-again");
                self.reissue(write);
            }
        }
    }
    fn fail_in_doubt(&mut self) {
        for write in std::mem::take(&mut self.file.in_doubt) {
            coverage_point!("client.in-doubt-lost");
            self.fail_record(write.token, ClientError::LeaseLost);
        }
    }
    /// Requeues at the front a write that was not applied under the previous lease. A comparison is not repeated: it
    /// succeeded, and no other client has written since.
    fn reissue(&mut self, write: InDoubtWrite) {
        let Some(mut in_flight) = self.path.in_flight.remove(&write.token) else { return };
        let file_end = Some(write.msg.header.file_end);
        // No later record has been applied, so the data of a clone's write can be written again.
        let (offset, content) = in_flight
            .marked
            .take()
            .map_or_else(|| (write.msg.header.offset, Content::from_record(write.msg)), |data| *data);
        let piece = Piece { file_end, ..self.piece_again(&in_flight, offset, content) };
        self.file.pieces.push_front(piece);
        self.recompute_size();
    }
    /// Builds a piece that repeats one that was in flight.
    pub(super) fn piece_again(&self, in_flight: &InFlight, offset: u32, content: Content) -> Piece {
        let InFlight { ticket, index, op, .. } = *in_flight;
        let acknowledged = self.ops.is_write_out(ticket);
        Piece { acknowledged, op, ..Piece::new(ticket, index, offset, content, self.env.now()) }
    }
    /// Fails a record that was issued under a lease that has ended.
    fn fail_record(&mut self, token: u64, error: ClientError) {
        if let Some(in_flight) = self.path.in_flight.remove(&token) {
            self.finish_part(in_flight.ticket, Some(error));
        }
    }
    /// Returns the tokens of the file's pieces in flight that match the predicate, oldest first.
    pub(super) fn tokens(&self, is_wanted: impl Fn(&InFlight) -> bool) -> Vec<u64> {
        let of_file = self.path.in_flight.iter().filter(|(_, in_flight)| in_flight.ino == self.ino());
        of_file.filter(|(_, in_flight)| is_wanted(in_flight)).map(|(token, _)| *token).collect()
    }
}
