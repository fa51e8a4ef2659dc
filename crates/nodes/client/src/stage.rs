//! Stages that must finish before a file's next change can start, chiefly zeroing the range left by a truncation and
//! moving inline data to chunks. Both end with a flush, because another client may rely on the result next.

use crate::calls::CallPurpose;
use crate::change::split_write;
use crate::inline::Inline;
use crate::op::{Op, OpKind, StageStep};
use crate::{Client, ClientError};
use bytes::Bytes;
use types::{InodeId, LeaseEpoch};
use wire::LeaseKind;
use wire::names::MetaOp;

/// The stage in progress. Queued changes wait for it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stage {
    None,
    /// The leader is setting the file size.
    Truncating,
    /// The range left by a truncation is being zeroed.
    Zeroing,
    /// The inline data is being loaded.
    Loading,
    /// The inline data is being moved to chunks.
    MovingToChunks,
}

impl Stage {
    pub fn is_none(self) -> bool {
        self == Stage::None
    }
}

impl Client {
    fn begin_stage(&mut self, ino: InodeId, stage: Stage) -> Option<LeaseEpoch> {
        let f = self.files.get_mut(&ino)?;
        let epoch = f.epoch()?;
        f.stage = stage;
        Some(epoch)
    }
    /// Ends the stage and resumes the queue. An error fails the first queued change, or else the next flush.
    fn end_stage(&mut self, ino: InodeId, error: Option<ClientError>) {
        let Some(f) = self.files.get_mut(&ino) else { return };
        f.stage = Stage::None;
        let first = if error.is_some() { f.changes.pop_front() } else { None };
        if let (Some(w), Some(e)) = (first, error) {
            self.complete_op(w.ticket, Err(e));
        } else if let Some(e) = error
            && let Some(f) = self.files.get_mut(&ino)
        {
            f.failed = f.failed.or(Some(e));
        }
        self.dirty.insert(ino);
    }
    fn add_stage_step(&mut self, left: usize, step: StageStep) -> u64 {
        let ticket = self.internal_ticket();
        self.ops.insert(ticket, Op::new(left, OpKind::Stage(step), self.now));
        ticket
    }
    fn flush_stage(&mut self, ino: InodeId, step: StageStep) {
        let ticket = self.add_stage_step(1, step);
        self.start_stage_flush(ticket, ino);
    }

    /// Starts zeroing the range left by a truncation.
    pub(crate) fn start_zeroing(&mut self, ino: InodeId) {
        let Some(zero) = self.files.get(&ino).and_then(|f| f.zero) else { return };
        let Some(epoch) = self.begin_stage(ino, Stage::Zeroing) else { return };
        if !self.cfg.rules.zero_before_growth {
            return self.zeros_durable(ino, epoch);
        }
        let ticket = self.add_stage_step(0, StageStep::Zeros(ino, epoch));
        let n = self.add_zeros(ino, ticket, self.now, zero.0, zero.1, true);
        if let Some(f) = self.files.get_mut(&ino) {
            f.prioritize_last(n);
        }
        if let Some(op) = self.ops.get_mut(&ticket) {
            op.left = n;
        }
        if n == 0 {
            self.complete_immediately(ticket);
        }
    }
    /// Starts moving the inline data to the first chunk, or loads it first if necessary.
    pub(crate) fn start_move_to_chunks(&mut self, ino: InodeId) {
        let record_max = self.cfg.record_max;
        let Some(content) = self.files.get(&ino).and_then(|f| f.inline_data.as_ref()).map(|s| s.content.clone()) else {
            return self.load_inline(ino);
        };
        let Some(epoch) = self.begin_stage(ino, Stage::MovingToChunks) else { return };
        let ticket = self.add_stage_step(0, StageStep::Inline(ino, epoch));
        let now = self.now;
        let Some(f) = self.files.get_mut(&ino) else { return };
        let pieces = split_write(ticket, 0, Bytes::from(content), f.layout.chunk_log2, record_max, now, false);
        let n = pieces.len();
        f.pieces.extend(pieces);
        f.prioritize_last(n);
        if let Some(op) = self.ops.get_mut(&ticket) {
            op.left = n;
        }
        self.dirty.insert(ino);
        if n == 0 {
            self.complete_immediately(ticket);
        }
    }
    /// Requests the inline data from the leader.
    pub(crate) fn load_inline(&mut self, ino: InodeId) {
        let Some(epoch) = self.begin_stage(ino, Stage::Loading) else { return };
        self.call(CallPurpose::LoadInline(ino, epoch), MetaOp::ReadBody { ino }, LeaseKind::None);
    }

    /// Continues a stage after one of its steps has ended.
    pub(crate) fn on_stage_step_done(&mut self, step: StageStep, error: Option<ClientError>) {
        let (ino, epoch) = step.file_and_epoch();
        if self.files.get(&ino).and_then(|f| f.epoch()) != Some(epoch) {
            return; // The stage ended with its lease.
        }
        match (step, error) {
            (_, Some(e)) => self.end_stage(ino, Some(e)),
            (StageStep::Zeros(..), None) => self.flush_stage(ino, StageStep::ZerosFlush(ino, epoch)),
            (StageStep::ZerosFlush(..), None) => self.zeros_durable(ino, epoch),
            (StageStep::Inline(..), None) => self.flush_stage(ino, StageStep::InlineFlush(ino, epoch)),
            (StageStep::InlineFlush(..), None) => {
                if let Some(f) = self.files.get_mut(&ino) {
                    f.calls += 1;
                }
                self.call(CallPurpose::RemoveInline(ino, epoch), MetaOp::Unbody { ino, epoch }, LeaseKind::None);
            }
        }
    }
    fn zeros_durable(&mut self, ino: InodeId, _epoch: LeaseEpoch) {
        let Some(f) = self.files.get_mut(&ino) else { return };
        f.zero = None;
        f.zeroed = true;
        f.end_dirty = true;
        self.ends.insert(ino);
        self.end_stage(ino, None);
    }
    /// Finishes the move to chunks once the inline data has been removed from the inode.
    pub(crate) fn on_moved_to_chunks(&mut self, ino: InodeId, error: Option<ClientError>) {
        if error.is_none()
            && let Some(f) = self.files.get_mut(&ino)
        {
            f.inline = Inline::No;
            if let Some(s) = f.inline_data.take() {
                f.acknowledged_end = f.acknowledged_end.max(s.content.len() as u64);
                self.buffered = self.buffered.saturating_sub(s.counted);
            }
            self.note_clean(ino);
        }
        self.end_stage(ino, error);
    }
    /// Handles the loaded inline data, or its absence.
    pub(crate) fn on_inline_loaded(&mut self, ino: InodeId, body: Option<Vec<u8>>) {
        self.set_inline_data(ino, body);
        self.end_stage(ino, None);
    }
    /// Cancels the stage and its pieces when the lease ends, because they may be invalid under the next lease.
    pub(crate) fn drop_stage(&mut self, ino: InodeId) {
        let Some(f) = self.files.get_mut(&ino) else { return };
        f.stage = Stage::None;
        f.calls = 0;
        let ops = &self.ops;
        f.pieces.retain(|p| !ops.get(&p.ticket).is_some_and(|o| matches!(o.kind, OpKind::Stage(_))));
        self.ops.retain(|_, o| !matches!(&o.kind, OpKind::Stage(step) if step.file_and_epoch().0 == ino));
    }
}
