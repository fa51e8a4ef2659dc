//! Stages that must finish before a file's next change can start, chiefly zeroing the range left by a truncation and
//! moving inline data to chunks. Both end with a flush, because another client may rely on the result next.

use super::Writer;
use super::piece::split_write;
use crate::calls::{CallPurpose, Outcome};
use crate::durability::FlushNotice;
use crate::op::ClientError;
use crate::operations::{OpKind, StageStep, Task};
use bytes::Bytes;
use types::LeaseEpoch;
use wire::names::{MetaError, MetaOp, MetaOutcome};

/// A stage of a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Stage {
    /// The leader is setting the file size.
    Truncating,
    /// The range left by a truncation is being zeroed.
    Zeroing,
    /// The data that a truncation removes is being discarded, because snapshots keep its chunks.
    Discarding(u64),
    /// The inline data is being loaded.
    Loading,
    /// The inline data is being moved to chunks.
    MovingToChunks,
}

impl Writer<'_> {
    /// Begins a stage if a lease is held, and returns its epoch.
    pub(super) fn begin_stage(&mut self, stage: Stage) -> Option<LeaseEpoch> {
        let epoch = self.lease.epoch()?;
        self.file.stage = Some(stage);
        Some(epoch)
    }
    /// Ends the stage and resumes the queue. An error fails the first queued change, or else the next flush.
    fn end_stage(&mut self, error: Option<ClientError>) {
        self.file.stage = None;
        if let Some(error) = error {
            match self.file.changes.pop_front() {
                Some(first) => self.complete(first.ticket, Err(error)),
                None => self.unflushed.fail(error),
            }
        }
        self.resume();
    }
    /// Cancels the stage and its pieces when the lease ends, because they may be invalid under the next lease.
    pub(super) fn cancel_stage(&mut self) {
        (self.file.stage, self.file.discarded_for) = (None, None);
        self.file.leased_calls = 0;
        self.file.pieces.retain(|piece| !self.ops.is_stage_step(piece.ticket));
        self.ops.cancel_stage_steps(self.lease.ino());
    }
    fn begin_step(&mut self, step: StageStep, epoch: LeaseEpoch, parts: usize) -> u64 {
        let ticket = self.env.internal_ticket();
        self.ops.begin(ticket, OpKind::Internal(self.lease.ino(), Task::Stage(step, epoch)), parts, self.env.now());
        ticket
    }
    /// Moves the last `count` pieces, which are those of the step `ticket`, to the front. All others wait for them.
    fn prioritize(&mut self, ticket: u64, count: usize) {
        self.file.pieces.rotate_right(count);
        self.resume();
        self.finish_if_idle(ticket);
    }
    fn start_flush_step(&mut self, step: StageStep, epoch: LeaseEpoch) {
        let ticket = self.begin_step(step, epoch, 1);
        self.schedule.notify(self.lease.ino(), FlushNotice::FlushRecords { ticket });
    }
    /// Continues a stage after one of its steps has ended.
    pub(super) fn on_stage_step_done(&mut self, step: StageStep, epoch: LeaseEpoch, error: Option<ClientError>) {
        if self.lease.epoch() != Some(epoch) {
            return; // The stage ended with its lease.
        }
        match step {
            _ if error.is_some() => self.end_stage(error),
            StageStep::Zeros => self.start_flush_step(StageStep::ZerosFlush, epoch),
            StageStep::ZerosFlush => match self.file.stage {
                Some(Stage::Discarding(truncation)) => {
                    self.file.discarded_for = Some(truncation);
                    self.end_stage(None);
                }
                _ => self.on_zeros_durable(),
            },
            StageStep::Inline => self.start_flush_step(StageStep::InlineFlush, epoch),
            StageStep::InlineFlush => {
                let ino = self.ino();
                self.file.leased_calls += 1;
                self.calls.call(CallPurpose::RemoveInline(ino, epoch), MetaOp::Unbody { ino, epoch });
            }
        }
    }

    /// Starts zeroing the range left by a truncation.
    pub(super) fn start_zeroing(&mut self) {
        let Some((start, end)) = self.file.size.stale_range() else { return };
        let Some(epoch) = self.begin_stage(Stage::Zeroing) else { return };
        if !self.env.rules().zero_before_growth {
            return self.on_zeros_durable();
        }
        let ticket = self.begin_step(StageStep::Zeros, epoch, 0);
        let count = self.add_zeros(ticket, self.env.now(), start, end, true);
        self.prioritize(ticket, count);
    }
    /// Starts discarding everything beyond `size`, for the truncation with this ticket.
    pub(super) fn start_discarding(&mut self, truncation: u64, size: u64) {
        let Some(epoch) = self.begin_stage(Stage::Discarding(truncation)) else { return };
        let ticket = self.begin_step(StageStep::Zeros, epoch, 0);
        let count = self.add_zeros(ticket, self.env.now(), size, self.file.size.planned(), true);
        self.prioritize(ticket, count);
    }
    fn on_zeros_durable(&mut self) {
        self.file.size.note_zeroed(&mut self.path.unreported);
        self.end_stage(None);
    }

    /// Requests the inline data from the leader.
    pub(super) fn load_inline(&mut self) {
        let Some(epoch) = self.begin_stage(Stage::Loading) else { return };
        let ino = self.ino();
        self.calls.call(CallPurpose::LoadInline(ino, epoch), MetaOp::ReadBody { ino });
    }
    /// Handles the loaded inline data, or its absence.
    pub fn on_inline_loaded(&mut self, epoch: LeaseEpoch, outcome: Outcome) {
        if self.lease.epoch() == Some(epoch) {
            let content = if let Ok(MetaOutcome::Body(content)) = outcome { Some(content) } else { None };
            self.file.buffer.on_inline_loaded(content);
            self.end_stage(None);
        }
    }

    /// Starts moving the inline data to the first chunk, or loads it first if necessary.
    pub(super) fn start_move_to_chunks(&mut self) {
        let Some(content) = self.file.buffer.inline_content().map(Bytes::copy_from_slice) else {
            return self.load_inline();
        };
        let Some(epoch) = self.begin_stage(Stage::MovingToChunks) else { return };
        let ticket = self.begin_step(StageStep::Inline, epoch, 0);
        let (log2, record_max) = (self.chunks.chunk_log2(), self.env.config().record_max);
        let count = self.add_pieces(ticket, split_write(ticket, 0, content, log2, record_max, self.env.now()));
        self.prioritize(ticket, count);
    }
    /// Finishes the move to chunks once the inline data has been removed from the inode.
    pub fn on_inline_removed(&mut self, epoch: LeaseEpoch, outcome: Outcome) {
        if !self.end_leased_call(epoch) {
            return;
        }
        match outcome {
            Ok(_) | Err(MetaError::Invalid) => {
                let length = self.file.buffer.on_moved_to_chunks(&mut self.path.pool);
                self.file.size.note_acknowledged(length);
                self.end_stage(None);
            }
            Err(MetaError::NotHeld) => {} // The stage ends with the lease.
            Err(error) => self.end_stage(Some(ClientError::Meta(error))),
        }
    }
}
