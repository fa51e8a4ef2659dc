//! Changes of the size and the modification time that the leader commits.

use super::changes::Start;
use super::stage::Stage;
use super::{Change, QueuedChange, Writer};
use crate::buffer::Location;
use crate::calls::{CallPurpose, Outcome};
use crate::op::{ClientAnswer, to_client_error};
use crate::operations::OpKind;
use types::LeaseEpoch;
use wire::names::{Attr, MetaError, MetaOp, MetaOutcome, SetAttr};

impl Writer<'_> {
    /// Tracks the size and time in an application's `Setattr` call.
    pub fn on_setattr(&mut self, set: &SetAttr) {
        self.file.size.on_setattr(set, self.lease, &mut self.path.unreported);
    }
    /// Adopts the modification time that the leader assigned to a "set to now" request.
    pub fn on_touched(&mut self, mtime: i64) {
        self.file.size.on_touched(mtime, self.lease, &mut self.path.unreported);
    }

    pub(super) fn start_truncate(&mut self, ticket: u64, size: u64) -> Start {
        if !self.ensure_written_out() || !self.file.pieces.is_empty() || !self.is_settled() {
            return Start::Wait;
        }
        let keeps_chunks = self.lease.snapshots().newest > 0 && self.env.rules().truncations_discard_first;
        if keeps_chunks && size < self.file.size.planned() && self.file.discarded_for.take() != Some(ticket) {
            // The truncation forgets what an earlier one has left beyond the size, although its chunk stays.
            if self.file.size.stale_range().is_some() {
                self.start_zeroing();
            } else if self.ensure_in_chunks() {
                self.start_discarding(ticket, size);
            }
            return Start::Wait;
        }
        self.call_truncate(ticket, size);
        Start::Started
    }
    /// Asks the leader to set the file's size.
    pub(super) fn call_truncate(&mut self, ticket: u64, size: u64) {
        let Some(epoch) = self.begin_stage(Stage::Truncating) else { return };
        self.file.leased_calls += 1;
        let (ino, end, zeroed) = (self.ino(), self.file.size.visible(), self.file.size.is_zeroed());
        let purpose = CallPurpose::Truncate { ino, epoch, ticket, size };
        self.calls.call(purpose, MetaOp::Truncate { ino, size, epoch, end, zeroed });
    }
    /// Handles the reply to a size change, which belongs to a truncation or to a zeroing that extends the file.
    pub fn on_truncated(&mut self, epoch: LeaseEpoch, ticket: u64, size: u64, outcome: Outcome) {
        let is_held = self.end_leased_call(epoch);
        if is_held {
            self.file.stage = None;
        }
        if let Ok(MetaOutcome::Attr { attr, inline, zero, .. }) = &outcome
            && (is_held || (self.lease.current().is_some() && self.file.size.truncate_gen() < attr.truncate_gen))
        {
            self.apply_truncation(attr, *zero, *inline);
        }
        let Some(is_zeroing) = self.ops.kind(ticket).map(|kind| matches!(kind, OpKind::Zero { .. })) else { return };
        match outcome {
            // The size was not changed. Retry under the next lease.
            Err(MetaError::NotHeld) => self.requeue_truncation(ticket, size, is_zeroing),
            Err(error) => self.finish_part(ticket, Some(to_client_error(error))),
            Ok(_) if is_zeroing => self.finish_part(ticket, None),
            Ok(outcome) => self.complete(ticket, Ok(ClientAnswer::Meta(outcome))),
        }
    }
    /// Applies a size change committed by the leader. Chunks beyond the new size are dropped unless snapshots keep
    /// them, and the rest of the last
    /// chunk must be zeroed before the file grows again.
    fn apply_truncation(&mut self, attr: &Attr, stale_range: Option<(u64, u64)>, is_inline: bool) {
        self.file.size.on_truncated(attr, stale_range);
        self.file.buffer.reset_location(Location::known(is_inline));
        self.reset_size(attr.size);
        if self.lease.snapshots().newest > 0 {
            return;
        }
        for chunk in self.chunk_handler().truncate(attr.size) {
            self.unflushed.remove_chunk(chunk);
            self.fetches.stall_chunk(self.lease.ino(), chunk, self.stalled, self.env);
        }
    }
    fn requeue_truncation(&mut self, ticket: u64, size: u64, is_zeroing: bool) {
        let change = if is_zeroing {
            self.ops.withdraw_part(ticket);
            Change::Zero { offset: size, length: 0, discard: false, keep_size: false }
        } else {
            Change::Truncate { size }
        };
        self.file.requeue_change(QueuedChange::new(ticket, self.env.now(), change));
    }
}
